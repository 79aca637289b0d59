//! The state of this region's own replication streams, for the shards that this node leads. Other
//! regions need it when they read the node's log directly. [`Confirmations`] has how far they have
//! stored these streams.
//!
//! The log thread writes the table, and sessions with other regions read it. The table is never
//! ahead of the log.

use parking_lot::RwLock;
use proto::{
    hlc::Hlc,
    id::{NodeId, Position, ResidencyId, ShardId},
    link::{Heartbeat, HeartbeatClosedTimestamp},
};
use replication::{MonotonicMicros, closed_timestamps::CloseRound};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};
use tokio::sync::watch;

/// The number of close rounds that are stored for sessions that lag.
const CLOSE_ROUNDS: usize = 16;

/// The table; see the module. Clones share the same table.
#[derive(Clone)]
pub struct OwnStreamTable(Arc<OwnStreamTableState>);

struct OwnStreamTableState {
    content: RwLock<OwnStreamTableContent>,
    /// Rises when there is something new to send.
    change_counter: watch::Sender<u64>,
}

#[derive(Default)]
struct OwnStreamTableContent {
    heartbeat: Option<Heartbeat>,
    /// How often the heartbeat has got reports that should not wait.
    report_count: u64,
    shards: BTreeMap<ShardId, LedShardStreams>,
    /// The number of entries sent since the last call of [`OwnStreamTable::take_sent_entry_count`].
    sent_entry_count: u64,
    /// The log position up to which each region was sent entries.
    sent_through: BTreeMap<(ShardId, ResidencyId), BTreeMap<u16, Position>>,
}

/// The streams of one shard that this node leads.
#[derive(Default)]
struct LedShardStreams {
    /// The newest rounds of closed timestamps, with the time at which each was sent to the replicas.
    rounds: VecDeque<(CloseRound, MonotonicMicros)>,
    /// Residencies whose streams have no closed timestamp yet, because other regions may return
    /// entries of a lost incarnation.
    recovering: BTreeSet<ResidencyId>,
}

impl Default for OwnStreamTable {
    fn default() -> Self {
        Self(Arc::new(OwnStreamTableState {
            content: RwLock::default(),
            change_counter: watch::Sender::new(0),
        }))
    }
}

impl OwnStreamTable {
    /// Returns a receiver that is notified when there is something new to send.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.change_counter.subscribe()
    }

    pub(super) fn notify(&self) {
        self.0.change_counter.send_modify(|counter| *counter += 1);
    }

    /// Whether this node leads a shard, and so can report its streams.
    pub fn is_leading(&self, shard: ShardId) -> bool {
        self.0.content.read().shards.contains_key(&shard)
    }

    pub(super) fn start_leading(&self, shard: ShardId, recovering: BTreeSet<ResidencyId>) {
        let rounds = VecDeque::new();
        let streams = LedShardStreams { rounds, recovering };
        self.0.content.write().shards.insert(shard, streams);
    }

    /// Records that a stream has recovered its lost entries from the other regions.
    pub(super) fn finish_recovery(&self, shard: ShardId, residency: ResidencyId) {
        if let Some(streams) = self.0.content.write().shards.get_mut(&shard) {
            streams.recovering.remove(&residency);
        }
    }

    pub(super) fn stop_leading(&self, shard: ShardId) {
        self.0.content.write().shards.remove(&shard);
    }

    pub(super) fn record_closed_round(
        &self,
        shard: ShardId,
        round: &CloseRound,
        sent_at: MonotonicMicros,
    ) {
        let mut content = self.0.content.write();
        let Some(streams) = content.shards.get_mut(&shard) else {
            return;
        };
        if streams.rounds.len() == CLOSE_ROUNDS {
            streams.rounds.pop_front();
        }
        streams.rounds.push_back((round.clone(), sent_at));
    }

    /// Stores the newest heartbeat. Closed timestamps are not part of it, because they depend on
    /// how far each region was sent the log.
    pub(super) fn set_heartbeat(&self, heartbeat: Heartbeat) {
        self.0.content.write().heartbeat = Some(heartbeat);
    }

    /// Has the newest heartbeat sent to all readers at once.
    pub(super) fn announce_reports(&self) {
        self.0.content.write().report_count += 1;
        self.notify();
    }

    /// A number that changes whenever the readers should get a heartbeat at once.
    pub fn report_count(&self) -> u64 {
        self.0.content.read().report_count
    }

    /// Returns the newest heartbeat with only what one reader needs: the echo of its own clock, and the reports of the
    /// shards that it reads here. Those are the ones that it leads, so no other node of its region has a use for them.
    /// Returns `None` before the first heartbeat.
    pub fn heartbeat_for(
        &self,
        reader: NodeId,
        is_read: impl Fn(ShardId) -> bool,
    ) -> Option<Heartbeat> {
        let mut heartbeat = self.0.content.read().heartbeat.clone()?;
        heartbeat.echoes.retain(|echo| echo.node == reader);
        heartbeat.reports.retain(|report| is_read(report.stream.shard));
        Some(heartbeat)
    }

    /// Returns the newest closed timestamp for a region that was sent the log up to `sent_through`.
    /// `clock_micros` is the clock reading of the heartbeat.
    pub fn closed_timestamp(
        &self,
        shard: ShardId,
        residency: ResidencyId,
        sent_through: Position,
        clock_micros: u64,
    ) -> Option<HeartbeatClosedTimestamp> {
        let content = self.0.content.read();
        let streams = content.shards.get(&shard)?;
        let mut rounds = streams.rounds.iter().rev();
        let (round, sent_at) = rounds.find(|(round, _)| round.log_end <= sent_through)?;
        let position = round.position_of(residency);
        let elapsed_micros = u32::try_from(clock_micros.saturating_sub(sent_at.0)).ok();
        let (hlc, elapsed_micros) = if streams.recovering.contains(&residency) {
            (Hlc::ZERO, None)
        } else {
            (round.hlc, elapsed_micros)
        };
        Some(HeartbeatClosedTimestamp { shard, residency, position, hlc, elapsed_micros })
    }

    /// Records that a region was sent the log up to a position, and the number of entries sent.
    pub fn record_sent(
        &self,
        shard: ShardId,
        residency: ResidencyId,
        region: u16,
        through: Position,
        entry_count: usize,
    ) {
        let mut content = self.0.content.write();
        content.sent_entry_count += entry_count as u64;
        content.sent_through.entry((shard, residency)).or_default().insert(region, through);
    }

    /// Returns the number of entries sent since the last call.
    pub(super) fn take_sent_entry_count(&self) -> u64 {
        std::mem::take(&mut self.0.content.write().sent_entry_count)
    }

    /// Returns the log position up to which every other region was sent entries since this node
    /// started. `region_count` is the number of other regions. Returns `None` if one of them was
    /// sent nothing.
    pub(super) fn sent_to_all(
        &self,
        shard: ShardId,
        residency: ResidencyId,
        region_count: usize,
    ) -> Option<Position> {
        let content = self.0.content.read();
        let positions = content.sent_through.get(&(shard, residency))?;
        if positions.len() < region_count {
            return None;
        }
        positions.values().min().copied()
    }
}
