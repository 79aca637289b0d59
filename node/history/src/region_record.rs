//! Says in the object store how complete a region's tables are. The regional group knows that too, but a restore needs
//! it when that group is gone.

use anyhow::Context as _;
use net::object_location::ObjectLocation;
use proto::id::RegionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a region at its last publication. Times are milliseconds since 1970.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegionRecord {
    pub written_at_millis: u64,
    /// While the region runs, it writes the record again after about this time.
    pub interval_millis: u64,
    pub complete_through_millis: u64,
    /// The paths of the tables that are complete only through an earlier time.
    pub stuck_tables: BTreeMap<String, u64>,
    /// False until an upgrade from release 0.2.0 is finalized.
    pub has_erasure_lists: bool,
    /// The number of regions that its cluster has ever had.
    pub region_count: usize,
    /// Whether its tables still lack the history from before a restore.
    pub is_copying: bool,
}

impl RegionRecord {
    /// Returns `None` for a region of release 0.2.0, and for one that has never published to this folder.
    pub async fn read(root: &ObjectLocation, region: RegionId) -> anyhow::Result<Option<Self>> {
        let location = locate(root, region);
        let record = location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        record.with_context(|| format!("{} is damaged", location.url()))
    }

    pub(crate) async fn write(
        &self,
        root: &ObjectLocation,
        region: RegionId,
    ) -> anyhow::Result<()> {
        Ok(locate(root, region).put(serde_json::to_vec(self)?.into()).await?)
    }
}

fn locate(root: &ObjectLocation, region: RegionId) -> ObjectLocation {
    root.join("regions").join(&format!("region-{region}.json"))
}
