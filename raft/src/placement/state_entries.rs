//! Placement as a [`StateMachine`], and the entries that store it.

use super::{
    command::{PlacementCommand, PlacementOutcome},
    source::SourceState,
    state::{OperatorChange, Placement, PlacementPolicy, RegisteredNode, ShardConfig},
};
use proto::{
    id::{NodeId, Revision, ShardId, SourceId, StoreId},
    state_machine::{
        InvalidStateEntryError, StateEntryChanges, StateEntryMap, StateMachine, collect_changes,
        decode_entry, decode_family, encode_entry,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const HEAD: &str = "head";
const ARCHIVE: &str = "archive";

/// The part of the placement that is stored in one entry. Nodes and shards have entries of their
/// own.
#[derive(Serialize, Deserialize)]
struct PlacementHeader {
    revision: Revision,
    policy: Option<PlacementPolicy>,
    retired: BTreeSet<StoreId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    removed_nodes: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    departed_gateways: BTreeMap<NodeId, Revision>,
}

impl StateMachine for Placement {
    type Command = PlacementCommand;
    type Outcome = PlacementOutcome;

    fn apply(&mut self, command: PlacementCommand) -> PlacementOutcome {
        Placement::apply(self, command)
    }

    fn revision(&self) -> Revision {
        self.revision
    }

    fn changes_to(&self, next: &Self) -> StateEntryChanges {
        let mut changes = Vec::new();
        if self.revision != next.revision || next.revision == Revision(0) {
            let head = PlacementHeader {
                revision: next.revision,
                policy: next.policy,
                retired: next.retired_stores.clone(),
                removed_nodes: next.removed_nodes.clone(),
                departed_gateways: next.departed_gateways.clone(),
            };
            changes.push((HEAD.to_owned(), Some(encode_entry(&head))));
        }
        if self.archive != next.archive {
            changes.push((ARCHIVE.to_owned(), Some(encode_entry(&next.archive))));
        }
        collect_changes("node", |id: &NodeId| id.0, &self.nodes, &next.nodes, &mut changes);
        collect_changes(
            "shard",
            |id: &ShardId| id.0.into(),
            &self.shards,
            &next.shards,
            &mut changes,
        );
        collect_changes(
            "source",
            |id: &SourceId| id.0.into(),
            &self.sources,
            &next.sources,
            &mut changes,
        );
        collect_changes(
            "operator_change",
            |revision: &Revision| revision.0,
            &self.operator_changes,
            &next.operator_changes,
            &mut changes,
        );
        changes
    }

    fn from_entries(entries: &StateEntryMap) -> Result<Self, InvalidStateEntryError> {
        let head: PlacementHeader = match entries.get(HEAD) {
            Some(bytes) => decode_entry(HEAD, bytes)?,
            None => return Err(InvalidStateEntryError::new(HEAD, "it is missing")),
        };
        Ok(Self {
            revision: head.revision,
            policy: head.policy,
            retired_stores: head.retired,
            removed_nodes: head.removed_nodes,
            departed_gateways: head.departed_gateways,
            archive: entries
                .get(ARCHIVE)
                .map_or(Ok(Arc::default()), |json| decode_entry(ARCHIVE, json))?,
            nodes: decode_family::<_, Arc<RegisteredNode>>(entries, "node", |id| Some(NodeId(id)))?,
            shards: decode_family::<_, Arc<ShardConfig>>(entries, "shard", |id| {
                u16::try_from(id).ok().map(ShardId)
            })?,
            sources: decode_family::<_, Arc<SourceState>>(entries, "source", |id| {
                u32::try_from(id).ok().map(SourceId)
            })?,
            operator_changes: decode_family::<_, Arc<OperatorChange>>(
                entries,
                "operator_change",
                |revision| Some(Revision(revision)),
            )?,
        })
    }
}
