package atoll;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.ConnectivityState;
import io.grpc.Context;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** The connections to the gateways. This class sends the attempts that {@link RetryPolicy} decides on. */
final class Gateways implements AutoCloseable {
    static final String TLS_PREFIX = "https://";

    /** The server's limit for a message. */
    private static final int MAX_MESSAGE_BYTES = 64 << 20;

    /** Left alone, gRPC waits up to two minutes before it connects again to a gateway that has restarted. */
    private static final long RECONNECT_MILLIS = 250;

    private static final Metadata.Key<String> AUTHORIZATION = newHeader("authorization");

    private final Map<String, ManagedChannel> channels = new HashMap<>();
    private final RetryPolicy policy;
    private final TokenSource tokens;
    private final ScheduledExecutorService timer;

    /** Opens the channels, which connect with their first call. {@code tokens} is null if there is no access token. */
    Gateways(List<String> addresses, ChannelCredentials tls, TokenSource tokens) {
        this.policy = new RetryPolicy(addresses, System::nanoTime);
        this.tokens = tokens;
        try {
            addresses.forEach(address -> channels.put(address, openChannel(address, tls)));
        } catch (RuntimeException error) {
            channels.values().forEach(ManagedChannel::shutdownNow);
            throw error;
        }
        timer = new ScheduledThreadPoolExecutor(1, task -> {
            Thread thread = new Thread(task, "atoll-retries");
            thread.setDaemon(true);
            return thread;
        });
        timer.scheduleWithFixedDelay(this::reconnect, RECONNECT_MILLIS, RECONNECT_MILLIS, TimeUnit.MILLISECONDS);
    }

    private static ManagedChannel openChannel(String address, ChannelCredentials tls) {
        ChannelCredentials credentials = address.startsWith(TLS_PREFIX) ? tls : InsecureChannelCredentials.create();
        return Grpc.newChannelBuilder("dns:///" + address.replaceFirst("^https?://", ""), credentials)
                .maxInboundMessageSize(MAX_MESSAGE_BYTES)
                // The client decides on retries itself, since only it knows which ones are safe.
                .disableRetry()
                // Notices a connection that no longer transports anything, for example after a firewall dropped it.
                .keepAliveTime(30, TimeUnit.SECONDS)
                .keepAliveTimeout(10, TimeUnit.SECONDS)
                .build();
    }

    private void reconnect() {
        for (ManagedChannel channel : channels.values()) {
            if (channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE) {
                channel.resetConnectBackoff();
            }
        }
    }

    /** Describes a method, named as "Service/Method", by an empty request and an empty response. */
    static <Q extends Message, R extends Message> MethodDescriptor<Q, R> newMethod(String name, Q request, R response) {
        return MethodDescriptor.newBuilder(ProtoUtils.marshaller(request), ProtoUtils.marshaller(response))
                .setType(MethodDescriptor.MethodType.UNARY)
                .setFullMethodName("atoll.v1." + name)
                .build();
    }

    /**
     * Starts a call. Cancelling the future cancels the current attempt, and prevents further attempts.
     *
     * @param delivery null for a call that any gateway can repeat
     * @param decode converts the response. A future that was derived for this purpose would not pass a cancellation on.
     */
    <Q, R, T> CompletableFuture<T> call(
            MethodDescriptor<Q, R> method, Q request, Duration timeout, Delivery delivery, Function<R, T> decode) {
        if (timer.isShutdown()) {
            throw new IllegalStateException("the client is closed; create a new client");
        }
        RetryPolicy.Attempts attempts = policy.begin(timeout, delivery);
        Metadata headers;
        try {
            headers = newHeaders();
        } catch (AtollException error) {
            return CompletableFuture.failedFuture(error);
        }
        Call<Q, R, T> call = new Call<>(method, request, headers, attempts, decode);
        call.send();
        return call.result;
    }

    boolean hasSeveralAddresses() {
        return channels.size() > 1;
    }

    /** Must run on the caller's thread, because that thread knows the current span. */
    private Metadata newHeaders() {
        Metadata headers = new Metadata();
        if (tokens != null) {
            headers.put(AUTHORIZATION, "Bearer " + tokens.get());
        }
        W3CTraceContextPropagator.getInstance()
                .inject(io.opentelemetry.context.Context.current(), headers, (carrier, name, value) -> {
                    carrier.put(newHeader(name), value);
                });
        return headers;
    }

    private static Metadata.Key<String> newHeader(String name) {
        return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
    }

