package atoll.example;

import static java.nio.charset.StandardCharsets.UTF_8;

import atoll.AtollClient;
import atoll.AtollException;
import atoll.Column;
import atoll.LookupRequest;
import atoll.LookupResult;
import atoll.MatrixType;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.Arrays;
import java.util.Comparator;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/**
 * A small model server that ranks items for a customer, with one lookup for each request.
 *
 * <p>The body of {@code POST /rank/CUSTOMER_ID} contains one stock code in each line. The response contains a stock
 * code and its score in each line, with the best item first.
 */
public final class ModelServer {
    private static final int MAX_BODY_BYTES = 1 << 20;

    /** Turns a row-major matrix of features into one score for each row. */
    public interface Model {
        double[] score(float[] matrix, int width);
    }

    /** A linear model with one weight for each column of the matrix. A missing value contributes nothing. */
    public record LinearModel(double[] weights) implements Model {
        @Override
        public double[] score(float[] matrix, int width) {
            if (width != weights.length) {
                throw new IllegalStateException(
                        "the model has " + weights.length + " weights; give " + width + ", one for each column");
            }
            double[] scores = new double[matrix.length / width];
            for (int cell = 0; cell < matrix.length; cell++) {
                if (!Float.isNaN(matrix[cell])) {
                    scores[cell / width] += weights[cell % width] * matrix[cell];
                }
            }
            return scores;
        }
    }

    private final AtollClient client;
    private final String service;
    private final Model model;

    public ModelServer(AtollClient client, String service, Model model) {
        this.client = client;
        this.service = service;
        this.model = model;
    }

    public static void main(String[] arguments) throws IOException {
        if (arguments.length != 5) {
            System.err.println("usage: ModelServer GATEWAY PROJECT SERVICE WEIGHT,WEIGHT,... PORT");
            System.exit(2);
        }
        AtollClient client = AtollClient.builder(arguments[0], arguments[1]).build();
        double[] weights = Arrays.stream(arguments[3].split(",")).mapToDouble(Double::parseDouble).toArray();
        new ModelServer(client, arguments[2], new LinearModel(weights)).listen(Integer.parseInt(arguments[4]));
    }

    /** Starts to answer requests on a port of this machine's loopback address. */
    public HttpServer listen(int port) throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), port), 0);
        server.createContext("/rank/", this::handle);
        server.start();
        return server;
    }

    private String rank(long customer, String[] items) {
        LookupResult features = client.lookup(LookupRequest.service(service)
                .shared("customer_id", Column.ofLongs(customer))
                .rows("stock_code", Column.ofStrings(items))
                .matrix(MatrixType.FLOAT32)
                // The first lookup also connects and loads classes, so this timeout is generous.
                .timeout(Duration.ofSeconds(10))
                .build());
        double[] scores = model.score(features.floatMatrix(), features.matrixWidth());
        return IntStream.range(0, items.length)
                .boxed()
                .sorted(Comparator.comparingDouble(row -> -scores[row]))
                .map(row -> items[row] + " " + scores[row] + "\n")
                .collect(Collectors.joining());
    }

    private void handle(HttpExchange exchange) throws IOException {
        String customer = exchange.getRequestURI().getPath().substring("/rank/".length());
        byte[] body = exchange.getRequestBody().readNBytes(MAX_BODY_BYTES + 1);
        if (!customer.matches("\\d{1,18}") || body.length == 0 || body.length > MAX_BODY_BYTES) {
            respond(exchange, 400, "send up to 1 MiB of stock codes, one in each line, to /rank/CUSTOMER_ID\n");
            return;
        }
        try {
            String[] items = new String(body, UTF_8).lines().toArray(String[]::new);
            respond(exchange, 200, rank(Long.parseLong(customer), items));
        } catch (AtollException.InvalidArgument error) {
            respond(exchange, 400, error.getMessage() + "\n");
        } catch (AtollException | IllegalStateException error) {
            respond(exchange, 503, error.getMessage() + "\n");
        }
    }

    private static void respond(HttpExchange exchange, int status, String text) throws IOException {
        try (exchange) {
            byte[] body = text.getBytes(UTF_8);
            exchange.sendResponseHeaders(status, body.length);
            exchange.getResponseBody().write(body);
        }
    }
}
