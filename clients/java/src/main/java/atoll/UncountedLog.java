package atoll;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.function.LongSupplier;

/** Warns of events that Atoll has accepted, but that no view can count. */
final class UncountedLog {
    /** Each stream gets one warning in this time, so that a program that writes all the time does not flood its log. */
    private static final Duration INTERVAL = Duration.ofMinutes(1);

    private final LongSupplier nanoClock;
    private final Map<String, Long> warnedAt = new HashMap<>();

    UncountedLog(LongSupplier nanoClock) {
        this.nanoClock = nanoClock;
    }

    void warn(String stream, WriteResult result) {
        if (result.firstUncounted().isEmpty() || !takeTurn(stream)) {
            return;
        }
        WriteResult.RejectedRow first = result.firstUncounted().get();
        String message = "no view can count " + result.uncounted() + " of the events in a write to " + stream
                + ", starting with row " + first.row() + ": " + first.message();
        System.getLogger("atoll").log(Level.WARNING, message);
    }

    /** Returns whether a warning about the stream is due, and starts the next interval if so. */
    synchronized boolean takeTurn(String stream) {
        long now = nanoClock.getAsLong();
        Long last = warnedAt.get(stream);
        if (last != null && now - last < INTERVAL.toNanos()) {
            return false;
        }
        warnedAt.put(stream, now);
        return true;
    }
}
