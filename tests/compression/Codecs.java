import java.io.ByteArrayOutputStream;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.util.HexFormat;
import java.util.Scanner;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.utils.internals.BufferSupplier;
import org.apache.kafka.common.utils.internals.ByteBufferOutputStream;

/** Reads lines "read|write CODEC MAGIC HEX" and prints the bytes as Java's client decompresses or compresses them, in hex. */
public class Codecs {
    public static void main(String[] args) throws Exception {
        Scanner lines = new Scanner(System.in);
        while (lines.hasNext()) {
            boolean read = lines.next().equals("read");
            Compression codec = Compression.of(lines.next()).build();
            byte magic = lines.nextByte();
            byte[] data = HexFormat.of().parseHex(lines.next().substring(1));
            String answer;
            try {
                answer = HexFormat.of().formatHex(read ? plain(codec, magic, data) : packed(codec, magic, data));
            } catch (Exception error) {
                answer = error.toString().replace('\n', ' ');
            }
            System.out.println("=" + answer);
        }
    }

    private static byte[] plain(Compression codec, byte magic, byte[] data) throws Exception {
        try (InputStream in = codec.wrapForInput(ByteBuffer.wrap(data), magic, BufferSupplier.NO_CACHING)) {
            return in.readAllBytes();
        }
    }

    private static byte[] packed(Compression codec, byte magic, byte[] data) throws Exception {
        ByteBufferOutputStream buffer = new ByteBufferOutputStream(1024);
        try (OutputStream out = codec.wrapForOutput(buffer, magic)) {
            out.write(data);
        }
        buffer.buffer().flip();
        byte[] packed = new byte[buffer.buffer().remaining()];
        buffer.buffer().get(packed);
        return packed;
    }
}
