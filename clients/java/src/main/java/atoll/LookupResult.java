package atoll;

import atoll.internal.Wire;
import com.google.protobuf.ByteString;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.IntFunction;
import java.util.function.IntUnaryOperator;

/**
 * The features that a lookup has returned, either as a matrix or as columns.
 *
 * <p>The rows are in the order of the request, and the features of the shared entity are repeated in each row. Each
 * method that reads a column takes a name from {@link #columns}, and returns a new array with one entry for each row. A
 * missing value without a default is zero, false or empty there. A missing timestamp is {@link Instant#EPOCH}, and a
 * missing vector consists of zeros. Use {@link #statuses} to tell a missing value from a real one.
 *
 * <p>These methods throw an {@link IllegalArgumentException} if the feature has another type or is not in the result,
 * and those that return values throw an {@link IllegalStateException} if the lookup asked for a matrix.
 */
public final class LookupResult {
    /** The gateway adds this to the status of a value that is the feature's default. */
    private static final int DEFAULTED = 16;

    private final Wire.LookupResponse response;
    private final Wire.MatrixType matrixType;
    private final int rowCount;

    LookupResult(Wire.LookupRequest request, Wire.LookupResponse response) {
        this.response = response;
        this.matrixType = request.getMatrix();
        this.rowCount = request.getRowsCount() == 0 ? 1 : response.getRowCount();
    }

    /** Returns the names of the features as {@code view:feature}, in the order of the service. */
    public List<String> columns() {
        return response.getColumnsList().stream().map(Wire.Column::getFeature).toList();
    }

    /** Returns the number of rows, which is 1 if the request had only a shared entity. */
    public int rowCount() {
        return rowCount;
    }

    /** Returns how many numbers each row of the matrix contains. */
    public int matrixWidth() {
        return response.getColumnsList().stream()
                .mapToInt(column -> Math.max(1, Math.max(column.getDimension(), column.getMaxLength())))
                .sum();
    }

    /**
     * Returns the model's input in row-major order, as {@link #rowCount} times {@link #matrixWidth} numbers.
     *
     * <p>Position {@code p} of row {@code r} is at index {@code r * matrixWidth() + p}. Within a row, the features
     * follow each other in the order of {@link #columns}.
     *
     * <p>A missing value is NaN. A vector takes one number for each element, and a {@code last_n} list is filled up to
     * its {@code n} with NaN. Booleans are 0 and 1, timestamps are seconds since 1970, and a string is its index among
     * the feature's categories, or else NaN.
     *
     * @throws IllegalStateException unless the request asked for {@link MatrixType#FLOAT32}
     */
    public float[] floatMatrix() {
        ByteBuffer bytes = readMatrix(Wire.MatrixType.FLOAT32);
        float[] matrix = new float[bytes.remaining() / Float.BYTES];
        bytes.asFloatBuffer().get(matrix);
        return matrix;
    }

    /**
     * Returns the same as {@link #floatMatrix}, but without rounding the values to float32.
     *
     * @throws IllegalStateException unless the request asked for {@link MatrixType#FLOAT64}
     */
    public double[] doubleMatrix() {
        ByteBuffer bytes = readMatrix(Wire.MatrixType.FLOAT64);
        double[] matrix = new double[bytes.remaining() / Double.BYTES];
        bytes.asDoubleBuffer().get(matrix);
        return matrix;
    }

    /** Returns the status of each value. A default has the status that explains why the stored value is missing. */
    public ValueStatus[] statuses(String feature) {
        Wire.Column column = find(feature);
        ValueStatus[] statuses = new ValueStatus[rowCount];
        Arrays.setAll(statuses, row -> switch (readStatus(column, row) & ~DEFAULTED) {
            case Wire.ValueStatus.PRESENT_VALUE -> ValueStatus.PRESENT;
            case Wire.ValueStatus.NULL_VALUE_VALUE -> ValueStatus.NULL_VALUE;
            case Wire.ValueStatus.NOT_FOUND_VALUE -> ValueStatus.NOT_FOUND;
            case Wire.ValueStatus.OUTSIDE_MAX_AGE_VALUE -> ValueStatus.OUTSIDE_MAX_AGE;
            default -> ValueStatus.UNAVAILABLE;
        });
        return statuses;
    }

    /** Returns for each row whether its value is the feature's default. */
    public boolean[] defaulted(String feature) {
        Wire.Column column = find(feature);
        boolean[] defaulted = new boolean[rowCount];
        for (int row = 0; row < rowCount; row++) {
            defaulted[row] = (readStatus(column, row) & DEFAULTED) != 0;
        }
        return defaulted;
    }

    /** Returns a feature of type {@code bool}. */
    public boolean[] booleans(String feature) {
        return expand(findValues(feature, "bool"), LookupResult::readBooleans);
    }

    /** Returns a feature of type {@code int32}. */
    public int[] ints(String feature) {
        return expand(findValues(feature, "int32"), LookupResult::readInts);
    }

