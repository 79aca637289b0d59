// Records how Debezium leaves out the long values that an update did not change, for `long_values.jsonl`.
// `record.sh` runs it:
//   java -cp 'JARS/*' LongValues.java POSTGRES_PORT > long_values.jsonl

import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.ChangeEventFormat;
import io.debezium.transforms.ExtractNewRecordState;
import java.sql.DriverManager;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.StringJoiner;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.source.SourceRecord;

public class LongValues {
    /** The name of each array column, and its element. */
    static final List<List<String>> ARRAYS = List.of(
        List.of("ids", "uuid", "'00000000-0000-0000-0000-000000000001'"), List.of("pictures", "bytea", "'a'"),
        List.of("embedding", "float8", "0.5"), List.of("prices", "numeric(10,2)", "1.5"),
        List.of("days", "date", "'2026-11-20'"), List.of("flags", "bool", "true"));

    public static void main(String[] arguments) throws Exception {
        var database = DriverManager.getConnection("jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres",
            "postgres", "").createStatement();
        database.execute("create extension if not exists hstore; drop table if exists posts");
        database.execute("create table posts (id bigint primary key, likes int, labels hstore)"
            + " with (toast_tuple_target = 128); alter table posts alter labels set storage external");
        StringJoiner values = new StringJoiner(", ");
        for (List<String> array : ARRAYS) {
            database.execute("alter table posts add %1$s %2$s[]; alter table posts alter %1$s set storage external"
                .formatted(array.get(0), array.get(1)));
            values.add("array_fill(%s::%s, array[300])".formatted(array.get(2), array.get(1)));
        }
        database.execute("insert into posts values (1, 1, hstore('a', repeat('x', 2100)), " + values + ")");

        var records = new LinkedBlockingQueue<SourceRecord>();
        var engine = DebeziumEngine.create(ChangeEventFormat.of(Connect.class)).using(settings(arguments[0]))
            .notifying(event -> records.add(event.record())).build();
        new Thread(engine).start();
        records.take();
        database.execute("update posts set likes = 2");
        SourceRecord update = records.take();
        engine.close();

        print("complete", update, false);
        print("complete with schema", update, true);
        print("flat with a field", flatten(update, Map.of("add.fields", "op")), false);
        print("flat with a header", flatten(update, Map.of("add.headers", "op")), false);
    }

    static Properties settings(String port) {
        Properties settings = new Properties();
        Map.ofEntries(
            Map.entry("name", "posts"),
            Map.entry("connector.class", "io.debezium.connector.postgresql.PostgresConnector"),
            Map.entry("offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore"),
            Map.entry("database.hostname", "127.0.0.1"),
            Map.entry("database.port", port),
            Map.entry("database.user", "postgres"),
            Map.entry("database.password", ""),
            Map.entry("database.dbname", "postgres"),
            Map.entry("topic.prefix", "blog"),
            Map.entry("plugin.name", "pgoutput"),
            Map.entry("slot.name", "posts"),
            Map.entry("table.include.list", "public.posts")).forEach(settings::setProperty);
        return settings;
    }

    static SourceRecord flatten(SourceRecord record, Map<String, String> settings) {
        var transform = new ExtractNewRecordState<SourceRecord>();
        transform.configure(settings);
        return transform.apply(record);
    }

    static void print(String name, SourceRecord record, boolean hasSchema) {
        JsonConverter converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", hasSchema), false);
        StringJoiner headers = new StringJoiner(",", "{", "}");
        record.headers().forEach(header -> {
            if (header.key().equals("__op")) {
                headers.add("\"__op\":" + encode(header.value().toString().getBytes()));
            }
        });
        System.out.printf("{\"name\":\"%s\",\"timestamp_ms\":%d,\"headers\":%s,\"key\":%s,\"value\":%s}%n",
            name, System.currentTimeMillis(), headers,
            encode(converter.fromConnectData(record.topic(), record.keySchema(), record.key())),
            encode(converter.fromConnectData(record.topic(), record.valueSchema(), record.value())));
    }

    static String encode(byte[] bytes) {
        return '"' + Base64.getEncoder().encodeToString(bytes) + '"';
    }
}
