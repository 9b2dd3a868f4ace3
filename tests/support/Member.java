// Runs Java's consumer for foreign.py. It reads one command per line, and prints one line per event.
//
//   join SERVERS GROUP ASSIGNOR TOPICS    joins the group; ASSIGNOR is a class in RangeAssignor's package, TOPICS is "a,b"
//   leave                                 leaves gracefully, and prints "left"
//
//   owns TOPIC:PARTITION TOPIC:PARTITION ...    its assignment, after each change
//   handled TOPIC:PARTITION:OFFSET              a record
//
// It exits at the end of its input.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class Member {
    // Commits the offsets of revoked partitions. Java's auto-commit runs before a member rejoins, so it misses the
    // records that a cooperative member receives during the rebalance.
    private static class Owned implements ConsumerRebalanceListener {
        private final KafkaConsumer<byte[], byte[]> consumer;
        private final TreeSet<String> places = new TreeSet<>();

        Owned(KafkaConsumer<byte[], byte[]> consumer) {
            this.consumer = consumer;
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> added) {
            added.forEach(each -> places.add(each.topic() + ":" + each.partition()));
            say();
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
            consumer.commitSync();
            revoked.forEach(each -> places.remove(each.topic() + ":" + each.partition()));
            say();
        }

        private void say() {
            System.out.println("owns " + String.join(" ", places));
        }
    }

    private static Map<String, Object> settings(String servers, String group, String assignor) {
        return Map.ofEntries(
            Map.entry("bootstrap.servers", servers),
            Map.entry("group.id", group),
            Map.entry("group.protocol", "classic"),
            Map.entry("partition.assignment.strategy", RangeAssignor.class.getPackageName() + "." + assignor),
            Map.entry("auto.offset.reset", "earliest"),
            Map.entry("enable.auto.commit", false),
            Map.entry("session.timeout.ms", 6000),
            Map.entry("heartbeat.interval.ms", 200),
            Map.entry("fetch.max.wait.ms", 100));
    }

    private static void consume(String[] words, BlockingQueue<String> commands) {
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        Map<String, Object> settings = settings(words[1], words[2], words[3]);
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            consumer.subscribe(List.of(words[4].split(",")), new Owned(consumer));
            while (commands.isEmpty()) {
                for (ConsumerRecord<byte[], byte[]> each : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println("handled " + each.topic() + ":" + each.partition() + ":" + each.offset());
                }
            }
        }
    }

    private static void read(BlockingQueue<String> commands) {
        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                commands.add(line);
            }
        } catch (java.io.IOException error) {
            error.printStackTrace();
        }
        System.exit(0);
    }

    public static void main(String[] args) throws InterruptedException {
        BlockingQueue<String> commands = new LinkedBlockingQueue<>();
        Thread reader = new Thread(() -> read(commands));
        reader.setDaemon(true);
        reader.start();
        while (true) {
            consume(commands.take().split(" "), commands);
            commands.take();
            System.out.println("left");
        }
    }
}
