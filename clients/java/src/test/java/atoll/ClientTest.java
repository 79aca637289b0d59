package atoll;

import static atoll.TestServer.PATIENCE;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** What the conformance cases leave out, because it differs between the clients. */
class ClientTest {
    private static TestServer server;
    private static AtollClient client;

    @BeforeAll
    static void start(@TempDir Path folder) throws Exception {
        server = TestServer.startSingle(folder, Map.of("ATOLL_LOG__SLOW_LOOKUP", "1us"));
        client = server.connect();
    }

    @AfterAll
    static void stop() {
        client.close();
        server.close();
    }

    private static LookupRequest.Builder lookUp(String feature, long... users) {
        return LookupRequest.features(feature).rows("user_id", Column.ofLongs(users)).timeout(PATIENCE);
    }

    private static WriteRequest.Builder writeLevel(long user, int level) {
        return WriteRequest.to("scalars").key("user_id", Column.ofLongs(user)).feature("level", Column.ofInts(level));
    }

    @Test
    void futuresDeliverResultsAndTypedErrors() throws Exception {
        LookupResult result = client.writeAsync(writeLevel(1, 7).ack(Ack.ALL).build())
                .thenCompose(written -> client.lookupAsync(lookUp("scalars:level", 1)
                        .consistencyToken(written.consistencyToken())
                        .maxStaleness(Duration.ofMinutes(1))
                        .serveStale()
                        .requestId("page-1")
                        .build()))
                .get();
        assertArrayEquals(new int[] {7}, result.ints("scalars:level"));
        assertFalse(result.isStale());

        var failed = client.lookupAsync(lookUp("scalars:height", 1).build());
        Throwable cause = assertThrows(ExecutionException.class, failed::get).getCause();
        AtollException error = assertInstanceOf(AtollException.NotFound.class, cause);
        assertEquals(Optional.of("UNKNOWN_FEATURE"), error.reason());
        assertEquals(Optional.of("scalars:height"), error.field());
    }

    @Test
    void repeatedRequestCountsItsEventsOnce() {
        WriteRequest.Builder builder = WriteRequest.to("purchases")
                .key("user_id", Column.ofLongs(2))
                .feature("amount", Column.ofDoubles(1))
                .eventTimes(Instant.now().minusSeconds(60));
        WriteRequest first = builder.build();
        assertEquals(List.of(7, 2), List.of(first.requestId().version(), first.requestId().variant()));
        WriteRequest second = builder.build();
        for (WriteRequest request : List.of(first, first, second, builder.requestId(first.requestId()).build())) {
            assertEquals(1, client.write(request).accepted());
        }
        assertEquals(2, client.lookup(lookUp("purchases:orders", 2).build()).longs("purchases:orders")[0]);
    }

    @Test
    void requestIdWithOtherRowsIsRefusedWithoutRetries() {
        WriteRequest first = writeLevel(7, 1).build();
        client.write(first);
        // Retries would continue until the timeout.
        var reused = client.writeAsync(
                writeLevel(7, 2).requestId(first.requestId()).timeout(Duration.ofDays(1)).build());
        Throwable cause = assertThrows(ExecutionException.class, () -> reused.get(1, TimeUnit.MINUTES)).getCause();
        AtollException error = assertInstanceOf(AtollException.InvalidArgument.class, cause);
        assertEquals(Optional.of("REQUEST_ID_REUSED"), error.reason());
    }

    @Test
    void deletedAndErasedRowsAreNotFound() {
        for (long user = 3; user <= 5; user++) {
            client.write(writeLevel(user, 1).build());
        }
        DeleteRequest deletion = DeleteRequest.from("scalars").key("user_id", Column.ofLongs(3)).build();
        assertEquals(1, client.delete(deletion).accepted());
        ErasureReceipt receipt = client.erase("user", Map.of("user_id", Column.ofLongs(4, 4)), PATIENCE);
        assertEquals(1, receipt.keys());
        assertTrue(receipt.regions().get(0).unreadableSince().isPresent());
        assertEquals(1, client.write(writeLevel(4, 2).build()).erased());
        assertArrayEquals(
                new ValueStatus[] {ValueStatus.NOT_FOUND, ValueStatus.NOT_FOUND, ValueStatus.PRESENT},
                client.lookup(lookUp("scalars:level", 3, 4, 5).build()).statuses("scalars:level"));
    }

