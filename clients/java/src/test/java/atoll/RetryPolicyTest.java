package atoll;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;

/** Retries and addresses, without a server and without a clock. */
class RetryPolicyTest {
    private static final CallFailure NO_CONNECTION = CallFailure.of(Status.UNAVAILABLE);
    private static final CallFailure BROKEN = new CallFailure(Status.UNAVAILABLE, null, null, null, true);
    private static final CallFailure TIMEOUT = new CallFailure(Status.DEADLINE_EXCEEDED, null, null, null, true);
    private static final CallFailure NOT_HELD_HERE =
            new CallFailure(Status.FAILED_PRECONDITION, "NOT_HELD_HERE", null, null, true);
    private static final CallFailure OVERLOADED =
            new CallFailure(Status.RESOURCE_EXHAUSTED, "OVERLOADED", null, Duration.ofSeconds(4), true);

    private long now;
    private Delivery.Failover failover = Delivery.Failover.UNTIL_SENT;
    private final RetryPolicy policy = new RetryPolicy(List.of("eu", "us"), () -> now);

    /** Returns the address of each attempt, and "gave up" if the call ends before its failures run out. */
    private String call(AtomicReference<String> delivery, CallFailure... failures) {
        RetryPolicy.Attempts attempts =
                policy.begin(Duration.ofSeconds(10), delivery == null ? null : new Delivery(delivery, failover));
        List<String> steps = new ArrayList<>();
        for (CallFailure failure : failures) {
            steps.add(attempts.start());
            Optional<Duration> pause = attempts.fail(failure);
            if (pause.isEmpty()) {
                return String.join(" ", steps) + " gave up";
            }
            now += pause.get().toNanos();
        }
        steps.add(attempts.start());
        attempts.succeed();
        return String.join(" ", steps);
    }

    private static CallFailure[] repeat(int count, CallFailure failure) {
        return Collections.nCopies(count, failure).toArray(CallFailure[]::new);
    }

    @Test
    void failedAddressIsAvoidedForThirtySeconds() {
        assertEquals("eu us", call(null, BROKEN));
        now += Duration.ofSeconds(29).toNanos();
        assertEquals("us", call(null));
        now += Duration.ofSeconds(1).toNanos();
        assertEquals("eu", call(null));
    }

    @Test
    void refusalOfOneViewDoesNotMoveOtherCalls() {
        assertEquals("eu us", call(new AtomicReference<>(), NOT_HELD_HERE));
        assertEquals("eu us gave up", call(null, NOT_HELD_HERE, NOT_HELD_HERE));
    }

    @Test
    void lookupIsNotRepeatedAfterTheGatewayHasTriedTheOtherReplicas() {
        assertEquals("eu gave up", call(null, new CallFailure(Status.ABORTED, "STALE", null, null, true)));
        CallFailure unavailable = new CallFailure(Status.UNAVAILABLE, "VALUE_UNAVAILABLE", null, null, true);
        assertEquals("eu gave up", call(null, unavailable));
        assertEquals("eu", call(null));
    }

    @Test
    void onlyThreeTimeoutsInARowCauseAFailover() {
        for (int count = 0; count < 3; count++) {
            assertEquals("eu gave up", call(null, TIMEOUT));
        }
        assertEquals("us", call(null));
    }

    @Test
    void writeThatMayHaveArrivedStaysAtItsAddress() {
        AtomicReference<String> delivery = new AtomicReference<>();
        assertEquals("eu eu eu eu eu gave up", call(delivery, repeat(9, BROKEN)));
        assertEquals("eu eu", call(delivery, NO_CONNECTION));
        assertThrows(IllegalArgumentException.class, () -> call(new AtomicReference<>("asia")));
    }

    @Test
    void eventsWithIdsFailOverAlthoughTheyMayHaveArrived() {
        failover = Delivery.Failover.ALWAYS;
        assertEquals("eu us", call(new AtomicReference<>(), BROKEN));
        assertEquals("us", call(new AtomicReference<>("eu")));
    }

    @Test
    void onlyTheDeadlineLimitsTheWaitForTheFirstConnection() {
        assertEquals(21, call(null, repeat(20, NO_CONNECTION)).split(" ").length);
        AtomicReference<String> delivery = new AtomicReference<>();
        assertEquals("eu us eu eu eu gave up", call(delivery, repeat(20, NO_CONNECTION)));
        assertNull(delivery.get());
    }

    @Test
    void callWaitsAsLongAsTheGatewayAsksUnlessItsDeadlineComesFirst() {
        assertEquals("eu us eu gave up", call(null, repeat(9, OVERLOADED)));
        assertEquals(Duration.ofSeconds(8).toNanos(), now);
    }
}
