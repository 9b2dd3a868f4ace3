import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.DateTimeException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Conversion;
import org.apache.avro.Conversions;
import org.apache.avro.Schema;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.generic.GenericFixed;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.BinaryEncoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;

/**
 * Encodes and decodes with Apache Avro, for comparison with kiel. Each input line is {"writer", "reader", "values", "payloads"}.
 *
 * The output line has Java's encoding of each value ("payloads"), what it reads from that with the writer's schema
 * ("own") and the reader's ("resolved"), and what it reads from kiel's payloads ("foreign").
 */
public class AvroPeer {
    static final ObjectMapper JSON = new ObjectMapper();
    static final HexFormat HEX = HexFormat.of();
    static final GenericData PLAIN = new GenericData().setFastReaderEnabled(false);
    static final Map<String, Conversion<?>> CONVERSIONS = new LinkedHashMap<>();

    public static void main(String[] arguments) throws IOException {
        for (Conversion<?> each : List.of(
            new Conversions.DecimalConversion(), new Conversions.UUIDConversion(), new TimeConversions.DateConversion(),
            new TimeConversions.TimeMillisConversion(), new TimeConversions.TimeMicrosConversion(),
            new TimeConversions.TimestampMillisConversion(), new TimeConversions.TimestampMicrosConversion(),
            new TimeConversions.LocalTimestampMillisConversion(), new TimeConversions.LocalTimestampMicrosConversion()
        )) {
            CONVERSIONS.put(each.getLogicalTypeName(), each);
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null;) {
            System.out.writeBytes(JSON.writeValueAsBytes(answer(JSON.readTree(line))));
            System.out.println();
        }
    }

    static List<Object> answer(JsonNode request) throws IOException {
        Schema writer = new Schema.Parser().parse(request.get("writer").toString());
        Schema reader = new Schema.Parser().parse(request.get("reader").toString());
        List<Object> answers = new ArrayList<>();
        for (int index = 0; index < request.get("values").size(); index++) {
            ByteArrayOutputStream stream = new ByteArrayOutputStream();
            BinaryEncoder encoder = EncoderFactory.get().directBinaryEncoder(stream, null);
            new GenericDatumWriter<>(writer, PLAIN).write(datum(writer, request.get("values").get(index)), encoder);
            byte[] own = stream.toByteArray(), foreign = HEX.parseHex(request.get("payloads").get(index).asText());
            answers.add(Map.of(
                "payload", HEX.formatHex(own), "own", read(writer, writer, own), "resolved", read(writer, reader, own),
                "foreign", read(writer, writer, foreign)
            ));
        }
        return answers;
    }

    /** A union's value is [index, value], and bytes are hexadecimal. */
    static Object datum(Schema schema, JsonNode value) {
        switch (schema.getType()) {
            case UNION: return datum(schema.getTypes().get(value.get(0).asInt()), value.get(1));
            case RECORD:
                GenericRecord record = new GenericData.Record(schema);
                schema.getFields().forEach(each -> record.put(each.pos(), datum(each.schema(), value.get(each.name()))));
                return record;
            case ARRAY:
                List<Object> items = new ArrayList<>();
                value.forEach(each -> items.add(datum(schema.getElementType(), each)));
                return items;
            case MAP:
                Map<String, Object> entries = new LinkedHashMap<>();
                value.fieldNames().forEachRemaining(key -> entries.put(key, datum(schema.getValueType(), value.get(key))));
                return entries;
            case ENUM: return new GenericData.EnumSymbol(schema, value.asText());
            case FIXED: return new GenericData.Fixed(schema, HEX.parseHex(value.asText()));
            case BYTES: return ByteBuffer.wrap(HEX.parseHex(value.asText()));
            case STRING: return value.asText();
            case INT: return value.asInt();
            case LONG: return value.asLong();
            case FLOAT: return (float) value.asDouble();
            case DOUBLE: return value.asDouble();
            case BOOLEAN: return value.asBoolean();
            default: return null;
        }
    }

    static Object read(Schema writer, Schema reader, byte[] payload) throws IOException {
        BinaryDecoder decoder = DecoderFactory.get().binaryDecoder(payload, null);
        try {
            Object datum = new GenericDatumReader<>(writer, reader, PLAIN).read(null, decoder);
            return decoder.isEnd() ? describe(reader, datum) : List.of("error", "bytes remain");
        } catch (AvroRuntimeException error) {
            return List.of("error", error.toString());
        }
    }

    /** Returns [type, content]. A logical type is ["logical", name, the text of Java's object, the underlying value]. */
    static Object describe(Schema schema, Object datum) {
        Object content = datum;
        Map<String, Object> entries = new LinkedHashMap<>();
        switch (schema.getType()) {
            case UNION:
                Schema branch = schema.getTypes().get(PLAIN.resolveUnion(schema, datum));
                long count = schema.getTypes().stream().filter(each -> each.getType() != Schema.Type.NULL).count();
                return List.of("union", branch.getFullName(), describe(branch, datum), count);
            case RECORD:
                for (Schema.Field each : schema.getFields()) {
                    entries.put(each.name(), describe(each.schema(), ((GenericRecord) datum).get(each.pos())));
                }
                content = entries;
                break;
            case MAP:
                ((Map<?, ?>) datum).forEach((key, each) -> entries.put(key.toString(), describe(schema.getValueType(), each)));
                content = entries;
                break;
            case ARRAY:
                content = ((List<?>) datum).stream().map(each -> describe(schema.getElementType(), each)).toList();
                break;
            case FIXED: content = HEX.formatHex(((GenericFixed) datum).bytes()); break;
            case BYTES:
                ByteBuffer buffer = (ByteBuffer) datum;
                content = HEX.formatHex(buffer.array(), buffer.position(), buffer.limit());
                break;
            case ENUM: case STRING: content = datum.toString(); break;
            case FLOAT: case DOUBLE: content = Double.toHexString(((Number) datum).doubleValue()); break;
            default:
        }
        Object plain = Arrays.asList(schema.getType().getName(), content);
        if (schema.getLogicalType() == null) {
            return plain;
        }
        String name = schema.getLogicalType().getName();
        try {
            Object converted = Conversions.convertToLogicalType(datum, schema, schema.getLogicalType(), CONVERSIONS.get(name));
            return List.of("logical", name, converted.toString(), plain);
        } catch (DateTimeException | IllegalArgumentException error) {
            return plain;
        }
    }
}
