import com.google.gson.*;
import java.io.*;
import java.lang.reflect.*;
import java.nio.charset.StandardCharsets;
import java.security.KeyPairGenerator;
import java.util.*;
import java.util.concurrent.*;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.impl.MultiTopicsConsumerImpl;

/** Runs chains of method calls, one for each JSON line of its input. Each run has an instance. */
public class Driver {
  static final Gson GSON = new GsonBuilder().serializeNulls().create();
  static final Map<String, Driver> RUNS = new ConcurrentHashMap<>();
  static final Map<Class<?>, Method[]> METHODS = new ConcurrentHashMap<>();
  static CryptoKeyReader keys;

  final List<Object> objects = new ArrayList<>(List.of(this));

  public static void main(String[] arguments) throws IOException {
    var output = new PrintStream(System.out, true, StandardCharsets.UTF_8);
    System.setOut(System.err);
    var threads = Executors.newCachedThreadPool();
    new BufferedReader(new InputStreamReader(System.in))
        .lines()
        .forEach(line -> threads.execute(() -> output.println(respond(line))));
    Runtime.getRuntime().halt(0);
  }

  static String respond(String line) {
    var request = JsonParser.parseString(line).getAsJsonObject();
    var driver = RUNS.computeIfAbsent(request.get("run").getAsString(), name -> new Driver());
    var response = new HashMap<String, Object>(Map.of("number", request.get("number")));
    try {
      response.put("value", driver.encode(driver.evaluate(request.getAsJsonObject("chain"))));
    } catch (Throwable error) {
      while (error.getCause() != null && !isSpecific(error)) {
        error = error.getCause();
      }
      response.put("error", List.of(error.getClass().getSimpleName(), error.toString()));
    }
    return GSON.toJson(response);
  }

  static boolean isSpecific(Throwable error) {
    return error.getClass().getEnclosingClass() == PulsarClientException.class;
  }

  Object evaluate(JsonObject chain) throws Exception {
    Object value;
    synchronized (this) {
      value = objects.get(chain.get("handle").getAsInt());
    }
    for (var call : chain.getAsJsonArray("calls")) {
      var parts = call.getAsJsonArray().asList();
      value = invoke(value, parts.get(0).getAsString(), decode(parts.subList(1, parts.size())));
    }
    return value;
  }

  List<Object> decode(List<JsonElement> values) throws Exception {
    var decoded = new ArrayList<Object>();
    for (var value : values) {
      if (value instanceof JsonObject chain) {
        decoded.add(evaluate(chain));
      } else if (value instanceof JsonArray array) {
        decoded.add(decode(array.asList()));
      } else if (value instanceof JsonPrimitive number && number.isNumber()) {
        decoded.add(number.getAsLong());
      } else {
        decoded.add(GSON.fromJson(value, Object.class));
      }
    }
    return decoded;
  }

  static Object invoke(Object target, String name, List<Object> given) throws Exception {
    Class<?> type = target instanceof Class<?> named ? named : target.getClass();
    for (var method : METHODS.computeIfAbsent(type, Class::getMethods)) {
      if (method.getName().equals(name) && method.getParameterCount() == given.size()) {
        try {
          var arguments = new Object[given.size()];
          Arrays.setAll(arguments, at -> convert(given.get(at), method.getParameterTypes()[at]));
          method.trySetAccessible();
          return method.invoke(target, arguments);
        } catch (IllegalArgumentException anotherOverload) {
          continue;
        }
      }
    }
    throw new NoSuchMethodException(type.getName() + "." + name + given);
  }

  static Object convert(Object value, Class<?> type) {
    if (value instanceof Long number && type == int.class) {
      return number.intValue();
    }
    if (value instanceof String text && type.isEnum()) {
      return GSON.fromJson(text, type);
    }
    if (value instanceof List<?> list && type.isArray()) {
      return list.toArray(size -> (Object[]) Array.newInstance(type.getComponentType(), size));
    }
    return value instanceof List<?> list && type == Set.class ? new HashSet<>(list) : value;
  }

  synchronized Object encode(Object value) {
    if (value == null || value instanceof String || value instanceof Number
        || value instanceof Boolean) {
      return value;
    }
    if (value instanceof Collection<?> values) {
      return values.stream().map(this::encode).toList();
    }
    if (value instanceof Message<?> message) {
      return describe(message);
    }
    return handleOf(value);
  }

  Object handleOf(Object value) {
    objects.add(value);
    return Map.of("handle", objects.size() - 1);
  }

  Object describe(Message<?> message) {
    var id = (MessageIdAdv) message.getMessageId();
    var fields = new HashMap<String, Object>();
    fields.put("object", handleOf(message));
    fields.put("id", List.of(id.getLedgerId(), id.getEntryId(), id.getBatchIndex()));
    fields.put("topic", message.getTopicName());
    fields.put("value", message.getValue());
    fields.put("key", message.getKey());
    fields.put("properties", message.getProperties());
    fields.put("event_time", message.getEventTime());
    fields.put("sequence_id", message.getSequenceId());
    fields.put("redeliveries", message.getRedeliveryCount());
    return fields;
  }

  public Class<?> type(String name) throws Exception {
    return Class.forName("org.apache.pulsar.client.api." + name);
  }

  public Object constant(String type, String name) throws Exception {
    return type(type).getField(name).get(null);
  }

  /** Returns the messages that have arrived. */
  public List<Message<?>> drain(Consumer<?> consumer) throws Exception {
    var messages = new ArrayList<Message<?>>();
    for (Message<?> next; (next = consumer.receive(1, TimeUnit.MILLISECONDS)) != null; ) {
      messages.add(next);
    }
    return messages;
  }

  /** Returns a consumer for each partition. */
  public List<?> partsOf(Consumer<?> consumer) {
    return consumer instanceof MultiTopicsConsumerImpl<?> many
        ? many.getConsumers()
        : List.of(consumer);
  }

  public void forget() {
    RUNS.values().remove(this);
  }

  public static synchronized CryptoKeyReader keyReader() throws Exception {
    if (keys == null) {
      var generator = KeyPairGenerator.getInstance("RSA");
      generator.initialize(1024);
      var pair = generator.generateKeyPair();
      keys = org.apache.pulsar.client.impl.DefaultCryptoKeyReader.builder()
          .defaultPublicKey(urlOf(pair.getPublic()))
          .defaultPrivateKey(urlOf(pair.getPrivate()))
          .build();
    }
    return keys;
  }

  static String urlOf(Object key) throws IOException {
    var text = new StringWriter();
    try (var writer = new org.bouncycastle.openssl.jcajce.JcaPEMWriter(text)) {
      writer.writeObject(key);
    }
    return "data:application/x-pem-file;base64,"
        + Base64.getEncoder().encodeToString(text.toString().getBytes());
  }
}
