package atoll;

import atoll.internal.Wire;
import io.grpc.ChannelCredentials;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import io.opentelemetry.context.Context;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.function.Supplier;

/**
 * Looks up and writes the features of one project. Create one client, and share it between threads.
 *
 * <pre>{@code
 * try (AtollClient client = AtollClient.builder("localhost:6570", "shop").build()) {
 *     LookupResult result = client.lookup(LookupRequest.service("item_ranking_v1")
 *             .shared("customer_id", Column.ofLongs(17850))
 *             .rows("stock_code", Column.ofStrings("85123A", "71053"))
 *             .matrix(MatrixType.FLOAT32)
 *             .build());
 *     float[] matrix = result.floatMatrix();
 * }
 * }</pre>
 *
 * <p>A blocking call that fails throws an {@link AtollException}, and its asynchronous version completes its future
 * with the same exception. Cancelling that future, or interrupting a blocking call, cancels the call. Every timeout
 * includes the retries. If the server is still starting, a new client waits for it until the call times out.
 *
 * <p>Each call carries the W3C trace context of the OpenTelemetry span that is current on the calling thread. The
 * callbacks of a future usually run on gRPC's threads, where that span is not current. To keep a chained call in the
 * trace, wrap the callback with OpenTelemetry's {@code Context.current().wrapFunction(...)}.
 *
 * <p>Cancelling an {@code io.grpc.Context} does not cancel a call, so cancel the call's future instead. A request of
 * more than 64 MiB is not sent, and causes an {@link IllegalArgumentException}.
 */
public final class AtollClient implements AutoCloseable {
    private static final MethodDescriptor<Wire.LookupRequest, Wire.LookupResponse> LOOKUP = Gateways.newMethod(
            "FeatureService/Lookup",
            Wire.LookupRequest.getDefaultInstance(),
            Wire.LookupResponse.getDefaultInstance());
    private static final MethodDescriptor<Wire.WriteRequest, Wire.WriteResponse> WRITE = Gateways.newMethod(
            "FeatureService/Write",
            Wire.WriteRequest.getDefaultInstance(),
            Wire.WriteResponse.getDefaultInstance());
    private static final MethodDescriptor<Wire.DeleteRequest, Wire.WriteResponse> DELETE = Gateways.newMethod(
            "FeatureService/Delete",
            Wire.DeleteRequest.getDefaultInstance(),
            Wire.WriteResponse.getDefaultInstance());
    private static final MethodDescriptor<Wire.EraseRequest, Wire.EraseResponse> ERASE = Gateways.newMethod(
            "FeatureService/Erase",
            Wire.EraseRequest.getDefaultInstance(),
            Wire.EraseResponse.getDefaultInstance());

    private final String project;
    private final Gateways gateways;
    private final FailoverRules failoverRules;
    private final UncountedLog uncountedLog = new UncountedLog(System::nanoTime);

    private AtollClient(String project, Gateways gateways) {
        this.project = project;
        this.gateways = gateways;
        this.failoverRules = new FailoverRules(project, gateways);
    }

    /**
     * Begins to configure a client.
     *
     * @param addresses the {@code HOST:PORT} of a gateway, or {@code https://HOST:PORT} for TLS. For failover, list
     *     several gateways with the nearest first, as in {@code "eu:6570,us:6570"}. If a gateway fails, the client
     *     switches to the next one, and tries the failed gateway again after 30 seconds.
     * @param project the project that contains your views and services
     * @throws IllegalArgumentException if an address has another form, if its host name contains an underscore, or if
     *     only some of the addresses use TLS
     */
    public static Builder builder(String addresses, String project) {
        return new Builder(addresses, project);
    }

    /** Returns the features of one shared entity, such as the user, and of any number of rows, such as candidates. */
    public LookupResult lookup(LookupRequest request) {
        return await(lookupAsync(request), false);
    }

    /** Does the same as {@link #lookup} without blocking. */
    public CompletableFuture<LookupResult> lookupAsync(LookupRequest request) {
        Wire.LookupRequest message = request.message.toBuilder().setProject(project).build();
        return gateways.call(LOOKUP, message, request.timeout, null, response -> new LookupResult(message, response));
    }

