import java.io.BufferedReader;
import java.io.FileReader;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Random;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

/** For each line of the pipe that its argument names, runs the producers or consumers of a workload. */
public final class Load {
    public static void main(String[] arguments) throws Exception {
        var commands = new BufferedReader(new FileReader(arguments[0]));
        for (String command; (command = commands.readLine()) != null; ) {
            var run = new Run(command);
            new Thread(() -> serve(run)).start();
        }
    }

    private static void serve(Run run) {
        try {
            try (Clients clients = open(run)) {
                if (run.isProducer()) produce(run, clients);
                else consume(run, clients);
            }
            run.finish();
        } catch (Throwable error) {
            run.fail(error);
        }
    }

    private static Clients open(Run run) throws Exception {
        return switch (run.text("client")) {
            case "pulsar" -> new PulsarClients(run);
            case "kafka" -> new KafkaClients(run);
            default -> new RabbitMqClients(run);
        };
    }

    /** Each unconfirmed message takes a producer out of `free`. */
    private static void produce(Run run, Clients clients) throws Exception {
        var producers = new ArrayList<Clients.Producer>();
        while (producers.size() < run.number("producers")) producers.add(clients.openProducer());
        var free = new LinkedBlockingQueue<Clients.Producer>();
        int window = run.number("window");
        for (int slot = 0; slot < window; slot++) free.add(producers.get(slot % producers.size()));
        var keys = new String[run.number("keys")];
        for (int at = 0; at < keys.length && run.flag("has_keys"); at++) keys[at] = "key-" + at;
        var payload = new byte[run.number("size_bytes")];
        new Random(1).nextBytes(payload);
        int rate = run.number("rate");
        int subscriptions = run.flag("drained") ? 0 : run.number("subscriptions");
        int maxUnconsumed = run.number("max_unconsumed");
        boolean hasLatencies = run.flag("has_latencies");
        run.setState(Run.READY);

        long beganNs = System.nanoTime();
        for (long sent = 0; run.get(Run.PHASE) < Run.STOPPING; ) {
            long waitNs = rate == 0 ? 0 : beganNs + sent * 1_000_000_000L / rate - System.nanoTime();
            if (subscriptions > 0 && run.get(Run.CONFIRMED) - run.get(Run.CONSUMED) / subscriptions > maxUnconsumed) {
                waitNs = 2_000_000;
            }
            if (waitNs > 0) {
                LockSupport.parkNanos(waitNs);
                continue;
            }
            Clients.Producer producer = free.poll(20, TimeUnit.MILLISECONDS);
            if (producer == null) continue;
            long sentNs = System.nanoTime();
            byte[] body = rate == 0 ? payload : ByteBuffer.wrap(payload.clone()).putLong(sentNs).array();
            producer.send(keys[(int) (sent++ % keys.length)], body, error -> {
                if (error != null) run.fail(error);
                else run.increment(Run.CONFIRMED);
                if (hasLatencies) run.addLatency(sentNs);
                free.add(producer);
            });
        }
        for (int slot = 0; slot < window; slot++) {
            if (free.poll(30, TimeUnit.SECONDS) == null) throw new TimeoutException("a message was not confirmed");
        }
    }

    private static void consume(Run run, Clients clients) throws Exception {
        for (int number = 0; number < run.number("subscriptions"); number++) {
            String name = run.text("subscription") + (number == 0 ? "" : "-" + number);
            for (int topic = 0; topic < run.number("topics"); topic++) {
                for (int opened = 0; opened < run.number("consumers"); opened++) clients.subscribe(run.topic(topic), name);
            }
        }
        run.setState(Run.READY);
        while (run.get(Run.PHASE) != Run.ENDED) Thread.sleep(100);
    }
}
