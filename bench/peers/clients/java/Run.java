import java.io.IOException;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;

/** One role's part of a run: its workload, and the files of counters.py. */
final class Run {
    static final int PHASE = 0, CONFIRMED = 1, CONSUMED = 2, PRODUCER = 3, CONSUMER = 4;
    static final long MEASURING = 1, STOPPING = 2, ENDED = 3;
    static final long READY = 1, DONE = 2, FAILED = 3;
    private static final VarHandle LONGS =
            MethodHandles.byteBufferViewVarHandle(long[].class, ByteOrder.nativeOrder());
    private static final int MAX_LATENCIES = 1_000_000;

    private final Map<String, String> values = new HashMap<>();
    private final ByteBuffer counters;
    private final ByteBuffer latencies = ByteBuffer.allocate(8 * MAX_LATENCIES).order(ByteOrder.nativeOrder());
    private final int sizeBytes;
    private final boolean isPaced;
    private final int state;

    /** The command has pairs of NAME=VALUE, separated by tabs. */
    Run(String command) throws IOException {
        for (String pair : command.split("\t")) {
            String[] parts = pair.split("=", 2);
            values.put(parts[0], parts[1]);
        }
        sizeBytes = number("size_bytes");
        isPaced = number("rate") > 0;
        state = isProducer() ? PRODUCER : CONSUMER;
        Path path = Path.of(text("counters"));
        try (var file = FileChannel.open(path, StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            counters = file.map(FileChannel.MapMode.READ_WRITE, 0, file.size());
        }
    }

    String text(String name) { return values.get(name); }
    int number(String name) { return Integer.parseInt(text(name)); }
    boolean flag(String name) { return text(name).equals("True"); }
    String topic(int number) { return text("topic") + (number == 0 ? "" : "-" + number); }
    boolean isProducer() { return text("role").equals("producer"); }

    long get(int counter) { return (long) LONGS.getVolatile(counters, 8 * counter); }
    void increment(int counter) { LONGS.getAndAdd(counters, 8 * counter, 1L); }

    synchronized void setState(long value) {
        if (get(state) != FAILED) LONGS.setVolatile(counters, 8 * state, value);
    }

    void fail(Throwable error) {
        error.printStackTrace();
        setState(FAILED);
    }

    /** Counts a received message. In a paced run, it begins with the time of its send. */
    void consumed(byte[] body) {
        if (body.length != sizeBytes) fail(new IOException("a message has " + body.length + " bytes"));
        if (isPaced) addLatency(ByteBuffer.wrap(body).getLong());
        increment(CONSUMED);
    }

    synchronized void addLatency(long sentNs) {
        if (get(PHASE) == MEASURING && latencies.hasRemaining()) latencies.putLong(System.nanoTime() - sentNs);
    }

    synchronized void finish() throws IOException {
        Files.write(Path.of(text("counters") + "." + text("role")), Arrays.copyOf(latencies.array(), latencies.position()));
        setState(DONE);
    }
}
