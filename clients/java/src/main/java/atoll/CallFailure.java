package atoll;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.BadRequest;
import com.google.rpc.ErrorInfo;
import com.google.rpc.RetryInfo;
import io.grpc.Metadata;
import io.grpc.Status;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/**
 * One attempt of a call that has failed.
 *
 * @param reason the gateway's name for the error, or null if no gateway answered
 * @param field the key or feature at fault, or null
 * @param retryAfter the delay that the gateway asked for, or null
 * @param wasSent false if there was no connection, so that the request cannot have left this process
 */
record CallFailure(Status status, String reason, String field, Duration retryAfter, boolean wasSent) {
    private static final Metadata.Key<byte[]> DETAILS =
            Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);

    /** Netty reports this when a peer answers in another protocol, such as TLS. */
    private static final String NOT_HTTP2 = "First received frame was not SETTINGS";

    /** A chain of causes can contain a cycle. */
    private static final int MAX_CAUSES = 20;

    /** Returns a failure that arose in the client. */
    static CallFailure of(Status status) {
        return new CallFailure(status, null, null, null, false);
    }

    /** Reads the error details that a gateway sends with a gRPC status. */
    static CallFailure parse(Status status, Metadata trailers, boolean wasSent) {
        String reason = null;
        String field = null;
        Duration retryAfter = null;
        byte[] details = Objects.requireNonNullElse(trailers.get(DETAILS), new byte[0]);
        try {
            for (Any detail : com.google.rpc.Status.parseFrom(details).getDetailsList()) {
                if (detail.is(ErrorInfo.class)) {
                    reason = detail.unpack(ErrorInfo.class).getReason();
                } else if (detail.is(BadRequest.class)) {
                    var violations = detail.unpack(BadRequest.class).getFieldViolationsList();
                    field = violations.isEmpty() ? null : violations.get(0).getField();
                } else if (detail.is(RetryInfo.class)) {
                    var delay = detail.unpack(RetryInfo.class).getRetryDelay();
                    retryAfter = Duration.ofSeconds(delay.getSeconds(), delay.getNanos());
                }
            }
        } catch (InvalidProtocolBufferException error) {
            // Such details do not come from a gateway, so they say nothing about the outcome of a write.
            return new CallFailure(status.withCause(error), null, null, null, wasSent);
        }
        if (reason == null && isGoAwayForLoad(status)) {
            Status broken = Status.UNAVAILABLE.withDescription(status.getDescription()).withCause(status.getCause());
            return new CallFailure(broken, null, null, null, wasSent);
        }
        return new CallFailure(status, reason, field, retryAfter, wasSent);
    }

    /**
     * Returns whether the peer closed the connection with ENHANCE_YOUR_CALM, for example after many cancelled calls. A
     * new connection will work. Only the description tells this case from a message that is too large.
     */
    private static boolean isGoAwayForLoad(Status status) {
        return status.getCode() == Status.Code.RESOURCE_EXHAUSTED
                && status.getDescription() != null
                && status.getDescription().contains("GOAWAY");
    }

    Status.Code code() {
        return status.getCode();
    }

    boolean hasReason(String name) {
        return name.equals(reason);
    }

    /** Returns whether a gateway may have executed the call although it failed. */
    boolean mayHaveArrived() {
        if (reason == null) {
            return wasSent;
        }
        return code() == Status.Code.DEADLINE_EXCEEDED || code() == Status.Code.INTERNAL;
    }

    /** Returns the exception that the caller of the client sees. */
    AtollException toException(String address, boolean mayHaveBeenApplied) {
        String message = describe(address);
        if (mayHaveBeenApplied) {
            message += ". The write may have been applied, so repeat it with the same request object";
        }
        if (hasReason("STALE")) {
            return new AtollException.Stale(message, this, mayHaveBeenApplied);
        }
        return switch (code()) {
            case INVALID_ARGUMENT, OUT_OF_RANGE ->
                new AtollException.InvalidArgument(message, this, mayHaveBeenApplied);
            case DEADLINE_EXCEEDED -> new AtollException.DeadlineExceeded(message, this, mayHaveBeenApplied);
            case NOT_FOUND -> new AtollException.NotFound(message, this, mayHaveBeenApplied);
            case PERMISSION_DENIED, UNAUTHENTICATED ->
                new AtollException.PermissionDenied(message, this, mayHaveBeenApplied);
            case RESOURCE_EXHAUSTED -> new AtollException.Overloaded(message, this, mayHaveBeenApplied);
            case UNAVAILABLE -> new AtollException.Unavailable(message, this, mayHaveBeenApplied);
            default -> new AtollException(message, this, mayHaveBeenApplied);
        };
    }

    private String describe(String address) {
        if (reason != null) {
            return status.getDescription();
        }
        List<Throwable> causes = Stream.iterate(status.getCause(), Objects::nonNull, Throwable::getCause)
                .limit(MAX_CAUSES)
                .toList();
        String detail = causes.isEmpty() ? status.getDescription() : causes.get(causes.size() - 1).toString();
        if (causes.stream().anyMatch(CertificateException.class::isInstance)) {
            return "the client does not trust the certificate of " + address + " (" + detail + "); pass the cluster's"
                    + " authority.pem to caFile, and use a host name that the certificate contains";
        }
        if (!address.startsWith(Connection.TLS_PREFIX) && detail != null && detail.contains(NOT_HTTP2)) {
            return address + " did not answer in plaintext gRPC (" + detail + "); if the gateway uses TLS, write"
                    + " https://HOST:PORT, and otherwise check that this is its gRPC port (6570 by default)";
        }
        return switch (code()) {
            case UNAVAILABLE -> "cannot reach a gateway at " + address + " (" + detail + "); check that Atoll runs"
                    + " there, that this is its gRPC port (6570 by default), and that the TLS settings match";
            case DEADLINE_EXCEEDED -> address + " did not answer in time; use a longer timeout, or check the gateway";
            case UNIMPLEMENTED -> address + " does not support this call; check that it is the gRPC port of a gateway";
            default -> address + ": " + detail;
        };
    }
}
