package atoll;

import atoll.internal.Wire;
import java.util.List;
import java.util.Optional;

/**
 * What happened to the rows of a write or deletion.
 *
 * @param accepted the number of durable rows, including superseded, expired and erased rows, and duplicates
 * @param superseded the number of accepted rows that changed nothing, because a newer event was stored already
 * @param expired the number of accepted rows that lookups ignore, because they are older than the view's {@code ttl}
 * @param erased the number of accepted rows that Atoll dropped, because an erasure blocks their keys
 * @param duplicates the number of accepted events that Atoll dropped, because their stream already had their ids
 * @param rejected the rows that Atoll refused
 * @param unknown the indexes of the rows whose outcome was still open at the timeout. Send the same request again.
 * @param uncounted the number of accepted events that no view can count. The client also logs a warning about them.
 * @param firstUncounted the first of those events, and why no view counts it
 * @param region the region that accepted the write
 * @param confirmed the regions that have the complete write
 * @param consistencyToken a token that you can pass to a later call, so that the call sees this write
 */
public record WriteResult(
        long accepted,
        long superseded,
        long expired,
        long erased,
        long duplicates,
        List<RejectedRow> rejected,
        List<Integer> unknown,
        long uncounted,
        Optional<RejectedRow> firstUncounted,
        String region,
        List<String> confirmed,
        byte[] consistencyToken) {

    /**
     * A row that Atoll refused, or an event that no view can count.
     *
     * @param row the index of the row in the request, from 0
     * @param reason the stable name of the error, such as {@code EVENT_TIME_IN_FUTURE}
     * @param field the join key or feature at fault, or an empty string
     * @param message what is wrong
     */
    public record RejectedRow(int row, String reason, String field, String message) {
        private static RejectedRow from(Wire.RejectedRow row) {
            return new RejectedRow(row.getRow(), row.getReason(), row.getField(), row.getMessage());
        }
    }

    static WriteResult from(Wire.WriteResponse response) {
        return new WriteResult(
                response.getAccepted(),
                response.getSuperseded(),
                response.getExpired(),
                response.getErased(),
                response.getDuplicates(),
                response.getRejectedList().stream().map(RejectedRow::from).toList(),
                List.copyOf(response.getUnknownList()),
                response.getUncounted(),
                response.hasFirstUncounted()
                        ? Optional.of(RejectedRow.from(response.getFirstUncounted()))
                        : Optional.empty(),
                response.getRegion(),
                List.copyOf(response.getConfirmedList()),
                response.getToken().toByteArray());
    }
}
