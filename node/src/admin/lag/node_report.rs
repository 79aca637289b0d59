//! One node's report on the staleness and the replication streams of its shards.

use datapath::lookup::replicas::replica_status::{ReplicaStatus, ReplicaStatusMap};
use proto::{
    id::{Incarnation, RegionId, ResidencyId, ShardId},
    token::StreamPosition,
};
use replication::link::LinkState;
use serde::{Deserialize, Serialize};
use shards::{
    region_link::{StreamProblem, stream_status::ShardStreamReports},
    shard::{LinkReport, OutboxReport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Reasons contain errors of libraries, whose length has no limit.
const MAX_REASON_BYTES: usize = 2_000;

/// The lag of one node's shards. Other nodes request it by `ReportLag`, and the node's metrics
/// show it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeLagReport {
    /// The shards that the node can read.
    pub(crate) readable: BTreeSet<ShardId>,
    /// The largest staleness of the readable shards relative to each region; `None` means unknown.
    pub(crate) staleness_by_region: BTreeMap<RegionId, Option<Duration>>,
    /// The shards whose primary is on the node, if the report covers their streams.
    pub(crate) primaries: BTreeSet<ShardId>,
    /// For each shard and other region, the state of the link that receives the region's streams.
    /// If the shard has streams of several residencies, this is the worst state.
    pub(crate) links: BTreeMap<(ShardId, RegionId), ReportedLinkState>,
    /// The backlog of each outgoing stream.
    pub(crate) outboxes: BTreeMap<(ShardId, ResidencyId), OutboxBacklog>,
    /// Why the node cannot send the streams of a residency.
    pub(crate) outbox_problems: BTreeMap<ResidencyId, String>,
}

/// The state of a region link, in ascending order of severity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ReportedLinkState {
    /// Entries are applied as they arrive.
    Live,
    /// The link replays entries to catch up.
    Replay,
    /// An entry of the stream is missing.
    Gap,
    /// The link waits for a snapshot.
    Snapshot,
    /// Nothing arrives. The text is the reason.
    Disconnected(String),
    /// The next entry cannot be applied. The text is the reason.
    Blocked(String),
}

/// The entries of one stream that are not sent yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxBacklog {
    /// The number of entries; `None` if a new incarnation began since the last sent entry.
    pub(crate) entries: Option<u64>,
    /// Their size.
    pub(crate) bytes: u64,
}

impl Default for OutboxBacklog {
    fn default() -> Self {
        Self { entries: Some(0), bytes: 0 }
    }
}

impl NodeLagReport {
    /// Builds this node's report relative to its own region and `other_regions`.
    pub(crate) fn new(
        own_region_id: RegionId,
        other_regions: impl Iterator<Item = RegionId>,
        statuses: &ReplicaStatusMap,
        streams: Option<&[ShardStreamReports]>,
        now_micros: u64,
    ) -> Self {
        let readable: Vec<(ShardId, &ReplicaStatus)> =
            statuses.iter().filter(|(_, status)| status.is_readable).collect();
        let max_staleness = |staleness_of: &dyn Fn(&ReplicaStatus) -> Option<Duration>| {
            let stalenesses: Option<Vec<Duration>> =
                readable.iter().map(|(_, status)| staleness_of(status)).collect();
            stalenesses?.into_iter().max()
        };
        let staleness_of_other = |region: RegionId| {
            let staleness = move |status: &ReplicaStatus| {
                let mut stalenesses = status.staleness_by_region(now_micros);
                stalenesses.find(|(origin, _)| *origin == region)?.1
            };
            (region, max_staleness(&staleness))
        };
        let own = (own_region_id, max_staleness(&|status| status.staleness(now_micros)));
        let mut report = Self {
            staleness_by_region: std::iter::once(own)
                .chain(other_regions.map(staleness_of_other))
                .collect(),
            readable: readable.iter().map(|(shard, _)| *shard).collect(),
            ..Self::default()
        };
        streams.into_iter().flatten().for_each(|reports| report.add_streams(reports));
        report
    }