    @Test
    void rejectedRowFailsTheWriteUnlessItIsSkipped() {
        WriteRequest.Builder write = WriteRequest.to("scalars")
                .key("user_id", Column.ofLongs(10, 11))
                .feature("level", Column.ofInts(5, 6))
                .eventTimes(Instant.now(), Instant.now().plus(Duration.ofDays(365)));
        var error = assertThrows(AtollException.IncompleteWrite.class, () -> client.write(write.build()));
        String cause = error.result().rejected().get(0).message();
        assertEquals(
                "the write to scalars applied 1 of 2 rows. Atoll rejected 1, starting with row 1"
                        + " (EVENT_TIME_IN_FUTURE: " + cause + "). Remove the cause and send only the rejected rows"
                        + " again, or add skipRejected() to the request to drop them",
                error.getMessage());
        assertEquals(Optional.of("EVENT_TIME_IN_FUTURE"), error.reason());
        var lookup = lookUp("scalars:level", 10, 11).consistencyToken(error.result().consistencyToken());
        assertArrayEquals(new int[] {5, 0}, client.lookup(lookup.build()).ints("scalars:level"));

        assertEquals(1, client.write(write.skipRejected().build()).rejected().get(0).row());
    }

    /** An {@link Instant} needs no zone, so text is the only way to pass a local time. */
    @Test
    void textIsNotReadAsATime() {
        Column local = Column.ofStrings("2026-06-01T12:00:00");
        WriteRequest write = writeLevel(12, 1).feature("seen_at", local).build();
        LookupRequest lookup = LookupRequest.features("calendar:flag").rows("date", local).timeout(PATIENCE).build();
        for (Executable call : List.<Executable>of(() -> client.write(write), () -> client.lookup(lookup))) {
            assertEquals(Optional.of("WRONG_TYPE"), assertThrows(AtollException.class, call).reason());
        }
    }

    @Test
    void unavailableValueFailsTheLookupUnlessItIsServed(@TempDir Path folder) throws Exception {
        // A service keeps the type int32, into which the value of user 2 does not fit.
        String definitions = """
                project: conformance
                views: [{ name: wallet, entity: user, features: [{ name: cents, type: %s }] }]
                services: [{ name: narrow, features: ["wallet:cents"] }]
                """;
        for (String type : List.of("int32", "int64")) {
            server.apply(Files.writeString(folder.resolve("wallet.yaml"), definitions.formatted(type)));
        }
        client.write(WriteRequest.to("wallet")
                .key("user_id", Column.ofLongs(1, 2))
                .feature("cents", Column.ofLongs(23, 1L << 40))
                .build());
        var lookup = LookupRequest.service("narrow").rows("user_id", Column.ofLongs(1, 2, 3)).timeout(PATIENCE);
        var error = assertThrows(AtollException.Unavailable.class, () -> client.lookup(lookup.build()));
        assertEquals(Optional.of("VALUE_UNAVAILABLE"), error.reason());

        LookupResult served = client.lookup(lookup.serveUnavailable().build());
        assertArrayEquals(
                new ValueStatus[] {ValueStatus.PRESENT, ValueStatus.UNAVAILABLE, ValueStatus.NOT_FOUND},
                served.statuses("wallet:cents"));
        assertFalse(served.isComplete());
        assertFalse(client.lookup(lookup.matrix(MatrixType.FLOAT32).build()).isComplete());
        var readable = LookupRequest.service("narrow").rows("user_id", Column.ofLongs(1, 3)).timeout(PATIENCE);
        assertTrue(client.lookup(readable.serveUnavailable().build()).isComplete());
    }

    @Test
    void lookupWithoutCandidatesHasNoRows() {
        LookupResult result = client.lookup(lookUp("scalars:level").matrix(MatrixType.FLOAT32).build());
        assertEquals(List.of(0, 0), List.of(result.rowCount(), result.floatMatrix().length));
    }

    @Test
    void gatewayLogsTheSpanOfTheCallingThread() throws Exception {
        // Without a processor, the SDK gives its spans no ids.
        var discard = SimpleSpanProcessor.create(SpanExporter.composite());
        try (SdkTracerProvider tracing = SdkTracerProvider.builder().addSpanProcessor(discard).build()) {
            Span span = tracing.get("test").spanBuilder("rank").startSpan();
            Runnable lookUp = () -> client.lookupAsync(lookUp("scalars:level", 1).build()).join();
            String header = span.getSpanContext().getTraceId() + "-" + span.getSpanContext().getSpanId();
            // The gateway logs only a few lookups in each second.
            TestServer.waitFor("the trace in the log", () -> {
                io.opentelemetry.context.Context.root().with(span).wrap(lookUp).run();
                return server.readLog().contains(header);
            });
        }
    }

