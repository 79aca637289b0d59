package atoll;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.lang.reflect.Array;
import java.nio.file.Path;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BiFunction;
import java.util.function.Function;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Runs the cases that all clients share. {@code conformance/README.md} describes their format. */
class ConformanceTest {
    private static final ObjectMapper JSON = new ObjectMapper();

    /** How the values of one type get from JSON into a column, and out of a result. */
    private record Codec<A>(Class<A> array, Function<A, Column> write, BiFunction<LookupResult, String, A> read) {
        A parse(JsonNode values) {
            return array.cast(parseArray(array, values));
        }

        Column toColumn(JsonNode values) {
            Column column = write.apply(parse(values));
            if (!array.getComponentType().isPrimitive()) {
                return column;
            }
            boolean[] nulls = new boolean[values.size()];
            for (int row = 0; row < nulls.length; row++) {
                nulls[row] = values.get(row).isNull();
            }
            return column.withNulls(nulls);
        }
    }

    private static TestServer server;
    private static AtollClient client;

    @BeforeAll
    static void start(@TempDir Path folder) throws Exception {
        server = TestServer.startSingle(folder, Map.of());
        client = server.connect();
    }

    @AfterAll
    static void stop() {
        client.close();
        server.close();
    }

    @TestFactory
    Stream<DynamicTest> clientPassesTheSharedCases() throws IOException {
        JsonNode file = JSON.readTree(TestServer.CONFORMANCE.resolve("cases.json").toFile());
        return file.get("cases").valueStream().map(testCase -> {
            ObjectNode types = file.get("types").deepCopy();
            testCase.path("types").forEachEntry(types::set);
            return DynamicTest.dynamicTest(testCase.get("name").asText(), () -> runSteps(testCase.get("steps"), types));
        });
    }

    private static void runSteps(JsonNode steps, JsonNode types) {
        byte[] token = {};
        for (JsonNode step : steps) {
            if (step.has("write")) {
                WriteRequest request = newWrite(step.get("write"), types);
                if (step.has("error")) {
                    checkError(step, () -> client.write(request));
                } else if (!step.get("written").get("rejected").isEmpty()) {
                    var error = assertThrows(AtollException.IncompleteWrite.class, () -> client.write(request));
                    token = checkWritten(step.get("written"), error.result()).consistencyToken();
                } else {
                    token = checkWritten(step.get("written"), client.write(request)).consistencyToken();
                }
                continue;
            }
            LookupRequest.Builder lookup = newLookup(step.get("lookup"), types).consistencyToken(token);
            if (step.has("error")) {
                checkError(step, () -> client.lookup(lookup.build()));
            }
            if (step.has("columns")) {
                checkColumns(step.get("columns"), types, client.lookup(lookup.build()));
            }
            if (step.has("matrix")) {
                checkMatrices(step.get("matrix"), lookup);
            }
        }
    }

    private static WriteRequest newWrite(JsonNode write, JsonNode types) {
        WriteRequest.Builder request = WriteRequest.to(write.get("view").asText()).timeout(TestServer.PATIENCE);
        write.get("keys").forEachEntry((name, values) -> request.key(name, findCodec(types, name).toColumn(values)));
        write.get("features")
                .forEachEntry((name, values) -> request.feature(name, findCodec(types, name).toColumn(values)));
        Stream<String> times = write.path("event_times").valueStream().map(JsonNode::asText);
        Function<String, Instant> parse = time -> time.equals("now") ? Instant.now() : Instant.parse(time);
        return request.eventTimes(times.map(parse).toArray(Instant[]::new)).build();
    }

    private static LookupRequest.Builder newLookup(JsonNode lookup, JsonNode types) {
        LookupRequest.Builder request = lookup.has("service")
                ? LookupRequest.service(lookup.get("service").asText())
                : LookupRequest.features(JSON.convertValue(lookup.get("features"), String[].class));
        lookup.path("shared").forEachEntry((name, value) -> {
            request.shared(name, findCodec(types, name).toColumn(JSON.createArrayNode().add(value)));
        });
        lookup.path("rows").forEachEntry((name, values) -> request.rows(name, findCodec(types, name).toColumn(values)));
        if (lookup.path("without_defaults").asBoolean()) {
            request.withoutDefaults();
        }
        return request.timeout(TestServer.PATIENCE);
    }

    private static void checkError(JsonNode step, Executable call) {
        AtollException error = assertThrows(AtollException.class, call, step.toString());
        assertEquals(Optional.of(step.get("error").asText()), error.reason(), step + ": " + error.getMessage());
    }

    private static WriteResult checkWritten(JsonNode expected, WriteResult result) {
        assertEquals(expected.get("accepted").asLong(), result.accepted(), result.toString());
        assertEquals(expected.get("superseded").asLong(), result.superseded());
        assertEquals(expected.get("expired").asLong(), result.expired());
        var rejected = result.rejected().stream().map(row -> Map.of("row", row.row(), "reason", row.reason()));
        assertEquals(expected.get("rejected"), JSON.valueToTree(rejected.toList()));
        return result;
    }