    @Override
    public void close() {
        // The timer still wakes the calls that are pausing, which then fail their futures.
        timer.shutdown();
        channels.values().forEach(ManagedChannel::shutdownNow);
    }

    /** A call with all of its attempts. */
    private final class Call<Q, R, T> {
        private final CompletableFuture<T> result = new CompletableFuture<>();
        private final MethodDescriptor<Q, R> method;
        private final Q request;
        private final Metadata headers;
        private final RetryPolicy.Attempts attempts;
        private final Function<R, T> decode;
        private ClientCall<Q, R> current;

        Call(
                MethodDescriptor<Q, R> method,
                Q request,
                Metadata headers,
                RetryPolicy.Attempts attempts,
                Function<R, T> decode) {
            this.method = method;
            this.request = request;
            this.headers = headers;
            this.attempts = attempts;
            this.decode = decode;
            result.whenComplete((value, error) -> cancelAttempt());
        }

        private synchronized void cancelAttempt() {
            if (current != null) {
                current.cancel("the caller has cancelled the call", null);
            }
        }

        void send() {
            if (timer.isShutdown()) {
                failAsClosed();
                return;
            }
            try {
                // Otherwise, inside a gRPC server, only the first attempt would end together with the server's call.
                Context.ROOT.run(this::startAttempt);
            } catch (RuntimeException error) {
                result.completeExceptionally(error);
            }
        }

        private synchronized void startAttempt() {
            if (result.isDone()) {
                return;
            }
            Attempt attempt = new Attempt(attempts.start());
            CallOptions options = CallOptions.DEFAULT
                    .withDeadlineAfter(attempts.remaining().toNanos(), TimeUnit.NANOSECONDS)
                    .withStreamTracerFactory(attempt.detector);
            // gRPC changes the headers that it is given.
            Metadata copy = new Metadata();
            copy.merge(headers);
            ClientCall<Q, R> call = channels.get(attempt.address).newCall(method, options);
            call.start(attempt, copy);
            current = call;
            call.request(1);
            call.sendMessage(request);
            call.halfClose();
        }

        private void retryOrFail(String address, CallFailure failure) {
            Optional<Duration> pause;
            synchronized (this) {
                // After a cancellation, the outcome of a write stays unknown, and the caller may already repeat it.
                if (result.isDone()) {
                    return;
                }
                pause = attempts.fail(failure);
            }
            if (pause.isPresent()) {
                try {
                    timer.schedule(this::send, pause.get().toNanos(), TimeUnit.NANOSECONDS);
                } catch (RejectedExecutionException closed) {
                    failAsClosed();
                }
            } else if (timer.isShutdown() && failure.reason() == null) {
                failAsClosed();
            } else {
                result.completeExceptionally(failure.toException(address, attempts.isOutcomeUnknown()));
            }
        }

        private void failAsClosed() {
            String message = "the client was closed during the call; close it only after its calls have ended";
            result.completeExceptionally(
                    new AtollException(message, CallFailure.of(Status.CANCELLED), attempts.isOutcomeUnknown()));
        }

        private final class Attempt extends ClientCall.Listener<R> {
            private final String address;
            private final ConnectionDetector detector = new ConnectionDetector();
            private R response;

            Attempt(String address) {
                this.address = address;
            }

            @Override
            public void onMessage(R message) {
                response = message;
            }

            @Override
            public void onClose(Status status, Metadata trailers) {
                synchronized (Call.this) {
                    current = null;
                }
                try {
                    if (status.isOk() && response != null) {
                        attempts.succeed();
                        result.complete(decode.apply(response));
                    } else {
                        Status error = status.isOk() ? Status.INTERNAL.withDescription("no response") : status;
                        retryOrFail(address, CallFailure.parse(error, trailers, detector.hasConnection));
                    }
                } catch (RuntimeException error) {
                    result.completeExceptionally(error);
                }
            }
        }
    }

    /** Finds out whether an attempt got a connection. gRPC's status is the same for a refused and a broken one. */
    private static final class ConnectionDetector extends ClientStreamTracer.Factory {
        private volatile boolean hasConnection;

        @Override
        public ClientStreamTracer newClientStreamTracer(ClientStreamTracer.StreamInfo info, Metadata headers) {
            return new ClientStreamTracer() {
                @Override
                public void streamCreated(io.grpc.Attributes transport, Metadata sentHeaders) {
                    hasConnection = true;
                }
            };
        }
    }
}
