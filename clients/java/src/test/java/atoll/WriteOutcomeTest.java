package atoll;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import atoll.AtollException.IncompleteWrite;
import atoll.internal.Wire;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** What each way to write makes of rejected, unknown and uncounted rows. */
class WriteOutcomeTest {
    private static final Wire.RejectedRow LONG_TEXT = Wire.RejectedRow.newBuilder()
            .setRow(1)
            .setReason("TOO_LARGE")
            .setField("title")
            .setMessage("the text is too long")
            .build();

    private static WriteRequest.Builder newWrite(String stream) {
        return WriteRequest.to(stream).timeout(TestServer.PATIENCE);
    }

    private static DeleteRequest.Builder newDeletion() {
        return DeleteRequest.from("items").timeout(TestServer.PATIENCE);
    }

    private static IncompleteWrite awaitError(Future<WriteResult> call) {
        return assertInstanceOf(IncompleteWrite.class, assertThrows(ExecutionException.class, call::get).getCause());
    }

    /** Returns the errors of a blocking and an asynchronous write and deletion. */
    private static List<IncompleteWrite> failAll(AtollClient client, WriteRequest write, DeleteRequest deletion) {
        return List.of(
                // With several addresses, the first attempt of a write reads the view's definition first.
                awaitError(client.writeAsync(write)),
                assertThrows(IncompleteWrite.class, () -> client.write(write)),
                awaitError(client.deleteAsync(deletion)),
                assertThrows(IncompleteWrite.class, () -> client.delete(deletion)));
    }

    @Test
    void rejectedRowFailsEveryKindOfCallUnlessItIsSkipped() throws Exception {
        var response = Wire.WriteResponse.newBuilder().setAccepted(2).addRejected(LONG_TEXT);
        try (FakeGateway near = FakeGateway.answering(response);
                FakeGateway far = FakeGateway.answering(response);
                AtollClient client = AtollClient.builder(near.address() + "," + far.address(), "shop").build()) {
            for (IncompleteWrite error : failAll(client, newWrite("items").build(), newDeletion().build())) {
                assertTrue(error.getMessage().contains("items applied 2 of 3 rows"), error.getMessage());
                assertEquals(Optional.of("TOO_LARGE"), error.reason());
                assertEquals(Optional.of("title"), error.field());
                assertEquals(2, error.result().accepted());
            }
            assertEquals(1, client.write(newWrite("items").skipRejected().build()).rejected().size());
            assertEquals(1, client.delete(newDeletion().skipRejected().build()).rejected().size());
        }
    }

    @Test
    void unknownRowsFailEvenACallThatSkipsRejectedRows() throws Exception {
        var response = Wire.WriteResponse.newBuilder().setAccepted(1).addUnknown(1).addUnknown(2);
        try (FakeGateway gateway = FakeGateway.answering(response);
                AtollClient client = AtollClient.builder(gateway.address(), "shop").build()) {
            WriteRequest write = newWrite("items").skipRejected().build();
            for (IncompleteWrite error : failAll(client, write, newDeletion().skipRejected().build())) {
                String ending = "items applied 1 of 3 rows. The outcome is unknown for 2, starting with row 1, so"
                        + " repeat the call with the same request object";
                assertTrue(error.getMessage().endsWith(ending), error.getMessage());
                assertEquals(List.of(1, 2), error.result().unknown());
                assertTrue(error.mayHaveBeenApplied());
            }
        }
    }

    @Test
    void uncountedEventsAreInEachResultButLoggedOnceForEachStream() throws Exception {
        List<String> messages = new CopyOnWriteArrayList<>();
        Logger logger = Logger.getLogger("atoll");
        logger.setFilter(entry -> {
            messages.add(entry.getLevel() + " " + entry.getMessage());
            return false;
        });
        var first = Wire.RejectedRow.newBuilder().setRow(1).setMessage("too old");
        var response = Wire.WriteResponse.newBuilder().setAccepted(3).setUncounted(2).setFirstUncounted(first);
        try (FakeGateway gateway = FakeGateway.answering(response);
                AtollClient client = AtollClient.builder(gateway.address(), "shop").build()) {
            for (String stream : List.of("clicks", "clicks", "orders")) {
                WriteResult result = client.write(newWrite(stream).build());
                assertEquals(2, result.uncounted());
                assertEquals(Optional.of(new WriteResult.RejectedRow(1, "", "", "too old")), result.firstUncounted());
            }
        } finally {
            logger.setFilter(null);
        }
        String warning = "WARNING no view can count 2 of the events in a write to %s, starting with row 1: too old";
        assertEquals(List.of(warning.formatted("clicks"), warning.formatted("orders")), messages);
    }

    @Test
    void warningIsDueAgainAfterAMinute() {
        AtomicLong now = new AtomicLong();
        UncountedLog log = new UncountedLog(now::get);
        assertTrue(log.takeTurn("clicks"));
        now.set(Duration.ofSeconds(59).toNanos());
        assertFalse(log.takeTurn("clicks"));
        now.set(Duration.ofSeconds(60).toNanos());
        assertTrue(log.takeTurn("clicks"));
    }
}
