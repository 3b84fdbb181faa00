// Does with Java's share consumer what share_worker.py does.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareWorker {
  public static void main(String[] arguments) {
    Map<String, Object> settings = Map.of(
        "bootstrap.servers", arguments[0], "group.id", "workers", "share.acknowledgement.mode", "explicit");
    var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of("jobs"));
    while (true) {
      var accepted = new HashMap<TopicPartition, List<String>>();
      for (var one : consumer.poll(Duration.ofMillis(100))) {
        boolean isFirst = one.deliveryCount().get() == 1;
        if (isFirst && one.value().endsWith("0")) {
          consumer.acknowledge(one, AcknowledgeType.RELEASE);
          continue;
        }
        System.out.println("processed " + one.value());
        consumer.acknowledge(one, AcknowledgeType.ACCEPT);
        var partition = new TopicPartition(one.topic(), one.partition());
        accepted.computeIfAbsent(partition, key -> new ArrayList<>()).add(one.value());
      }
      consumer.commitSync(Duration.ofSeconds(30)).forEach((partition, error) -> {
        if (error.isEmpty()) {
          accepted.getOrDefault(partition.topicPartition(), List.of())
              .forEach(value -> System.out.println("confirmed " + value));
        }
      });
    }
  }
}
