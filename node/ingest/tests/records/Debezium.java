// Records what Debezium's PostgreSQL connector writes to Kafka, for `debezium.jsonl`. `record.sh` runs it:
//   java -cp 'JARS/*' Debezium.java POSTGRES_PORT REGISTRY_URL > debezium.jsonl

import io.apicurio.registry.utils.converter.AvroConverter;
import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.RecordChangeEvent;
import io.debezium.engine.format.ChangeEventFormat;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.ArrayDeque;
import java.util.Base64;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.StringJoiner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.storage.Converter;
import org.apache.kafka.connect.storage.SimpleHeaderConverter;

public class Debezium {
    /** A statement, and the names of the records that it causes. */
    record Step(String sql, String... names) {}

    static final SimpleHeaderConverter HEADERS = new SimpleHeaderConverter();

    static final String LONG_ARRAY = "array_fill(%s, array[30])";

    /** The long columns are stored apart from the row, so an update that does not touch them leaves them out. */
    static final List<Step> SETUP = List.of(
        new Step("drop table if exists items"),
        new Step("create table items (id bigint primary key, name text, price numeric(10,2), any_number numeric,"
            + " ratio float8, single float4, active bool, small smallint, seen_at timestamptz, written_at timestamp,"
            + " day date, stock int default 7, tags text[], counts bigint[], codes int[], embedding float8[],"
            + " weights float4[], document jsonb, picture bytea, note text) with (toast_tuple_target = 128)"),
        new Step("alter table items alter tags set storage external, alter counts set storage external,"
            + " alter codes set storage external, alter embedding set storage external,"
            + " alter weights set storage external, alter document set storage external,"
            + " alter picture set storage external, alter note set storage external"),
        new Step(insert(1)),
        new Step("drop table if exists shelves"),
        new Step("create table shelves (id bigint primary key, sku bigint not null default 7, units int)"));

    static final List<Step> STEPS = List.of(
        new Step("", "snapshot"),
        new Step(insert(2), "insert"),
        new Step("update items set price = 12.34 where id = 1", "update that leaves out long columns"),
        new Step("update items set embedding = null, note = null where id = 1", "update to null"),
        new Step("update items set embedding = '{0.5,-1}', counts = '{3,4}', note = 'short' where id = 1",
            "update to short values"),
        new Step("insert into items (id, name, stock) values (3, 'nulls', null)", "insert of nulls"),
        new Step("update items set id = 4 where id = 3", "delete by key change", "tombstone of key change",
            "insert by key change"),
        new Step("delete from items where id = 4", "delete", "tombstone"),
        new Step("alter table items replica identity full"),
        new Step("update items set price = 56.78 where id = 1", "update with full identity"),
        new Step("update items set embedding = null where id = 1", "update to null with full identity"),
        new Step("delete from items where id = 1", "delete with full identity", "tombstone with full identity"),
        new Step("truncate items", "truncate"),
        new Step("insert into shelves values (1, 7, 70), (2, 20, 200), (3, 30, 300), (4, 40, 400), (5, 50, 500)",
            "shelf 1", "shelf 2", "shelf 3", "shelf 4", "shelf 5"),
        new Step("delete from shelves where id = 2", "shelf 2 deleted", "shelf 2 tombstone"),
        new Step("delete from shelves where id = 3", "shelf 3 deleted", "shelf 3 tombstone"),
        new Step("update shelves set units = 71 where id = 1", "shelf 1 updated"),
        new Step("alter table shelves replica identity full"),
        new Step("delete from shelves where id = 4", "shelf 4 deleted with full identity", "shelf 4 tombstone"),
        new Step("update shelves set units = 72 where id = 1", "shelf 1 updated with full identity"),
        new Step("delete from shelves where id = 5", "shelf 5 deleted with full identity", "shelf 5 tombstone"));

    static String insert(int id) {
        return "insert into items values (" + id + ", 'blue mug', 12.30, 0.1, 0.25, 0.1, true, -3,"
            + " '2026-11-20 10:00:00.123456+00', '2026-11-20 10:00:00.123456', '2026-11-20', 5, "
            + String.join(", ", LONG_ARRAY.formatted("'red'::text"), LONG_ARRAY.formatted("9007199254740993"),
                LONG_ARRAY.formatted("7"), LONG_ARRAY.formatted("0.5::float8"), LONG_ARRAY.formatted("0.5::float4"))
            + ", jsonb_build_object('a', repeat('x', 200)), decode(repeat('00ff', 100), 'hex'), repeat('n', 2100))";
    }