    fn add_streams(&mut self, streams: &ShardStreamReports) {
        let shard = streams.shard;
        self.primaries.insert(shard);
        for report in &streams.links {
            let link = ReportedLinkState::from_report(report);
            let worst = self.links.entry((shard, report.origin)).or_insert(ReportedLinkState::Live);
            if *worst < link {
                *worst = link;
            }
        }
        let outboxes = streams
            .outboxes
            .iter()
            .map(|report| ((shard, report.residency), OutboxBacklog::from_report(report)));
        self.outboxes.extend(outboxes);
        let problems = streams.outboxes.iter().filter_map(|report| {
            let problem = report.problem.as_ref()?;
            Some((report.residency, format_reason(problem)))
        });
        self.outbox_problems.extend(problems);
    }

    /// The largest staleness of the node's readable shards relative to a region.
    pub(crate) fn staleness_relative_to(&self, region: RegionId) -> Option<Duration> {
        self.staleness_by_region.get(&region).copied().flatten()
    }

    /// Counts the shards whose primary is on the node, by the state of the link that receives a
    /// region's streams. The counts are in the order of [`ReportedLinkState::STATE_NAMES`].
    pub(crate) fn link_counts(
        &self,
        origin: RegionId,
    ) -> [u64; ReportedLinkState::STATE_NAMES.len()] {
        let link = |shard: &ShardId| self.links.get(&(*shard, origin));
        let states: Vec<&str> =
            self.primaries.iter().map(|shard| ReportedLinkState::state_name(link(shard))).collect();
        ReportedLinkState::STATE_NAMES
            .map(|state| states.iter().filter(|other| **other == state).count() as u64)
    }
}

impl ReportedLinkState {
    /// The names of all states, as responses and metrics show them.
    pub(crate) const STATE_NAMES: [&str; 7] =
        ["live", "replay", "gap", "snapshot", "disconnected", "blocked", "unknown"];

    fn from_report(report: &LinkReport) -> Self {
        match &report.problem {
            Some(problem @ StreamProblem::Disconnected(_)) => {
                return Self::Disconnected(format_reason(problem));
            }
            Some(problem) => return Self::Blocked(format_reason(problem)),
            None => {}
        }
        match report.state {
            LinkState::Live => Self::Live,
            LinkState::Replay => Self::Replay,
            LinkState::Gap => Self::Gap,
            LinkState::Snapshot => Self::Snapshot,
            LinkState::Blocked(reason) => Self::Blocked(reason.to_string()),
        }
    }

    /// The name of a link's state; "unknown" without a link.
    pub(crate) const fn state_name(link: Option<&Self>) -> &'static str {
        match link {
            Some(Self::Live) => "live",
            Some(Self::Replay) => "replay",
            Some(Self::Gap) => "gap",
            Some(Self::Snapshot) => "snapshot",
            Some(Self::Disconnected(_)) => "disconnected",
            Some(Self::Blocked(_)) => "blocked",
            None => "unknown",
        }
    }

    /// Why the link makes no progress.
    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Disconnected(reason) | Self::Blocked(reason) => Some(reason),
            Self::Live | Self::Replay | Self::Gap | Self::Snapshot => None,
        }
    }
}

impl OutboxBacklog {
    fn from_report(report: &OutboxReport) -> Self {
        Self {
            entries: count_entries(report.position, report.end),
            bytes: report.backlog_bytes as u64,
        }
    }
}

/// Counts the entries after `after` up to and including `through`. Returns `None` if they are in
/// different incarnations, because each incarnation restarts the sequence numbers. If nothing was
/// sent in the first incarnation, `after` is the default position.
fn count_entries(after: StreamPosition, through: StreamPosition) -> Option<u64> {
    let is_first = through.incarnation == Incarnation(1) && after == StreamPosition::default();
    (after.incarnation == through.incarnation || is_first)
        .then(|| through.sequence.0.saturating_sub(after.sequence.0))
}

fn format_reason(problem: &StreamProblem) -> String {
    let mut reason = problem.to_string();
    reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
    reason
}
