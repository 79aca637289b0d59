//! Every limit of a request, a value or a stored object, with its reason.
//!
//! These limits are part of the interface. The limits of a component's queues are in that
//! component's crate.

use std::time::Duration;

/// Rows of one lookup: 20 times the largest candidate set in use. The limit bounds how long a
/// lookup occupies a worker.
pub const ROWS_PER_LOOKUP: usize = 10_000;
/// Features of one lookup.
pub const FEATURES_PER_LOOKUP: usize = 4_096;
/// The size of a lookup's `request_id`, which each of its logged rows repeats.
pub const LOOKUP_ID_BYTES: usize = 128;
/// Rows times features of one lookup: 32 MB of 8-byte values, half of a message.
pub const VALUES_PER_LOOKUP: usize = 4_000_000;
/// Bytes of a request or response. The RPC library's default of 4 MiB is too small.
pub const MESSAGE_BYTES: usize = 64 << 20;
/// Rows of one write request.
pub const ROWS_PER_WRITE: usize = 10_000;
/// The keys of one erasure.
pub const KEYS_PER_ERASURE: usize = 100_000;
/// The canonical bytes of one entity key.
pub const KEY_BYTES: usize = 1 << 10;
/// The key of any row. The notice of an erasure has four numbers before the erased key.
pub const ROW_KEY_BYTES: usize = KEY_BYTES + 4 * 9;
/// One cell's value.
pub const CELL_BYTES: usize = 256 << 10;
/// One encoded row, and one entry. An entry travels as one Kafka record, so the limit is below
/// Kafka's default of 1 MiB and leaves space for headers.
pub const ROW_BYTES: usize = 900 << 10;
/// See [`ROW_BYTES`].
pub const ENTRY_BYTES: usize = 900 << 10;
/// Bytes of a record between regions. It contains an entry without the parts that stay in the
/// region, so it is never larger than the entry.
pub const LINK_RECORD_BYTES: usize = ENTRY_BYTES;
/// Closed timestamps of one heartbeat: enough for every shard of a cluster in one partition.
pub const LINK_CLOSED_TIMESTAMPS: usize = 16_384;
/// Clock readings echoed in one heartbeat: one for each node of all other regions.
pub const LINK_ECHOES: usize = 4_096;
/// Reports of one heartbeat; the rest follows in the next one.
pub const LINK_REPORTS: usize = 8_192;
/// Rows of one entry. The entry's row count has 16 bits, and smaller entries keep commits short.
pub const ROWS_PER_ENTRY: usize = 8_192;
/// Features of one view. Cell states and offsets then fit 16 bits.
pub const FEATURES_PER_VIEW: usize = 2_048;
/// Elements of a vector feature.
pub const VECTOR_DIMENSION: usize = 16_384;
/// Join keys of one entity.
pub const KEYS_PER_ENTITY: usize = 8;
/// Characters of a name.
pub const NAME_BYTES: usize = 63;
/// Regions of a cluster. The limit keeps a cell's regional values and a token small.
pub const REGIONS: usize = 32;
/// Shards of a cluster, without the four reference shards.
pub const SHARDS: u16 = 16_384;
/// Shards that hold entities with `copies: every_node`.
pub const REFERENCE_SHARDS: u16 = 4;
/// Bytes of a consistency token. It travels in the HTTP body or gRPC metadata of every call.
pub const TOKEN_BYTES: usize = 32 << 10;
/// Bytes of the message stored with a rejected row, so that a repeated request gets the same
/// response.
pub const REJECTION_MESSAGE_BYTES: usize = 256;

/// Access and join tokens of a cluster. Every gateway has all of them in memory.
pub const TOKENS: usize = 10_000;
/// Roles of one access token, and projects for which they are granted.
pub const GRANTS_PER_TOKEN: usize = 64;
/// Bytes of an access token's name.
pub const TOKEN_NAME_BYTES: usize = 120;

/// How long a shard remembers request ids at least. Older ids are refused once it has forgotten
/// requests of their time.
pub const REQUEST_ID_WINDOW: Duration = Duration::from_mins(10);
/// How long the bytes of overwritten or deleted rows stay on disk at most, by default. Compaction
/// then copies each byte once in half that time, which is a negligible load for a disk.
pub const ERASE_WITHIN: Duration = Duration::from_hours(7 * 24);
/// How far an event time may be ahead of the write time, by default.
pub const MAX_FUTURE: Duration = Duration::from_mins(5);
/// How far the clocks of two nodes may differ, by default: the cluster's setting `max_offset`. No
/// node adopts an HLC timestamp that is further ahead of its clock.
pub const MAX_CLOCK_OFFSET: Duration = Duration::from_millis(500);

const _: () = assert!(ROW_BYTES <= ENTRY_BYTES, "a row must fit an entry");
const _: () = assert!(CELL_BYTES + KEY_BYTES < ROW_BYTES, "a cell and its key must fit a row");
const _: () =
    assert!(ROWS_PER_ENTRY <= u16::MAX as usize, "an entry counts its records in 16 bits");
const _: () = assert!(VALUES_PER_LOOKUP * 8 <= MESSAGE_BYTES, "a response must fit a message");
const _: () = assert!(
    256 + LINK_CLOSED_TIMESTAMPS * 28 + LINK_ECHOES * 24 + LINK_REPORTS * 26 <= LINK_RECORD_BYTES,
    "a heartbeat must fit a record"
);
