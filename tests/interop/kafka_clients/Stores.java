import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.api.ContextualFixedKeyProcessor;
import org.apache.kafka.streams.processor.api.FixedKeyRecord;
import org.apache.kafka.streams.state.VersionedKeyValueStore;

import static org.apache.kafka.streams.state.Stores.persistentVersionedKeyValueStore;
import static org.apache.kafka.streams.state.Stores.versionedKeyValueStoreBuilder;

/**
 * Writes two records to "results" for each one of "events": the count of its key in its window,
 * and the value that its key had at its time. Arguments: servers, state folder.
 */
public class Stores {
    static final Duration WINDOW = Duration.ofSeconds(10);
    static final Duration HISTORY = Duration.ofHours(1);

    static class Versions extends ContextualFixedKeyProcessor<String, String, String> {
        public void process(FixedKeyRecord<String, String> record) {
            VersionedKeyValueStore<String, String> store = context().getStateStore("versions");
            var valid = store.get(record.key(), record.timestamp());
            store.put(record.key(), record.value(), record.timestamp());
            context().forward(record.withValue(valid == null ? "none" : valid.value()));
        }
    }

    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put("application.id", "stores");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[1]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("session.timeout.ms", "6000");
        settings.put("heartbeat.interval.ms", "1000");
        settings.put("commit.interval.ms", "2000");
        // Without the cache, each event gives one count, so a gap or a repeat is visible.
        settings.put("statestore.cache.max.bytes", "0");

        StreamsBuilder builder = new StreamsBuilder();
        builder.addStateStore(versionedKeyValueStoreBuilder(
                persistentVersionedKeyValueStore("versions", HISTORY), Serdes.String(), Serdes.String()));
        KStream<String, String> events = builder.stream("events");
        events.groupByKey()
                .windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, HISTORY))
                .count(Materialized.as("windows"))
                .toStream()
                .map((key, count) -> KeyValue.pair(key.key() + "@" + key.window().start(), "" + count))
                .to("results");
        events.processValues(Versions::new, "versions").to("results");
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
    }
}