    private static void checkColumns(JsonNode columns, JsonNode types, LookupResult result) {
        assertEquals(columns.findValuesAsText("name"), result.columns());
        for (JsonNode column : columns) {
            String name = column.get("name").asText();
            ValueStatus[] statuses = JSON.convertValue(column.get("statuses"), ValueStatus[].class);
            assertArrayEquals(statuses, result.statuses(name), name);
            Codec<?> codec = findCodec(types, name.substring(name.indexOf(':') + 1));
            Object expected = codec.parse(column.get("values"));
            Object actual = codec.read().apply(result, name);
            assertEquals(statuses.length, Array.getLength(actual), name);
            for (int row = 0; row < statuses.length; row++) {
                boolean hasValue = !column.get("values").get(row).isNull();
                assertEquals(hasValue && statuses[row] != ValueStatus.PRESENT, result.defaulted(name)[row], name);
                if (hasValue) {
                    assertArrayEquals(
                            new Object[] {Array.get(expected, row)}, new Object[] {Array.get(actual, row)}, name);
                }
            }
        }
    }

    private static void checkMatrices(JsonNode rows, LookupRequest.Builder lookup) {
        double[] doubles = rows.valueStream()
                .flatMap(JsonNode::valueStream)
                .mapToDouble(cell -> cell.isNull() ? Double.NaN : cell.asDouble())
                .toArray();
        float[] floats = new float[doubles.length];
        for (int cell = 0; cell < floats.length; cell++) {
            floats[cell] = (float) doubles[cell];
        }
        LookupResult result = client.lookup(lookup.matrix(MatrixType.FLOAT64).build());
        assertEquals(List.of(rows.size(), rows.get(0).size()), List.of(result.rowCount(), result.matrixWidth()));
        assertArrayEquals(doubles, result.doubleMatrix());
        assertArrayEquals(floats, client.lookup(lookup.matrix(MatrixType.FLOAT32).build()).floatMatrix());
    }

    /** Leaves null values at the default of their array. Bytes are in base64, except for the elements of vectors. */
    private static Object parseArray(Class<?> type, JsonNode values) {
        Class<?> element = type.getComponentType();
        Object array = Array.newInstance(element, values.size());
        for (int index = 0; index < values.size(); index++) {
            JsonNode value = values.get(index);
            if (value.isArray()) {
                Array.set(array, index, parseArray(element, value));
            } else if (!value.isNull()) {
                boolean isTime = element == Instant.class;
                Array.set(array, index, isTime ? Instant.parse(value.asText()) : JSON.convertValue(value, element));
            }
        }
        return array;
    }

    private static Codec<?> findCodec(JsonNode types, String name) {
        String type = types.get(name).asText();
        return switch (type) {
            case "bool" -> new Codec<>(boolean[].class, Column::ofBooleans, LookupResult::booleans);
            case "int32" -> new Codec<>(int[].class, Column::ofInts, LookupResult::ints);
            case "int64" -> new Codec<>(long[].class, Column::ofLongs, LookupResult::longs);
            case "float32" -> new Codec<>(float[].class, Column::ofFloats, LookupResult::floats);
            case "float64" -> new Codec<>(double[].class, Column::ofDoubles, LookupResult::doubles);
            case "string" -> new Codec<>(String[].class, Column::ofStrings, LookupResult::strings);
            case "bytes" -> new Codec<>(byte[][].class, Column::ofBytes, LookupResult::bytes);
            case "timestamp" -> new Codec<>(Instant[].class, Column::ofTimestamps, LookupResult::timestamps);
            case "list<bool>" -> new Codec<>(boolean[][].class, Column::ofBooleanLists, LookupResult::booleanLists);
            case "list<int32>" -> new Codec<>(int[][].class, Column::ofIntLists, LookupResult::intLists);
            case "list<int64>" -> new Codec<>(long[][].class, Column::ofLongLists, LookupResult::longLists);
            case "list<float32>" -> new Codec<>(float[][].class, Column::ofFloatLists, LookupResult::floatLists);
            case "list<float64>" -> new Codec<>(double[][].class, Column::ofDoubleLists, LookupResult::doubleLists);
            case "list<string>" -> new Codec<>(String[][].class, Column::ofStringLists, LookupResult::stringLists);
            case "list<bytes>" -> new Codec<>(byte[][][].class, Column::ofBytesLists, LookupResult::bytesLists);
            case "list<timestamp>" ->
                new Codec<>(Instant[][].class, Column::ofTimestampLists, LookupResult::timestampLists);
            case "vector<float32, 2>" ->
                new Codec<>(float[][].class, rows -> Column.ofFloatVectors(2, rows), LookupResult::floatVectors);
            case "vector<float16, 2>" ->
                new Codec<>(float[][].class, rows -> Column.ofFloat16Vectors(2, rows), LookupResult::float16Vectors);
            case "vector<int8, 2>" ->
                new Codec<>(byte[][].class, rows -> Column.ofInt8Vectors(2, rows), LookupResult::int8Vectors);
            default -> throw new AssertionError("this test does not know the type " + type);
        };
    }
}