    public static void main(String[] arguments) throws Exception {
        String port = arguments[0];
        Map<String, Converter> converters = converters(arguments[1]);
        try (Connection database = DriverManager.getConnection("jdbc:postgresql://127.0.0.1:" + port + "/postgres",
            "postgres", "")) {
            for (Step step : SETUP) {
                database.createStatement().execute(step.sql());
            }
            ArrayDeque<String> names = new ArrayDeque<>();
            STEPS.forEach(step -> names.addAll(List.of(step.names())));
            CountDownLatch snapshot = new CountDownLatch(1);
            CountDownLatch rest = new CountDownLatch(names.size());
            DebeziumEngine<RecordChangeEvent<SourceRecord>> engine = DebeziumEngine
                .create(ChangeEventFormat.of(Connect.class)).using(settings(port)).notifying(event -> {
                    print(names.remove(), event.record(), converters);
                    snapshot.countDown();
                    rest.countDown();
                }).build();
            var threads = Executors.newSingleThreadExecutor();
            threads.execute(engine);
            snapshot.await();
            for (Step step : STEPS.subList(1, STEPS.size())) {
                database.createStatement().execute(step.sql());
            }
            rest.await();
            engine.close();
            threads.shutdown();
        }
    }

    static Properties settings(String port) {
        Properties settings = new Properties();
        Map.ofEntries(
            Map.entry("name", "items"),
            Map.entry("connector.class", "io.debezium.connector.postgresql.PostgresConnector"),
            Map.entry("offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore"),
            Map.entry("database.hostname", "127.0.0.1"),
            Map.entry("database.port", port),
            Map.entry("database.user", "postgres"),
            Map.entry("database.password", ""),
            Map.entry("database.dbname", "postgres"),
            Map.entry("topic.prefix", "shop"),
            Map.entry("plugin.name", "pgoutput"),
            Map.entry("skipped.operations", "none"),
            Map.entry("table.include.list", "public.items,public.shelves")).forEach(settings::setProperty);
        return settings;
    }

    static Map<String, Converter> converters(String registry) {
        Map<String, Converter> converters = new LinkedHashMap<>();
        converters.put("json", new JsonConverter());
        converters.put("json with schema", new JsonConverter());
        converters.put("avro", new AvroConverter<>());
        converters.put("avro by apicurio header", new AvroConverter<>());
        Map<String, String> settings = Map.of("apicurio.registry.url", registry,
            "apicurio.registry.auto-register", "true", "apicurio.registry.find-latest", "true");
        Map<String, String> confluent = new HashMap<>(settings);
        confluent.putAll(Map.of("apicurio.registry.as-confluent", "true", "apicurio.registry.use-id", "contentId",
            "apicurio.registry.headers.enabled", "false"));
        converters.get("json").configure(Map.of("schemas.enable", "false"), false);
        converters.get("json with schema").configure(Map.of("schemas.enable", "true"), false);
        converters.get("avro").configure(confluent, false);
        converters.get("avro by apicurio header").configure(settings, false);
        return converters;
    }

    static void print(String name, SourceRecord record, Map<String, Converter> converters) {
        for (var entry : converters.entrySet()) {
            // The schema in each record is long, and the header is always the same.
            boolean isRare = entry.getKey().contains(" ");
            if (isRare && !name.equals("insert") && !name.equals("update that leaves out long columns")) {
                continue;
            }
            if (name.startsWith("shelf") && !entry.getKey().equals("json")) {
                continue;
            }
            Converter converter = entry.getValue();
            RecordHeaders headers = new RecordHeaders();
            record.headers().forEach(header -> headers.add(header.key(),
                HEADERS.fromConnectHeader(record.topic(), header.key(), header.schema(), header.value())));
            byte[] value = converter.fromConnectData(record.topic(), headers, record.valueSchema(), record.value());
            // The key has a converter of its own in Kafka Connect. This one would register it as a value.
            boolean isAvro = converter instanceof AvroConverter;
            byte[] key = (isAvro ? converters.get("json") : converter).fromConnectData(record.topic(),
                new RecordHeaders(), record.keySchema(), record.key());
            StringJoiner texts = new StringJoiner(",", "{", "}");
            headers.forEach(header -> texts.add('"' + header.key() + "\":" + encode(header.value())));
            System.out.printf("{\"name\":\"%s\",\"format\":\"%s\",\"timestamp_ms\":%d,\"headers\":%s,\"key\":%s,\"value\":%s}%n",
                name, entry.getKey(), System.currentTimeMillis(), texts, encode(key), encode(value));
        }
    }

    static String encode(byte[] bytes) {
        return bytes == null ? "null" : '"' + Base64.getEncoder().encodeToString(bytes) + '"';
    }
}
