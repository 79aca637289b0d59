package atoll;

import java.util.concurrent.atomic.AtomicReference;

/**
 * Restricts the gateways that a write may go to.
 *
 * @param address where the write may have arrived, or null. A call keeps this up to date, so that the write can be
 *     repeated even after a cancellation.
 * @param needsFirstGateway whether the write must stay in the region of the first address, even if that gateway fails
 */
record Delivery(AtomicReference<String> address, boolean needsFirstGateway) {}
