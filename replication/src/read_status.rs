//! The state that a replica reports to readers: its position, its staleness and its closed
//! timestamps.
//!
//! Any replica answers lookups from the entries that it has applied. Nothing in this module changes
//! the replica.

use crate::{
    checkpoint::ShardCheckpoint,
    closed_timestamps::ClosedTimestamp,
    configuration::{FencingToken, ReplicaSetConfig},
    context::MonotonicMicros,
    deduplication::RequestKey,
    replica::ReplicaProtocol,
    replica_core::{PendingSnapshot, ReplicaRole},
    streams::{DrainState, StreamHead},
    token::{TokenCoverage, check_coverage},
};
use proto::{
    hlc::Hlc,
    id::{LogPosition, RegionId, ResidencyId},
    request::RowSummary,
    token::StreamPosition,
};

impl ReplicaProtocol {
    /// The newest configuration that this replica knows.
    pub const fn configuration(&self) -> Option<&ReplicaSetConfig> {
        self.core.configuration.as_ref()
    }

    /// The fencing token under which this replica acts.
    pub fn fence(&self) -> FencingToken {
        self.core.fence()
    }

    /// Whether the shard accepts writes, according to the committed part of the log.
    pub fn drain_state(&self) -> DrainState {
        self.core.log.base().heads.drain_state()
    }

    /// Whether all the shard's own streams have ended, according to the committed part of the log,
    /// and no lost entries of them can still be recovered.
    pub fn has_ended_all_streams(&self) -> bool {
        let mut heads = self.core.log.base().heads.iter();
        self.drain_state().is_ended
            && heads.all(|(_, head)| head.drain_state.is_ended && !head.needs_recovery())
    }

    /// The last committed entry. Lookups see the rows through this entry.
    pub const fn committed(&self) -> LogPosition {
        self.core.log.committed()
    }

    /// The outcome of one part of a request that is in the log, committed or not.
    pub fn outcome_of(&self, key: &RequestKey) -> Option<RowSummary> {
        if let Some(receipt) = self.core.log.find_committed_request(key) {
            return Some(receipt.outcome.clone());
        }
        self.core
            .log
            .find_uncommitted_request(key)
            .and_then(|entry| Some(entry.request_outcome()?.0))
    }

    /// The end of the log. The placement controller promotes the member with the largest one.
    pub fn log_end(&self) -> LogPosition {
        self.core.log.end()
    }

    /// The largest HLC timestamp in the log. The next write gets a larger one.
    pub const fn largest_hlc(&self) -> Hlc {
        self.core.log.hlc()
    }

    /// Whether this replica may answer lookups: its rows are consistent, and it has everything that
    /// was acknowledged before this process started. Until it knows that, the end of its log may be
    /// uncommitted or missing, and lookups would report acknowledged rows as absent.
    pub fn is_readable(&self) -> bool {
        self.has_readable_rows()
            && (self.core.freshness.complete_as_of().is_some() || self.has_committed_in_epoch())
    }

    /// Whether the log is known to have everything that earlier process runs acknowledged. Until
    /// then no other member may leave the in-sync set, because it may be the only intact one.
    pub const fn is_validated(&self) -> bool {
        self.core.is_validated && !self.core.damaged
    }

    /// Whether this replica is [damaged](Self::is_damaged) because its log ends before entries that
    /// were committed.
    pub const fn is_outdated(&self) -> bool {
        self.core.is_outdated
    }

    /// Whether this process found its disk without entries that the replica had acknowledged, while
    /// the primary has them.
    pub const fn has_lost_entries(&self) -> bool {
        self.core.has_lost_entries
    }

    /// Whether this replica is primary and has committed an entry of its epoch, and therefore
    /// everything that was acknowledged before.
    fn has_committed_in_epoch(&self) -> bool {
        self.role() == ReplicaRole::Primary && self.committed().epoch == self.fence().epoch
    }

    /// Whether the rows are consistent and current enough to read. They are not in these cases:
    ///
    /// - The replica installs a snapshot, or has not applied the log through the end of the
    ///   snapshot's scan.
    /// - The store is damaged: the replica leaves the in-sync set instead of answering.
    /// - The replica is joining and has never caught up with its primary: it would report missing
    ///   rows as absent.
    /// - The shard is no longer placed here: the replica would serve the same old rows forever.
    fn has_readable_rows(&self) -> bool {
        self.core.pending_snapshot.is_none() && !self.core.damaged && self.is_active_member()
    }

    fn is_active_member(&self) -> bool {
        match self.role() {
            ReplicaRole::Primary | ReplicaRole::Secondary => true,
            ReplicaRole::Joining | ReplicaRole::ReadReplica => {
                self.core.freshness.complete_as_of().is_some()
            }
            // A primary that restarted is still a member.
            ReplicaRole::Idle => {
                let config = self.core.configuration.as_ref();
                config.is_some_and(|config| config.role_of(self.core.member()).is_some())
            }
            ReplicaRole::Stopped => false,
        }
    }

    /// Whether this replica is installing the snapshot of this session.
    pub fn is_installing_snapshot(&self, fence: FencingToken, session: u32) -> bool {
        self.core.pending_snapshot == Some(PendingSnapshot { fence, session })
    }

    /// Whether the store lost data of this shard. The placement controller replaces a damaged
    /// primary. A damaged secondary stops responding, so it leaves the in-sync set, and it rejoins
    /// from a snapshot.
    pub const fn is_damaged(&self) -> bool {
        self.core.damaged
    }

    /// The instant on this node's clock before which every write that this region acknowledged is
    /// applied here. None if it is unknown.
    pub fn complete_as_of(&self) -> Option<MonotonicMicros> {
        let complete_as_of = self.core.freshness.complete_as_of();
        complete_as_of.filter(|_| self.has_readable_rows())
    }

    /// An upper bound on the rows' staleness: every write that was acknowledged longer ago is
    /// visible. None if it is unknown.
    pub fn staleness(&self, now: MonotonicMicros) -> Option<MonotonicMicros> {
        self.core.freshness.staleness(now).filter(|_| self.has_readable_rows())
    }

    /// The instant on this node's clock before which every write that another region acknowledged
    /// is applied here. None if it is unknown. A primary does not know it either: the driver
    /// computes it from the region links.
    pub fn origin_complete_as_of(&self, origin: RegionId) -> Option<MonotonicMicros> {
        let complete_as_of = self.core.freshness.origin_complete_as_of(origin);
        complete_as_of.filter(|_| self.has_readable_rows())
    }

    /// The newest closed timestamp of one of the region's own streams.
    pub fn closed_timestamp(&self, residency: ResidencyId) -> Option<ClosedTimestamp> {
        self.core.freshness.closed_timestamp(residency)
    }

    /// The applied end of one of the region's own streams.
    pub fn head(&self, residency: ResidencyId) -> Option<&StreamHead> {
        self.core.log.base().heads.get(residency)
    }

    /// Whether one of the region's own streams has started in the current incarnation, committed or
    /// not.
    pub fn has_started_stream(&self, residency: ResidencyId) -> bool {
        let head = self.core.log.heads().get(residency);
        head.is_some_and(|head| head.incarnation == self.fence().incarnation)
    }

    /// Whether the applied entries cover the position in a consistency token.
    pub fn token_coverage(
        &self,
        residency: ResidencyId,
        position: StreamPosition,
    ) -> TokenCoverage {
        check_coverage(self.head(residency), position)
    }

    /// The state that a snapshot of this replica includes besides the rows.
    pub const fn checkpoint(&self) -> &ShardCheckpoint {
        self.core.log.base()
    }
}
