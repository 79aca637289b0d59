// Computes five windows with Flink SQL on a cluster in this process, and writes them to Valkey. `benches windows` runs it:
//   java FlinkWindows tiles|fresh|hop BROKER VALKEY_PORT CHECKPOINT_FOLDER
// For each line of its input, which has a key and a window, it prints the views that Valkey has for them.
//
// `tiles` has the values of Atoll, up to a second late: it writes the totals of each hop, which a lookup must add up.
// `fresh` writes the same totals in batches of 25 ms, to be about as fresh as Atoll.
// `hop` writes finished windows, but each only once its hop has ended, and no 0 for a key that has gone quiet.

import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import org.apache.flink.api.common.operators.ProcessingTimeService;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.api.connector.sink2.SinkWriter;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.StatementSet;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.SinkV2Provider;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.DynamicTableSinkFactory;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Pipeline;

public class FlinkWindows implements DynamicTableSinkFactory {
    /** The length and the hop of each window, in minutes. */
    private static final int[][] WINDOWS = {{10, 1}, {60, 5}, {1_440, 60}, {10_080, 360}, {43_200, 1_440}};
    private static final String TOTALS =
            "COUNT(*) FILTER (WHERE action = 'view'), COUNT(*) FILTER (WHERE action = 'click'), SUM(dwell)";

    public static void main(String[] arguments) throws Exception {
        boolean isFresh = arguments[0].equals("fresh");
        Configuration settings = Configuration.fromMap(Map.of(
                // One task for each operator needs the least CPU time.
                "parallelism.default", "1",
                "pipeline.object-reuse", "true",
                "table.exec.mini-batch.enabled", "true",
                "table.exec.mini-batch.allow-latency", isFresh ? "25 ms" : "1 s",
                "table.exec.mini-batch.size", "100000",
                "table.optimizer.reuse-sink-enabled", "false",
                "table.local-time-zone", "UTC",
                "execution.checkpointing.interval", "1 min",
                "execution.checkpointing.dir", "file://" + arguments[3],
                "restart-strategy.type", "none"));
        settings.setString("execution.buffer-timeout.interval", isFresh ? "5 ms" : "100 ms");
        for (String host : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
            settings.setString(host, "127.0.0.1");
        }
        TableEnvironment tables =
                TableEnvironment.create(EnvironmentSettings.newInstance().withConfiguration(settings).build());
        tables.executeSql("""
                CREATE TABLE events (id BIGINT, millis BIGINT, action STRING, dwell BIGINT,
                  ts AS TO_TIMESTAMP_LTZ(millis, 3), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
                WITH ('connector' = 'kafka', 'topic' = 'events', 'properties.bootstrap.servers' = '%s',
                  'scan.startup.mode' = 'earliest-offset', 'format' = 'json')""".formatted(arguments[1]));
        tables.executeSql("""
                CREATE TABLE valkey (id BIGINT, `minutes` INT, tile BIGINT, `views` BIGINT, clicks BIGINT, dwell BIGINT)
                WITH ('connector' = 'valkey', 'port' = '%s', 'linger-millis' = '%d')"""
                .formatted(arguments[2], isFresh ? 5 : 100));
        StatementSet job = tables.createStatementSet();
        // The markers show how far the job has read.
        job.addInsertSql("INSERT INTO valkey SELECT 0, 0, 0, " + TOTALS + " FROM events WHERE id = 0");
        for (int[] window : WINDOWS) {
            job.addInsertSql("INSERT INTO valkey " + (arguments[0].equals("hop") ? hop(window) : tiles(window)));
        }
        var result = job.execute();
        try (Jedis valkey = new Jedis("127.0.0.1", Integer.parseInt(arguments[2]), 60_000)) {
            for (Scanner input = new Scanner(System.in); input.hasNext();) {
                if (result.getJobClient().orElseThrow().getJobExecutionResult().isDone()) {
                    result.await();
                }
                var tiles = valkey.hvals(input.next()).stream();
                System.out.println(tiles.mapToLong(totals -> Long.parseLong(totals.split(",")[0])).sum());
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        System.exit(0);
    }

    private static String tiles(int[] window) {
        long start = System.currentTimeMillis() - (window[0] + window[1]) * 60_000L;
        return "SELECT id, %d, tile, %s FROM (SELECT *, millis / %d AS tile FROM events WHERE millis >= %d) GROUP BY id, tile"
                .formatted(window[0], TOTALS, window[1] * 60_000L, start);
    }

    private static String hop(int[] window) {
        return """
                SELECT id, %d, 0, %s FROM TABLE(HOP(TABLE events, DESCRIPTOR(ts), %s, %s))
                GROUP BY id, window_start, window_end""".formatted(window[0], TOTALS, interval(window[1]), interval(window[0]));
    }

    private static String interval(int minutes) {
        return "INTERVAL '%d %d:%d' DAY TO MINUTE".formatted(minutes / 1_440, minutes / 60 % 24, minutes % 60);
    }

    @Override public String factoryIdentifier() { return "valkey"; }
    @Override public Set<ConfigOption<?>> requiredOptions() { return Set.of(); }
    @Override public Set<ConfigOption<?>> optionalOptions() { return Set.of(); }

    @Override
    public DynamicTableSink createDynamicTableSink(Context context) {
        Map<String, String> options = context.getCatalogTable().getOptions();
        return new ValkeyTable(Integer.parseInt(options.get("port")), Integer.parseInt(options.get("linger-millis")));
    }

    private record ValkeyTable(int port, int lingerMillis) implements DynamicTableSink {
        @Override public ChangelogMode getChangelogMode(ChangelogMode requested) { return ChangelogMode.upsert(); }
        @Override public DynamicTableSink copy() { return this; }
        @Override public String asSummaryString() { return "Valkey"; }

        @Override
        public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
            int port = this.port;
            int lingerMillis = this.lingerMillis;
            return SinkV2Provider.of((Sink<RowData>) it -> new ValkeyWriter(port, lingerMillis, it.getProcessingTimeService()));
        }
    }

    /** Writes a hash for each key and window, in pipelines of up to 5,000 commands or `lingerMillis`. */
    private static class ValkeyWriter implements SinkWriter<RowData> {
        private final Jedis valkey;
        private final Pipeline pipeline;
        private final ProcessingTimeService timers;
        private final int lingerMillis;
        private int pending;

        ValkeyWriter(int port, int lingerMillis, ProcessingTimeService timers) {
            this.valkey = new Jedis("127.0.0.1", port, 60_000);
            this.pipeline = valkey.pipelined();
            this.timers = timers;
            this.lingerMillis = lingerMillis;
        }

        @Override
        public void write(RowData row, SinkWriter.Context context) {
            String totals = row.getLong(3) + "," + row.getLong(4) + "," + row.getLong(5);
            pipeline.hset(row.getLong(0) + ":" + row.getInt(1), Long.toString(row.getLong(2)), totals);
            if (++pending == 1) {
                timers.registerTimer(timers.getCurrentProcessingTime() + lingerMillis, time -> flush(false));
            } else if (pending == 5_000) {
                flush(false);
            }
        }

        @Override
        public void flush(boolean isEnd) {
            pipeline.sync();
            pending = 0;
        }

        @Override public void close() { valkey.close(); }
    }
}