    /** Returns a feature of type {@code int64}. */
    public long[] longs(String feature) {
        return expand(findValues(feature, "int64"), LookupResult::readLongs);
    }

    /** Returns a feature of type {@code float32}. */
    public float[] floats(String feature) {
        return expand(findValues(feature, "float32"), LookupResult::readFloats);
    }

    /** Returns a feature of type {@code float64}. */
    public double[] doubles(String feature) {
        return expand(findValues(feature, "float64"), LookupResult::readDoubles);
    }

    /** Returns a feature of type {@code string}. */
    public String[] strings(String feature) {
        return expand(findValues(feature, "string"), LookupResult::readStrings);
    }

    /** Returns a feature of type {@code bytes}. */
    public byte[][] bytes(String feature) {
        return expand(findValues(feature, "bytes"), LookupResult::readBytes);
    }

    /** Returns a feature of type {@code timestamp}. */
    public Instant[] timestamps(String feature) {
        return expand(findValues(feature, "timestamp"), LookupResult::readTimestamps);
    }

    /** Returns a feature of type {@code list<bool>}. */
    public boolean[][] booleanLists(String feature) {
        return split(findValues(feature, "list<bool>"), boolean[][]::new, LookupResult::readBooleans);
    }

    /** Returns a feature of type {@code list<int32>}. */
    public int[][] intLists(String feature) {
        return split(findValues(feature, "list<int32>"), int[][]::new, LookupResult::readInts);
    }

    /** Returns a feature of type {@code list<int64>}. */
    public long[][] longLists(String feature) {
        return split(findValues(feature, "list<int64>"), long[][]::new, LookupResult::readLongs);
    }

    /** Returns a feature of type {@code list<float32>}. */
    public float[][] floatLists(String feature) {
        return split(findValues(feature, "list<float32>"), float[][]::new, LookupResult::readFloats);
    }

    /** Returns a feature of type {@code list<float64>}. */
    public double[][] doubleLists(String feature) {
        return split(findValues(feature, "list<float64>"), double[][]::new, LookupResult::readDoubles);
    }

    /** Returns a feature of type {@code list<string>}. */
    public String[][] stringLists(String feature) {
        return split(findValues(feature, "list<string>"), String[][]::new, LookupResult::readStrings);
    }

    /** Returns a feature of type {@code list<bytes>}. */
    public byte[][][] bytesLists(String feature) {
        return split(findValues(feature, "list<bytes>"), byte[][][]::new, LookupResult::readBytes);
    }

    /** Returns a feature of type {@code list<timestamp>}. */
    public Instant[][] timestampLists(String feature) {
        return split(findValues(feature, "list<timestamp>"), Instant[][]::new, LookupResult::readTimestamps);
    }

    /** Returns a feature of type {@code vector<float32, N>}, as {@code N} numbers for each row. */
    public float[][] floatVectors(String feature) {
        return split(findValues(feature, "vector<float32>"), float[][]::new, LookupResult::readFloats);
    }

    /** Returns a feature of type {@code vector<float16, N>}, as {@code N} numbers for each row. */
    public float[][] float16Vectors(String feature) {
        return split(findValues(feature, "vector<float16>"), float[][]::new, LookupResult::readFloat16s);
    }

    /** Returns a feature of type {@code vector<int8, N>}, as {@code N} numbers for each row. */
    public byte[][] int8Vectors(String feature) {
        return split(findValues(feature, "vector<int8>"), byte[][]::new, LookupResult::readInt8s);
    }

    /**
     * Returns whether Atoll could read every value. Only {@link LookupRequest.Builder#serveUnavailable} allows an
     * incomplete result. Values that are null, expired or were never written do not make a result incomplete.
     */
    public boolean isComplete() {
        for (ByteString statuses : response.getStatusesList()) {
            for (int row = 0; row < statuses.size(); row++) {
                if (statuses.byteAt(row) == Wire.ValueStatus.UNAVAILABLE_VALUE) {
                    return false;
                }
            }
        }
        return true;
    }

    /** Returns whether the data is older than requested, which only {@link LookupRequest.Builder#serveStale} allows. */
    public boolean isStale() {
        return response.getStale();
    }

    /**
     * Returns an upper bound on the replication lag from each writing region. The result includes every write that the
     * region acknowledged longer ago than that. The bound is empty if the lag is unknown.
     */
    public Map<String, Optional<Duration>> staleness() {
        Map<String, Optional<Duration>> staleness = new LinkedHashMap<>();
        for (Wire.OriginStaleness origin : response.getStalenessList()) {
            Duration bound = origin.hasMicros() ? Duration.of(origin.getMicros(), ChronoUnit.MICROS) : null;
            staleness.put(origin.getOrigin(), Optional.ofNullable(bound));
        }
        return staleness;
    }

    /** Returns the region whose replicas returned the rows. */
    public String region() {
        return response.getRegion();
    }

    /** Returns a token that you can pass to a later call, so that the call sees everything that this lookup saw. */
    public byte[] consistencyToken() {
        return response.getToken().toByteArray();
    }

