package atoll;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;

/** Converts and checks times. Atoll counts in microseconds since 1970. */
final class Times {
    private Times() {}

    /** Drops the digits below a microsecond. */
    static long toMicros(Instant time) {
        try {
            return Math.addExact(Math.multiplyExact(time.getEpochSecond(), 1_000_000), time.getNano() / 1_000);
        } catch (ArithmeticException error) {
            throw new IllegalArgumentException(
                    "the time " + time + " is out of range; use a time within 290,000 years of 1970", error);
        }
    }

    static Instant fromMicros(long micros) {
        return Instant.EPOCH.plus(micros, ChronoUnit.MICROS);
    }

    static Duration checkTimeout(Duration timeout) {
        if (timeout.isNegative() || timeout.isZero()) {
            throw new IllegalArgumentException("the timeout is " + timeout + "; give more than 0 seconds");
        }
        return timeout;
    }
}
