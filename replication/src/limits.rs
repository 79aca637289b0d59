//! Timeouts and limits of replication, each with its reason.
//!
//! They are constants because nobody has needed other values yet, and because all replicas of a
//! shard must agree on when a peer counts as silent.

use crate::context::MonotonicMicros;
use std::time::Duration;

/// How often a primary sends heartbeats to its peers and starts a close round.
pub const HEARTBEAT_INTERVAL: MonotonicMicros = MonotonicMicros(250_000);
/// A peer that is connected and sends nothing for this long is silent: five heartbeats. On a busy
/// machine, a message and its response can take several hundred milliseconds.
pub const PEER_TIMEOUT: MonotonicMicros = MonotonicMicros(1_400_000);
/// The same for a peer to which the connection broke: its process has probably ended.
pub const DISCONNECTED_PEER_TIMEOUT: MonotonicMicros = MonotonicMicros(500_000);
/// A peer that responds but makes no progress for this long also counts as silent: its disk hangs.
pub const PEER_PROGRESS_TIMEOUT: MonotonicMicros = MonotonicMicros(3_000_000);
/// Commits begin to wait for a joining replica once it is at most this far behind. They wait for at
/// most as long until it has the rest of what is committed.
pub const MAX_JOIN_LAG: MonotonicMicros = MonotonicMicros(1_000_000);
/// If ticks are further apart than this, this process itself was paused, so its peers are not to
/// blame.
pub const PROCESS_PAUSE_THRESHOLD: MonotonicMicros = MonotonicMicros(500_000);
/// A proposal without an outcome is repeated after this time: it may have gone to a leader that no
/// longer responds while another one was elected. A repeated proposal has no effect if the first
/// one was committed.
pub const PROPOSAL_RETRY: MonotonicMicros = MonotonicMicros(500_000);
/// An unneeded replica can be dropped after this time. If its shard returns soon, as happens around
/// a restart, the rows are still there.
pub const UNNEEDED_REPLICA_RETENTION: MonotonicMicros = MonotonicMicros(60_000_000);
/// How long a replica remembers a request after it is committed: the deduplication window, and a
/// minute because the clocks of clients and nodes differ.
pub const REQUEST_RETENTION: MonotonicMicros = MonotonicMicros(660_000_000);
/// A receipt is not evicted sooner, however little memory there is. New requests do not arrive in
/// the order of their ids, and would otherwise be taken for repeats of evicted ones.
pub const MIN_REQUEST_RETENTION: MonotonicMicros = MonotonicMicros(10_000_000);
/// Within this time repeated reports of the same mismatch are ignored: messages in flight cause
/// them.
pub const REWIND_INTERVAL: MonotonicMicros = MonotonicMicros(100_000);

/// Limit for bytes sent to one peer and not acknowledged, over all shards. More would only fill the
/// peer's queue.
pub const MAX_IN_FLIGHT_BYTES: usize = 16 << 20;
/// Limit for bytes of uncommitted entries on one node, over all shards. Above it the node refuses
/// writes.
pub const MAX_UNCOMMITTED_BYTES: usize = 64 << 20;
/// Limit for the bytes of entries in one message: large enough to be efficient, small enough to
/// share a connection.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Limit for close rounds that wait for promises. A newer round covers an older one.
pub const MAX_CLOSE_ROUNDS: usize = 16;

/// A link that cannot fill a gap within this time treats the missing entries as lost and requests a
/// region copy.
pub const GAP_TIMEOUT: MonotonicMicros = MonotonicMicros(10_000_000);
/// How often a link reads a stream with a gap again, since the previous read may have been lost.
pub const GAP_READ_INTERVAL: MonotonicMicros = MonotonicMicros(3_000_000);
/// A link reads a stream with a gap again from this long before its watermark's timestamp, because
/// the clocks within a region differ.
pub const GAP_READ_MARGIN: Duration = Duration::from_secs(2);
/// How often a link repeats its request for a region copy that does not arrive.
pub const REGION_COPY_RETRY: MonotonicMicros = MonotonicMicros(30_000_000);
/// How often an idle link saves its transport position in the shard's log, so that the transport's
/// retention does not overtake it.
pub const TRANSPORT_POSITION_INTERVAL: MonotonicMicros = MonotonicMicros(10_000_000);
/// Limit for bytes that one link has passed to its shard's primary and that are not committed.
/// Above it the link pauses the transport.
pub const MAX_LINK_UNCOMMITTED_BYTES: usize = 8 << 20;
/// Limit for bytes of one stream that the transport has received and not confirmed.
pub const MAX_LINK_IN_FLIGHT_BYTES: usize = 4 << 20;
/// Limit for bytes of one stream that stay in memory until the transport confirms them. The outbox
/// reads further entries from the log.
pub const MAX_LINK_WINDOW_BYTES: usize = 8 << 20;
/// Limit for closed timestamps of a stream that wait for their entries. Newer ones replace the last
/// one.
pub const MAX_WAITING_CLOSED_TIMESTAMPS: usize = 16;
/// A peer's clock that did not advance for this long belongs to a process run that ended, and is no
/// longer echoed.
pub const CLOCK_ECHO_RETENTION: MonotonicMicros = MonotonicMicros(30_000_000);

/// The shortest interval at which a shard logs its tombstone watermarks, since each time adds an
/// entry to its log.
pub const WATERMARKS_INTERVAL_MIN: MonotonicMicros = MonotonicMicros(1_000_000);
/// The longest such interval while there are tombstones to collect. It delays their collection by
/// as much.
pub const WATERMARKS_INTERVAL_MAX: MonotonicMicros = MonotonicMicros(60_000_000);
