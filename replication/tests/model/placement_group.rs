//! Simulates the region's placement group: one replica set configuration, which is changed by
//! compare-and-set.

use proto::id::{Epoch, Incarnation, Position, ProcessRunId, ReplicaId, Revision};
use replication::{ConfigProposal, FencingToken, PrimaryId, ReplicaSetConfig};

pub struct PlacementGroup {
    pub current: ReplicaSetConfig,
}

impl PlacementGroup {
    /// The first configuration: one in-sync replica, and the others joining.
    pub fn new(members: &[ReplicaId], process_run: ProcessRunId, min_in_sync: usize) -> Self {
        let current = ReplicaSetConfig {
            fence: FencingToken { incarnation: Incarnation(1), epoch: Epoch(1) },
            revision: Revision(1),
            primary: PrimaryId { node: members[0].node, process_run },
            in_sync: vec![members[0]],
            committed: Position(0),
            min_in_sync,
            replication_factor: members.len(),
            joining: members[1..].to_vec(),
            read_replicas: Vec::new(),
        };
        Self { current }
    }

    /// Applies the proposal if it is based on the current configuration. `member_ids` are the
    /// current members of the nodes.
    pub fn apply(&mut self, proposal: ConfigProposal, member_ids: &[ReplicaId]) -> bool {
        if proposal.expected != self.current.fence {
            return false;
        }
        self.current.fence.epoch.0 += 1;
        self.current.primary = proposal.primary;
        self.current.in_sync = proposal.in_sync;
        self.update_joining(member_ids);
        true
    }

    /// Makes all current members that are not in sync joining replicas.
    pub fn update_joining(&mut self, member_ids: &[ReplicaId]) {
        self.current.revision.0 += 1;
        let in_sync = &self.current.in_sync;
        self.current.joining =
            member_ids.iter().filter(|member| !in_sync.contains(member)).copied().collect();
    }
}
