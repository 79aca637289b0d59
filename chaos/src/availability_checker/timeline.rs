//! Records when each node served.

use sim::history::HistoryTime;
use std::time::Duration;

/// A change of a node between serving and not serving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServingChange {
    /// The node is ready for traffic.
    Started,
    /// The node is about to be killed, frozen, stopped or isolated.
    Stopping,
    /// The node was removed from the cluster for good.
    Removed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TimelineEntry {
    at: HistoryTime,
    node: usize,
    change: ServingChange,
}

/// The condition of the cluster during a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterCondition {
    /// The gateway did not serve all the time, or more than one node did not serve.
    Unanswerable,
    /// The call is answerable, but a node stopped or started during the call or shortly before it.
    Failover,
    /// The call is answerable, and no node stopped or started recently.
    Steady,
}

/// The state of a node at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServingState {
    /// The node is not a member of the cluster.
    Absent,
    Stopped,
    Serving,
}

impl ServingState {
    const fn from_change(change: ServingChange) -> Self {
        match change {
            ServingChange::Started => Self::Serving,
            ServingChange::Stopping => Self::Stopped,
            ServingChange::Removed => Self::Absent,
        }
    }
}

/// All changes of the nodes. The initial nodes are stopped at the start. Other nodes are not
/// members of the cluster until they serve for the first time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timeline {
    initial_node_count: usize,
    entries: Vec<TimelineEntry>,
}

impl Timeline {
    /// Creates a timeline of a cluster with this number of initial nodes.
    pub const fn new(initial_node_count: usize) -> Self {
        Self { initial_node_count, entries: Vec::new() }
    }

    /// Records a change of a node's state. Times must not decrease.
    pub fn record(&mut self, at: HistoryTime, node: usize, change: ServingChange) {
        self.entries.push(TimelineEntry { at, node, change });
    }

    /// Whether a node is stopped, according to its last change.
    pub fn is_stopped(&self, node: usize) -> bool {
        self.entries
            .iter()
            .rev()
            .find(|entry| entry.node == node)
            .is_none_or(|entry| entry.change != ServingChange::Started)
    }

    fn initial_states(&self, gateway: usize) -> Vec<ServingState> {
        let last_node =
            self.entries.iter().map(|entry| entry.node).chain([gateway]).max().unwrap_or_default();
        let mut states = vec![ServingState::Stopped; self.initial_node_count];
        states.resize(self.initial_node_count.max(last_node + 1), ServingState::Absent);
        states
    }

