package atoll;

import atoll.internal.Registry;
import atoll.internal.Wire;
import com.google.protobuf.Empty;
import com.google.protobuf.Message;
import io.grpc.HandlerRegistry;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerMethodDefinition;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.function.Consumer;
import java.util.logging.Level;
import java.util.logging.Logger;

/** A server that gives a fixed answer, for outcomes that a real gateway cannot be told to produce. */
final class FakeGateway implements AutoCloseable {
    /** Netty logs a stack trace for each TLS handshake that reaches this server, which speaks only plaintext. */
    private static final Logger TRANSPORT_LOG = Logger.getLogger(NettyServerBuilder.class.getPackageName());

    static {
        TRANSPORT_LOG.setLevel(Level.WARNING);
    }

    private final Server server;

    private FakeGateway(Consumer<ServerCall<Message, Message>> answer) throws IOException {
        HandlerRegistry everyMethod = new HandlerRegistry() {
            @Override
            public ServerMethodDefinition<?, ?> lookupMethod(String name, String authority) {
                Message empty = Empty.getDefaultInstance();
                var method = Gateways.newMethod(name.substring("atoll.v1.".length()), empty, empty);
                return ServerMethodDefinition.create(method, (call, headers) -> {
                    answer.accept(call);
                    return new ServerCall.Listener<Message>() {};
                });
            }
        };
        server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
                .fallbackHandlerRegistry(everyMethod)
                .build()
                .start();
    }

    /** Starts a server that fails every call. */
    static FakeGateway refusing(Status status) throws IOException {
        return new FakeGateway(call -> call.close(status, new Metadata()));
    }

    /** Starts a server that gives this response to every write and deletion, and whose views have no features. */
    static FakeGateway answering(Wire.WriteResponse.Builder response) throws IOException {
        Message written = response.build();
        Message view = Registry.RegistryObject.newBuilder().setDefinition("{}").build();
        return new FakeGateway(call -> {
            call.sendHeaders(new Metadata());
            call.sendMessage(call.getMethodDescriptor().getFullMethodName().endsWith("/Get") ? view : written);
            call.close(Status.OK, new Metadata());
        });
    }

    String address() {
        return "127.0.0.1:" + server.getPort();
    }

    @Override
    public void close() {
        server.shutdownNow();
    }
}
