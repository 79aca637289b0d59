//! Counts how often runs reach the rare states that tests require. Most counts come from the log
//! lines of the nodes.

use super::{closed_timestamp_log::CLOSED_TIMESTAMP_MESSAGE, faults::RegionFaults};
use crate::{faults::HostFault, simulation::NodeLogLine};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::AddAssign,
};

/// How often a run reached each rare state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RareStateCounts(BTreeMap<&'static str, usize>);

/// The states that a single log line shows: the state, the message, and the role of the replica if
/// only that role counts.
const LOGGED_STATES: [(&str, &str, Option<&str>); 8] = [
    (TAIL_TRUNCATED, "an uncommitted log tail was truncated", Some("Secondary")),
    (STALE_TAIL, "an uncommitted log tail was truncated", Some("Joining")),
    (SHARD_EMPTIED, "the shard was emptied to install a snapshot", None),
    (SNAPSHOT_INSTALLED, "a snapshot is installed", None),
    (CHANGE_REFUSED, "the change of a shard's configuration was refused", None),
    (HEDGE, "a hedged request ended", None),
    (CLOSED_TIMESTAMP, CLOSED_TIMESTAMP_MESSAGE, None),
    (ROWS_REMOVED, "removed rows that can no longer be read", None),
];

/// A host crashed without a power loss.
pub const CRASH: &str = "crash";
/// A host lost power during a write.
pub const POWER_LOSS: &str = "power loss";
/// A host was paused.
pub const PAUSE: &str = "pause";
/// A link was partitioned in both directions.
pub const PARTITION: &str = "two-way partition";
/// A link was partitioned in one direction.
pub const ONE_WAY_PARTITION: &str = "one-way partition";
/// A shard got a new epoch.
pub const NEW_EPOCH: &str = "new epoch";
/// A gateway sent a lookup to a second replica.
pub const HEDGE: &str = "hedged lookup";
/// A primary closed a timestamp.
pub const CLOSED_TIMESTAMP: &str = "closed timestamp";
/// A store deleted rows or tombstones that reads can no longer return.
pub const ROWS_REMOVED: &str = "unreadable rows removed";
/// A primary closed a timestamp after another node was promoted.
pub const CLOSED_TIMESTAMP_AFTER_PROMOTION: &str = "timestamp closed after a promotion";
/// A secondary truncated its log to match that of a new primary.
pub const TAIL_TRUNCATED: &str = "tail truncated after a promotion";
/// A rejoining replica had entries of an earlier epoch that the primary did not have.
pub const STALE_TAIL: &str = "stale tail of a rejoining replica";
/// A replica dropped its data to install a snapshot.
pub const SHARD_EMPTIED: &str = "shard emptied for a snapshot";
/// A replica installed a snapshot.
pub const SNAPSHOT_INSTALLED: &str = "snapshot installed";
/// A change of a shard's configuration was refused because the configuration had changed since it
/// was proposed.
pub const CHANGE_REFUSED: &str = "configuration change refused";
/// Another node became primary.
pub const PROMOTION: &str = "promotion";
/// A primary restarted and got a new epoch.
pub const PRIMARY_RESTART: &str = "primary's new epoch after a restart";
/// A replica was added to an in-sync set.
pub const GROWTH: &str = "in-sync set grew";
/// A replica was removed from an in-sync set.
pub const SHRINK: &str = "in-sync set shrank";
/// A primary was isolated while its in-sync set grew.
pub const PRIMARY_ISOLATED_WHILE_IN_SYNC_SET_GREW: &str =
    "primary isolated while its in-sync set grew";
