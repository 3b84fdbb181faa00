import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.io.IOException;
import java.net.URI;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.function.Consumer;

/** RabbitMQ's client with persistent messages, confirms, and a channel per producer or consumer. */
final class RabbitMqClients implements Clients {
    private final Run run;
    private final String queue;
    private final Connection connection;

    RabbitMqClients(Run run) throws Exception {
        this.run = run;
        queue = run.text("topic");
        var address = new URI(run.text("address"));
        var factory = new ConnectionFactory();
        factory.setHost(address.getHost());
        factory.setPort(address.getPort());
        connection = factory.newConnection();
    }

    public Producer openProducer() throws Exception {
        Channel channel = connection.createChannel();
        var unconfirmed = new ConcurrentSkipListMap<Long, Consumer<Throwable>>();
        channel.confirmSelect();
        channel.addConfirmListener(
                (tag, multiple) -> {
                    var confirmed = unconfirmed.subMap(multiple ? 0L : tag, true, tag, true);
                    while (!confirmed.isEmpty()) confirmed.pollFirstEntry().getValue().accept(null);
                },
                (tag, multiple) -> run.fail(new IOException("a message was refused")));
        return (key, body, done) -> {
            unconfirmed.put(channel.getNextPublishSeqNo(), done);
            channel.basicPublish("", queue, MessageProperties.MINIMAL_PERSISTENT_BASIC, body);
        };
    }

    public void subscribe(String queue, String subscription) throws Exception {
        Channel channel = connection.createChannel();
        boolean acknowledgesEach = run.flag("acknowledges_each");
        channel.basicQos(acknowledgesEach ? 250 : 2_000);
        channel.basicConsume(
                queue,
                (consumer, delivery) -> {
                    run.consumed(delivery.getBody());
                    long tag = delivery.getEnvelope().getDeliveryTag();
                    if (acknowledgesEach || tag % ACKNOWLEDGED_TOGETHER == 0) channel.basicAck(tag, !acknowledgesEach);
                },
                consumer -> {});
    }

    public void close() throws Exception {
        connection.close();
    }
}
