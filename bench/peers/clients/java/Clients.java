import java.util.function.Consumer;

/** One system's Java client. Closing it closes its producers and consumers. */
interface Clients extends AutoCloseable {
    interface Producer {
        /** Sends without waiting. `done` gets the error, or null once the message is confirmed. */
        void send(String key, byte[] body, Consumer<Throwable> done) throws Exception;
    }

    Producer openProducer() throws Exception;

    /** Starts a consumer that passes each message to `Run.consumed`, and acknowledges it. */
    void subscribe(String topic, String subscription) throws Exception;

    /** Without `acknowledges_each`, a consumer acknowledges this many messages cumulatively. */
    int ACKNOWLEDGED_TOGETHER = 500;
}