    @Test
    void mistakesSayWhatToChange() {
        LookupResult columns = client.lookup(lookUp("scalars:level", 1).build());
        LookupResult matrix = client.lookup(lookUp("scalars:level", 1).matrix(MatrixType.FLOAT32).build());
        expectMistake("has the type int32, not int64", () -> columns.longs("scalars:level"));
        expectMistake("use one of [scalars:level]", () -> columns.ints("level"));
        expectMistake("add matrix(MatrixType.FLOAT64)", matrix::doubleMatrix);
        expectMistake("leave matrix() out", () -> matrix.ints("scalars:level"));
        expectMistake("row 1 has 1 elements; give 2", () -> Column.ofFloatVectors(2, null, new float[1]));
        expectMistake("scale the vector", () -> Column.ofFloat16Vectors(1, new float[] {65520}));
        expectMistake("row 0 contains null", () -> Column.ofStringLists(new String[] {"a", null}));
        expectMistake("give one for each row", () -> Column.ofInts(1, 2).withNulls(true));
        expectMistake("pass it to rows()", () -> LookupRequest.service("a").shared("id", Column.ofInts(1, 2)));
        expectMistake("give more than 0 seconds", () -> LookupRequest.service("a").timeout(Duration.ZERO));
        expectMistake("use HOST:PORT", () -> AtollClient.builder("eu:6570,us", "shop"));
        expectMistake("token.strip()", () -> AtollClient.builder("eu:6570", "shop").token("secret\n"));
        expectMistake("write https://", () -> AtollClient.builder("eu:1", "shop").caFile(Path.of("pom.xml")).build());
    }

    @Test
    void tokenLeavesTheMachineWithoutTlsOnlyIfTheAddressSaysSo() {
        // A client opens no connection before its first call.
        for (String address : new String[] {"eu.test:1", "localhost:1,192.0.2.1:1", "127.0.0.1.test:1"}) {
            AtollClient.builder(address, "shop").build().close();
            expectMistake("without TLS", () -> AtollClient.builder(address, "shop").token("secret").build());
        }
        for (String address : new String[] {"https://eu.test:1", "http://eu.test:1", "localhost:1", "[::1]:1"}) {
            AtollClient.builder(address, "shop").token("secret").build().close();
        }
    }

    @Test
    void unpairedSurrogatesAreRefused() {
        String surrogate = "contains an unpaired surrogate";
        expectMistake("row 1 " + surrogate, () -> Column.ofStrings("a", "a\ud83d"));
        expectMistake("row 0 " + surrogate, () -> Column.ofStrings("\ude00\ud83d"));
        expectMistake("row 1 " + surrogate, () -> Column.ofStringLists(null, new String[] {"\ude00"}));
        expectMistake("request id " + surrogate, () -> LookupRequest.service("a").requestId("\ud83dx"));
        assertEquals("\ud83d\ude00", Column.ofStrings("\ud83d\ude00").toKey("id").getStrings(0));
    }

    @Test
    void nullArgumentsAreNamed() {
        expectMistake("consistency token is null", () -> LookupRequest.service("a").consistencyToken(null));
        expectMistake("consistency token is null", () -> WriteRequest.to("a").consistencyToken(null));
        expectMistake("event time in row 1 is null", () -> WriteRequest.to("a").eventTimes(Instant.EPOCH, null));
    }

    @Test
    void builderRefusesAddressesThatAreUnusableOrUnsafe() {
        expectMistake("https:// before each address", () -> AtollClient.builder("https://eu:1,us:1", "shop"));
        expectMistake("from 1 to 65535", () -> AtollClient.builder("eu:99999", "shop"));
        expectMistake("from 1 to 65535", () -> AtollClient.builder("eu:0", "shop"));
        expectMistake("without underscores", () -> AtollClient.builder("atoll_gateway:24500", "shop"));
        AtollClient.builder("http://eu-1.example:65535,[::1]:1,10.0.0.1:1", "shop").build().close();
    }

    @Test
    void writeAboveTheMessageLimitIsRefusedBeforeItIsSent() {
        WriteRequest request = writeLevel(6, 1).feature("blob", Column.ofBytes(new byte[64 << 20])).build();
        expectMistake("split its rows", () -> client.write(request));
        try (AtollClient several = AtollClient.builder(server.address() + ",127.0.0.1:1", "conformance").build()) {
            expectMistake("split its rows", () -> several.write(request));
        }
    }

    private static void expectMistake(String advice, Executable call) {
        String message = assertThrows(RuntimeException.class, call).getMessage();
        assertTrue(message.contains(advice), message);
    }

    @Test
    void everyFloat16SurvivesTheConversionToFloat() {
        for (int bits = 0; bits <= 0xffff; bits++) {
            float value = Float16.toFloat((short) bits);
            if (!Float.isNaN(value)) {
                assertEquals((short) bits, Float16.fromFloat(value));
            }
        }
    }
}
