import java.util.concurrent.atomic.AtomicLong;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SizeUnit;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.SubscriptionType;

/** Pulsar's client with its defaults. All producers or consumers of a run share one connection. */
final class PulsarClients implements Clients {
    private final Run run;
    private final PulsarClient client;
    private int producers;

    PulsarClients(Run run) throws Exception {
        this.run = run;
        // The batch buffers of 100 partitions exceed the default limit. The window bounds the memory.
        client = PulsarClient.builder().serviceUrl(run.text("address")).memoryLimit(0, SizeUnit.BYTES).build();
    }

    public Producer openProducer() throws Exception {
        String topic = run.topic(producers++ % run.number("topics"));
        var producer = client.newProducer().topic(topic).enableBatching(run.flag("has_batches")).create();
        return (key, body, done) -> {
            var message = producer.newMessage().value(body);
            if (key != null) message.key(key);
            message.sendAsync().whenComplete((id, error) -> done.accept(error));
        };
    }

    public void subscribe(String topic, String subscription) throws Exception {
        boolean acknowledgesEach = run.flag("acknowledges_each");
        var received = new AtomicLong();
        var shared = run.flag("keeps_key_order") ? SubscriptionType.Key_Shared : SubscriptionType.Shared;
        client.newConsumer()
                .topic(topic)
                .subscriptionName(subscription)
                .subscriptionType(run.number("consumers") > 1 ? shared : SubscriptionType.Exclusive)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest)
                .messageListener((consumer, message) -> {
                    run.consumed(message.getData());
                    if (acknowledgesEach) consumer.acknowledgeAsync(message);
                    else if (received.incrementAndGet() % ACKNOWLEDGED_TOGETHER == 0) consumer.acknowledgeCumulativeAsync(message);
                })
                .subscribe();
    }

    public void close() throws Exception {
        client.close();
    }
}