    /// Returns the condition of the cluster during a call through `gateway`. `failover` is the time
    /// after a change in which failures are expected.
    pub fn condition_during(
        &self,
        gateway: usize,
        from: HistoryTime,
        to: HistoryTime,
        failover: Duration,
    ) -> ClusterCondition {
        let failover_micros = u64::try_from(failover.as_micros()).unwrap_or(u64::MAX);
        let mut states = self.initial_states(gateway);
        let mut last_change_at = None;
        let mut is_answerable = true;
        let can_answer = |states: &[ServingState]| {
            let stopped = states.iter().filter(|state| **state == ServingState::Stopped);
            states[gateway] == ServingState::Serving && stopped.count() <= 1
        };
        let earlier_count = self.entries.partition_point(|entry| entry.at <= from);
        for entry in &self.entries[..earlier_count] {
            states[entry.node] = ServingState::from_change(entry.change);
            last_change_at = Some(entry.at);
        }
        is_answerable &= can_answer(&states);
        for entry in self.entries[earlier_count..].iter().take_while(|entry| entry.at <= to) {
            states[entry.node] = ServingState::from_change(entry.change);
            last_change_at = Some(entry.at);
            is_answerable &= can_answer(&states);
        }
        let is_failover =
            last_change_at.is_some_and(|at| at.0.saturating_add(failover_micros) >= from.0);
        match (is_answerable, is_failover) {
            (false, _) => ClusterCondition::Unanswerable,
            (true, true) => ClusterCondition::Failover,
            (true, false) => ClusterCondition::Steady,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn at(seconds: u64) -> HistoryTime {
        HistoryTime(seconds * SECOND)
    }

    /// Three nodes serve from second 1. Node 2 is stopped from second 10 to 20. All nodes are
    /// stopped at second 40 and serve again from second 50, 51 and 52 on.
    fn timeline() -> Timeline {
        let mut timeline = Timeline::new(3);
        for node in 0..3 {
            timeline.record(at(1), node, ServingChange::Started);
        }
        timeline.record(at(10), 2, ServingChange::Stopping);
        timeline.record(at(20), 2, ServingChange::Started);
        for node in 0..3 {
            timeline.record(at(40), node, ServingChange::Stopping);
        }
        for node in 0..3 {
            timeline.record(at(50 + node as u64), node, ServingChange::Started);
        }
        timeline
    }

    fn check(gateway: usize, from: u64, to: u64, expected: ClusterCondition) {
        let condition =
            timeline().condition_during(gateway, at(from), at(to), Duration::from_secs(3));
        assert_eq!(condition, expected, "through {gateway} from {from} to {to}");
    }

    #[test]
    fn call_is_answerable_while_one_other_node_is_stopped() {
        check(0, 0, 0, ClusterCondition::Unanswerable);
        check(0, 5, 6, ClusterCondition::Steady);
        check(0, 5, 10, ClusterCondition::Failover);
        check(0, 11, 12, ClusterCondition::Failover);
        check(0, 15, 16, ClusterCondition::Steady);
        check(0, 21, 22, ClusterCondition::Failover);
        check(0, 25, 26, ClusterCondition::Steady);
    }

    #[test]
    fn call_is_not_answerable_if_its_gateway_stops_during_it() {
        check(2, 5, 9, ClusterCondition::Steady);
        check(2, 5, 10, ClusterCondition::Unanswerable);
        check(2, 15, 16, ClusterCondition::Unanswerable);
        check(2, 15, 30, ClusterCondition::Unanswerable);
        check(2, 24, 30, ClusterCondition::Steady);
    }

    #[test]
    fn call_is_not_answerable_while_two_nodes_are_stopped() {
        check(0, 39, 41, ClusterCondition::Unanswerable);
        check(0, 50, 50, ClusterCondition::Unanswerable);
        check(0, 51, 51, ClusterCondition::Failover);
        check(0, 60, 61, ClusterCondition::Steady);
    }

    #[test]
    fn node_counts_from_its_first_start_until_it_is_removed() {
        let mut timeline = Timeline::new(2);
        timeline.record(at(1), 0, ServingChange::Started);
        let check = |timeline: &Timeline, gateway, from, expected| {
            let condition = timeline.condition_during(gateway, at(from), at(from), Duration::ZERO);
            assert_eq!(condition, expected, "through {gateway} at {from}");
        };
        timeline.record(at(2), 1, ServingChange::Started);
        timeline.record(at(5), 1, ServingChange::Stopping);
        timeline.record(at(20), 2, ServingChange::Started);
        check(&timeline, 0, 10, ClusterCondition::Steady);
        check(&timeline, 2, 10, ClusterCondition::Unanswerable);
        check(&timeline, 2, 21, ClusterCondition::Steady);
        timeline.record(at(30), 0, ServingChange::Stopping);
        check(&timeline, 2, 31, ClusterCondition::Unanswerable);
        timeline.record(at(40), 1, ServingChange::Removed);
        check(&timeline, 2, 41, ClusterCondition::Steady);
    }

    #[test]
    fn last_change_tells_whether_a_node_is_stopped() {
        let mut timeline = Timeline::new(2);
        assert!(timeline.is_stopped(0));
        timeline.record(at(1), 0, ServingChange::Started);
        assert!(!timeline.is_stopped(0) && timeline.is_stopped(1));
    }
}
