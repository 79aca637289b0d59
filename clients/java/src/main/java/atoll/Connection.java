package atoll;

import io.grpc.ChannelCredentials;
import io.grpc.ConnectivityState;
import io.grpc.InsecureChannelCredentials;
import io.grpc.LoadBalancerRegistry;
import io.grpc.ManagedChannel;
import io.grpc.NameResolverRegistry;
import io.grpc.internal.DnsNameResolverProvider;
import io.grpc.internal.PickFirstLoadBalancerProvider;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/** The gRPC channel to one gateway, and the decisions about when that channel connects again. */
final class Connection {
    static final String TLS_PREFIX = "https://";

    /** The server's limit for a message. */
    static final int MAX_MESSAGE_BYTES = 64 << 20;

    /** Errors travel in trailers. Above gRPC's default of 8 KiB, one error would end all calls on the connection. */
    private static final int MAX_METADATA_BYTES = 1 << 20;

    /** Calls make a failed channel connect again at most this often. */
    private static final Duration RECONNECT_INTERVAL = Duration.ofMillis(250);

    final String address;
    final ManagedChannel channel;
    private final Duration connectTimeout;
    private final AtomicLong reconnectedAt = new AtomicLong(System.nanoTime() - RECONNECT_INTERVAL.toNanos());
    private long connectingSince = System.nanoTime();
    private volatile boolean hasTimedOut;

    /** Opens the channel, which connects with its first call. */
    Connection(String address, ChannelCredentials tls, Duration connectTimeout) {
        this.address = address;
        this.connectTimeout = connectTimeout;
        ChannelCredentials credentials = address.startsWith(TLS_PREFIX) ? tls : InsecureChannelCredentials.create();
        // The target is a URI, whose path cannot contain the brackets of an IPv6 address.
        String path = address.replaceFirst("^https?://", "").replace("[", "%5B").replace("]", "%5D");
        channel = newChannelBuilder("dns:///" + path, credentials)
                .maxInboundMessageSize(MAX_MESSAGE_BYTES)
                .maxInboundMetadataSize(MAX_METADATA_BYTES)
                // The client decides on retries itself, since only it knows which ones are safe.
                .disableRetry()
                // Notices a connection that no longer transports anything, for example after a firewall dropped it.
                .keepAliveTime(30, TimeUnit.SECONDS)
                .keepAliveTimeout(10, TimeUnit.SECONDS)
                .build();
    }

    /**
     * Returns a builder that does not depend on {@code META-INF/services}, where gRPC looks for its transport, name
     * resolver and load balancer. Several of gRPC's jars have files of the same name there, which overwrite each other
     * when an application is packed into one jar. Providers that gRPC has found stay in use.
     */
    private static NettyChannelBuilder newChannelBuilder(String target, ChannelCredentials credentials) {
        NameResolverRegistry resolvers = NameResolverRegistry.getDefaultRegistry();
        if (resolvers.getProviderForScheme("dns") == null) {
            resolvers.register(new DnsNameResolverProvider());
        }
        LoadBalancerRegistry balancers = LoadBalancerRegistry.getDefaultRegistry();
        if (balancers.getProvider("pick_first") == null) {
            balancers.register(new PickFirstLoadBalancerProvider());
        }
        return NettyChannelBuilder.forTarget(target, credentials);
    }

    /** Makes a failed channel connect now, because gRPC's own backoff would delay the calls that need the gateway. */
    void reconnectIfFailed() {
        if (channel.getState(false) != ConnectivityState.TRANSIENT_FAILURE) {
            return;
        }
        long now = System.nanoTime();
        long last = reconnectedAt.get();
        if (now - last >= RECONNECT_INTERVAL.toNanos() && reconnectedAt.compareAndSet(last, now)) {
            channel.resetConnectBackoff();
        }
    }

    /**
     * Starts a new connection if the channel has tried to connect for too long, and returns whether it did. gRPC itself
     * waits forever for a peer that accepts a connection but never answers. Only the timer's thread calls this method.
     */
    boolean restartIfTimedOut() {
        long now = System.nanoTime();
        ConnectivityState state = channel.getState(false);
        // After one failure, a channel reports TRANSIENT_FAILURE even while a later connection hangs.
        if (state != ConnectivityState.CONNECTING && state != ConnectivityState.TRANSIENT_FAILURE) {
            connectingSince = now;
            hasTimedOut = false;
            return false;
        }
        if (now - connectingSince < connectTimeout.toNanos()) {
            return false;
        }
        connectingSince = now;
        hasTimedOut = true;
        channel.enterIdle();
        channel.getState(true);
        return true;
    }

    /** Returns whether the channel is still connecting after a timeout, in which case calls should not wait for it. */
    boolean isUnresponsive() {
        return hasTimedOut && channel.getState(false) == ConnectivityState.CONNECTING;
    }
}
