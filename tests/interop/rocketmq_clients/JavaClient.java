// JavaClient.java ENDPOINTS TOPIC [ACCESS_KEY NAMESPACE SECRET_KEY]: see `programs`. A key implies TLS.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.*;
import java.time.Duration;
import java.util.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.*;
import org.apache.rocketmq.client.apis.producer.*;

public class JavaClient {
  static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
  static final Map<String, Transaction> transactions = new HashMap<>();
  static final Map<String, SimpleConsumer> consumers = new HashMap<>();
  static ClientConfiguration configuration;
  static Producer producer;
  static String topic;

  public static void main(String[] arguments) throws Exception {
    var builder = ClientConfiguration.newBuilder().setEndpoints(arguments[0]);
    if (arguments.length > 2) {
      builder.setCredentialProvider(new StaticSessionCredentialsProvider(arguments[2], arguments[4]));
      builder.setNamespace(arguments[3]);
    }
    configuration = builder.enableSsl(arguments.length > 2).build();
    topic = arguments[1];
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      try {
        System.out.println("ok " + run(line.split(" ", 4)));
      } catch (Exception error) {
        Throwable cause = error;
        while (cause.getCause() != null) cause = cause.getCause();
        System.out.println(("error " + error + " " + cause).replace('\n', ' '));
      }
    }
    System.exit(0);
  }

  static String run(String[] words) throws Exception {
    switch (words[0]) {
      case "start" -> producer();
      case "normal" -> producer().send(message(words[1]).build());
      case "fifo" -> producer().send(message(words[1]).setMessageGroup(words[2]).build());
      case "delay" -> {
        long due = System.currentTimeMillis() + 1000 * Long.parseLong(words[2]);
        return producer().send(message(words[1]).setDeliveryTimestamp(due).build()).getRecallHandle();
      }
      case "recall" -> producer().recallMessage(topic, words[1]);
      case "half" -> {
        transactions.put(words[1], producer().beginTransaction());
        producer().send(message(words[1]).build(), transactions.get(words[1]));
      }
      case "commit" -> transactions.get(words[1]).commit();
      case "rollback" -> transactions.get(words[1]).rollback();
      case "push" -> PROVIDER.newPushConsumerBuilder()
          .setClientConfiguration(configuration)
          .setConsumerGroup(words[1])
          .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
          .setMessageListener(JavaClient::consume)
          .build();
      case "receive" -> {
        return receive(words[1], words[2], words.length > 3 ? words[3] : "*");
      }
    }
    return "";
  }

  static Producer producer() throws ClientException {
    if (producer == null) {
      producer = PROVIDER.newProducerBuilder()
          .setClientConfiguration(configuration)
          .setTopics(topic)
          .setTransactionChecker(JavaClient::check)
          .build();
    }
    return producer;
  }

  static MessageBuilder message(String body) {
    return PROVIDER.newMessageBuilder()
        .setTopic(topic)
        .setBody(body.getBytes(UTF_8))
        .setTag(body.substring(0, 1))
        .addProperty("length", "" + body.length());
  }

  static String bodyOf(MessageView message) {
    return UTF_8.decode(message.getBody()).toString();
  }

  static TransactionResolution check(MessageView message) {
    System.out.println("event checked " + bodyOf(message));
    return Map.of("good", TransactionResolution.COMMIT, "bad", TransactionResolution.ROLLBACK)
        .getOrDefault(bodyOf(message), TransactionResolution.UNKNOWN);
  }

  static ConsumeResult consume(MessageView message) {
    String body = bodyOf(message);
    int attempt = message.getDeliveryAttempt();
    System.out.println("event " + body + " " + attempt);
    boolean fails = body.equals("poison") || (body.endsWith("!") && attempt == 1);
    return fails ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
  }

  static String receive(String group, String source, String text) throws ClientException {
    if (!consumers.containsKey(group)) {
      var kind = text.contains("length") ? FilterExpressionType.SQL92 : FilterExpressionType.TAG;
      consumers.put(group, PROVIDER.newSimpleConsumerBuilder()
          .setClientConfiguration(configuration)
          .setConsumerGroup(group)
          .setAwaitDuration(Duration.ofSeconds(1))
          .setSubscriptionExpressions(Map.of(source, new FilterExpression(text, kind)))
          .build());
    }
    SimpleConsumer consumer = consumers.get(group);
    var bodies = new StringJoiner(" ");
    for (MessageView message : consumer.receive(16, Duration.ofSeconds(30))) {
      consumer.changeInvisibleDuration(message, Duration.ofSeconds(60));
      consumer.ack(message);
      bodies.add(bodyOf(message));
    }
    return bodies.toString();
  }
}