    /**
     * Writes rows to a feature view, or events to a stream, and returns when they are durable. Superseded, expired
     * and erased rows are no failure, and neither are duplicates.
     *
     * @throws AtollException.IncompleteWrite if a row is rejected or its outcome is unknown
     */
    public WriteResult write(WriteRequest request) {
        return await(writeAsync(request), true);
    }

    /** Does the same as {@link #write} without blocking. A write that you cancel may still be applied. */
    public CompletableFuture<WriteResult> writeAsync(WriteRequest request) {
        Wire.WriteRequest message = request.message.toBuilder().setProject(project).build();
        // The write may start on another thread, which could not throw this mistake to the caller.
        Gateways.checkSize(message);
        boolean hasRegion = !request.message.getValueRegion().isEmpty();
        if (!gateways.hasSeveralAddresses() || hasRegion || request.delivery.get() != null) {
            return send(request, message, request.timeout);
        }
        long start = System.nanoTime();
        CompletableFuture<WriteResult> result = new CompletableFuture<>();
        var rule = failoverRules.find(request.view(), request.featureNames(), request.timeout);
        result.whenComplete((value, error) -> rule.cancel(false));
        // The definition can arrive on another thread, which does not know the caller's span.
        rule.whenComplete(Context.current().wrapConsumer((Delivery.Failover failover, Throwable failure) -> {
            if (failure != null) {
                result.completeExceptionally(failure);
            } else if (!result.isDone()) {
                Duration remaining = request.timeout.minusNanos(System.nanoTime() - start);
                request.failover = failover;
                forward(() -> send(request, message, remaining), result);
            }
        }));
        return result;
    }

    private CompletableFuture<WriteResult> send(WriteRequest request, Wire.WriteRequest message, Duration timeout) {
        Delivery delivery = new Delivery(request.delivery, request.failover);
        return gateways.call(WRITE, message, timeout, delivery, response -> {
            WriteResult result = WriteResult.from(response);
            uncountedLog.warn(request.view(), result);
            if (isFailure(result, request.skipsRejected)) {
                throw new AtollException.IncompleteWrite("the write to " + request.view(), result);
            }
            return result;
        });
    }

    private static boolean isFailure(WriteResult result, boolean skipsRejected) {
        return !result.unknown().isEmpty() || (!result.rejected().isEmpty() && !skipsRejected);
    }

    /** Starts a call that completes {@code result}. {@code thenCompose} would not pass a cancellation on. */
    private static <T> void forward(Supplier<CompletableFuture<T>> start, CompletableFuture<T> result) {
        try {
            CompletableFuture<T> call = start.get();
            result.whenComplete((value, error) -> call.cancel(false));
            call.whenComplete((value, error) -> {
                if (error == null) {
                    result.complete(value);
                } else {
                    result.completeExceptionally(error);
                }
            });
        } catch (RuntimeException error) {
            result.completeExceptionally(error);
        }
    }

    /**
     * Deletes rows from a view. Their earlier values stay in the history, which only {@link #erase} changes.
     *
     * @throws AtollException.IncompleteWrite if a row is rejected or its outcome is unknown
     */
    public WriteResult delete(DeleteRequest request) {
        return await(deleteAsync(request), true);
    }

    /** Does the same as {@link #delete} without blocking. A deletion that you cancel may still be applied. */
    public CompletableFuture<WriteResult> deleteAsync(DeleteRequest request) {
        Wire.DeleteRequest message = request.message.toBuilder().setProject(project).build();
        Delivery delivery = new Delivery(request.delivery, Delivery.Failover.UNTIL_SENT);
        return gateways.call(DELETE, message, request.timeout, delivery, response -> {
            WriteResult result = WriteResult.from(response);
            if (isFailure(result, request.skipsRejected)) {
                throw new AtollException.IncompleteWrite("the deletion from " + message.getView(), result);
            }
            return result;
        });
    }

