//! Counts how often runs of several regions reach the states that tests require.

use super::{changelog::ChangelogCoverage, events::EventCoverage, region_of_host};
use crate::{
    conflicts::{ConflictWorkload, REGIONS, TokenReadOutcome},
    faults::Host,
    history::HistoryTime,
    region::coverage::{self, RareStateCounts},
    simulation::{NodeLogLine, RunTrace, node},
};
use std::{
    fmt::{self, Display},
    ops::AddAssign,
    time::Duration,
};

/// How often runs reached each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MultiRegionCoverage {
    /// The number of acknowledged rows.
    pub acknowledged_rows: usize,
    /// The number of lookups with the token of another region that returned the write or a newer
    /// one.
    pub honoured_tokens: usize,
    /// The number of lookups with such a token that returned `STALE`.
    pub stale_responses: usize,
    /// The number of responses that claimed a staleness for the writes of another region.
    pub staleness_claims: usize,
    /// The number of responses with an unknown staleness and of lookups without a response.
    pub unknown_staleness: usize,
    /// The number of promotions of another replica to primary.
    pub promotions: usize,
    /// The number of state changes of region links.
    pub link_state_changes: usize,
    /// The number of replays of the topic.
    pub replays: usize,
    /// The number of reads that had to find a key of the topic.
    pub live_reads: usize,
    /// The number of confirmed replacements of a view, or of switches to a build that lookups saw.
    pub switches: usize,
    /// The number of replays of a topic of events.
    pub event_replays: usize,
    /// The number of counts that had to include some event.
    pub claimed_counts: usize,
    /// The number of counts that had to be 0 after a deletion.
    pub deleted_counts: usize,
    /// The number of complete backfills or loads of events.
    pub backfills: usize,
    /// The number of shards that continued after a data loss.
    pub lost_shards: usize,
}

impl MultiRegionCoverage {
    /// Counts the outcomes of clients and the log lines of the nodes.
    pub(super) fn from_run(
        workload: &ConflictWorkload,
        changelog: ChangelogCoverage,
        events: EventCoverage,
        lines: &[NodeLogLine],
    ) -> Self {
        let outcomes = workload.probe_outcomes(HistoryTime(0), HistoryTime(u64::MAX));
        let count_token_reads =
            |outcome| outcomes.iter().filter(|probe| probe.token_read == Some(outcome)).count();
        let claims = outcomes.iter().filter(|probe| probe.claimed_staleness.is_some()).count();
        Self {
            acknowledged_rows: usize::try_from(workload.acknowledged_row_count())
                .unwrap_or(usize::MAX),
            honoured_tokens: count_token_reads(TokenReadOutcome::Current),
            stale_responses: count_token_reads(TokenReadOutcome::Stale),
            staleness_claims: claims,
            unknown_staleness: outcomes.len() - claims,
            replays: changelog.replays,
            live_reads: changelog.live_reads,
            event_replays: events.replays,
            claimed_counts: events.claimed_counts,
            deleted_counts: events.deleted_counts,
            backfills: events.backfills,
            ..Self::from_log(lines)
        }
    }

    /// Counts only the log lines of the nodes.
    pub(super) fn from_log(lines: &[NodeLogLine]) -> Self {
        let is_state_change = |line: &&NodeLogLine| line.message == super::LINK_STATE_MESSAGE;
        let is_loss = |line: &&NodeLogLine| line.message.starts_with("data loss accepted");
        Self {
            promotions: count_promotions(lines),
            link_state_changes: lines.iter().filter(is_state_change).count(),
            lost_shards: lines.iter().filter(is_loss).count(),
            ..Self::default()
        }
    }

    /// Adds everything that clients sent and received to the trace of the run.
    pub(super) fn add_to_trace(&self, workload: &ConflictWorkload, trace: &RunTrace) {
        for outcome in workload.probe_outcomes(HistoryTime(0), HistoryTime(u64::MAX)) {
            let at = Duration::from_micros(outcome.read_at.0);
            trace.add_event_at(at, format_args!("{outcome:?}"));
        }
        for rows in (0..REGIONS.len()).flat_map(|region| workload.acknowledged_requests(region)) {
            let at = Duration::from_micros(rows.answered_at.0);
            trace.add_event_at(at, format_args!("{rows:?}"));
        }
    }

