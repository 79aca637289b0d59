package atoll;

import atoll.internal.Wire;
import java.time.Duration;
import java.time.Instant;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Collectors;

/**
 * One write of up to 10,000 rows to a feature view, or of as many events to a stream.
 *
 * <p>A request gets its id when it is built, and Atoll applies each id once. After a failure or a cancellation, send
 * the same object again within ten minutes. The client then calls the gateway that may have received the write, and no
 * event counts twice. To write the same rows a second time, build a new request. Do not send one request from several
 * threads at once.
 */
public final class WriteRequest {
    final Wire.WriteRequest message;
    final Duration timeout;
    final boolean skipsRejected;

    /** The address at which the write may have arrived, or null. Only that gateway's region knows the request id. */
    final AtomicReference<String> delivery = new AtomicReference<>();

    /** A repeat keeps the rule of the attempt that may have arrived, even if its stream has got an id since. */
    volatile Delivery.Failover failover = Delivery.Failover.UNTIL_SENT;

    private WriteRequest(Builder builder) {
        UUID id = builder.requestId == null ? RequestIds.create() : builder.requestId;
        message = builder.message.clone().addWrites(builder.rows).setRequestId(RequestIds.encode(id)).build();
        timeout = builder.timeout;
        skipsRejected = builder.skipsRejected;
    }

    /** Begins a write to a view, which is written as {@code view} or {@code view@2}, or to a stream. */
    public static Builder to(String view) {
        return new Builder(view);
    }

    /** Returns the id by which Atoll recognizes this write, which is a UUID of version 7. */
    public UUID requestId() {
        return RequestIds.decode(message.getRequestId());
    }

    String view() {
        return message.getWrites(0).getView();
    }

    /** Returns the names of the features without the view, with which a caller may have prefixed them. */
    Set<String> featureNames() {
        return message.getWrites(0).getFeaturesList().stream()
                .map(column -> column.getFeature().substring(column.getFeature().lastIndexOf(':') + 1))
                .collect(Collectors.toSet());
    }

    /** Collects the columns and options of a write. All columns must have the same number of rows. */
    public static final class Builder {
        private final Wire.WriteRequest.Builder message = Wire.WriteRequest.newBuilder();
        private final Wire.ViewRows.Builder rows;
        private UUID requestId;
        private Duration timeout = Duration.ofSeconds(10);
        private boolean skipsRejected;

        private Builder(String view) {
            rows = Wire.ViewRows.newBuilder().setView(view);
        }

        /**
         * Adds a join key. A write needs all join keys of its view, and they cannot be null. A stream has no join keys
         * of its own, so pass all fields of its events to {@link #feature}, including those that views use as keys.
         */
        public Builder key(String name, Column values) {
            rows.addKeys(values.toKey(name));
            return this;
        }

        /** Adds a feature, or a field of the events. Features that you leave out keep their values. */
        public Builder feature(String name, Column values) {
            rows.addFeatures(values.toFeature(name));
            return this;
        }

        /**
         * Says when the values became true or the events happened, with one time for each row or one for all. Events
         * need a time. For the rows of a view, the default is the time of the write.
         */
        public Builder eventTimes(Instant... times) {
            rows.clearEventTimesUs();
            for (int row = 0; row < times.length; row++) {
                if (times[row] == null) {
                    throw new IllegalArgumentException(
                            "the event time in row " + row + " is null; give a time for each row, or one for all");
                }
                rows.addEventTimesUs(Times.toMicros(times[row]));
            }
            return this;
        }

        /**
         * Lets the write succeed without the rows that Atoll rejects, which {@link WriteResult#rejected} lists. Rows
         * with an unknown outcome still fail the call.
         */
        public Builder skipRejected() {
            skipsRejected = true;
            return this;
        }

        /** Says when the write returns. The default is {@link Ack#REGION}. */
        public Builder ack(Ack ack) {
            message.setAck(Wire.Ack.valueOf(ack.name()));
            return this;
        }

        /**
         * Names the region whose regional value is written, for features with {@code combine}. Without it, a write of
         * such a feature goes only to the first gateway, because another region would replace its own value.
         */
        public Builder valueRegion(String region) {
            message.setValueRegion(region);
            return this;
        }

        /** Makes the write follow the lookup or write that returned this token. */
        public Builder consistencyToken(byte[] token) {
            message.setToken(Arguments.encodeConsistencyToken(token));
            return this;
        }

        /**
         * Repeats a write whose request object is gone, for example after a restart. Send the same rows with a client
         * whose addresses are all in the region of the first attempt, because other regions do not know the id.
         *
         * @param id the {@link WriteRequest#requestId} of the first attempt
         */
        public Builder requestId(UUID id) {
            requestId = id;
            return this;
        }

        /** Limits the time for the write, including its retries. The default is ten seconds. */
        public Builder timeout(Duration timeout) {
            this.timeout = Times.checkTimeout(timeout);
            return this;
        }

        /** Returns a request, which has a new id unless you have set one. */
        public WriteRequest build() {
            return new WriteRequest(this);
        }
    }
}
