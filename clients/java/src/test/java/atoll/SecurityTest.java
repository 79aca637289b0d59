package atoll;

import static atoll.TestServer.PATIENCE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Access tokens, TLS and client certificates. */
class SecurityTest {
    @TempDir
    Path folder;

    @Test
    void secureGatewayRequiresTrustACertificateAndAToken() throws Exception {
        Path certificate = folder.resolve("client.pem");
        Path key = folder.resolve("client.key");
        try (TestServer server = TestServer.startSecure(folder)) {
            String address = "https://" + server.address();
            Path authority = server.findSecret("authority.pem");
            Path tokenFile = server.findSecret(".*admin.*token.*");
            String token = Files.readString(tokenFile).strip();

            // Only a caller who has passed all checks learns that the project does not exist.
            AtollClient.Builder complete = AtollClient.builder(address, "shop").caFile(authority);
            AtollException answer = lookUp(complete.clientCertificate(certificate, key).tokenFile(tokenFile), PATIENCE);
            assertEquals(Optional.of("UNKNOWN_PROJECT"), answer.reason(), answer.getMessage());

            AtollClient.Builder wrongToken = AtollClient.builder(address, "shop").caFile(authority);
            answer = lookUp(wrongToken.clientCertificate(certificate, key).tokenSupplier(() -> "wrong"), PATIENCE);
            assertEquals(AtollException.PermissionDenied.class, answer.getClass(), answer.getMessage());

            // A new client retries until its deadline if it gets no connection.
            Duration brief = Duration.ofSeconds(2);
            AtollClient.Builder noCertificate = AtollClient.builder(address, "shop").caFile(authority).token(token);
            assertEquals(Optional.empty(), lookUp(noCertificate, brief).reason());
            AtollClient.Builder noTrust = AtollClient.builder(address, "shop").clientCertificate(certificate, key);
            assertEquals(Optional.empty(), lookUp(noTrust.token(token), brief).reason());

            // On a busy machine, a brief call can time out before its handshake fails.
            TestServer.waitFor("the advice to set caFile", () -> {
                return lookUp(noTrust, brief).getMessage().matches(".*valid certification path.*caFile.*");
            });
            AtollClient.Builder plaintext = AtollClient.builder(server.address(), "shop");
            TestServer.waitFor("the advice to use TLS", () -> {
                return lookUp(plaintext, brief).getMessage().contains("write https://");
            });
        }
    }

    @Test
    void tokenSupplierThatUsesUpTheTimeoutIsNamedInTheError() {
        AtollClient.Builder builder = AtollClient.builder("127.0.0.1:1", "shop").tokenSupplier(() -> {
            return new CompletableFuture<String>().completeOnTimeout("token", 50, TimeUnit.MILLISECONDS).join();
        });
        AtollException error = lookUp(builder, Duration.ofMillis(1));
        assertEquals(AtollException.DeadlineExceeded.class, error.getClass());
        assertTrue(error.getMessage().contains("token supplier"), error.getMessage());
    }

    @Test
    void tokenIsRenewedAndSurvivesAFailureOfItsFile() throws Exception {
        Path file = folder.resolve("token");
        AtomicLong now = new AtomicLong();
        TokenSource tokens = new TokenSource(() -> Files.readString(file), now::get);
        assertThrows(AtollException.PermissionDenied.class, tokens::get);
        Files.writeString(file, "first");
        assertEquals("first", tokens.get());
        Files.writeString(file, "second");
        assertEquals("first", tokens.get());
        now.addAndGet(Duration.ofSeconds(1).toNanos());
        assertEquals("second", tokens.get());
        Files.writeString(file, "");
        now.addAndGet(Duration.ofSeconds(1).toNanos());
        assertEquals("second", tokens.get());
    }

    private static AtollException lookUp(AtollClient.Builder builder, Duration timeout) {
        try (AtollClient client = builder.build()) {
            LookupRequest request = LookupRequest.service("ranking").timeout(timeout).build();
            return assertThrows(AtollException.class, () -> client.lookup(request));
        }
    }
}
