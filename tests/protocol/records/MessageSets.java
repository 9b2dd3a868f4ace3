// Exposes Kafka's message set codec to test_message_set_java.py. Each input line is a command and gets one output line.
//
//   write MAGIC CODEC APPEND_TIME BASE_OFFSET OFFSET,TIMESTAMP,KEY,VALUE ...   ->   the bytes
//   read BYTES                                            ->   OFFSET,TIMESTAMP,KEY,VALUE ...
//
// Bytes are in hexadecimal, null is "-". APPEND_TIME is -1 for the records' own timestamps.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.HexFormat;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.CompressionType;
import org.apache.kafka.common.record.MemoryRecords;
import org.apache.kafka.common.record.MemoryRecordsBuilder;
import org.apache.kafka.common.record.Record;
import org.apache.kafka.common.record.RecordBatch;
import org.apache.kafka.common.record.TimestampType;

public class MessageSets {
    public static void main(String[] args) throws Exception {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            String[] words = line.split(" ");
            System.out.println(words[0].equals("write") ? write(words) : read(words[1]));
        }
    }

    private static String write(String[] words) {
        byte magic = Byte.parseByte(words[1]);
        long appendTime = Long.parseLong(words[3]);
        TimestampType type = magic == 0 ? TimestampType.NO_TIMESTAMP_TYPE
            : appendTime < 0 ? TimestampType.CREATE_TIME : TimestampType.LOG_APPEND_TIME;
        MemoryRecordsBuilder builder = MemoryRecords.builder(
            ByteBuffer.allocate(1024), magic, Compression.of(CompressionType.forId(Integer.parseInt(words[2]))).build(),
            type, Long.parseLong(words[4]), appendTime);
        for (int i = 5; i < words.length; i++) {
            String[] fields = words[i].split(",", -1);
            builder.appendWithOffset(
                Long.parseLong(fields[0]), Long.parseLong(fields[1]), bytes(fields[2]), bytes(fields[3]));
        }
        ByteBuffer built = builder.build().buffer();
        byte[] data = new byte[built.remaining()];
        built.get(data);
        return HexFormat.of().formatHex(data);
    }

    private static String read(String data) {
        StringBuilder output = new StringBuilder();
        for (RecordBatch batch : MemoryRecords.readableRecords(ByteBuffer.wrap(bytes(data))).batches()) {
            batch.ensureValid();
            for (Record record : batch) {
                record.ensureValid();
                output.append(output.length() == 0 ? "" : " ").append(record.offset()).append(",")
                    .append(record.timestamp()).append(",").append(text(record.key())).append(",")
                    .append(text(record.value()));
            }
        }
        return output.toString();
    }

    private static byte[] bytes(String text) {
        return text.equals("-") ? null : HexFormat.of().parseHex(text);
    }

    private static String text(ByteBuffer content) {
        if (content == null)
            return "-";
        byte[] data = new byte[content.remaining()];
        content.get(data);
        return HexFormat.of().formatHex(data);
    }
}
