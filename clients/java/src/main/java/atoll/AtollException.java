package atoll;

import io.grpc.Status;
import java.time.Duration;
import java.util.Optional;

/**
 * The error of a call. The message says what happened and what to do, and the subclass says which kind of error it is.
 *
 * <p>Mistakes that the client finds without a call, such as a vector of the wrong length, cause an
 * {@link IllegalArgumentException} instead.
 */
public class AtollException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Status.Code code;
    private final String reason;
    private final String field;
    private final Duration retryAfter;
    private final boolean mayHaveBeenApplied;

    AtollException(String message, CallFailure failure, boolean mayHaveBeenApplied) {
        super(message, failure.status().getCause());
        this.code = failure.code();
        this.reason = failure.reason();
        this.field = failure.field();
        this.retryAfter = failure.retryAfter();
        this.mayHaveBeenApplied = mayHaveBeenApplied;
    }

    /** Returns the gRPC status code. */
    public Status.Code code() {
        return code;
    }

    /** Returns the stable name of the error, such as {@code UNKNOWN_SERVICE}. It is empty if no gateway answered. */
    public Optional<String> reason() {
        return Optional.ofNullable(reason);
    }

    /** Returns the join key or feature that caused the error, if there is one. */
    public Optional<String> field() {
        return Optional.ofNullable(field);
    }

    /** Returns how long to wait before a retry, if the gateway suggested a delay. */
    public Optional<Duration> retryAfter() {
        return Optional.ofNullable(retryAfter);
    }

    /**
     * Returns whether a write or deletion may have taken effect although the call failed. In that case, send the same
     * request object again, so that no event counts twice.
     */
    public boolean mayHaveBeenApplied() {
        return mayHaveBeenApplied;
    }

    /** The project, view, feature, service or entity does not exist. */
    public static final class NotFound extends AtollException {
        private static final long serialVersionUID = 1;

        NotFound(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /** The gateway found the request invalid. Correct the request, because a retry would fail again. */
    public static final class InvalidArgument extends AtollException {
        private static final long serialVersionUID = 1;

        InvalidArgument(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /** Replication lags too far behind to meet the maximum staleness or the consistency token of a lookup. */
    public static final class Stale extends AtollException {
        private static final long serialVersionUID = 1;

        Stale(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /** The gateway is too busy, or the project has used up its quota. Wait before you retry. */
    public static final class Overloaded extends AtollException {
        private static final long serialVersionUID = 1;

        Overloaded(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /**
     * The client could not reach any gateway, or Atoll cannot read or write the data at the moment. If only some values
     * of a lookup cannot be read, the reason is {@code VALUE_UNAVAILABLE}.
     */
    public static final class Unavailable extends AtollException {
        private static final long serialVersionUID = 1;

        Unavailable(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /** The access token is missing, is invalid, or does not allow the call. */
    public static final class PermissionDenied extends AtollException {
        private static final long serialVersionUID = 1;

        PermissionDenied(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /** The call did not finish within its timeout. */
    public static final class DeadlineExceeded extends AtollException {
        private static final long serialVersionUID = 1;

        DeadlineExceeded(String message, CallFailure failure, boolean mayHaveBeenApplied) {
            super(message, failure, mayHaveBeenApplied);
        }
    }

    /**
     * A write or deletion has rows that Atoll rejected, or whose outcome is unknown. The other rows have been applied.
     * The {@link #reason} is {@code DEADLINE} if any outcome is unknown, and otherwise that of the first rejected row.
     */
    public static final class IncompleteWrite extends AtollException {
        private static final long serialVersionUID = 1;

        private final transient WriteResult result;

        /** {@code subject} names the call, as in "the write to clicks". */
        IncompleteWrite(String subject, WriteResult result) {
            // Even if every row is rejected now, an earlier attempt of the same request may have applied some.
            super(describe(subject, result), findFailure(result), true);
            this.result = result;
        }

        /** Returns what happened to each row. */
        public WriteResult result() {
            return result;
        }

        private static CallFailure findFailure(WriteResult result) {
            if (!result.unknown().isEmpty()) {
                return new CallFailure(Status.DEADLINE_EXCEEDED, "DEADLINE", null, null, true);
            }
            WriteResult.RejectedRow first = result.rejected().get(0);
            String field = first.field().isEmpty() ? null : first.field();
            return new CallFailure(Status.ABORTED, first.reason(), field, null, true);
        }

        private static String describe(String subject, WriteResult result) {
            long rows = result.accepted() + result.rejected().size() + result.unknown().size();
            String message = subject + " applied " + result.accepted() + " of " + rows + " rows";
            if (!result.rejected().isEmpty()) {
                WriteResult.RejectedRow first = result.rejected().get(0);
                message += ". Atoll rejected " + result.rejected().size() + ", starting with row " + first.row()
                        + " (" + first.reason() + ": " + first.message() + ")";
            }
            if (!result.unknown().isEmpty()) {
                return message + ". The outcome is unknown for " + result.unknown().size() + ", starting with row "
                        + result.unknown().get(0) + ", so repeat the call with the same request object";
            }
            return message + ". Remove the cause and send only the rejected rows again, or add skipRejected() to the"
                    + " request to drop them";
        }
    }

    /** A region has not confirmed an erasure in time. Erase the same keys again. */
    public static final class ErasureNotConfirmed extends AtollException {
        private static final long serialVersionUID = 1;

        private final transient ErasureReceipt receipt;

        ErasureNotConfirmed(String region, ErasureReceipt receipt) {
            super(
                    "region " + region + " has not confirmed the erasure; erase the same keys again",
                    CallFailure.of(Status.DEADLINE_EXCEEDED),
                    true);
            this.receipt = receipt;
        }

        /** Returns what the other regions have confirmed. */
        public ErasureReceipt receipt() {
            return receipt;
        }
    }
}
