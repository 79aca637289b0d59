package atoll;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** The connections to the gateways. This class sends the attempts that {@link RetryPolicy} decides on. */
final class Gateways implements AutoCloseable {
    /** How often the timer looks for channels that have tried to connect for too long. */
    private static final long CHECK_MILLIS = 250;

    private static final Status CONNECT_TIMED_OUT = Status.UNAVAILABLE.withDescription("connecting has timed out");

    private static final Metadata.Key<String> AUTHORIZATION = newHeader("authorization");

    /** The nearest gateway comes first. */
    private final List<Connection> connections = new ArrayList<>();

    private final Set<Call<?, ?, ?>> openCalls = ConcurrentHashMap.newKeySet();
    private final RetryPolicy policy;
    private final TokenSource tokens;
    private final ScheduledExecutorService timer;

    /** Opens the channels, which connect with their first call. {@code tokens} is null if there is no access token. */
    Gateways(List<String> addresses, ChannelCredentials tls, TokenSource tokens, Duration connectTimeout) {
        this.policy = new RetryPolicy(addresses, System::nanoTime);
        this.tokens = tokens;
        try {
            addresses.forEach(address -> connections.add(new Connection(address, tls, connectTimeout)));
        } catch (RuntimeException error) {
            connections.forEach(connection -> connection.channel.shutdownNow());
            throw error;
        }
        timer = new ScheduledThreadPoolExecutor(1, task -> {
            Thread thread = new Thread(task, "atoll-retries");
            thread.setDaemon(true);
            return thread;
        });
        timer.scheduleWithFixedDelay(this::checkConnections, CHECK_MILLIS, CHECK_MILLIS, TimeUnit.MILLISECONDS);
    }

    private void checkConnections() {
        for (Connection connection : connections) {
            if (connection.restartIfTimedOut()) {
                openCalls.forEach(call -> call.stopWaitingFor(connection));
            }
        }
    }

    /**
     * Returns the connection for an attempt. If that connection or a nearer one has failed, it connects again, so that
     * a nearer gateway is ready when the calls return to it.
     */
    private Connection prepareConnection(String address) {
        for (Connection connection : connections) {
            connection.reconnectIfFailed();
            if (connection.address.equals(address)) {
                return connection;
            }
        }
        throw new IllegalStateException("the retry policy chose the unknown address " + address);
    }

    /** Refuses a request that is too large. The gateway's own refusal would leave the outcome of a write unknown. */
    static void checkSize(Message request) {
        if (request.getSerializedSize() > Connection.MAX_MESSAGE_BYTES) {
            throw new IllegalArgumentException("the request has " + request.getSerializedSize()
                    + " bytes, but a gateway accepts at most " + Connection.MAX_MESSAGE_BYTES
                    + "; split its rows into several requests");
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
    <Q extends Message, R, T> CompletableFuture<T> call(
            MethodDescriptor<Q, R> method, Q request, Duration timeout, Delivery delivery, Function<R, T> decode) {
        if (timer.isShutdown()) {
            throw new IllegalStateException("the client is closed; create a new client");
        }
        checkSize(request);
        RetryPolicy.Attempts attempts = policy.begin(timeout, delivery);
        Metadata headers;
        try {
            headers = newHeaders(timeout);
        } catch (AtollException error) {
            return CompletableFuture.failedFuture(error);
        }
        Call<Q, R, T> call = new Call<>(method, request, headers, attempts, decode);
        openCalls.add(call);
        call.result.whenComplete((value, error) -> openCalls.remove(call));
        call.send();
        return call.result;
    }

    boolean hasSeveralAddresses() {
        return connections.size() > 1;
    }

    /** Must run on the caller's thread, because that thread knows the current span. */
    private Metadata newHeaders(Duration timeout) {
        Metadata headers = new Metadata();
        if (tokens != null) {
            headers.put(AUTHORIZATION, "Bearer " + tokens.getWithin(timeout));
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
        // Shutting a channel down does not end the attempts that are queued in its transport.
        openCalls.forEach(Call::cancelAttempt);
        connections.forEach(connection -> connection.channel.shutdownNow());
    }

    /** A call with all of its attempts. */
    private final class Call<Q, R, T> {
        private final CompletableFuture<T> result = new CompletableFuture<>();
        private final MethodDescriptor<Q, R> method;
        private final Q request;
        private final Metadata headers;
        private final RetryPolicy.Attempts attempts;
        private final Function<R, T> decode;
        private Attempt current;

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
                current.call.cancel("the caller has cancelled the call", null);
            }
        }

        /** Ends an attempt that is waiting for this connection, so that the call can go to another gateway. */
        synchronized void stopWaitingFor(Connection connection) {
            if (current != null && current.address.equals(connection.address) && !current.detector.hasConnection) {
                current.hasConnectTimedOut = true;
                current.call.cancel(CONNECT_TIMED_OUT.getDescription(), null);
            }
        }

        void send() {
            try {
                // Otherwise, inside a gRPC server, only the first attempt would end together with the server's call.
                Context.ROOT.run(this::startAttempt);
            } catch (RuntimeException error) {
                result.completeExceptionally(error);
            }
        }

        private void startAttempt() {
            Connection connection;
            boolean isClosed;
            // With this lock, close() either finds the attempt, or prevents it.
            synchronized (this) {
                if (result.isDone()) {
                    return;
                }
                isClosed = timer.isShutdown();
                connection = isClosed ? null : prepareConnection(attempts.start());
                if (!isClosed && !connection.isUnresponsive()) {
                    sendRequest(connection);
                    return;
                }
            }
            // The caller's callbacks must not run under the lock.
            if (isClosed) {
                failAsClosed();
            } else {
                retryOrFail(connection.address, CallFailure.of(CONNECT_TIMED_OUT));
            }
        }

        private void sendRequest(Connection connection) {
            ConnectionDetector detector = new ConnectionDetector();
            CallOptions options = CallOptions.DEFAULT
                    .withDeadlineAfter(attempts.remaining().toNanos(), TimeUnit.NANOSECONDS)
                    .withStreamTracerFactory(detector);
            // gRPC changes the headers that it is given.
            Metadata copy = new Metadata();
            copy.merge(headers);
            ClientCall<Q, R> call = connection.channel.newCall(method, options);
            Attempt attempt = new Attempt(connection.address, call, detector);
            call.start(attempt, copy);
            current = attempt;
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
            private final ClientCall<Q, R> call;
            private final ConnectionDetector detector;
            private volatile boolean hasConnectTimedOut;
            private R response;

            Attempt(String address, ClientCall<Q, R> call, ConnectionDetector detector) {
                this.address = address;
                this.call = call;
                this.detector = detector;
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
                    } else if (hasConnectTimedOut && status.getCode() == Status.Code.CANCELLED) {
                        retryOrFail(address, CallFailure.parse(CONNECT_TIMED_OUT, trailers, detector.hasConnection));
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
