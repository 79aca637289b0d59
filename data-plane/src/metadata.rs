//! A node's access to the metadata: the global group with the registry, the group of its region with
//! the placement, and the views of both that the other modules read.

pub mod group;
pub mod region_directory;
pub mod region_view;
pub mod registry_client;
pub mod state_feed;

use group::MetadataGroup;
use proto::{id::RegionId, limits::REFERENCE_SHARDS};
use raft::{
    group::{ProposeError, RaftGroupError},
    placement::{Placement, state::PlacementPolicy},
    registry::{Registry, region},
};
use transport::{data_dir::DataDirError, security::CredentialsError};

/// Why metadata could not be started.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// A Raft group failed.
    #[error("a metadata group failed: {0}")]
    Group(#[from] RaftGroupError),
    /// The outcome of a command is unknown.
    #[error("could not {operation}: {source}")]
    Propose {
        /// The step that failed, as a verb phrase.
        operation: &'static str,
        source: ProposeError,
    },
    /// A command or request was refused.
    #[error("could not {operation}: {reason}")]
    Refused {
        /// The step that failed, as a verb phrase.
        operation: &'static str,
        /// Why it was refused.
        reason: String,
    },
    /// The cluster has no such region.
    #[error("the cluster has no region {0}; set node.region to one of its regions")]
    NoRegion(String),
    /// The node knows no peers to connect to.
    #[error(
        "the data directory belongs to a cluster, but this node is no voter and knows no other node; set cluster.seeds to the addresses of other nodes"
    )]
    NoSeeds,
    /// A file operation failed.
    #[error("{0}")]
    Disk(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A key or certificate cannot be used.
    #[error(transparent)]
    Security(#[from] CredentialsError),
    /// The node is stopping.
    #[error("the node stopped before it joined a cluster")]
    Stopped,
}

/// The metadata groups of a node.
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
#[must_use]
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
