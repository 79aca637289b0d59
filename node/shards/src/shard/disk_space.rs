//! The disk space check: whether all replicas that must hold a write have space for it. Pure. The
//! reports about other nodes may be a few seconds old. The space that each store reserves is enough
//! for the writes of that time.

use proto::{
    id::NodeId,
    reason::{ErrorReason, RequestError},
};
use replication::ReplicaSetConfig;
use std::collections::BTreeSet;

/// The other nodes whose disks have no space for writes.
#[derive(Debug, Default)]
pub(super) struct DiskSpaceCheck {
    pub(super) nearly_full_nodes: BTreeSet<NodeId>,
}

impl DiskSpaceCheck {
    /// Refuses writes if another in-sync replica's disk is nearly full, because every in-sync
    /// replica must hold an acknowledged write. Joining replicas and read replicas do not block
    /// writes.
    pub(super) fn check(
        &self,
        own_node: NodeId,
        configuration: &ReplicaSetConfig,
    ) -> Result<(), RequestError> {
        let is_full = |node: &NodeId| *node != own_node && self.nearly_full_nodes.contains(node);
        let mut in_sync = configuration.in_sync.iter().map(|member| member.node);
        match in_sync.find(is_full) {
            Some(node) => Err(RequestError::new(
                ErrorReason::NearlyFull,
                format!(
                    "the disk of node {node}, which holds an in-sync replica, is nearly full; add disk space or nodes"
                ),
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{Epoch, Incarnation, ProcessRunId, ReplicaId, Revision, StoreId};
    use replication::{FencingToken, PrimaryId};

    fn members(nodes: &[u64]) -> Vec<ReplicaId> {
        let member = |node: &u64| ReplicaId {
            node: NodeId(*node),
            store: StoreId(*node),
            process_run: None,
        };
        nodes.iter().map(member).collect()
    }

    /// Whether node 1 accepts writes while the disks of `nodes` are nearly full. Node 2 is in sync
    /// with it, node 3 joins, and node 4 is a read replica.
    fn accepts_writes_with_full_disks(nodes: &[u64]) -> bool {
        let check =
            DiskSpaceCheck { nearly_full_nodes: nodes.iter().copied().map(NodeId).collect() };
        let configuration = ReplicaSetConfig {
            committed: proto::id::Position(0),
            fence: FencingToken { incarnation: Incarnation(1), epoch: Epoch(1) },
            revision: Revision(1),
            primary: PrimaryId { node: NodeId(1), process_run: ProcessRunId(1) },
            in_sync: members(&[1, 2]),
            min_in_sync: 1,
            replication_factor: 2,
            joining: members(&[3]),
            read_replicas: members(&[4]),
        };
        let checked = check.check(NodeId(1), &configuration);
        assert!(
            checked
                .as_ref()
                .map_or_else(|error| error.reason == ErrorReason::NearlyFull, |()| true)
        );
        checked.is_ok()
    }

    #[test]
    fn only_full_disks_of_in_sync_replicas_refuse_writes() {
        assert!(accepts_writes_with_full_disks(&[]));
        assert!(!accepts_writes_with_full_disks(&[2]));
        assert!(accepts_writes_with_full_disks(&[3, 4, 5]), "writes do not wait for these nodes");
        assert!(accepts_writes_with_full_disks(&[1]), "the store checks its own disk");
    }
}
