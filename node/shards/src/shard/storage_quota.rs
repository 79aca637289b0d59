//! Quotas on the stored rows and bytes of projects: what a node stores for each project, which
//! projects have reached a limit in the region, and which writes are then refused.
//!
//! The usage of other nodes is a few seconds old, so a project can exceed its quota by what it writes
//! in that time.

use datapath::write::writer::{RowChange, WritePart, WriteRow};
use proto::{
    id::{ProjectId, ShardId},
    reason::{ErrorReason, RequestError},
};
use registry::Catalog;
use std::collections::BTreeMap;
use store::{StorageUsage, Store};

/// The stored rows and bytes of projects.
pub type ProjectUsageMap = BTreeMap<ProjectId, StorageUsage>;

/// Measures what each project stores in these shards. Removed views count until their rows are dropped.
pub fn measure_projects(
    store: &Store,
    catalog: &Catalog,
    shards: impl Iterator<Item = ShardId>,
) -> ProjectUsageMap {
    let mut usages = ProjectUsageMap::new();
    for (view, mut usage) in store.usage_by_row_set(shards) {
        if let Some(view) = catalog.view(view).filter(|view| !view.is_erasure_list()) {
            // The rows of a stream only hold events on their way to the views and the history.
            if view.is_stream() || view.is_id_set() {
                usage.rows = 0;
            }
            *usages.entry(view.definition.project).or_default() += usage;
        }
    }
    usages
}

/// Adds up what the nodes store for each project.
pub fn sum_projects<'a>(nodes: impl Iterator<Item = &'a ProjectUsageMap>) -> ProjectUsageMap {
    let mut totals = ProjectUsageMap::new();
    for (project, usage) in nodes.flatten() {
        *totals.entry(*project).or_default() += *usage;
    }
    totals
}

/// A limit on stored data, with its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StorageLimit {
    Rows(u64),
    Bytes(u64),
}

/// The projects that have reached a limit on stored data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StorageQuotaCheck(BTreeMap<ProjectId, (String, StorageLimit)>);

impl StorageQuotaCheck {
    /// Compares the quotas with the sum of what each node stores as a primary.
    pub fn new<'a>(catalog: &Catalog, nodes: impl Iterator<Item = &'a ProjectUsageMap>) -> Self {
        let totals = sum_projects(nodes);
        let registry = catalog.registry();
        let reached = totals.into_iter().filter_map(|(project, usage)| {
            let quota = registry.quota(project);
            let bytes = quota.stored_bytes.filter(|limit| usage.bytes >= *limit);
            let rows = quota.stored_rows.filter(|limit| usage.rows >= *limit);
            // The limit on bytes refuses more.
            let limit = bytes.map(StorageLimit::Bytes).or(rows.map(StorageLimit::Rows))?;
            let name = registry.projects.get(&project)?.to_string();
            Some((project, (name, limit)))
        });
        Self(reached.collect())
    }

    /// Says for each project which limit it has reached, and what to do.
    pub fn describe(&self) -> impl Iterator<Item = String> {
        self.0.values().map(|(name, limit)| limit.describe(name))
    }

    /// Refuses rows that go only to the history, if the project has reached its limit on bytes.
    pub fn check_backfill(&self, project: ProjectId) -> Result<(), RequestError> {
        match self.0.get(&project) {
            Some((name, limit @ StorageLimit::Bytes(_))) => {
                Err(RequestError::new(ErrorReason::Quota, limit.describe(name)))
            }
            Some((_, StorageLimit::Rows(_))) | None => Ok(()),
        }
    }

    /// Refuses a part that could make a project exceed its quota further. Erasures and the rows of
    /// a backup are never refused.
    pub(super) fn check(
        &self,
        project: ProjectId,
        part: &WritePart,
        has_new_key: impl FnOnce() -> bool,
    ) -> Result<(), RequestError> {
        let Some((name, limit)) = self.0.get(&project) else {
            return Ok(());
        };
        let is_exempt = |row: &WriteRow| {
            matches!(row.content.change(), Some(RowChange::Erase | RowChange::Restore(_)))
        };
        let sets_values = |row: &WriteRow| row.content.cells().is_some();
        let may_grow = match limit {
            StorageLimit::Rows(_) => has_new_key(),
            StorageLimit::Bytes(_) => part.rows.iter().any(sets_values) || has_new_key(),
        };
        if may_grow && !part.rows.iter().all(is_exempt) {
            return Err(RequestError::new(ErrorReason::Quota, limit.describe(name)));
        }
        Ok(())
    }
}

impl StorageLimit {
    fn describe(self, project: &str) -> String {
        let (limit, unit, effect) = match self {
            Self::Rows(limit) => (limit, "rows", "its new keys are refused, as are events"),
            Self::Bytes(limit) => (limit, "bytes", "its writes are refused, except deletions"),
        };
        format!(
            "project {project} has reached its quota of {limit} stored {unit}: {effect}; remove and purge views, shorten their ttl, purge_after or history, or raise the quota with `atoll quota set`"
        )
    }
}
