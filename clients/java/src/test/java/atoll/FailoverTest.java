package atoll;

import static atoll.TestServer.PATIENCE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import atoll.internal.Wire;
import io.grpc.Grpc;
import io.grpc.InsecureServerCredentials;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Calls whose gateway fails, or whose caller gives up. */
class FailoverTest {
    private static WriteRequest newPurchase() {
        return WriteRequest.to("purchases")
                .key("user_id", Column.ofLongs(1))
                .feature("amount", Column.ofDoubles(1))
                .eventTimes(Instant.now().minusSeconds(60))
                .timeout(PATIENCE)
                .build();
    }

    private static long countPurchases(AtollClient client) {
        LookupRequest.Builder request = LookupRequest.features("purchases:orders").shared("user_id", Column.ofLongs(1));
        return client.lookup(request.timeout(PATIENCE).build()).longs("purchases:orders")[0];
    }

    private static AtollException awaitError(Future<?> future) {
        Throwable error = assertThrows(ExecutionException.class, () -> future.get(1, TimeUnit.MINUTES)).getCause();
        return assertInstanceOf(AtollException.class, error);
    }

    /** The servers do not replicate to each other, so their counts show which of them got a write. */
    @Test
    void callsLeaveAKilledGatewayExceptForAWriteThatMayHaveArrived(@TempDir Path folder) throws Exception {
        try (TestServer near = TestServer.startSingle(folder.resolve("near"), Map.of());
                TestServer far = TestServer.startSingle(folder.resolve("far"), Map.of());
                AtollClient client = AtollClient.builder(near.address() + "," + far.address(), "conformance").build()) {
            client.write(newPurchase());
            assertEquals(1, countPurchases(client));

            near.freeze();
            WriteRequest interrupted = newPurchase();
            Future<WriteResult> write = client.writeAsync(interrupted);
            Future<LookupResult> lookup = client.lookupAsync(LookupRequest.features("purchases:orders")
                    .shared("user_id", Column.ofLongs(1))
                    .timeout(PATIENCE)
                    .build());
            near.kill();
            assertEquals(0, lookup.get().longs("purchases:orders")[0]);
            assertTrue(assertInstanceOf(AtollException.Unavailable.class, awaitError(write)).mayHaveBeenApplied());
            assertThrows(AtollException.Unavailable.class, () -> client.write(interrupted));
            assertEquals(0, countPurchases(client));

            // A new client first tries the dead gateway, but knows that the write has not left the process.
            try (AtollClient other = AtollClient.builder(near.address() + "," + far.address(), "conformance").build()) {
                other.write(newPurchase());
            }
            assertEquals(1, countPurchases(client));

            near.start();
            TestServer.waitFor("the repeated write", () -> {
                return client.writeAsync(interrupted).handle((result, error) -> error == null).get();
            });
            assertEquals(2, countPurchases(client));
        }
    }

    @Test
    void eventWithAnIdLeavesAKilledGatewayAlthoughItMayHaveArrived(@TempDir Path folder) throws Exception {
        Path definitions = Files.writeString(folder.resolve("bank.yaml"), """
                project: bank
                streams: [{ name: payments, event_id: id, fields: [{ name: id, type: int64 }] }]
                """);
        WriteRequest.Builder payment = WriteRequest.to("payments")
                .feature("id", Column.ofLongs(1))
                .eventTimes(Instant.now())
                .timeout(PATIENCE);
        try (TestServer near = TestServer.startSingle(folder.resolve("near"), Map.of());
                TestServer far = TestServer.startSingle(folder.resolve("far"), Map.of());
                AtollClient client = AtollClient.builder(near.address() + "," + far.address(), "bank").build()) {
            near.apply(definitions);
            far.apply(definitions);
            assertEquals(0, client.write(payment.build()).duplicates());
            assertEquals(1, client.write(payment.build()).duplicates());

            near.freeze();
            Future<WriteResult> write = client.writeAsync(payment.build());
            near.kill();
            assertEquals(1, write.get().accepted());
        }
    }

    @Test
    void combinedFeatureFailsOverOnlyIfTheWriteNamesItsRegion(@TempDir Path folder) throws Exception {
        try (TestServer far = TestServer.startSingle(folder, Map.of())) {
            far.apply(Path.of("../python/tests/definitions/lab.yaml"));
            String absent = "127.0.0.1:" + TestServer.findPort();
            try (AtollClient client = AtollClient.builder(absent + "," + far.address(), "lab").build()) {
                WriteRequest.Builder write = WriteRequest.to("traffic").key("code", Column.ofStrings("a"));
                assertEquals(1, client.write(write.feature("title", Column.ofStrings("A")).build()).accepted());
                WriteRequest regional = write.feature("views", Column.ofLongs(1)).build();
                assertFalse(assertThrows(AtollException.Unavailable.class, () -> client.write(regional))
                        .mayHaveBeenApplied());
                assertEquals(1, client.write(write.valueRegion("local").build()).accepted());
            }
        }
    }

    @Test
    void closingTheClientEndsACallThatWaitsForItsGateway() {
        AtollClient client = AtollClient.builder("127.0.0.1:" + TestServer.findPort(), "conformance").build();
        Future<WriteResult> write = client.writeAsync(newPurchase());
        client.close();
        AtollException error = awaitError(write);
        assertTrue(error.getMessage().contains("closed"), error.getMessage());
        assertFalse(error.mayHaveBeenApplied());
        assertThrows(IllegalStateException.class, () -> client.write(newPurchase()));
    }

    /** A real gateway does not report that a call was cancelled, so this test has a server that only listens. */
    @Test
    void cancellingAFutureCancelsItsCall() throws Exception {
        CountDownLatch arrived = new CountDownLatch(1);
        CountDownLatch cancelled = new CountDownLatch(1);
        var method = Gateways.newMethod(
                "FeatureService/Lookup",
                Wire.LookupRequest.getDefaultInstance(),
                Wire.LookupResponse.getDefaultInstance());
        var service = ServerServiceDefinition.builder("atoll.v1.FeatureService").addMethod(method, (call, headers) -> {
            arrived.countDown();
            return new ServerCall.Listener<Wire.LookupRequest>() {
                @Override
                public void onCancel() {
                    cancelled.countDown();
                }
            };
        });
        int port = TestServer.findPort();
        Server server = Grpc.newServerBuilderForPort(port, InsecureServerCredentials.create())
                .addService(service.build())
                .build()
                .start();
        try (AtollClient client = AtollClient.builder("127.0.0.1:" + port, "conformance").build()) {
            Future<?> lookup = client.lookupAsync(LookupRequest.service("any").timeout(Duration.ofDays(1)).build());
            assertTrue(arrived.await(1, TimeUnit.MINUTES));
            lookup.cancel(false);
            assertTrue(cancelled.await(1, TimeUnit.MINUTES));
        } finally {
            server.shutdownNow().awaitTermination();
        }
    }
}
