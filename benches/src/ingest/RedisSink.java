// Reads a topic of JSON records into Redis, as a team without Atoll would: one hash for each key, and one pipeline for
// each batch. `benches ingest` runs it:
//   java -cp 'JARS/*' RedisSink.java BROKER TOPIC PARTITIONS REDIS_PORT
// For each line of its input, which has a number, it reads this number of records and then prints a line.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Pipeline;

public class RedisSink {
    public static void main(String[] arguments) throws Exception {
        // Batches are ten times as large as by default, which saves CPU time.
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "group.id", "redis-sink",
            "auto.offset.reset", "earliest", "max.poll.records", 5_000);
        ObjectMapper json = new ObjectMapper();
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            var redis = new Jedis("127.0.0.1", Integer.parseInt(arguments[3]))) {
            IntStream partitions = IntStream.range(0, Integer.parseInt(arguments[2]));
            consumer.assign(partitions.mapToObj(number -> new TopicPartition(arguments[1], number)).toList());
            for (Scanner input = new Scanner(System.in); input.hasNextLong();) {
                long count = input.nextLong();
                for (long remaining = count; remaining > 0;) {
                    ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofSeconds(1));
                    try (Pipeline pipeline = redis.pipelined()) {
                        for (var record : records) {
                            JsonNode value = json.readTree(record.value());
                            Map<String, String> fields = new HashMap<>();
                            value.properties().forEach(field -> fields.put(field.getKey(), field.getValue().asText()));
                            pipeline.hset("user:" + fields.remove("id"), fields);
                        }
                    }
                    remaining -= records.count();
                }
                System.out.println(redis.dbSize() + " keys, round " + redis.hget("user:" + (count - 1), "round"));
            }
        }
    }
}
