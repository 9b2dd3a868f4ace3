import com.google.protobuf.DescriptorProtos.FileDescriptorSet;
import com.google.protobuf.Descriptors.FileDescriptor;
import com.google.protobuf.DynamicMessage;
import com.google.protobuf.util.JsonFormat;
import io.apicurio.registry.serde.protobuf.ProtobufKafkaDeserializer;
import io.apicurio.registry.serde.protobuf.ProtobufKafkaSerializer;

// Apicurio's Java serializer and deserializer, with Confluent's schema ids. The arguments are the registry's URL, the
// topic, and "read DATA" or "write FILE_DESCRIPTOR_SET PAYLOAD" in hexadecimal. It uses the last file's first message.
void main(String[] arguments) throws Exception {
    var hex = HexFormat.of();
    var config = Map.of(
        "apicurio.registry.url", arguments[0],
        "apicurio.registry.auto-register", "true",
        "apicurio.registry.as-confluent", "true",
        "apicurio.registry.use-id", "contentId",
        "apicurio.registry.headers.enabled", "false");
    if (arguments[2].equals("read")) {
        var deserializer = new ProtobufKafkaDeserializer<DynamicMessage>();
        deserializer.configure(config, false);
        var message = deserializer.deserialize(arguments[1], hex.parseHex(arguments[3]));
        var types = JsonFormat.TypeRegistry.newBuilder().add(message.getDescriptorForType()).build();
        System.out.write(JsonFormat.printer().usingTypeRegistry(types).print(message).getBytes("UTF-8"));
        System.out.flush();
    } else {
        var files = new LinkedHashMap<String, FileDescriptor>();
        for (var file : FileDescriptorSet.parseFrom(hex.parseHex(arguments[3])).getFileList()) {
            var imports = file.getDependencyList().stream().map(files::get).toArray(FileDescriptor[]::new);
            files.put(file.getName(), FileDescriptor.buildFrom(file, imports));
        }
        var type = files.lastEntry().getValue().getMessageTypes().getFirst();
        var serializer = new ProtobufKafkaSerializer<DynamicMessage>();
        serializer.configure(config, false);
        var message = DynamicMessage.parseFrom(type, hex.parseHex(arguments[4]));
        IO.println(hex.formatHex(serializer.serialize(arguments[1], message)));
    }
    System.exit(0);
}
