package atoll;

/** Says whether a lookup found a value, and why a value is missing. */
public enum ValueStatus {
    /** The lookup found a value. */
    PRESENT,
    /** A null was written. */
    NULL_VALUE,
    /** The row does not exist, or this feature was never written for the row. */
    NOT_FOUND,
    /** The value is older than the {@code ttl} of its view. */
    OUTSIDE_MAX_AGE,
    /**
     * The value could not be read now, and no default replaces it. Only lookups with
     * {@link LookupRequest.Builder#serveUnavailable} return this status.
     */
    UNAVAILABLE
}