pub const DISK_LOST: &str = "disk lost";
/// A replica installed a snapshot in a run in which a disk was lost.
pub const REFILLED: &str = "lost disk, then snapshots";
/// A disk was lost, and its host stayed in the in-sync sets until it restarted.
pub const DISK_REPLACED_IN_SYNC: &str = "disk replaced while in sync";
/// A disk was lost while its host was joining a shard.
pub const JOINING_DISK_LOST: &str = "disk of a joining replica lost";
/// Shards waited for a node that had lost its disk, and the operator recovered them.
pub const RECOVERED: &str = "lost disk, then atoll recover";
/// A host restarted with an older snapshot of its volume.
pub const VOLUME_ROLLED_BACK: &str = "volume rolled back";
/// A host restarted without the newest segments of its store or of its Raft logs.
pub const SEGMENTS_DELETED: &str = "newest segments deleted";
/// A second process started from a copy of a volume, and stopped.
pub const SECOND_PROCESS_STOPPED: &str = "second process from a copy";
/// A host lost unsynced writes in a crash.
pub const UNSYNCED_WRITES_LOST: &str = "crash that lost unsynced writes";

/// All states, in the order in which they are printed.
pub const ALL_STATES: [&str; 29] = [
    CRASH,
    POWER_LOSS,
    PAUSE,
    PARTITION,
    ONE_WAY_PARTITION,
    PRIMARY_ISOLATED_WHILE_IN_SYNC_SET_GREW,
    DISK_LOST,
    REFILLED,
    DISK_REPLACED_IN_SYNC,
    JOINING_DISK_LOST,
    RECOVERED,
    VOLUME_ROLLED_BACK,
    SEGMENTS_DELETED,
    SECOND_PROCESS_STOPPED,
    UNSYNCED_WRITES_LOST,
    NEW_EPOCH,
    PROMOTION,
    PRIMARY_RESTART,
    GROWTH,
    SHRINK,
    CHANGE_REFUSED,
    TAIL_TRUNCATED,
    STALE_TAIL,
    SHARD_EMPTIED,
    SNAPSHOT_INSTALLED,
    CLOSED_TIMESTAMP,
    CLOSED_TIMESTAMP_AFTER_PROMOTION,
    ROWS_REMOVED,
    HEDGE,
];

/// States that the default seeds of the tests may miss, because they depend on chance.
pub const RAREST_STATES: [&str; 7] = [
    JOINING_DISK_LOST,
    RECOVERED,
    PRIMARY_ISOLATED_WHILE_IN_SYNC_SET_GREW,
    CLOSED_TIMESTAMP_AFTER_PROMOTION,
    SHARD_EMPTIED,
    SNAPSHOT_INSTALLED,
    REFILLED,
];

/// The states of [`RAREST_STATES`] that the scripted scenarios always reach.
pub const REACHED_BY_SCRIPTS: [&str; 4] =
    [CLOSED_TIMESTAMP_AFTER_PROMOTION, SHARD_EMPTIED, SNAPSHOT_INSTALLED, REFILLED];

/// The message that a node logs for each configuration of a shard.
pub const CONFIGURED_MESSAGE: &str = "the shard has a new replica set configuration";

/// The primary of a configuration, its process run, and the number of in-sync replicas.
type ConfigurationSummary = (u64, u64, u64);

impl RareStateCounts {
    /// Counts the states that can be seen in the log lines of a run.
    pub fn from_log(lines: &[NodeLogLine]) -> Self {
        let mut counts = Self::default();
        for (state, message, role) in LOGGED_STATES {
            let matching = lines.iter().filter(|line| {
                let is_role = |role: &str| {
                    line.fields.iter().any(|(name, value)| *name == "role" && value.contains(role))
                };
                line.message == message && role.is_none_or(is_role)
            });
            counts.add(state, matching.count());
        }
        counts.count_configuration_changes(lines);
        counts.count_closed_after_promotion(lines);
        counts
    }

    /// Counts the state that depends on other counts of the run.
    pub(super) fn add_derived_states(&mut self) {
        let is_refilled = self.count(DISK_LOST) > 0 && self.count(SNAPSHOT_INSTALLED) > 0;
        self.add(REFILLED, usize::from(is_refilled));
    }

