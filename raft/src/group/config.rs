//! The settings with which a group starts, and the components that it uses.

use super::{applied::AppliedState, runtime::CALL_TIMEOUT_FACTOR};
use openraft::{Config, SnapshotPolicy};
use runtime::BlockingExecutor;
use std::{sync::Arc, time::Duration};
use store::disk::Disk;

/// Timing that depends on the distance between the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTiming {
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// No member votes against a leader that it heard within this time. A member whose connection to
    /// the leader broke asks for an election after it.
    pub lease: Duration,
    /// A member that is connected to the leader and hears nothing for this long asks for an
    /// election.
    pub election: Duration,
}

/// The settings of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftGroupConfig {
    pub timing: RaftTiming,
    /// The number of entries between snapshots.
    pub entries_per_snapshot: u64,
    /// The number of entries that the log retains behind a snapshot, for members that lag a little.
    pub retained_entries: u64,
    /// The size of one message with a part of a snapshot, in bytes.
    pub snapshot_piece_bytes: u64,
    /// The size of a log segment in bytes. It limits the size of a command.
    pub segment_bytes: u64,
    /// See [`store::segment::SegmentLogConfig::first_segment_bytes`].
    pub first_segment_bytes: u64,
    /// Whether a member that restarts as the only voter waits for
    /// [`RaftGroup::resume_as_only_voter`](super::RaftGroup::resume_as_only_voter) before it leads.
    pub is_only_voter_confirmed_by_node: bool,
    /// Whether a restarted member votes without asking the others. Only an injected bug sets it.
    pub is_disk_trusted: bool,
}

/// Where a group stores its data.
pub struct RaftGroupStorage {
    /// The disk for log and snapshots.
    pub disk: Arc<dyn Disk>,
    /// The group's directory on that disk.
    pub directory: String,
    pub applied: Box<dyn AppliedState>,
    /// Runs the blocking disk operations.
    pub blocking: BlockingExecutor,
}

impl RaftTiming {
    /// For members in one region. More than half of them have to miss four heartbeats before they
    /// elect another leader.
    pub const fn within_a_region() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            lease: Duration::from_millis(500),
            election: Duration::from_secs(1),
        }
    }

    /// For members in several regions, up to 200 ms apart. The election timeout is ten round trips.
    pub const fn between_regions() -> Self {
        Self {
            heartbeat: Duration::from_millis(400),
            lease: Duration::from_millis(1_200),
            election: Duration::from_secs(2),
        }
    }
}

impl Default for RaftGroupConfig {
    fn default() -> Self {
        Self {
            timing: RaftTiming::within_a_region(),
            entries_per_snapshot: 2_000,
            retained_entries: 500,
            snapshot_piece_bytes: 1 << 20,
            segment_bytes: 16 << 20,
            first_segment_bytes: 0,
            is_only_voter_confirmed_by_node: false,
            is_disk_trusted: false,
        }
    }
}

impl RaftGroupConfig {
    pub(super) fn to_openraft_config(&self, name: String) -> Config {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let lease = millis(self.timing.lease);
        let factor = u64::from(CALL_TIMEOUT_FACTOR);
        Config {
            cluster_name: name,
            // `elections` sends heartbeats and starts elections. openraft uses these times in other
            // ways: the first limits how long it waits for the response to an entry, the second how
            // long for a vote, and the third is its lease. The runtime extends both limits.
            enable_elect: false,
            enable_heartbeat: false,
            heartbeat_interval: lease * 3 / 4 / factor,
            election_timeout_min: lease - 1,
            election_timeout_max: lease,
            install_snapshot_timeout: millis(self.timing.election).max(1_000) / factor,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.entries_per_snapshot),
            max_in_snapshot_log_to_keep: self.retained_entries,
            snapshot_max_chunk_size: self.snapshot_piece_bytes,
            replication_lag_threshold: self.entries_per_snapshot + self.retained_entries,
            purge_batch_size: 64,
            ..Config::default()
        }
    }

    /// The largest allowed command in bytes. A log record contains the command as text within JSON,
    /// which escapes its quotes and can double its size.
    pub fn max_command_bytes(&self) -> usize {
        usize::try_from(self.segment_bytes / 3).unwrap_or(usize::MAX)
    }
}
