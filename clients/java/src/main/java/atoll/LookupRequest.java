package atoll;

import atoll.internal.Wire;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.TimeUnit;

/** Selects features, and the entities for which they are read. A request is immutable, and can be sent many times. */
public final class LookupRequest {
    final Wire.LookupRequest message;
    final Duration timeout;

    private LookupRequest(Builder builder) {
        message = builder.message.build();
        timeout = builder.timeout;
    }

    /** Begins a lookup of a feature service, whose columns and their order never change. */
    public static Builder service(String name) {
        return new Builder(Wire.LookupRequest.newBuilder().setService(name));
    }

    /** Begins a lookup of features, each written as {@code view:feature}, {@code view@2:feature} or {@code view:*}. */
    public static Builder features(String... names) {
        Wire.Features.Builder features = Wire.Features.newBuilder().addAllNames(Arrays.asList(names));
        return new Builder(Wire.LookupRequest.newBuilder().setFeatures(features));
    }

    /** Collects the keys and options of a lookup. */
    public static final class Builder {
        private final Wire.LookupRequest.Builder message;
        private Duration timeout = Duration.ofSeconds(1);

        private Builder(Wire.LookupRequest.Builder message) {
            this.message = message;
        }

        /**
         * Adds a join key or request feature that all rows share, such as the user's id. A null key finds no row.
         *
         * @param value a column with exactly one row
         */
        public Builder shared(String name, Column value) {
            if (value.size() != 1) {
                throw new IllegalArgumentException(
                        "the shared column " + name + " has " + value.size() + " rows; give one, or pass it to rows()");
            }
            message.addShared(value.toKey(name));
            return this;
        }

        /**
         * Adds a join key or request feature that differs between rows, such as the candidates' ids. All these columns
         * must have the same number of rows, which is at most 10,000. A null key finds no row.
         */
        public Builder rows(String name, Column values) {
            message.addRows(values.toKey(name));
            return this;
        }

        /** Asks for the values as one matrix instead of columns. The gateway builds the matrix. */
        public Builder matrix(MatrixType type) {
            message.setMatrix(Wire.MatrixType.valueOf(type.name()));
            return this;
        }

        /** Makes the lookup see everything that the call which returned this token wrote or read. */
        public Builder consistencyToken(byte[] token) {
            message.setToken(Arguments.encodeConsistencyToken(token));
            return this;
        }

        /** Limits how old the data may be. If the replicas lag further behind, {@link AtollException.Stale} results. */
        public Builder maxStaleness(Duration limit) {
            if (limit.isNegative()) {
                throw new IllegalArgumentException("the maximum staleness is " + limit + "; give at least 0 seconds");
            }
            message.setMaxStalenessUs(TimeUnit.MICROSECONDS.convert(limit));
            return this;
        }

        /** Accepts data that is older than requested instead of failing. {@link LookupResult#isStale} then says so. */
        public Builder serveStale() {
            message.setOnStale(Wire.OnStale.SERVE);
            return this;
        }

        /**
         * Accepts a result with {@link ValueStatus#UNAVAILABLE} values instead of failing with the reason
         * {@code VALUE_UNAVAILABLE}. {@link LookupResult#isComplete} then says whether the result contains any.
         */
        public Builder serveUnavailable() {
            message.setOnUnavailable(Wire.OnUnavailable.ON_UNAVAILABLE_SERVE);
            return this;
        }

        /** Leaves values missing even if their feature has a default. */
        public Builder withoutDefaults() {
            message.setNoDefaults(true);
            return this;
        }

        /**
         * Names this lookup, with at most 128 bytes. If the service logs the lookup, the log contains the name, so that
         * you can join labels to the features later. Unlike the id of a write, it has no effect on retries.
         */
        public Builder requestId(String id) {
            if (Arguments.hasUnpairedSurrogate(id)) {
                throw Arguments.newSurrogateError("the request id");
            }
            message.setRequestId(id);
            return this;
        }

        /** Limits the time for the lookup, including its retries. The default is one second. */
        public Builder timeout(Duration timeout) {
            this.timeout = Times.checkTimeout(timeout);
            return this;
        }

        /** Returns the request. */
        public LookupRequest build() {
            return new LookupRequest(this);
        }
    }
}
