package atoll;

/** The type of the numbers in a matrix. Choose the type that your model was trained on. */
public enum MatrixType {
    /** Read the matrix with {@link LookupResult#floatMatrix}. */
    FLOAT32,
    /** Read the matrix with {@link LookupResult#doubleMatrix}. */
    FLOAT64
}
