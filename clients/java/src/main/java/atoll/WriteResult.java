package atoll;

import atoll.internal.Wire;
import java.util.List;

/**
 * What happened to the rows of a write or deletion.
 *
 * @param accepted the number of durable rows, including superseded and expired rows
 * @param superseded the number of accepted rows that changed nothing, because a newer event was stored already
 * @param expired the number of accepted rows that lookups ignore, because they are older than the view's {@code ttl}
 * @param rejected the rows that Atoll refused
 * @param unknown the indexes of the rows whose outcome was still open at the timeout. Send the same request again.
 * @param region the region that accepted the write
 * @param confirmed the regions that have the complete write
 * @param consistencyToken a token that you can pass to a later call, so that the call sees this write
 */
public record WriteResult(
        long accepted,
        long superseded,
        long expired,
        List<RejectedRow> rejected,
        List<Integer> unknown,
        String region,
        List<String> confirmed,
        byte[] consistencyToken) {

    /**
     * A row that Atoll refused.
     *
     * @param row the index of the row in the request, from 0
     * @param reason the stable name of the error, such as {@code EVENT_TIME_IN_FUTURE}
     * @param field the join key or feature at fault, or an empty string
     * @param message what is wrong
     */
    public record RejectedRow(int row, String reason, String field, String message) {}

    static WriteResult from(Wire.WriteResponse response) {
        return new WriteResult(
                response.getAccepted(),
                response.getSuperseded(),
                response.getExpired(),
                response.getRejectedList().stream()
                        .map(row -> new RejectedRow(row.getRow(), row.getReason(), row.getField(), row.getMessage()))
                        .toList(),
                List.copyOf(response.getUnknownList()),
                response.getRegion(),
                List.copyOf(response.getConfirmedList()),
                response.getToken().toByteArray());
    }
}
