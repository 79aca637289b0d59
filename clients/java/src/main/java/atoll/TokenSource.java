package atoll;

import io.grpc.Status;
import java.time.Duration;
import java.util.concurrent.Callable;
import java.util.function.LongSupplier;

/** Provides the access token of each call. If its origin fails, the previous token stays, since it may be valid. */
final class TokenSource {
    /** How long a token is used before its origin is asked again. */
    private static final Duration REUSE_TIME = Duration.ofSeconds(1);

    private final Callable<String> fetch;
    private final LongSupplier nanoClock;
    private volatile String last;
    private volatile long askedAt;

    TokenSource(Callable<String> fetch, LongSupplier nanoClock) {
        this.fetch = fetch;
        this.nanoClock = nanoClock;
    }

    /** Fails if getting the token uses up a call's timeout. Otherwise the gateway would be blamed for the delay. */
    String getWithin(Duration timeout) {
        long start = nanoClock.getAsLong();
        String token = get();
        Duration elapsed = Duration.ofNanos(nanoClock.getAsLong() - start);
        if (!timeout.isNegative() && elapsed.compareTo(timeout) > 0) {
            String message = "getting the access token took " + elapsed.toMillis() + " ms, which used up the timeout,"
                    + " so the request was not sent; let the token supplier return a cached token";
            throw new AtollException.DeadlineExceeded(message, CallFailure.of(Status.DEADLINE_EXCEEDED), false);
        }
        return token;
    }

    /** Holds no lock while it fetches, so that other calls continue with the previous token. */
    String get() {
        long now = nanoClock.getAsLong();
        if (last != null && now - askedAt < REUSE_TIME.toNanos()) {
            return last;
        }
        askedAt = now;
        try {
            last = check(fetch.call());
        } catch (Exception error) {
            if (last == null) {
                CallFailure failure = CallFailure.of(Status.UNAUTHENTICATED.withCause(error));
                String message = "cannot get the access token (" + error + "); check its file or supplier";
                throw new AtollException.PermissionDenied(message, failure, false);
            }
        }
        return last;
    }

    static String check(String token) {
        if (token == null || !token.matches("[!-~]+")) {
            throw new IllegalArgumentException("the access token is empty, or contains a line break or another invalid"
                    + " character; remove that character, for example with token.strip()");
        }
        return token;
    }
}
