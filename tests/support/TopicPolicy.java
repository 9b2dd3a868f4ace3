import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Caps topic configs, as hosted clusters do. */
public class TopicPolicy implements CreateTopicPolicy, AlterConfigPolicy {
    static final Map<String, Long> CAPS =
        Map.of("retention.ms", 86400000L, "retention.bytes", 1L << 30, "max.message.bytes", 2000000L);

    public void validate(CreateTopicPolicy.RequestMetadata request) {
        if (!request.topic().startsWith("__")) check(request.configs());
    }

    public void validate(AlterConfigPolicy.RequestMetadata request) {
        check(request.configs());
    }

    static void check(Map<String, String> configs) {
        CAPS.forEach((name, cap) -> {
            long value = Long.parseLong(configs.getOrDefault(name, "0"));
            if (value < 0 || value > cap) throw new PolicyViolationException(name + " must be at most " + cap);
        });
    }

    public void configure(Map<String, ?> configs) {}

    public void close() {}
}