    /**
     * Erases keys of an entity for good, in all views and regions. This needs the role {@code admin}.
     *
     * @param keys a column for each join key, with up to 100,000 rows. If one key is invalid, nothing is erased.
     * @param timeout how long to wait for all regions. A minute is enough for the largest batch.
     * @throws AtollException.ErasureNotConfirmed if a region has not confirmed the erasure in time
     */
    public ErasureReceipt erase(String entity, Map<String, Column> keys, Duration timeout) {
        return await(eraseAsync(entity, keys, timeout), true);
    }

    /** Does the same as {@link #erase} without blocking. An erasure that you cancel may still be applied. */
    public CompletableFuture<ErasureReceipt> eraseAsync(String entity, Map<String, Column> keys, Duration timeout) {
        Wire.EraseRequest.Builder message = Wire.EraseRequest.newBuilder()
                .setProject(project)
                .setEntity(entity)
                .setRequestId(RequestIds.encode(RequestIds.create()));
        keys.forEach((name, column) -> message.addKeys(column.toKey(name)));
        return gateways.call(ERASE, message.build(), Times.checkTimeout(timeout), null, ErasureReceipt::from);
    }

    /** Closes the connections. Calls in progress fail, and later calls throw an {@link IllegalStateException}. */
    @Override
    public void close() {
        gateways.close();
    }

    private static <T> T await(CompletableFuture<T> future, boolean isWrite) {
        try {
            return future.get();
        } catch (InterruptedException error) {
            future.cancel(false);
            Thread.currentThread().interrupt();
            CallFailure failure = CallFailure.of(Status.CANCELLED.withCause(error));
            throw new AtollException("the call was cancelled, because its thread was interrupted", failure, isWrite);
        } catch (ExecutionException error) {
            if (error.getCause() instanceof AtollException failure) {
                // The stack of gRPC's thread would not show which of the application's calls has failed.
                failure.fillInStackTrace();
                throw failure;
            }
            throw new IllegalStateException("the call failed inside the client", error.getCause());
        }
    }

    /** The settings of a client. The client reads no environment variables. */
    public static final class Builder {
        private final List<String> addresses;
        private final String project;
        private Callable<String> fetchToken;
        private Path caFile;
        private Path certificateFile;
        private Path keyFile;
        private Duration connectTimeout = Duration.ofSeconds(20);

        private Builder(String addresses, String project) {
            this.addresses = Arrays.stream(addresses.split(",", -1)).map(String::strip).distinct().toList();
            this.project = Objects.requireNonNull(project, "project");
            this.addresses.forEach(Builder::checkAddress);
            if (this.addresses.stream().map(Builder::usesTls).distinct().count() > 1) {
                throw new IllegalArgumentException("only some of the addresses \"" + addresses + "\" use TLS, so a"
                        + " failover would send the access token in plaintext; write https:// before each address");
            }
        }

        private static void checkAddress(String address) {
            String subject = "the address \"" + address + "\"";
            if (!address.matches("(https?://)?([\\w.-]+|\\[[\\p{XDigit}:.]+]):\\d{1,5}")) {
                throw new IllegalArgumentException(
                        subject + " is invalid; use HOST:PORT or https://HOST:PORT, such as localhost:6570");
            }
            int port = Integer.parseInt(address.substring(address.lastIndexOf(':') + 1));
            if (port < 1 || port > 65535) {
                throw new IllegalArgumentException(subject + " has an invalid port; use a port from 1 to 65535");
            }
            // gRPC's name resolver parses the address in the same way.
            if (URI.create("//" + address.replaceFirst("^https?://", "")).getHost() == null) {
                throw new IllegalArgumentException(subject + " has a host name that gRPC for Java cannot resolve; use"
                        + " an IP address or a valid DNS name without underscores, such as a network alias in Docker"
                        + " Compose");
            }
        }

        /** Whether a token would cross the network in plaintext, although nobody has asked for that. */
        private static boolean wouldExposeToken(String address) {
            return !address.matches("https?://.*|((?i)localhost|127(\\.\\d{1,3}){3}|\\[::1]):\\d+");
        }

