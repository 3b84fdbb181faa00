// Publishes with Eclipse Paho as fast as the broker lets it, and prints the number of messages.
// It fails if the connection is lost.
// Arguments: URL USER VERSION KEEP_ALIVE_S QOS SIZE_BYTES MAX_MESSAGES SECONDS

import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.concurrent.Callable;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;

public class PahoDevice {
    static final int IN_FLIGHT = 8;
    static final long WAIT_MS = 120_000;
    static final String TOPIC = "cameras/7";

    interface Waiter {
        void await(long timeoutMs) throws Exception;
    }

    interface Publisher {
        Waiter publish(byte[] payload, int qos) throws Exception;
    }

    record Device(Publisher publisher, Callable<Boolean> isConnected) {}

    static Device version3(String url, String user, int keepAliveS) throws Exception {
        var client = new org.eclipse.paho.client.mqttv3.MqttAsyncClient(url, "camera", null);
        var options = new MqttConnectOptions();
        options.setKeepAliveInterval(keepAliveS);
        options.setUserName(user);
        options.setMaxInflight(1000);  // it completes a token before it frees the message's place
        client.connect(options).waitForCompletion();
        return new Device(
            (payload, qos) -> client.publish(TOPIC, payload, qos, false)::waitForCompletion, client::isConnected);
    }

    static Device version5(String url, String user, int keepAliveS) throws Exception {
        var client = new org.eclipse.paho.mqttv5.client.MqttAsyncClient(url, "camera", null);
        var options = new MqttConnectionOptions();
        options.setKeepAliveInterval(keepAliveS);
        options.setUserName(user);
        client.connect(options).waitForCompletion();
        return new Device(
            (payload, qos) -> client.publish(TOPIC, payload, qos, false)::waitForCompletion, client::isConnected);
    }

    static int publish(Device device, int qos, int sizeBytes, int maxMessages, int seconds) throws Exception {
        long end = System.nanoTime() + seconds * 1_000_000_000L;
        var unconfirmed = new ArrayDeque<Waiter>();
        int count = 0;
        for (; count < maxMessages && System.nanoTime() < end; count++) {
            unconfirmed.add(device.publisher.publish(new byte[sizeBytes], qos));
            if (unconfirmed.size() == IN_FLIGHT) unconfirmed.remove().await(WAIT_MS);
        }
        Thread.sleep(Math.max(0, (end - System.nanoTime()) / 1_000_000));
        device.publisher.publish(new byte[0], 1).await(WAIT_MS);
        if (!device.isConnected.call()) throw new IllegalStateException("the connection was lost");
        return count + 1;
    }

    public static void main(String[] given) {
        int[] numbers = Arrays.stream(given, 2, given.length).mapToInt(Integer::parseInt).toArray();
        try {
            var device = numbers[0] == 5 ? version5(given[0], given[1], numbers[1]) : version3(given[0], given[1], numbers[1]);
            System.out.println(publish(device, numbers[2], numbers[3], numbers[4], numbers[5]));
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);  // Paho's threads would keep the process alive
        }
    }
}
