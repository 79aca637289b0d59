//! Keeps out a second process with the id of a running node, as when a volume is cloned.
//!
//! A voter refuses such a process while it hears the first one, and each node refuses that of a voter. A process that has ended is silent,
//! so a restart is not delayed for long. A process that stays refused stops.

use parking_lot::Mutex;
use proto::{
    id::{NodeId, ProcessRunId},
    injected_bug::{BugInjection, InjectedBug},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// A process that was silent for this long no longer keeps another one out. Each node sends a
/// voter three pings in this time.
const SILENCE: Duration = Duration::from_millis(1_300);
/// A process that is refused from its start stops after this long, even if some node accepts it.
const NEW_PROCESS_PATIENCE: Duration = Duration::from_secs(4);
/// The same for other processes. It is longer, so that the first process outlasts a copy that has
/// reached a restarted node before it.
const ACCEPTED_PROCESS_PATIENCE: Duration = Duration::from_secs(15);
/// Refusals that are further apart have separate causes. Connections are tried again each second.
const REFUSAL_GAP: Duration = Duration::from_secs(3);

/// The process runs of other nodes that this node hears, and the refusals of its own run. Clones
/// share their state.
#[derive(Clone, Default)]
pub struct ProcessRunTable {
    connections: Arc<Mutex<Vec<Weak<ConnectedRun>>>>,
    own_run: Arc<watch::Sender<OwnRun>>,
    /// The voters of the metadata groups. Empty while they are unknown.
    voters: Arc<Mutex<BTreeSet<NodeId>>>,
    injected_bug: BugInjection,
}

/// A connection from another node. It keeps other runs of that node out until it is dropped.
pub(crate) struct ConnectedRun {
    node: NodeId,
    process_run: ProcessRunId,
    heard_at: Mutex<Instant>,
}

#[derive(Default)]
struct OwnRun {
    /// When a node first accepted it.
    accepted_at: Option<Instant>,
    /// The first and the last refusal of the latest series.
    refusals: Option<(Instant, Instant)>,
}

impl ConnectedRun {
    pub(crate) fn record_frame(&self) {
        *self.heard_at.lock() = Instant::now();
    }
}

impl ProcessRunTable {
    pub(super) const fn inject_bug(&mut self, bug: BugInjection) {
        self.injected_bug = bug;
    }

    /// Whether second processes are kept out: always, unless a test has injected that bug.
    pub const fn is_enforced(&self) -> bool {
        !self.injected_bug.has(InjectedBug::SecondProcessIsAccepted)
    }

    pub(crate) fn set_voters(&self, voters: BTreeSet<NodeId>) {
        *self.voters.lock() = voters;
    }

    /// Whether one of the nodes votes, or may do so.
    pub(crate) fn has_voter(&self, nodes: [NodeId; 2]) -> bool {
        let voters = self.voters.lock();
        voters.is_empty() || nodes.iter().any(|node| voters.contains(node))
    }

    /// Whether another process with the id `node` was heard a moment ago.
    pub(crate) fn hears_other_run(&self, node: NodeId, process_run: ProcessRunId) -> bool {
        let connections = self.connections.lock();
        connections.iter().filter_map(Weak::upgrade).any(|other| {
            self.is_enforced()
                && other.node == node
                && other.process_run != process_run
                && other.heard_at.lock().elapsed() < SILENCE
        })
    }

    pub(crate) fn add(&self, node: NodeId, process_run: ProcessRunId) -> Arc<ConnectedRun> {
        let connection =
            Arc::new(ConnectedRun { node, process_run, heard_at: Mutex::new(Instant::now()) });
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        connection
    }

    /// Records that another node has accepted this process.
    pub(crate) fn record_acceptance(&self) {
        self.own_run.send_modify(|run| {
            run.accepted_at.get_or_insert_with(Instant::now);
        });
    }

    /// Records that another node has refused this process, because it hears another one.
    pub(crate) fn record_refusal(&self) {
        let now = Instant::now();
        self.own_run.send_modify(|run| {
            let series = run.refusals.filter(|(_, last)| now - *last < REFUSAL_GAP);
            run.refusals = Some((series.map_or(now, |(first, _)| first), now));
        });
    }

    /// Waits until this process, of the node `me`, has to stop. Returns the reason.
    pub async fn wait_until_refused(&self, me: NodeId) -> String {
        let must_stop = |run: &OwnRun| {
            run.refusals.is_some_and(|(first, last)| {
                let patience = match run.accepted_at {
                    Some(accepted_at) if accepted_at + REFUSAL_GAP <= first => {
                        ACCEPTED_PROCESS_PATIENCE
                    }
                    _ => NEW_PROCESS_PATIENCE,
                };
                last - first >= patience
            })
        };
        // This table owns the sender, so the wait cannot fail.
        let _ = self.own_run.subscribe().wait_for(must_stop).await;
        describe_second_process(me, "other nodes are connected to it")
    }
}

/// Tells an operator why a process of `node` stops. `evidence` says how it knows of the other one.
pub fn describe_second_process(node: NodeId, evidence: &str) -> String {
    format!(
        "another process runs as node {node}: {evidence}. One of the two uses a copy of the other's data directory, so this \
         one stops. Start a new node with an empty data directory, never with a copy"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::time::advance;

    /// The seconds for which a process stays refused until it stops, if a node accepted it `earlier`.
    async fn seconds_until_stop(earlier: Duration) -> u64 {
        let table = ProcessRunTable::default();
        table.record_acceptance();
        advance(earlier).await;
        let refused_at = Instant::now();
        loop {
            table.record_refusal();
            if table.wait_until_refused(NodeId(1)).now_or_never().is_some() {
                return refused_at.elapsed().as_secs();
            }
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_process_outlasts_a_copy_that_one_node_has_accepted() {
        assert_eq!(seconds_until_stop(Duration::from_secs(60)).await, 15);
        assert_eq!(seconds_until_stop(Duration::ZERO).await, 4);
    }
}
