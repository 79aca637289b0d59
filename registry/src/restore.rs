//! What the registry records about a restore: the backup, and how much of it is loaded. `backup`
//! carries the restore out.

use proto::id::{RegionId, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The backup that a cluster is restored from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreSource {
    pub id: String,
    /// The number of parts that contain its rows.
    pub part_count: u32,
}

/// A restore that brought rows back without their history. Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreWithoutHistory {
    /// The views that were created up to this revision came from the backup.
    pub revision: Revision,
    pub began_at_millis: u64,
    /// When it last reported progress, which in the end is when the cluster began to serve.
    pub ended_at_millis: u64,
}

/// A restore in progress, or one that was announced when the cluster was created. Until it ends,
/// only the restore reads and writes rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    pub source: RestoreSource,
    /// The number of loaded parts, counted from the first.
    pub loaded_parts: u32,
    /// Maps the region ids in the backup's rows to those of this cluster. Empty until the
    /// definitions are restored.
    pub region_ids: BTreeMap<RegionId, RegionId>,
}

impl RestoreProgress {
    /// The error message for requests during the restore.
    pub fn describe(&self) -> String {
        if !self.has_definitions() {
            return "the cluster was created for the restore of a backup and is still empty; continue with `atoll restore`".into();
        }
        format!(
            "the cluster is being restored from a backup: {} of {} parts are loaded; `atoll restore` continues with the others",
            self.loaded_parts, self.source.part_count
        )
    }

    /// Whether the definitions are restored, so that rows can follow.
    pub fn has_definitions(&self) -> bool {
        !self.region_ids.is_empty()
    }

    /// The id that a region of the backup has in this cluster.
    pub fn map_region(&self, backup_region_id: RegionId) -> RegionId {
        self.region_ids.get(&backup_region_id).copied().unwrap_or(backup_region_id)
    }
}