    /// The counts with their names.
    const fn counts(&self) -> [(usize, &'static str); 15] {
        [
            (self.acknowledged_rows, "rows"),
            (self.honoured_tokens, "tokens honoured"),
            (self.stale_responses, "STALE"),
            (self.staleness_claims, "staleness claims"),
            (self.unknown_staleness, "unknown staleness"),
            (self.promotions, "promotions"),
            (self.link_state_changes, "link state changes"),
            (self.replays, "replays"),
            (self.live_reads, "live reads"),
            (self.switches, "switches"),
            (self.event_replays, "replays of events"),
            (self.claimed_counts, "claimed counts"),
            (self.deleted_counts, "deleted counts"),
            (self.backfills, "backfills"),
            (self.lost_shards, "lost shards"),
        ]
    }

    /// The name of the first state that was reached in no run.
    pub fn missing(&self) -> Option<&'static str> {
        self.counts().into_iter().find(|(count, _)| *count == 0).map(|(_, name)| name)
    }

    /// Parses a line that ends with the output of [`Display`]. Returns `None` for other lines.
    pub fn parse(line: &str) -> Option<Self> {
        let parts = line.rsplit(": ").next()?.split(", ");
        let counts: Vec<usize> =
            parts.map(|part| part.split(' ').next()?.parse().ok()).collect::<Option<_>>()?;
        let [
            rows,
            honoured_tokens,
            stale,
            claims,
            unknown,
            promotions,
            link_state_changes,
            replays,
            live_reads,
            switches,
            event_replays,
            claimed_counts,
            deleted_counts,
            backfills,
            lost_shards,
        ] = counts[..]
        else {
            return None;
        };
        Some(Self {
            acknowledged_rows: rows,
            honoured_tokens,
            stale_responses: stale,
            staleness_claims: claims,
            unknown_staleness: unknown,
            promotions,
            link_state_changes,
            replays,
            live_reads,
            switches,
            event_replays,
            claimed_counts,
            deleted_counts,
            backfills,
            lost_shards,
        })
    }
}

/// Counts promotions for each region separately, because the regions use the same shard numbers.
fn count_promotions(lines: &[NodeLogLine]) -> usize {
    let count_in_region = |region: usize| {
        let hosts: Vec<String> = (0..super::HOST_COUNT)
            .filter(|host| region_of_host(Host(*host)) == region)
            .map(node::node_name)
            .collect();
        let region_lines: Vec<NodeLogLine> =
            lines.iter().filter(|line| hosts.contains(&line.host)).cloned().collect();
        RareStateCounts::from_log(&region_lines).count(coverage::PROMOTION)
    };
    (0..REGIONS.len()).map(count_in_region).sum()
}

impl AddAssign for MultiRegionCoverage {
    fn add_assign(&mut self, other: Self) {
        self.acknowledged_rows += other.acknowledged_rows;
        self.honoured_tokens += other.honoured_tokens;
        self.stale_responses += other.stale_responses;
        self.staleness_claims += other.staleness_claims;
        self.unknown_staleness += other.unknown_staleness;
        self.promotions += other.promotions;
        self.link_state_changes += other.link_state_changes;
        self.replays += other.replays;
        self.live_reads += other.live_reads;
        self.switches += other.switches;
        self.event_replays += other.event_replays;
        self.claimed_counts += other.claimed_counts;
        self.deleted_counts += other.deleted_counts;
        self.backfills += other.backfills;
        self.lost_shards += other.lost_shards;
    }
}

impl Display for MultiRegionCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts().map(|(count, name)| format!("{count} {name}"));
        f.write_str(&counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_coverage_parses_back() {
        let coverage = MultiRegionCoverage {
            acknowledged_rows: 1,
            honoured_tokens: 2,
            stale_responses: 3,
            staleness_claims: 4,
            unknown_staleness: 5,
            promotions: 6,
            link_state_changes: 0,
            replays: 7,
            live_reads: 8,
            switches: 9,
            event_replays: 10,
            claimed_counts: 11,
            deleted_counts: 12,
            backfills: 13,
            lost_shards: 14,
        };
        assert_eq!(
            MultiRegionCoverage::parse(&format!("seed 7, trace ab: {coverage}")),
            Some(coverage)
        );
        assert_eq!(MultiRegionCoverage::parse("seed 7: something else"), None);
        assert_eq!(coverage.missing(), Some("link state changes"));
    }
}