    private ByteBuffer readMatrix(Wire.MatrixType type) {
        if (matrixType != type) {
            throw new IllegalStateException(
                    "the result contains no matrix of this type; add matrix(MatrixType." + type + ") to the request");
        }
        return response.getMatrix().asReadOnlyByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
    }

    private int readStatus(Wire.Column column, int row) {
        if (column.getStatuses() == 0) {
            return Wire.ValueStatus.PRESENT_VALUE;
        }
        return response.getStatuses(column.getStatuses() - 1).byteAt(column.getShared() ? 0 : row);
    }

    private Wire.Column find(String feature) {
        for (Wire.Column column : response.getColumnsList()) {
            if (column.getFeature().equals(feature)) {
                return column;
            }
        }
        throw new IllegalArgumentException("the result has no feature " + feature + "; use one of " + columns());
    }

    private Wire.Column findValues(String feature, String expectedType) {
        if (matrixType != Wire.MatrixType.NO_MATRIX) {
            throw new IllegalStateException(
                    "the result contains its values as a matrix; to read columns, leave matrix() out of the request");
        }
        Wire.Column column = find(feature);
        String element = column.getType().name().replace("TYPE_", "").toLowerCase(Locale.ROOT);
        String container = column.getList() ? "list" : column.getDimension() > 0 ? "vector" : null;
        String type = container == null ? element : container + "<" + element + ">";
        if (!type.equals(expectedType)) {
            throw new IllegalArgumentException("feature " + feature + " has the type " + type + ", not " + expectedType
                    + "; read it with the method for its type");
        }
        return column;
    }

    /** Copies {@code count} elements of a column into an array. {@code position} says where each element is. */
    private interface ElementReader<A> {
        A read(Wire.Column column, int count, IntUnaryOperator position);
    }

    /** Returns one value for each row. A shared column contains only one value, which applies to all rows. */
    private <A> A expand(Wire.Column column, ElementReader<A> reader) {
        return reader.read(column, rowCount, row -> column.getShared() ? 0 : row);
    }

    /** Returns one list or vector for each row. */
    private <A> A[] split(Wire.Column column, IntFunction<A[]> newArray, ElementReader<A> reader) {
        A[] rows = newArray.apply(rowCount);
        for (int row = 0; row < rowCount; row++) {
            int storedRow = column.getShared() ? 0 : row;
            int start = findStart(column, storedRow);
            rows[row] = reader.read(column, findStart(column, storedRow + 1) - start, index -> start + index);
        }
        return rows;
    }

    private static int findStart(Wire.Column column, int row) {
        return column.getList() && row > 0 ? column.getEnds(row - 1) : row * column.getDimension();
    }

    private static boolean[] readBooleans(Wire.Column column, int count, IntUnaryOperator position) {
        boolean[] values = new boolean[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getBools(position.applyAsInt(index));
        }
        return values;
    }

    private static int[] readInts(Wire.Column column, int count, IntUnaryOperator position) {
        int[] values = new int[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getI32(position.applyAsInt(index));
        }
        return values;
    }

    private static long[] readLongs(Wire.Column column, int count, IntUnaryOperator position) {
        long[] values = new long[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getI64(position.applyAsInt(index));
        }
        return values;
    }

    private static float[] readFloats(Wire.Column column, int count, IntUnaryOperator position) {
        float[] values = new float[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getF32(position.applyAsInt(index));
        }
        return values;
    }

    private static double[] readDoubles(Wire.Column column, int count, IntUnaryOperator position) {
        double[] values = new double[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getF64(position.applyAsInt(index));
        }
        return values;
    }

    private static String[] readStrings(Wire.Column column, int count, IntUnaryOperator position) {
        String[] values = new String[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getStrings(position.applyAsInt(index));
        }
        return values;
    }

    private static byte[][] readBytes(Wire.Column column, int count, IntUnaryOperator position) {
        byte[][] values = new byte[count][];
        for (int index = 0; index < count; index++) {
            values[index] = column.getBlobs(position.applyAsInt(index)).toByteArray();
        }
        return values;
    }

    private static Instant[] readTimestamps(Wire.Column column, int count, IntUnaryOperator position) {
        Instant[] values = new Instant[count];
        for (int index = 0; index < count; index++) {
            values[index] = Times.fromMicros(column.getI64(position.applyAsInt(index)));
        }
        return values;
    }

    private static byte[] readInt8s(Wire.Column column, int count, IntUnaryOperator position) {
        byte[] values = new byte[count];
        for (int index = 0; index < count; index++) {
            values[index] = column.getRaw().byteAt(position.applyAsInt(index));
        }
        return values;
    }

    private static float[] readFloat16s(Wire.Column column, int count, IntUnaryOperator position) {
        ByteBuffer raw = column.getRaw().asReadOnlyByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
        float[] values = new float[count];
        for (int index = 0; index < count; index++) {
            values[index] = Float16.toFloat(raw.getShort(position.applyAsInt(index) * Short.BYTES));
        }
        return values;
    }
}