    /// Counts the injected faults of a region.
    pub(super) fn from_faults(faults: &RegionFaults) -> Self {
        let mut counts = Self::default();
        let power_loss_count = faults.power_losses.len();
        for event in faults.schedule.events() {
            let state = match event.fault {
                HostFault::Crash(_) => CRASH,
                HostFault::Pause(_) => PAUSE,
                HostFault::Partition(..) => PARTITION,
                HostFault::PartitionOneWay(..) => ONE_WAY_PARTITION,
                // Whether a disk is really lost is decided during the run, so the simulated
                // operator (`operator.rs`) counts it.
                HostFault::LoseDisk(_) | HostFault::LoseStore(_) => continue,
                HostFault::Restart(_)
                | HostFault::Resume(_)
                | HostFault::Repair(..)
                | HostFault::RepairOneWay(..)
                | HostFault::SlowNetwork(..)
                | HostFault::EndSlowNetwork(..)
                | HostFault::SetClock(..) => continue,
            };
            counts.add(state, 1);
        }
        counts.add(POWER_LOSS, power_loss_count);
        let crashes = counts.0.entry(CRASH).or_default();
        *crashes = crashes.saturating_sub(power_loss_count);
        counts
    }

    /// Counts timestamps that a primary closed after another node had become primary of a later
    /// epoch.
    fn count_closed_after_promotion(&mut self, lines: &[NodeLogLine]) {
        // Each value is an epoch and its primary.
        let mut newest_by_host = BTreeMap::<(&str, u64), (u64, u64)>::new();
        let mut newest_by_shard = BTreeMap::<u64, (u64, u64)>::new();
        for line in lines {
            let number = |name| line.number_field(name).unwrap_or_default();
            let shard = number("shard");
            if line.message == CONFIGURED_MESSAGE {
                let primary = line.id_field("primary").unwrap_or_default();
                let configured = (number("epoch"), primary);
                newest_by_host.insert((&line.host, shard), configured);
                let newest_of_shard = newest_by_shard.entry(shard).or_default();
                *newest_of_shard = (*newest_of_shard).max(configured);
            } else if line.message == CLOSED_TIMESTAMP_MESSAGE {
                let known = newest_by_host.get(&(&line.host[..], shard)).copied();
                let current = newest_by_shard.get(&shard).copied().unwrap_or_default();
                let is_after_promotion =
                    known.is_some_and(|known| known.0 < current.0 && known.1 != current.1);
                self.add(CLOSED_TIMESTAMP_AFTER_PROMOTION, usize::from(is_after_promotion));
            }
        }
    }

    /// Counts the changes from each epoch of a shard to the next one. The order in which nodes
    /// logged the epochs does not matter.
    fn count_configuration_changes(&mut self, lines: &[NodeLogLine]) {
        let mut shards = BTreeMap::<u64, BTreeMap<u64, ConfigurationSummary>>::new();
        for line in lines.iter().filter(|line| line.message == CONFIGURED_MESSAGE) {
            let number = |name| line.number_field(name).unwrap_or_default();
            let id = |name| line.id_field(name).unwrap_or_default();
            let configured = (id("primary"), id("process_run"), number("in_sync"));
            let epochs = shards.entry(number("shard")).or_default();
            epochs.insert(number("epoch"), configured);
        }
        for epochs in shards.values() {
            self.add(NEW_EPOCH, epochs.len());
            let successive_epochs = epochs.values().zip(epochs.values().skip(1));
            for (before, after) in successive_epochs {
                let is_promotion = before.0 != after.0;
                self.add(PROMOTION, usize::from(is_promotion));
                self.add(PRIMARY_RESTART, usize::from(!is_promotion && before.1 != after.1));
                self.add(GROWTH, usize::from(before.2 < after.2));
                self.add(SHRINK, usize::from(before.2 > after.2));
            }
        }
    }

    pub fn add(&mut self, state: &'static str, count: usize) {
        *self.0.entry(state).or_default() += count;
    }

    /// Returns how often a state was reached.
    pub fn count(&self, state: &str) -> usize {
        self.0.get(state).copied().unwrap_or_default()
    }

    /// Parses the text that [`fmt::Display`] writes. Ignores lines that are not counts.
    pub fn parse(text: &str) -> Self {
        let mut counts = Self::default();
        for line in text.lines() {
            let Some((times, name)) = line.trim().split_once(" × ") else {
                continue;
            };
            let state = ALL_STATES.into_iter().find(|state| *state == name);
            if let (Some(state), Ok(times)) = (state, times.parse()) {
                counts.add(state, times);
            }
        }
        counts
    }

