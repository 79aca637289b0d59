package atoll;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** A real server: the program in ATOLL_BINARY, or {@code atoll} on the PATH. */
final class TestServer implements AutoCloseable {
    static final String BINARY = System.getenv().getOrDefault("ATOLL_BINARY", "atoll");
    static final Path CONFORMANCE = Path.of("../../conformance/clients");

    /** A debug build on a busy machine needs a while. */
    static final Duration PATIENCE = Duration.ofSeconds(60);

    /** A node has one port for each of these. */
    static final List<String> LISTENERS = List.of("grpc", "http", "peer", "link", "gossip");

    /** The tests of Go and Feast can run at the same time, and use the ports below and above these. */
    private static final int FIRST_PORT = 27300;

    private static final int END_PORT = 27400;

    final int port;
    private final Path folder;
    private final Path log;
    private final ProcessBuilder command;
    private Process process;

    TestServer(Path folder, int port, Map<String, String> variables, String... arguments) throws IOException {
        this.port = port;
        this.folder = folder;
        log = Files.createDirectories(folder).resolve("log");
        List<String> words = new ArrayList<>(List.of(BINARY, "serve"));
        words.addAll(List.of(arguments));
        command = new ProcessBuilder(words).redirectErrorStream(true).redirectOutput(log.toFile());
        command.environment().putAll(variables);
        start();
    }

    /** Starts a single node with the definitions of the conformance cases. */
    static TestServer startSingle(Path folder, Map<String, String> variables) throws Exception {
        int port = findPort();
        String data = folder.resolve("data").toString();
        var server = new TestServer(folder, port, variables, "--single", "--port", "" + port, "--data-dir", data);
        try {
            server.apply(CONFORMANCE.resolve("definitions.yaml"));
        } catch (Exception | AssertionError error) {
            server.close();
            throw error;
        }
        return server;
    }

    /** Starts a node that requires TLS, an access token, and the certificate {@code client.pem} in the folder. */
    static TestServer startSecure(Path folder) throws Exception {
        run("../python/tests/create-client-certificate.sh", folder.toString());
        int port = findPort();
        String peer = "127.0.0.1:" + (port + LISTENERS.indexOf("peer"));
        StringBuilder node = new StringBuilder("""
                node = { name = "eu-0", region = "eu", data_dir = "%1$s/data" }
                cluster.seeds = ["%2$s"]
                tls.client_ca_file = "%1$s/client-ca.pem"
                """.formatted(folder, peer));
        for (String listener : LISTENERS) {
            node.append("listen.%s = \"127.0.0.1:%d\"\n".formatted(listener, port + LISTENERS.indexOf(listener)));
        }
        Path nodeFile = Files.writeString(folder.resolve("node.toml"), node);
        Path clusterFile = Files.writeString(folder.resolve("cluster.toml"), """
                cluster = { name = "lab", shards = 4, secure = true }
                region = [{ name = "eu", copies = 1 }]
                """);
        TestServer server = new TestServer(folder, port, Map.of(), "--config", nodeFile.toString());
        ProcessBuilder init = new ProcessBuilder(BINARY, "init", "--at", peer, "--config", clusterFile.toString());
        try {
            waitFor("the cluster", () -> init.start().waitFor() == 0);
        } catch (Exception | AssertionError error) {
            server.close();
            throw error;
        }
        return server;
    }

    /** Waits until the node has written a secret whose name matches a pattern. */
    Path findSecret(String pattern) throws Exception {
        waitFor(pattern, () -> searchSecret(pattern).isPresent());
        return searchSecret(pattern).orElseThrow();
    }

    private Optional<Path> searchSecret(String pattern) throws Exception {
        try (Stream<Path> files = Files.list(folder.resolve("data/secrets"))) {
            return files.filter(file -> file.getFileName().toString().matches(pattern)).findFirst();
        }
    }

    /** Returns the first of enough free ports for a node. */
    static int findPort() {
        return IntStream.iterate(FIRST_PORT, first -> first < END_PORT, first -> first + LISTENERS.size())
                .filter(first -> IntStream.range(first, first + LISTENERS.size()).allMatch(TestServer::isFree))
                .findFirst()
                .orElseThrow(() -> new AssertionError("no free ports from " + FIRST_PORT + " to " + END_PORT));
    }

    private static boolean isFree(int port) {
        try (ServerSocket socket = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
            return socket.isBound();
        } catch (IOException inUse) {
            return false;
        }
    }

    String address() {
        return "127.0.0.1:" + port;
    }

    AtollClient connect() {
        return AtollClient.builder(address(), "conformance").build();
    }

    /** Waits until the server is ready, and applies a file. */
    void apply(Path definitions) throws Exception {
        try (AtollClient client = connect()) {
            client.lookup(LookupRequest.service("absent").timeout(PATIENCE).build());
        } catch (AtollException.NotFound answer) {
            run(BINARY, "apply", "--yes", "--gateway", address(), definitions.toString());
            return;
        }
        throw new AssertionError("the server knows a service that nobody has defined");
    }

    String readLog() throws IOException {
        return Files.readString(log);
    }

    void start() {
        try {
            process = command.start();
        } catch (IOException error) {
            throw new UncheckedIOException("cannot start the server; set ATOLL_BINARY to the atoll program", error);
        }
    }

    /** Stops the process without closing its connections, so that requests arrive but get no answer. */
    void freeze() throws Exception {
        run("sh", "-c", "kill -STOP " + process.pid());
        Path status = Path.of("/proc/" + process.pid() + "/status");
        waitFor("the server to stop", () -> Files.readString(status).contains("(stopped)"));
    }

    void kill() {
        process.destroyForcibly().onExit().join();
    }

    @Override
    public void close() {
        kill();
    }

    /** Runs a program, and returns its output. Fails with that output unless the program succeeds. */
    static String run(String... words) throws Exception {
        Process process = new ProcessBuilder(words).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    static void waitFor(String description, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        while (!condition.call()) {
            assertTrue(System.nanoTime() - start < PATIENCE.toNanos(), "gave up waiting for " + description);
            Thread.sleep(50);
        }
    }
}
