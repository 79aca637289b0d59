package atoll;

import atoll.Delivery.Failover;
import io.grpc.Status;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.LongSupplier;

/**
 * Decides which gateway a call goes to, how often, and until when. It does no IO, and follows the same rules as
 * {@code _rpc/calls.py} in the Python client.
 *
 * <p>A write whose outcome is unknown is repeated only at the same address. Another region does not know its request
 * id, and would count its events a second time. Only events with ids may go elsewhere.
 */
final class RetryPolicy {
    /** After this time, the client tries a failed address again if the address precedes the current one. */
    private static final Duration FAILED_ADDRESS_TIME = Duration.ofSeconds(30);

    /** A single late answer is no reason to leave the nearest region. */
    private static final int TIMEOUTS_BEFORE_FAILOVER = 3;

    /** A gateway itself repeats what fails inside its region, so the client only bridges the loss of a gateway. */
    private static final int MAX_ATTEMPTS = 5;

    private static final Duration FIRST_BACKOFF = Duration.ofMillis(50);

    /** Keeps retries apart even if a gateway asks for no delay. */
    private static final Duration MIN_PAUSE = Duration.ofMillis(5);

    /** A year is as good as no limit, and its nanoseconds do not overflow. */
    private static final Duration MAX_TIMEOUT = Duration.ofDays(365);

    /** These refusals come from the gateway and not from the request, so another gateway may accept the request. */
    private static final List<String> FAILOVER_REASONS =
            List.of("NOT_HELD_HERE", "NOT_A_GATEWAY", "REGION_READ_ONLY", "NOT_READY");

    private final List<String> addresses;
    private final LongSupplier nanoClock;
    private final Map<String, Long> failedAt = new HashMap<>();
    private final Map<String, Integer> timeouts = new HashMap<>();
    private volatile boolean hasConnected;

    RetryPolicy(List<String> addresses, LongSupplier nanoClock) {
        this.addresses = addresses;
        this.nanoClock = nanoClock;
    }

    /** Begins a call. {@code delivery} is null for a call that any gateway can repeat, such as a lookup. */
    Attempts begin(Duration timeout, Delivery delivery) {
        return new Attempts(timeout, delivery);
    }

    /** Returns the first address that works. Addresses that a call has tried are the last choice. */
    private synchronized String select(Set<String> tried) {
        Comparator<String> byAttempt = Comparator.comparing(tried::contains);
        return addresses.stream().min(byAttempt.thenComparing(this::hasFailed)).orElseThrow();
    }

    private boolean hasFailed(String address) {
        Long time = failedAt.get(address);
        return time != null && nanoClock.getAsLong() - time < FAILED_ADDRESS_TIME.toNanos();
    }

    private synchronized void reportSuccess(String address) {
        timeouts.remove(address);
        failedAt.remove(address);
        hasConnected = true;
    }

    private synchronized void reportFailure(String address, CallFailure failure) {
        boolean isUnanswered = failure.reason() == null;
        boolean hasFailed;
        if (isUnanswered && failure.code() == Status.Code.DEADLINE_EXCEEDED) {
            hasFailed = timeouts.merge(address, 1, Integer::sum) >= TIMEOUTS_BEFORE_FAILOVER;
        } else {
            // With other reasons, a gateway refuses only the calls of one view, or only writes.
            hasFailed = failure.hasReason("NOT_A_GATEWAY")
                    || failure.hasReason("NOT_READY")
                    || (isUnanswered && failure.code() == Status.Code.UNAVAILABLE);
        }
        if (hasFailed) {
            timeouts.remove(address);
            failedAt.put(address, nanoClock.getAsLong());
        }
        hasConnected |= failure.wasSent() && !failure.hasReason("NOT_READY");
    }

    /** The attempts of one call, which follow each other. */
    final class Attempts {
        private final long deadline;
        private final Delivery delivery;
        private final Set<String> tried = new HashSet<>();
        private String address;
        private boolean isOutcomeUnknown;
        private int failures;

        private Attempts(Duration timeout, Delivery delivery) {
            Duration limit = timeout.compareTo(MAX_TIMEOUT) < 0 ? timeout : MAX_TIMEOUT;
            this.deadline = nanoClock.getAsLong() + limit.toNanos();
            this.delivery = delivery;
            String earlierAddress = delivery == null ? null : delivery.address().get();
            isOutcomeUnknown = earlierAddress != null;
            address = mustStay() ? earlierAddress : selectNext();
            if (!addresses.contains(address)) {
                throw new IllegalArgumentException("this request was already sent to " + address
                        + ", and only that gateway can recognize it; repeat it with a client that has this address");
            }
        }

        private boolean mustStay() {
            return isOutcomeUnknown && delivery.failover() != Failover.ALWAYS;
        }

        private String selectNext() {
            return delivery != null && delivery.failover() == Failover.NEVER ? addresses.get(0) : select(tried);
        }

        /** Notes that an attempt starts, and returns its address. */
        String start() {
            if (delivery != null) {
                delivery.address().set(address);
            }
            return address;
        }

        Duration remaining() {
            return Duration.ofNanos(deadline - nanoClock.getAsLong());
        }

        boolean isOutcomeUnknown() {
            return isOutcomeUnknown;
        }

        void succeed() {
            reportSuccess(address);
        }

        /** Notes that an attempt has failed. Returns the pause before the next attempt, or nothing to give up. */
        Optional<Duration> fail(CallFailure failure) {
            // Only the deadline limits the retries at a gateway that is starting, or that says when to return.
            boolean isStarting = failure.hasReason("NOT_READY") || (!failure.wasSent() && !hasConnected);
            if (failure.retryAfter() == null && !isStarting) {
                failures++;
            }
            reportFailure(address, failure);
            tried.add(address);
            isOutcomeUnknown |= delivery != null && failure.mayHaveArrived();
            if (delivery != null && !isOutcomeUnknown) {
                delivery.address().set(null);
            }
            if (!mustStay()) {
                address = selectNext();
            }
            return choosePause(failure).filter(pause -> failures < MAX_ATTEMPTS && pause.compareTo(remaining()) < 0);
        }

        private Optional<Duration> choosePause(CallFailure failure) {
            // An invalid request stays invalid, even if the gateway suggests a delay.
            if (failure.code() == Status.Code.INVALID_ARGUMENT) {
                return Optional.empty();
            }
            if (failure.retryAfter() != null) {
                return Optional.of(failure.retryAfter().compareTo(MIN_PAUSE) > 0 ? failure.retryAfter() : MIN_PAUSE);
            }
            // The gateway has already tried the other replicas, as it has before it answers STALE.
            if (failure.hasReason("VALUE_UNAVAILABLE")) {
                return Optional.empty();
            }
            boolean isUnavailable = failure.code() == Status.Code.UNAVAILABLE;
            if (!tried.contains(address) && (isUnavailable || FAILOVER_REASONS.stream().anyMatch(failure::hasReason))) {
                return Optional.of(Duration.ZERO);
            }
            ThreadLocalRandom random = ThreadLocalRandom.current();
            if (failure.hasReason("NOT_READY") || (isUnavailable && failures == 0)) {
                return backOff(random.nextDouble(1, 3));
            }
            return isUnavailable ? backOff((1 << (failures - 1)) * random.nextDouble(0.75, 1.25)) : Optional.empty();
        }

        private static Optional<Duration> backOff(double factor) {
            return Optional.of(Duration.ofNanos((long) (FIRST_BACKOFF.toNanos() * factor)));
        }
    }
}