    /// The states that were reached in no run.
    pub fn missing(&self) -> BTreeSet<&'static str> {
        ALL_STATES.into_iter().filter(|state| self.count(state) == 0).collect()
    }
}

impl AddAssign<&Self> for RareStateCounts {
    fn add_assign(&mut self, other: &Self) {
        for (state, times) in &other.0 {
            self.add(state, *times);
        }
    }
}

/// Prints one state per line.
impl fmt::Display for RareStateCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ALL_STATES
            .into_iter()
            .try_for_each(|state| writeln!(f, "  {} × {state}", self.count(state)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn line(message: &str, fields: &[(&'static str, &str)]) -> NodeLogLine {
        let fields = fields.iter().map(|(name, value)| (*name, (*value).to_owned()));
        NodeLogLine {
            at: Duration::ZERO,
            host: "node-1".into(),
            message: message.into(),
            fields: fields.collect(),
        }
    }

    fn configured(epoch: &str, primary: &str, process_run: &str, in_sync: &str) -> NodeLogLine {
        let fields = [
            ("shard", "3"),
            ("epoch", epoch),
            ("primary", primary),
            ("process_run", process_run),
            ("in_sync", in_sync),
        ];
        line("the shard has a new replica set configuration", &fields)
    }

    #[test]
    fn epochs_are_compared_in_order_whichever_node_logged_them() {
        let lines = [
            configured("4", "2", "9", "2"),
            configured("1", "1", "7", "2"),
            configured("2", "1", "7", "1"),
            configured("3", "2", "9", "1"),
            configured("2", "1", "7", "1"),
            configured("5", "2", "10", "2"),
        ];
        let counts = RareStateCounts::from_log(&lines);
        let counts_by_state =
            [PROMOTION, PRIMARY_RESTART, GROWTH, SHRINK].map(|state| counts.count(state));
        assert_eq!(counts_by_state, [1, 1, 1, 1]);
    }

    #[test]
    fn timestamp_is_closed_after_promotion_if_primary_does_not_know_its_successor() {
        let logged_by = |host: &str, mut line: NodeLogLine| {
            line.host = host.to_owned();
            line
        };
        let closed_timestamp = || line("a closed timestamp advanced", &[("shard", "3")]);
        let counts = RareStateCounts::from_log(&[
            logged_by("node-1", configured("1", "1", "7", "2")),
            logged_by("node-2", configured("1", "1", "7", "2")),
            logged_by("node-1", closed_timestamp()),
            logged_by("node-2", configured("2", "2", "9", "1")),
            logged_by("node-1", closed_timestamp()),
            logged_by("node-2", closed_timestamp()),
            logged_by("node-1", configured("2", "2", "9", "1")),
            logged_by("node-1", configured("3", "1", "7", "2")),
            logged_by("node-1", closed_timestamp()),
        ]);
        assert_eq!(
            (counts.count(CLOSED_TIMESTAMP), counts.count(CLOSED_TIMESTAMP_AFTER_PROMOTION)),
            (4, 1)
        );
    }

    #[test]
    fn truncation_is_counted_by_the_role_of_the_replica() {
        let truncation = |role| line("an uncommitted log tail was truncated", &[("role", role)]);
        let mut counts = RareStateCounts::from_log(&[
            truncation("Some(Secondary)"),
            truncation("Some(Joining)"),
            truncation("Some(Secondary)"),
        ]);
        assert_eq!((counts.count(TAIL_TRUNCATED), counts.count(STALE_TAIL)), (2, 1));
        counts.add(UNSYNCED_WRITES_LOST, 4);
        assert_eq!(
            RareStateCounts::parse(&format!("seed 7\n{counts}")),
            RareStateCounts::parse(&counts.to_string())
        );
        assert_eq!(RareStateCounts::parse(&counts.to_string()).count(UNSYNCED_WRITES_LOST), 4);
        assert!(counts.missing().contains(SNAPSHOT_INSTALLED));
    }
}
