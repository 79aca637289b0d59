package atoll;

import java.util.concurrent.atomic.AtomicReference;

/**
 * Restricts the gateways that a write may go to.
 *
 * @param address where the write may have arrived, or null. A call keeps this up to date, so that the write can be
 *     repeated even after a cancellation.
 * @param failover when the write may leave a gateway that fails
 */
record Delivery(AtomicReference<String> address, Failover failover) {
    enum Failover {
        /** The write sets a value of the first address's region. */
        NEVER,
        /** Only the gateway that may have received the write can recognize its request id. */
        UNTIL_SENT,
        /** Every region recognizes a repeat, because the events have ids. */
        ALWAYS
    }
}
