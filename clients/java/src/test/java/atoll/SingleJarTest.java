package atoll;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.grpc.Status;
import java.io.BufferedOutputStream;
import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;
import java.util.zip.Deflater;
import java.util.zip.ZipEntry;
import java.util.zip.ZipOutputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Applications that are packed into one jar by a tool that does not merge the files in META-INF/services. */
class SingleJarTest {
    /** Writes and reads a value through each list of addresses. The arguments begin with the files for TLS. */
    static final class Application {
        public static void main(String[] arguments) {
            for (String addresses : List.of(arguments).subList(4, arguments.length)) {
                AtollClient.Builder builder = AtollClient.builder(addresses, "conformance");
                if (addresses.startsWith("https://")) {
                    builder.caFile(Path.of(arguments[0]))
                            .tokenFile(Path.of(arguments[1]))
                            .clientCertificate(Path.of(arguments[2]), Path.of(arguments[3]));
                }
                try (AtollClient client = builder.build()) {
                    System.out.println("answer: " + writeAndRead(client));
                } catch (AtollException.NotFound error) {
                    System.out.println("answer: " + error.reason().orElseThrow());
                }
            }
        }

        private static int writeAndRead(AtollClient client) {
            WriteResult written = client.write(WriteRequest.to("scalars")
                    .key("user_id", Column.ofLongs(1))
                    .feature("level", Column.ofInts(41))
                    .timeout(TestServer.PATIENCE)
                    .build());
            LookupResult result = client.lookup(LookupRequest.features("scalars:level")
                    .rows("user_id", Column.ofLongs(1))
                    .consistencyToken(written.consistencyToken())
                    .timeout(TestServer.PATIENCE)
                    .build());
            return result.ints("scalars:level")[0];
        }
    }

    @Test
    void clientWorksWhicheverServiceFilesSurvive(@TempDir Path folder) throws Exception {
        List<String> classPath = List.of(System.getProperty("java.class.path").split(File.pathSeparator));
        List<String> reversed = new ArrayList<>(classPath);
        Collections.reverse(reversed);
        List<Path> jars = List.of(
                pack(folder.resolve("first-wins.jar"), classPath, name -> true),
                pack(folder.resolve("last-wins.jar"), reversed, name -> true),
                pack(folder.resolve("no-services.jar"), classPath, name -> !name.startsWith("META-INF/services/")));

        try (TestServer plain = TestServer.startSingle(folder.resolve("plain"), Map.of());
                TestServer secure = TestServer.startSecure(folder);
                FakeGateway broken = FakeGateway.refusing(Status.UNAVAILABLE)) {
            for (Path jar : jars) {
                String output = TestServer.run(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-XX:TieredStopAtLevel=1",
                        "-cp",
                        jar.toString(),
                        Application.class.getName(),
                        secure.findSecret("authority.pem").toString(),
                        secure.findSecret(".*admin.*token.*").toString(),
                        folder.resolve("client.pem").toString(),
                        folder.resolve("client.key").toString(),
                        "localhost:" + plain.port,
                        plain.address() + "," + broken.address(),
                        "https://" + secure.address(),
                        "https://" + broken.address() + ",https://" + secure.address());
                // Only a caller who has passed all checks learns that the secure node lacks the project.
                assertEquals(
                        List.of("answer: 41", "answer: 41", "answer: UNKNOWN_PROJECT", "answer: UNKNOWN_PROJECT"),
                        output.lines().filter(line -> line.startsWith("answer: ")).toList(),
                        jar + ": " + output);
            }
        }
    }

    /** Copies the files of jars and folders into one jar, in which the first file of each name wins. */
    private static Path pack(Path jar, List<String> classPath, Predicate<String> isWanted) throws IOException {
        Set<String> names = new HashSet<>();
        Predicate<String> isCopied = isWanted.and(names::add);
        try (OutputStream file = new BufferedOutputStream(Files.newOutputStream(jar));
                ZipOutputStream packed = new ZipOutputStream(file)) {
            packed.setLevel(Deflater.NO_COMPRESSION);
            for (Path part : classPath.stream().map(Path::of).toList()) {
                if (Files.isDirectory(part)) {
                    copyFiles(part, isCopied, packed);
                    continue;
                }
                try (FileSystem archive = FileSystems.newFileSystem(part)) {
                    copyFiles(archive.getPath("/"), isCopied, packed);
                }
            }
        }
        return jar;
    }

    private static void copyFiles(Path root, Predicate<String> isCopied, ZipOutputStream packed) throws IOException {
        try (Stream<Path> paths = Files.walk(root)) {
            for (Path file : paths.filter(Files::isRegularFile).toList()) {
                String name = root.relativize(file).toString();
                if (isCopied.test(name)) {
                    packed.putNextEntry(new ZipEntry(name));
                    Files.copy(file, packed);
                }
            }
        }
    }
}
