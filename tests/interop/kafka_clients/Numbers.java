// Connectors for Kafka Connect. The source counts up from its stored offset, and the sink appends to a file.

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.sink.*;
import org.apache.kafka.connect.source.*;

public class Numbers {
  public static class Source extends SourceConnector {
    Map<String, String> settings;

    public String version() { return "1"; }
    public ConfigDef config() { return new ConfigDef(); }
    public void start(Map<String, String> given) { settings = given; }
    public void stop() {}
    public Class<? extends Task> taskClass() { return Counting.class; }
    public List<Map<String, String>> taskConfigs(int count) { return List.of(settings); }
  }

  public static class Counting extends SourceTask {
    static final Map<String, String> PARTITION = Map.of("counter", "only");
    String topic;
    long last;

    public String version() { return "1"; }
    public void stop() {}

    public void start(Map<String, String> settings) {
      topic = settings.get("topic");
      var offset = context.offsetStorageReader().offset(PARTITION);
      last = offset == null ? 0 : (Long) offset.get("last");
    }

    public List<SourceRecord> poll() throws InterruptedException {
      Thread.sleep(50);
      var offset = Map.of("last", ++last);
      return List.of(new SourceRecord(PARTITION, offset, topic, Schema.STRING_SCHEMA, "" + last));
    }
  }

  public static class Sink extends SinkConnector {
    Map<String, String> settings;

    public String version() { return "1"; }
    public ConfigDef config() { return new ConfigDef(); }
    public void start(Map<String, String> given) { settings = given; }
    public void stop() {}
    public Class<? extends Task> taskClass() { return Appending.class; }
    public List<Map<String, String>> taskConfigs(int count) { return List.of(settings); }
  }

  public static class Appending extends SinkTask {
    Path file;

    public String version() { return "1"; }
    public void start(Map<String, String> settings) { file = Path.of(settings.get("file")); }
    public void stop() {}

    public void put(Collection<SinkRecord> records) {
      try {
        Files.write(file, records.stream().map(one -> "" + one.value()).toList(), StandardOpenOption.APPEND);
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }
}
