package atoll;

import static atoll.TestServer.PATIENCE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Metadata;
import io.grpc.Status;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Connections that hang or break in ways that a real gateway cannot be told to. The tests speak HTTP/2 by hand. */
class ConnectionTest {
    private static final int HEADERS = 1;
    private static final int SETTINGS = 4;
    private static final int GOAWAY = 7;
    private static final int ENHANCE_YOUR_CALM = 11;
    private static final int PREFACE_BYTES = 24;

    /** This lookup never times out during a test. */
    private static final LookupRequest LOOKUP = LookupRequest.service("any").timeout(Duration.ofDays(1)).build();

    private ServerSocket listener;
    private String address;

    @BeforeEach
    void listen() throws IOException {
        listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        listener.setSoTimeout((int) PATIENCE.toMillis());
        address = "127.0.0.1:" + listener.getLocalPort();
    }

    @AfterEach
    void stopListening() throws IOException {
        listener.close();
    }

    @Test
    void connectionThatIsNeverAnsweredIsReplacedEvenAfterAnEarlierFailure() throws Exception {
        try (AtollClient client = AtollClient.builder(address, "shop").connectTimeout(Duration.ofSeconds(1)).build()) {
            client.lookupAsync(LOOKUP);
            try (Socket first = accept()) {
                accept().close();
                try (Socket third = accept();
                        Socket fourth = accept()) {
                    assertTrue(first.isConnected() && third.isConnected() && fourth.isConnected());
                }
            }
        }
    }

    @Test
    void callLeavesAGatewayThatNeverAnswersItsConnection() throws Exception {
        try (FakeGateway far = FakeGateway.refusing(Status.NOT_FOUND.withDescription("answer from far"));
                AtollClient client = AtollClient.builder(address + "," + far.address(), "shop")
                        .connectTimeout(Duration.ofSeconds(1))
                        .build()) {
            assertInstanceOf(AtollException.NotFound.class, awaitError(client.lookupAsync(LOOKUP)));
        }
    }

    @Test
    void callIsRetriedAfterAGoAwayForLoad() throws Exception {
        try (AtollClient client = AtollClient.builder(address, "shop").build()) {
            client.lookupAsync(LOOKUP);
            for (int attempt = 0; attempt < 2; attempt++) {
                try (Socket socket = accept()) {
                    greet(socket, new byte[0]);
                    skipUntil(socket, HEADERS);
                    writeFrame(socket, GOAWAY, ByteBuffer.allocate(8).putInt(0).putInt(ENHANCE_YOUR_CALM).array());
                    socket.shutdownOutput();
                    socket.getInputStream().readAllBytes();
                }
            }
        }
    }

    @Test
    void messageThatIsTooLargeIsNotRetried() {
        Status status = Status.RESOURCE_EXHAUSTED.withDescription("gRPC message exceeds maximum size 67108864");
        RetryPolicy.Attempts attempts = new RetryPolicy(List.of("eu", "us"), () -> 0).begin(PATIENCE, null);
        assertTrue(attempts.fail(CallFailure.parse(status, new Metadata(), true)).isEmpty());
    }

    @Test
    void longErrorReachesItsCaller() throws Exception {
        String description = "x".repeat(100_000);
        try (FakeGateway gateway = FakeGateway.refusing(Status.NOT_FOUND.withDescription(description));
                AtollClient client = AtollClient.builder(gateway.address(), "shop").build()) {
            AtollException error = awaitError(client.lookupAsync(LOOKUP));
            assertEquals(Status.Code.NOT_FOUND, error.code());
            assertTrue(error.getMessage().endsWith(description));
        }
    }

    @Test
    void closingTheClientEndsCallsThatAreQueuedInTheTransport() throws Exception {
        AtollClient client = AtollClient.builder(address, "shop").build();
        Future<?> sent = client.lookupAsync(LOOKUP);
        try (Socket socket = accept()) {
            byte[] oneConcurrentStream = {0, 3, 0, 0, 0, 1};
            greet(socket, oneConcurrentStream);
            skipUntil(socket, HEADERS);
            Future<?> queued = client.lookupAsync(LOOKUP);
            client.close();
            assertTrue(awaitError(sent).getMessage().contains("client was closed"));
            assertTrue(awaitError(queued).getMessage().contains("client was closed"));
        }
    }

    @Test
    void idleClientLeavesReconnectingToTheBackoffOfGrpc() throws Exception {
        try (AtollClient client = AtollClient.builder(address, "shop").build();
                ServerSocket otherListener = new ServerSocket(0, 50, listener.getInetAddress());
                AtollClient busy = AtollClient.builder("127.0.0.1:" + otherListener.getLocalPort(), "shop").build()) {
            Future<?> lookup = client.lookupAsync(LOOKUP);
            Socket first = accept();
            lookup.cancel(false);
            first.close();

            // The busy client serves as the clock: count its connections while the idle client makes three.
            busy.lookupAsync(LOOKUP);
            AtomicInteger busyConnections = new AtomicInteger();
            new Thread(() -> dropConnections(otherListener, busyConnections)).start();
            for (int count = 0; count < 3; count++) {
                accept().close();
            }
            assertTrue(busyConnections.get() > 5, "the busy client connected " + busyConnections + " times");
        }
    }

    private static void dropConnections(ServerSocket listener, AtomicInteger count) {
        try {
            while (true) {
                listener.accept().close();
                count.incrementAndGet();
            }
        } catch (IOException closed) {
            // The test has ended.
        }
    }

    private Socket accept() throws IOException {
        Socket socket = listener.accept();
        socket.setSoTimeout((int) PATIENCE.toMillis());
        return socket;
    }

    private static void greet(Socket socket, byte[] settings) throws IOException {
        socket.getInputStream().skipNBytes(PREFACE_BYTES);
        writeFrame(socket, SETTINGS, settings);
    }

    /** Writes a frame that has no flags and belongs to the whole connection. */
    private static void writeFrame(Socket socket, int type, byte[] payload) throws IOException {
        ByteBuffer frame = ByteBuffer.allocate(9 + payload.length);
        frame.putInt(payload.length << 8 | type).put((byte) 0).putInt(0).put(payload);
        socket.getOutputStream().write(frame.array());
    }

    /** Reads frames up to and including the first frame of a type. */
    private static void skipUntil(Socket socket, int type) throws IOException {
        DataInputStream input = new DataInputStream(socket.getInputStream());
        int lengthAndType;
        do {
            lengthAndType = input.readInt();
            input.skipNBytes(5 + (lengthAndType >>> 8));
        } while ((lengthAndType & 0xff) != type);
    }

    private static AtollException awaitError(Future<?> future) {
        Throwable error = assertThrows(ExecutionException.class, () -> future.get(1, TimeUnit.MINUTES)).getCause();
        return assertInstanceOf(AtollException.class, error);
    }
}
