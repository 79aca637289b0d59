//! A node's access to the metadata: the global group with the registry, the group of its region with
//! the placement, and the views of both that the other modules read.

pub mod group;
pub mod raft_groups;
pub mod region_directory;
pub mod registry_client;
pub mod state_feed;

use group::MetadataGroup;
use proto::{id::RegionId, limits::REFERENCE_SHARDS};
use raft::placement::{Placement, state::PlacementPolicy};
use registry::{Registry, region};

/// The metadata groups of a node.
#[derive(Clone)]
pub struct MetadataGroups {
    /// The global group with the registry.
    pub global: MetadataGroup<Registry>,
    /// The regional group with the placement.
    pub regional: MetadataGroup<Placement>,
    /// The node's region.
    pub region: RegionId,
}

/// The placement policy of a region, derived from the registry; `None` until the region has a
/// group.
pub fn placement_policy(registry: &Registry, region_id: RegionId) -> Option<PlacementPolicy> {
    let founding = registry.cluster_settings.as_ref()?;
    let region = registry.regions.get(&region_id)?;
    let settings = &region.settings;
    Some(PlacementPolicy {
        region: region_id,
        group_number: region.group?.number,
        shards: founding.sharding.shards + REFERENCE_SHARDS,
        copies: settings.copies,
        min_in_sync: settings.min_in_sync,
        identified_by_process_run: settings.durability == region::Durability::Replicated,
    })
}
