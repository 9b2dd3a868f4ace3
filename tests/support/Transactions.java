// Runs Java's transactional producers and consumers for foreign_transactions.py. It reads one command per line, and prints
// each result on a line that begins with "=". Its argument is the bootstrap servers. All records are in partition 0.
//
//   begin ID                          begins a transaction on the producer with that transactional id
//   write ID TOPIC VALUE              produces a record and waits for its acknowledgement
//   commit ID, abort ID
//   read TOPIC                        returns the values up to the last stable offset, with isolation.level=read_committed
//   committed GROUP TOPIC             returns the committed offset and its metadata
//   work GROUP TOPIC COUNT METADATA   joins the group, returns the next values, and commits their offsets in a transaction
//
// It exits at the end of its input.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Transactions {
    private static final Duration POLL = Duration.ofMillis(100);

    private final String servers;
    private final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();

    private Transactions(String servers) {
        this.servers = servers;
    }

    private KafkaProducer<byte[], byte[]> producer(String id) {
        return producers.computeIfAbsent(id, missing -> {
            Map<String, Object> settings = Map.of("bootstrap.servers", servers, "transactional.id", id);
            ByteArraySerializer bytes = new ByteArraySerializer();
            KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes);
            producer.initTransactions();
            return producer;
        });
    }

    private KafkaConsumer<byte[], byte[]> consumer(String group) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", servers,
            "group.id", group,
            "isolation.level", "read_committed",
            "auto.offset.reset", "earliest",
            "fetch.max.wait.ms", 100,
            "enable.auto.commit", false);
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        return new KafkaConsumer<>(settings, bytes, bytes);
    }

    private static void keep(Iterable<ConsumerRecord<byte[], byte[]>> records, List<String> found) {
        records.forEach(each -> found.add(new String(each.value(), StandardCharsets.US_ASCII)));
    }

    private String read(TopicPartition partition) {
        List<String> found = new ArrayList<>();
        try (KafkaConsumer<byte[], byte[]> consumer = consumer("unused")) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                keep(consumer.poll(POLL), found);
            }
        }
        return String.join(" ", found);
    }

    private String committed(String group, TopicPartition partition) {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(group)) {
            OffsetAndMetadata committed = consumer.committed(Set.of(partition)).get(partition);
            return committed.offset() + " " + committed.metadata();
        }
    }

    private String work(String group, TopicPartition partition, int count, String metadata) {
        List<String> found = new ArrayList<>();
        KafkaProducer<byte[], byte[]> producer = producer(group + "-java");
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(group)) {
            consumer.subscribe(List.of(partition.topic()));
            long next = 0;
            while (found.size() < count) {
                for (ConsumerRecord<byte[], byte[]> each : consumer.poll(POLL)) {
                    if (found.size() < count) {
                        keep(List.of(each), found);
                        next = each.offset() + 1;
                    }
                }
            }
            producer.beginTransaction();
            Map<TopicPartition, OffsetAndMetadata> offsets = Map.of(partition, new OffsetAndMetadata(next, metadata));
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
        }
        return String.join(" ", found);
    }

    private String answer(String[] words) throws Exception {
        switch (words[0]) {
            case "begin":
                producer(words[1]).beginTransaction();
                return "";
            case "write":
                byte[] value = words[3].getBytes(StandardCharsets.US_ASCII);
                producer(words[1]).send(new ProducerRecord<>(words[2], 0, null, value)).get();
                return "";
            case "commit":
                producer(words[1]).commitTransaction();
                return "";
            case "abort":
                producer(words[1]).abortTransaction();
                return "";
            case "read":
                return read(new TopicPartition(words[1], 0));
            case "committed":
                return committed(words[1], new TopicPartition(words[2], 0));
            case "work":
                return work(words[1], new TopicPartition(words[2], 0), Integer.parseInt(words[3]), words[4]);
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }

    public static void main(String[] args) throws Exception {
        Transactions transactions = new Transactions(args[0]);
        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println("=" + transactions.answer(line.split(" ")));
            }
        }
        System.exit(0);
    }
}