        private static boolean usesTls(String address) {
            return address.startsWith(Connection.TLS_PREFIX);
        }

        /** Sets how long a channel may try to connect before it starts again. Only tests change this time. */
        Builder connectTimeout(Duration timeout) {
            connectTimeout = timeout;
            return this;
        }

        /** Sets the access token, which a secure cluster requires. */
        public Builder token(String token) {
            TokenSource.check(token);
            return setTokenOrigin(() -> token);
        }

        /** Takes the access token from a file that another program renews, as Kubernetes does for service accounts. */
        public Builder tokenFile(Path file) {
            requireFile(file, "the access token");
            return setTokenOrigin(() -> Files.readString(file).strip());
        }

        /**
         * Takes the access token from a function, which a busy client calls about once a second. If the function
         * throws, the previous token stays in use.
         *
         * <p>The function must return a cached token at once, and renew the token in the background. It runs on the
         * thread that starts a call, so a slow function blocks even {@link AtollClient#lookupAsync}, and its time
         * counts toward the call's timeout.
         */
        public Builder tokenSupplier(Supplier<String> supplier) {
            return setTokenOrigin(supplier::get);
        }

        private Builder setTokenOrigin(Callable<String> fetch) {
            if (fetchToken != null) {
                throw new IllegalArgumentException(
                        "the access token is already set; use only one of token, tokenFile and tokenSupplier");
            }
            fetchToken = fetch;
            return this;
        }

        /** Trusts the cluster's CA certificate ({@code authority.pem}) instead of the authorities that Java trusts. */
        public Builder caFile(Path file) {
            caFile = requireFile(file, "the cluster's authority.pem");
            return this;
        }

        /**
         * Presents a certificate to gateways that require mutual TLS. {@link #build} reads the files once.
         *
         * @param certificateFile a PEM file with the certificate and its chain
         * @param keyFile a PEM file with the unencrypted private key in PKCS #8 format ({@code BEGIN PRIVATE KEY})
         */
        public Builder clientCertificate(Path certificateFile, Path keyFile) {
            this.certificateFile = requireFile(certificateFile, "the client certificate");
            this.keyFile = requireFile(keyFile, "the client certificate's private key");
            return this;
        }

        /**
         * Returns the client, which connects with its first call.
         *
         * @throws IllegalArgumentException if the files for TLS cannot be read, if no address uses them, or if the
         *     token would go to another machine whose address has neither {@code https://} nor {@code http://}
         */
        public AtollClient build() {
            if (!usesTls(addresses.get(0)) && (caFile != null || certificateFile != null)) {
                throw new IllegalArgumentException(
                        "the client has certificates, but no address uses TLS; write https://HOST:PORT");
            }
            for (String address : addresses) {
                if (fetchToken != null && wouldExposeToken(address)) {
                    throw new IllegalArgumentException("the address \"" + address + "\" would get the access token"
                            + " without TLS; write https:// before it, or http:// if you trust the network");
                }
            }
            TokenSource tokens = fetchToken == null ? null : new TokenSource(fetchToken, System::nanoTime);
            return new AtollClient(project, new Gateways(addresses, readTlsFiles(), tokens, connectTimeout));
        }

        private ChannelCredentials readTlsFiles() {
            TlsChannelCredentials.Builder tls = TlsChannelCredentials.newBuilder();
            try {
                if (caFile != null) {
                    tls.trustManager(caFile.toFile());
                }
                if (certificateFile != null) {
                    tls.keyManager(certificateFile.toFile(), keyFile.toFile());
                }
            } catch (IOException error) {
                throw new IllegalArgumentException(
                        "cannot read a file for TLS (" + error + "); check its permissions", error);
            }
            return tls.build();
        }

        private static Path requireFile(Path file, String content) {
            if (!Files.isRegularFile(file)) {
                throw new IllegalArgumentException("there is no file " + file + "; give the path of " + content);
            }
            return file;
        }
    }
}
