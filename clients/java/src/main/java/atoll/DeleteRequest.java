package atoll;

import atoll.internal.Wire;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.atomic.AtomicReference;

/** One deletion of rows from a view. After a failure, send the same object again, as with a {@link WriteRequest}. */
public final class DeleteRequest {
    final Wire.DeleteRequest message;
    final Duration timeout;
    final boolean skipsRejected;

    /** The address at which the deletion may have arrived, or null. */
    final AtomicReference<String> delivery = new AtomicReference<>();

    private DeleteRequest(Builder builder) {
        message = builder.message.setRequestId(RequestIds.encode(RequestIds.create())).build();
        timeout = builder.timeout;
        skipsRejected = builder.skipsRejected;
    }

    /** Begins a deletion from a view, which is written as {@code view} or {@code view@2}. */
    public static Builder from(String view) {
        return new Builder(view);
    }

    /** Collects the keys and options of a deletion. */
    public static final class Builder {
        private final Wire.DeleteRequest.Builder message;
        private Duration timeout = Duration.ofSeconds(10);
        private boolean skipsRejected;

        private Builder(String view) {
            message = Wire.DeleteRequest.newBuilder().setView(view);
        }

        /** Adds a join key, with one value for each row to delete. A deletion needs all join keys of its view. */
        public Builder key(String name, Column values) {
            message.addKeys(values.toKey(name));
            return this;
        }

        /** Sets the event time of the deletion. Values with a later event time are kept. The default is now. */
        public Builder eventTime(Instant time) {
            message.setEventTimeUs(Times.toMicros(time));
            return this;
        }

        /**
         * Lets the deletion succeed without the rows that Atoll rejects, which {@link WriteResult#rejected} lists. Rows
         * with an unknown outcome still fail the call.
         */
        public Builder skipRejected() {
            skipsRejected = true;
            return this;
        }

        /** Says when the deletion returns. The default is {@link Ack#REGION}. */
        public Builder ack(Ack ack) {
            message.setAck(Wire.Ack.valueOf(ack.name()));
            return this;
        }

        /** Limits the time for the deletion, including its retries. The default is ten seconds. */
        public Builder timeout(Duration timeout) {
            this.timeout = Times.checkTimeout(timeout);
            return this;
        }

        /** Returns a request with a new id. */
        public DeleteRequest build() {
            return new DeleteRequest(this);
        }
    }
}
