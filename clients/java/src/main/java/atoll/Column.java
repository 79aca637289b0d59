package atoll;

import atoll.internal.Wire;
import com.google.protobuf.ByteString;
import java.lang.reflect.Array;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Instant;
import java.util.Arrays;
import java.util.function.Function;

/**
 * The values of one join key or feature, with one value for each row. A column is immutable, and copies its input.
 *
 * <p>Choose the factory method that matches the type in the definition. The gateway also accepts {@code int32} for an
 * {@code int64} feature and {@code float32} for a {@code float64} feature, but refuses a feature of any other type. A
 * null string, byte array, timestamp, list or vector stands for null. For nulls among numbers and booleans, use
 * {@link #withNulls}. The elements of a list cannot be null.
 */
public final class Column {
    private static final byte SETS_VALUE = 1;
    private static final byte SETS_NULL = 2;

    private final Wire.Column values;
    private final boolean[] nulls;

    private Column(Wire.Column values, boolean[] nulls) {
        this.values = values;
        this.nulls = nulls;
    }

    /** Returns a column of type {@code bool}. */
    public static Column ofBooleans(boolean... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_BOOL);
        for (boolean value : values) {
            column.addBools(value);
        }
        return new Column(column.build(), new boolean[values.length]);
    }

    /** Returns a column of type {@code int32}. */
    public static Column ofInts(int... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_INT32);
        for (int value : values) {
            column.addI32(value);
        }
        return new Column(column.build(), new boolean[values.length]);
    }

    /** Returns a column of type {@code int64}. */
    public static Column ofLongs(long... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_INT64);
        for (long value : values) {
            column.addI64(value);
        }
        return new Column(column.build(), new boolean[values.length]);
    }

    /** Returns a column of type {@code float32}. */
    public static Column ofFloats(float... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_FLOAT32);
        for (float value : values) {
            column.addF32(value);
        }
        return new Column(column.build(), new boolean[values.length]);
    }

    /** Returns a column of type {@code float64}. */
    public static Column ofDoubles(double... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_FLOAT64);
        for (double value : values) {
            column.addF64(value);
        }
        return new Column(column.build(), new boolean[values.length]);
    }

    /**
     * Returns a column of type {@code string}.
     *
     * @throws IllegalArgumentException if a string contains an unpaired surrogate, which UTF-8 cannot encode
     */
    public static Column ofStrings(String... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_STRING);
        for (int row = 0; row < values.length; row++) {
            checkString(values[row], row);
            column.addStrings(values[row] == null ? "" : values[row]);
        }
        return new Column(column.build(), findNulls(values));
    }

    /** Returns a column of type {@code bytes}. */
    public static Column ofBytes(byte[]... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_BYTES);
        for (byte[] value : values) {
            column.addBlobs(value == null ? ByteString.EMPTY : ByteString.copyFrom(value));
        }
        return new Column(column.build(), findNulls(values));
    }

    /** Returns a column of type {@code timestamp}. Digits below a microsecond are dropped. */
    public static Column ofTimestamps(Instant... values) {
        Wire.Column.Builder column = newBuilder(Wire.Type.TYPE_TIMESTAMP);
        for (Instant value : values) {
            column.addI64(value == null ? 0 : Times.toMicros(value));
        }
        return new Column(column.build(), findNulls(values));
    }

    /** Returns a column of type {@code list<bool>}. */
    public static Column ofBooleanLists(boolean[]... lists) {
        return joinLists(Wire.Type.TYPE_BOOL, lists, Column::ofBooleans);
    }

    /** Returns a column of type {@code list<int32>}. */
    public static Column ofIntLists(int[]... lists) {
        return joinLists(Wire.Type.TYPE_INT32, lists, Column::ofInts);
    }

    /** Returns a column of type {@code list<int64>}. */
    public static Column ofLongLists(long[]... lists) {
        return joinLists(Wire.Type.TYPE_INT64, lists, Column::ofLongs);
    }

    /** Returns a column of type {@code list<float32>}. */
    public static Column ofFloatLists(float[]... lists) {
        return joinLists(Wire.Type.TYPE_FLOAT32, lists, Column::ofFloats);
    }

    /** Returns a column of type {@code list<float64>}. */
    public static Column ofDoubleLists(double[]... lists) {
        return joinLists(Wire.Type.TYPE_FLOAT64, lists, Column::ofDoubles);
    }

    /**
     * Returns a column of type {@code list<string>}.
     *
     * @throws IllegalArgumentException if a string contains an unpaired surrogate, which UTF-8 cannot encode
     */
    public static Column ofStringLists(String[]... lists) {
        // The check in ofStrings would report the position within the list as the row.
        for (int row = 0; row < lists.length; row++) {
            for (int index = 0; lists[row] != null && index < lists[row].length; index++) {
                checkString(lists[row][index], row);
            }
        }
        return joinLists(Wire.Type.TYPE_STRING, lists, Column::ofStrings);
    }

    /** Returns a column of type {@code list<bytes>}. */
    public static Column ofBytesLists(byte[][]... lists) {
        return joinLists(Wire.Type.TYPE_BYTES, lists, Column::ofBytes);
    }

    /** Returns a column of type {@code list<timestamp>}. */
    public static Column ofTimestampLists(Instant[]... lists) {
        return joinLists(Wire.Type.TYPE_TIMESTAMP, lists, Column::ofTimestamps);
    }

    /** Returns a column of type {@code vector<float32, dimension>}. */
    public static Column ofFloatVectors(int dimension, float[]... vectors) {
        Wire.Column.Builder column = newVectorBuilder(Wire.Type.TYPE_FLOAT32, dimension, vectors);
        for (float[] vector : vectors) {
            for (int index = 0; index < dimension; index++) {
                column.addF32(vector == null ? 0 : vector[index]);
            }
        }
        return new Column(column.build(), findNulls(vectors));
    }

    /**
     * Returns a column of type {@code vector<float16, dimension>}. Each element is rounded to the nearest float16.
     *
     * @throws IllegalArgumentException if a finite element would round to infinity
     */
    public static Column ofFloat16Vectors(int dimension, float[]... vectors) {
        Wire.Column.Builder column = newVectorBuilder(Wire.Type.TYPE_FLOAT16, dimension, vectors);
        ByteBuffer raw = ByteBuffer.allocate(vectors.length * dimension * Short.BYTES).order(ByteOrder.LITTLE_ENDIAN);
        for (int row = 0; row < vectors.length; row++) {
            for (int index = 0; index < dimension; index++) {
                float element = vectors[row] == null ? 0 : vectors[row][index];
                if (Float.isFinite(element) && Math.abs(element) >= Float16.OVERFLOW) {
                    throw new IllegalArgumentException("the vector in row " + row + " contains " + element
                            + ", which is outside the range of float16; scale the vector");
                }
                raw.putShort(Float16.fromFloat(element));
            }
        }
        return new Column(column.setRaw(ByteString.copyFrom(raw.flip())).build(), findNulls(vectors));
    }

    /** Returns a column of type {@code vector<int8, dimension>}. */
    public static Column ofInt8Vectors(int dimension, byte[]... vectors) {
        Wire.Column.Builder column = newVectorBuilder(Wire.Type.TYPE_INT8, dimension, vectors);
        ByteBuffer raw = ByteBuffer.allocate(vectors.length * dimension);
        for (byte[] vector : vectors) {
            raw.put(vector == null ? new byte[dimension] : vector);
        }
        return new Column(column.setRaw(ByteString.copyFrom(raw.flip())).build(), findNulls(vectors));
    }

    /**
     * Returns a copy in which more rows are null. The values of those rows are ignored.
     *
     * @param isNull one entry for each row
     */
    public Column withNulls(boolean... isNull) {
        if (isNull.length != size()) {
            throw new IllegalArgumentException("the column has " + size() + " rows, but withNulls got " + isNull.length
                    + " entries; give one for each row");
        }
        boolean[] combined = nulls.clone();
        for (int row = 0; row < combined.length; row++) {
            combined[row] |= isNull[row];
        }
        return new Column(values, combined);
    }

    /** Returns the number of rows. */
    public int size() {
        return nulls.length;
    }

    /** Encodes the column as a feature of a write. */
    Wire.Column toFeature(String name) {
        return values.toBuilder().setFeature(name).setCells(encodeNulls(SETS_VALUE, SETS_NULL)).build();
    }

    /** Encodes the column as a join key or a request feature. */
    Wire.KeyColumn toKey(String name) {
        if (values.getList()) {
            throw new IllegalArgumentException(
                    name + " is a column of lists, which a join key or request feature cannot be; use a vector");
        }
        Wire.KeyColumn.Builder key = Wire.KeyColumn.newBuilder()
                .setName(name)
                .setDimension(values.getDimension())
                .setIsTimestamp(values.getType() == Wire.Type.TYPE_TIMESTAMP)
                .setNulls(encodeNulls((byte) 0, (byte) 1))
                .addAllStrings(values.getStringsList())
                .addAllBlobs(values.getBlobsList());
        // Keys have only one kind of integer and one kind of float. At most one of these loops has anything to do.
        for (int index = 0; index < values.getBoolsCount(); index++) {
            key.addInts(values.getBools(index) ? 1 : 0);
        }
        for (int index = 0; index < values.getI32Count(); index++) {
            key.addInts(values.getI32(index));
        }
        for (int index = 0; index < values.getI64Count(); index++) {
            key.addInts(values.getI64(index));
        }
        for (int index = 0; index < values.getF32Count(); index++) {
            key.addFloats(values.getF32(index));
        }
        for (int index = 0; index < values.getF64Count(); index++) {
            key.addFloats(values.getF64(index));
        }
        ByteBuffer raw = values.getRaw().asReadOnlyByteBuffer().order(ByteOrder.LITTLE_ENDIAN);
        while (raw.hasRemaining()) {
            key.addFloats(values.getType() == Wire.Type.TYPE_INT8 ? raw.get() : Float16.toFloat(raw.getShort()));
        }
        return key.build();
    }

    /** Returns one byte for each row, or no bytes if no row is null. */
    private ByteString encodeNulls(byte forValue, byte forNull) {
        byte[] bytes = new byte[nulls.length];
        boolean hasNulls = false;
        for (int row = 0; row < nulls.length; row++) {
            bytes[row] = nulls[row] ? forNull : forValue;
            hasNulls |= nulls[row];
        }
        return hasNulls ? ByteString.copyFrom(bytes) : ByteString.EMPTY;
    }

    private static void checkString(String value, int row) {
        if (value != null && Arguments.hasUnpairedSurrogate(value)) {
            throw Arguments.newSurrogateError("a string in row " + row);
        }
    }

    private static Wire.Column.Builder newBuilder(Wire.Type type) {
        return Wire.Column.newBuilder().setType(type);
    }

    private static Wire.Column.Builder newVectorBuilder(Wire.Type type, int dimension, Object[] vectors) {
        if (dimension < 1) {
            throw new IllegalArgumentException("the dimension is " + dimension + "; give the length of each vector");
        }
        for (int row = 0; row < vectors.length; row++) {
            if (vectors[row] != null && Array.getLength(vectors[row]) != dimension) {
                throw new IllegalArgumentException("the vector in row " + row + " has " + Array.getLength(vectors[row])
                        + " elements; give " + dimension + " for each row that is not null");
            }
        }
        return newBuilder(type).setDimension(dimension);
    }

    private static <L> Column joinLists(Wire.Type type, L[] lists, Function<L, Column> encode) {
        Wire.Column.Builder column = newBuilder(type).setList(true);
        int end = 0;
        for (int row = 0; row < lists.length; row++) {
            if (lists[row] != null) {
                Column elements = encode.apply(lists[row]);
                if (!Arrays.equals(elements.nulls, new boolean[elements.size()])) {
                    throw new IllegalArgumentException("the list in row " + row + " contains null; remove the null");
                }
                // Merging appends the elements to those of the earlier rows.
                column.mergeFrom(elements.values);
                end += elements.size();
            }
            column.addEnds(end);
        }
        return new Column(column.build(), findNulls(lists));
    }

    private static boolean[] findNulls(Object[] values) {
        boolean[] nulls = new boolean[values.length];
        for (int row = 0; row < values.length; row++) {
            nulls[row] = values[row] == null;
        }
        return nulls;
    }
}
