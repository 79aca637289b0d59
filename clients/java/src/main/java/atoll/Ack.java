package atoll;

/** Says when a write or deletion returns. */
public enum Ack {
    /** When the rows are durable in the region that accepted them. */
    REGION,
    /** When one other region has the rows too. */
    ONE_OTHER,
    /** When all regions that hold the view have the rows. */
    ALL
}
