import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.lang.reflect.InvocationTargetException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.apache.pulsar.client.api.*;

/** Runs the scenarios of Features, and has what all of them share. */
class Scenario {
    static final int PATIENCE_S = 30;
    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));

    final String topic = System.getProperty("TOPIC");
    PulsarClient client;

    /** A JVM starts slowly, so each line of input has the name and the settings of one scenario. */
    public static void main(String[] arguments) throws Exception {
        for (String line; (line = INPUT.readLine()) != null; ) {
            String[] words = line.split("\t");
            for (String setting : List.of(words).subList(1, words.length)) {
                System.setProperty(setting.split("=", 2)[0], setting.split("=", 2)[1]);
            }
            Features features = new Features();
            features.connect(builder(System.getProperty("SERVICE_URL")));
            try {
                Features.class.getMethod(words[0]).invoke(features);
            } catch (InvocationTargetException failure) {
                failure.getCause().printStackTrace(System.out);
                System.exit(1);
            }
            features.client.close();
            System.out.println("PASS");
        }
    }

    void connect(ClientBuilder builder) throws Exception {
        if (client != null) {
            client.close();
        }
        client = builder.build();
    }

    static ClientBuilder builder(String url) {
        ClientBuilder builder = PulsarClient.builder().serviceUrl(url);
        if (!System.getProperty("TOKEN").isEmpty()) {
            builder.authentication(AuthenticationFactory.token(System.getProperty("TOKEN")))
                    .tlsTrustCertsFilePath(System.getProperty("TRUST_CERTS"))
                    .enableTlsHostnameVerification(true);
        }
        return builder;
    }

    /** Lets the test call this method of its Deployment, and returns the result. */
    static synchronized String ask(String... words) {
        System.out.println("ASK " + String.join(" ", words));
        try {
            return INPUT.readLine();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    ProducerBuilder<byte[]> producer() {
        return client.newProducer().topic(topic).enableBatching(false);
    }

    /** A producer that ends a batch when it has ten messages, or is flushed. */
    ProducerBuilder<byte[]> batchingProducer() {
        return producer().enableBatching(true).batchingMaxMessages(10).batchingMaxPublishDelay(1, TimeUnit.HOURS);
    }

    ConsumerBuilder<byte[]> consumer(SubscriptionType type) {
        return client.newConsumer().topic(topic).subscriptionName("s").subscriptionType(type)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest)
                .acknowledgmentGroupTime(0, TimeUnit.SECONDS).isAckReceiptEnabled(true);
    }

    ConsumerBuilder<byte[]> consumer() {
        return consumer(SubscriptionType.Exclusive);
    }

    ReaderBuilder<byte[]> reader() {
        return client.newReader().topic(topic).startMessageId(MessageId.earliest);
    }

    static List<String> numbers(int from, int to) {
        return IntStream.range(from, to).mapToObj(Integer::toString).toList();
    }

    /** Sends numbers, with their remainder by seven as the key. */
    static List<MessageId> send(Producer<byte[]> producer, int from, int to) throws Exception {
        List<CompletableFuture<MessageId>> sent = new ArrayList<>();
        for (int number = from; number < to; number++) {
            sent.add(producer.newMessage().key("k" + number % 7).value(("" + number).getBytes()).sendAsync());
        }
        producer.flush();
        return sent.stream().map(CompletableFuture::join).toList();
    }

    static <T> Message<T> next(Consumer<T> consumer) throws Exception {
        return Objects.requireNonNull(consumer.receive(PATIENCE_S, TimeUnit.SECONDS), "no message arrived");
    }

    static List<Message<byte[]>> take(Consumer<byte[]> consumer, int count) throws Exception {
        List<Message<byte[]>> messages = new ArrayList<>();
        while (messages.size() < count) {
            messages.add(next(consumer));
        }
        return messages;
    }

    /** Receives and acknowledges this many messages in all, and returns those of each consumer. */
    static List<List<Message<byte[]>>> share(List<Consumer<byte[]>> consumers, int count) throws Exception {
        List<List<Message<byte[]>>> shares = new ArrayList<>();
        consumers.forEach(consumer -> shares.add(new ArrayList<>()));
        until(() -> {
            for (int index = 0; index < consumers.size(); index++) {
                Message<byte[]> message;
                while ((message = consumers.get(index).receive(10, TimeUnit.MILLISECONDS)) != null) {
                    shares.get(index).add(message);
                    consumers.get(index).acknowledge(message);
                }
            }
            return shares.stream().mapToInt(List::size).sum() >= count;
        });
        return shares;
    }

    static List<String> readAll(Reader<byte[]> reader) throws Exception {
        List<Message<byte[]>> messages = new ArrayList<>();
        while (reader.hasMessageAvailable()) {
            messages.add(Objects.requireNonNull(reader.readNext(PATIENCE_S, TimeUnit.SECONDS), "no message arrived"));
        }
        return texts(messages);
    }

    static List<String> texts(List<Message<byte[]>> messages) {
        return messages.stream().map(message -> new String(message.getData())).toList();
    }

    static List<String> sorted(List<Message<byte[]>> messages) {
        return texts(messages).stream().map(Integer::valueOf).sorted().map(Object::toString).toList();
    }

    static void expectKeysInOrder(List<Message<byte[]>> messages) {
        for (String key : messages.stream().map(Message::getKey).distinct().toList()) {
            List<Message<byte[]>> ofKey = messages.stream().filter(message -> message.getKey().equals(key)).toList();
            expect(sorted(ofKey), texts(ofKey));
        }
    }

    static void until(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE_S);
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("the condition did not come true");
            }
            Thread.sleep(20);
        }
    }

    static void expect(Object wanted, Object found) {
        if (!Objects.deepEquals(wanted, found)) {
            throw new AssertionError("expected " + wanted + ", found " + found);
        }
    }

    static String expectError(Class<? extends Exception> kind, Callable<?> action) throws Exception {
        try {
            action.call();
        } catch (Exception error) {
            if (kind.isInstance(error)) {
                return error.getMessage();
            }
            throw error;
        }
        throw new AssertionError("expected " + kind.getSimpleName());
    }
}
