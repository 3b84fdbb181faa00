import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's idempotent producer with acks=all, and a consumer that commits as it goes. */
final class KafkaClients implements Clients {
    private final Run run;
    private final String topic;
    private final List<AutoCloseable> opened = new ArrayList<>();

    KafkaClients(Run run) {
        this.run = run;
        topic = run.text("topic");
    }

    public Producer openProducer() throws Exception {
        boolean hasBatches = run.flag("has_batches");
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", run.text("address"),
                "batch.size", hasBatches ? run.number("kafka_batch_bytes") : 16 << 10,
                "linger.ms", hasBatches ? 5 : 0,
                "enable.metrics.push", false);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer());
        opened.add(producer);
        int partitions = producer.partitionsFor(topic).size();
        // A producer that pipelines batches to partitions that Kafka is still creating can stay blocked.
        for (int index = 0; partitions > 1 && index < partitions; index++) {
            producer.send(new ProducerRecord<>(topic, index, null, new byte[0])).get();
        }
        return (key, body, done) -> producer.send(new ProducerRecord<>(topic, key, body), (place, error) -> done.accept(error));
    }

    public void subscribe(String topic, String subscription) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", run.text("address"),
                "group.id", subscription + "-" + topic,
                "auto.offset.reset", "earliest",
                "enable.metrics.push", false);
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partition = new TopicPartition(topic, 0);
        consumer.assign(List.of(partition));
        consumer.position(partition);
        var thread = new Thread(() -> {
            try (consumer) {
                while (run.get(Run.PHASE) != Run.ENDED) {
                    consumer.poll(Duration.ofMillis(100)).forEach(record -> run.consumed(record.value()));
                }
            } catch (RuntimeException error) {
                run.fail(error);
            }
        });
        thread.start();
        opened.add(thread::join);
    }

    public void close() throws Exception {
        for (var client : opened) client.close();
    }
}
