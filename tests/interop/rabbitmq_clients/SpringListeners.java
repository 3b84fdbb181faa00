import java.net.URI;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/** Four listeners with the default prefetch count share a burst of 40 jobs from another broker. */
public class SpringListeners {
    public static void main(String[] urls) throws Exception {
        var here = new CachingConnectionFactory(URI.create(urls[0]));
        var there = new CachingConnectionFactory(URI.create(urls[1]));
        var admin = new RabbitAdmin(there);
        admin.declareQueue(new Queue("spring"));

        var done = new CountDownLatch(40);
        Map<String, Integer> jobs = new ConcurrentHashMap<>();
        var listeners = new SimpleMessageListenerContainer(there);
        listeners.setQueueNames("spring");
        listeners.setConcurrentConsumers(4);
        listeners.setMessageListener(message -> {
            jobs.merge(message.getMessageProperties().getConsumerTag(), 1, Integer::sum);
            LockSupport.parkNanos(50_000_000);
            done.countDown();
        });
        listeners.start();
        for (int tries = 0; tries < 600 && admin.getQueueInfo("spring").getConsumerCount() < 4; tries++) {
            Thread.sleep(50);
        }

        var template = new RabbitTemplate(here);
        for (int number = 0; number < 40; number++) {
            template.convertAndSend("spring", "job " + number);
        }
        boolean isShared = done.await(60, TimeUnit.SECONDS)
            && jobs.size() == 4 && jobs.values().stream().allMatch(count -> count >= 8);
        System.out.println(isShared ? "complete" : "the listeners got " + jobs.values());
        System.exit(0);
    }
}
