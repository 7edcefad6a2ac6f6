import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes to each partition of a new topic through one producer. The argument is the file with the client's settings.
 * Each line of the input is a command, and gets one line of JSON in response.
 */
public final class Client {
    private static final String TOPIC = "numbers";
    private static final int PARTITIONS = 3;
    private static final long PAUSE_MS = 100;
    private static final int ADMIN_TIMEOUT_MS = 20_000;
    private static final Duration READ_TIMEOUT = Duration.ofSeconds(60);

    private final Properties settings;
    private final Admin admin;
    private final Set<String> acknowledged = ConcurrentHashMap.newKeySet();
    private final int[] acknowledgedByPartition = new int[PARTITIONS];
    private int failed;
    private long longestWaitMs;

    private Client(Properties settings) {
        this.settings = settings;
        var adminSettings = new Properties();
        adminSettings.putAll(settings);
        adminSettings.put("default.api.timeout.ms", ADMIN_TIMEOUT_MS);
        admin = Admin.create(adminSettings);
    }

    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        try (var file = Files.newBufferedReader(Path.of(arguments[0]))) {
            settings.load(file);
        }
        var client = new Client(settings);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String command = input.readLine(); command != null; command = input.readLine()) {
            try {
                System.out.println(client.execute(command));
            } catch (ExecutionException error) {
                error.printStackTrace();
                System.out.printf("{\"error\": \"%s\"}%n", error.getCause().getClass().getSimpleName());
            }
        }
        System.exit(0);
    }

    private String execute(String command) throws ExecutionException, InterruptedException {
        return switch (command) {
            case "start" -> start();
            case "progress" -> progress();
            case "longest-wait" -> takeLongestWait();
            case "partitions" -> partitions();
            case "quorum" -> quorum();
            case "elect" -> electPreferredLeaders();
            case "read" -> read();
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    /** Creates the topic with the brokers' default number of replicas, and starts to write. */
    private String start() throws ExecutionException, InterruptedException {
        admin.createTopics(List.of(new NewTopic(TOPIC, Optional.of(PARTITIONS), Optional.empty()))).all().get();
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        IntStream.range(0, PARTITIONS).forEach(partition -> new Thread(() -> write(producer, partition)).start());
        return "{}";
    }

    private void write(KafkaProducer<String, String> producer, int partition) {
        for (long number = 0; ; number++) {
            String value = partition + "/" + number;
            long begun = System.nanoTime();
            try {
                producer.send(new ProducerRecord<>(TOPIC, partition, null, value)).get();
                acknowledged.add(value);
                count(partition, true, begun);
                Thread.sleep(PAUSE_MS);
            } catch (ExecutionException | InterruptedException | RuntimeException error) {
                error.printStackTrace();
                count(partition, false, begun);
            }
        }
    }

    private synchronized void count(int partition, boolean isAcknowledged, long begunNs) {
        longestWaitMs = Math.max(longestWaitMs, (System.nanoTime() - begunNs) / 1_000_000);
        if (isAcknowledged) {
            acknowledgedByPartition[partition]++;
        } else {
            failed++;
        }
    }

    private synchronized String progress() {
        var counts = IntStream.of(acknowledgedByPartition).boxed().toList();
        return "{\"acknowledged\": %s, \"failed\": %d}".formatted(counts, failed);
    }

    /** Returns the duration of the slowest send that has ended since the last call. */
    private synchronized String takeLongestWait() {
        String response = "{\"ms\": %d}".formatted(longestWaitMs);
        longestWaitMs = 0;
        return response;
    }

    private String partitions() throws ExecutionException, InterruptedException {
        var topic = admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC);
        var entries = new ArrayList<String>();
        for (var partition : topic.partitions()) {
            int leader = partition.leader() == null ? -1 : partition.leader().id();
            var inSync = partition.isr().stream().map(Node::id).sorted().toList();
            entries.add("{\"leader\": %d, \"in_sync\": %s}".formatted(leader, inSync));
        }
        return "{\"partitions\": %s}".formatted(entries);
    }

    private String quorum() throws ExecutionException, InterruptedException {
        var quorum = admin.describeMetadataQuorum().quorumInfo().get();
        var voters = quorum.voters().stream()
                .map(voter -> "[%d, \"%s\"]".formatted(voter.replicaId(), voter.replicaDirectoryId()))
                .toList();
        return "{\"leader\": %d, \"voters\": %s}".formatted(quorum.leaderId(), voters);
    }

    private String electPreferredLeaders() throws ExecutionException, InterruptedException {
        admin.electLeaders(ElectionType.PREFERRED, null).partitions().get();
        return "{}";
    }

    /** Reads the topic from its beginning, and counts the acknowledged records that it lacks. */
    private String read() {
        var lost = new HashSet<>(acknowledged);
        int expected = lost.size();
        var partitions = IntStream.range(0, PARTITIONS).mapToObj(index -> new TopicPartition(TOPIC, index)).toList();
        long deadline = System.nanoTime() + READ_TIMEOUT.toNanos();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            while (!lost.isEmpty() && System.nanoTime() < deadline) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> lost.remove(record.value()));
            }
        }
        return "{\"acknowledged\": %d, \"lost\": %d}".formatted(expected, lost.size());
    }
}
