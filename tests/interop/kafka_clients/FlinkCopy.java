import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Copies the values of "input" to "output" exactly once, with their first character as the key.
 * Arguments: servers, the folder of the checkpoints, and optionally a checkpoint to restore.
 */
public class FlinkCopy {
    public static void main(String[] arguments) {
        Configuration settings = Configuration.fromMap(Map.of(
                "execution.checkpointing.dir", "file://" + arguments[1],
                "execution.checkpointing.interval", "2s",
                // A restart would hide an error that the client should not have seen.
                "restart-strategy.type", "none",
                "rest.bind-address", "127.0.0.1",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1",
                "taskmanager.memory.network.min", "8m",
                "taskmanager.memory.network.max", "8m",
                "taskmanager.memory.managed.size", "8m"));
        if (arguments.length > 2) {
            settings.setString("execution.state-recovery.path", "file://" + arguments[2]);
        }
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("input")
                .setGroupId("flink")
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        var records = KafkaRecordSerializationSchema.<String>builder()
                .setTopic("output")
                .setKeySerializationSchema((String value) -> value.substring(0, 1).getBytes())
                .setValueSerializationSchema(new SimpleStringSchema())
                .build();
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("flink")
                .setTransactionNamingStrategy(TransactionNamingStrategy.POOLING)
                // Longer than the test waits, so the sink has to find and abort what it left open.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(records)
                .build();
        var job = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("source")
                .sinkTo(sink).uid("sink");
        try {
            job.execute();
        } catch (Exception error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }
}
