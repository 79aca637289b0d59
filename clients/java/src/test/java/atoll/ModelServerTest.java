package atoll;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import atoll.example.ModelServer;
import com.sun.net.httpserver.HttpServer;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Shows that a model which was trained in Python gets the same input when Java serves it. */
class ModelServerTest {
    private static final int CANDIDATES = 500;
    private static final int WIDTH = 16;
    private static final Path RESOURCES = Path.of("src/test/resources");

    @Test
    void modelServerScoresTheSameMatrixAsPython(@TempDir Path folder) throws Exception {
        String python = System.getenv("ATOLL_PYTHON");
        assertNotNull(python, "run this test with check.sh, which installs the Python client");
        List<String> items = IntStream.range(0, CANDIDATES).mapToObj(item -> "item-" + item).toList();
        double[] weights = IntStream.range(0, WIDTH).mapToDouble(column -> 1.0 / (column - 7.5)).toArray();
        AtomicReference<float[]> modelInput = new AtomicReference<>();
        ModelServer.Model model = (matrix, width) -> {
            modelInput.set(matrix);
            return new ModelServer.LinearModel(weights).score(matrix, width);
        };

        HttpResponse<String> response;
        try (TestServer server = TestServer.startSingle(folder, Map.of());
                AtollClient client = AtollClient.builder(server.address(), "shop").build()) {
            server.apply(RESOURCES.resolve("ranking.yaml"));
            String script = RESOURCES.resolve("python_matrix.py").toString();
            TestServer.run(python, script, server.address(), folder.toString());
            int port = TestServer.findPort();
            HttpServer modelServer = new ModelServer(client, "ranking", model).listen(port);
            try {
                HttpRequest request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + "/rank/17850"))
                        .POST(HttpRequest.BodyPublishers.ofString(String.join("\n", items)))
                        .build();
                response = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
            } finally {
                modelServer.stop(0);
            }
        }
        assertEquals(200, response.statusCode(), response.body());

        ByteBuffer bits = ByteBuffer.allocate(CANDIDATES * WIDTH * Float.BYTES);
        bits.asFloatBuffer().put(modelInput.get());
        assertArrayEquals(Files.readAllBytes(folder.resolve("matrix")), bits.array());

        Map<String, Double> scores = new HashMap<>();
        double previous = Double.POSITIVE_INFINITY;
        for (String line : response.body().lines().toList()) {
            double score = Double.parseDouble(line.split(" ")[1]);
            assertTrue(score <= previous, "the best item comes first");
            scores.put(line.split(" ")[0], score);
            previous = score;
        }
        ByteBuffer expected = ByteBuffer.wrap(Files.readAllBytes(folder.resolve("scores")));
        for (String item : items) {
            // NumPy adds in another order.
            assertEquals(expected.getDouble(), scores.get(item), 1e-4, item);
        }
    }
}
