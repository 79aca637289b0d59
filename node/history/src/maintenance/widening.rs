//! Rewrites the files that still have the narrower type of a widened feature.
//!
//! Delta requires that all files have the types of the table's schema. Its table feature
//! `typeWidening` would lift that rule, but would lock out every reader that lacks the feature.

use super::{TableMaintenance, files::Operation};
use crate::data_file::FileTag;
use registry::{Catalog, state::View};
use std::ops::Range;

/// For each widened feature, the schema versions in which it had a narrower type.
pub(super) fn list_narrow_versions(view: &View) -> Vec<Range<u64>> {
    let versions = view.features.iter().filter_map(|feature| {
        let (added, _) = feature.types.first()?;
        let (widened, _) = feature.types.last()?;
        Some(u64::from(added.0)..u64::from(widened.0))
    });
    versions.filter(|versions| !versions.is_empty()).collect()
}

pub(super) fn count_widened_features(catalog: &Catalog) -> usize {
    catalog.current_views().map(|view| list_narrow_versions(&view.definition).len()).sum()
}

impl TableMaintenance {
    /// Each file has its own commit, so the next round continues where this one has stopped.
    pub(super) async fn widen(&mut self, narrow_versions: &[Range<u64>]) -> anyhow::Result<()> {
        let newest = u64::from(self.definition.schema_version);
        for file in self.own_files() {
            let version = FileTag::SchemaVersion.get(&file).unwrap_or(1);
            if version < newest && narrow_versions.iter().any(|narrow| narrow.contains(&version)) {
                self.replace(Operation::Optimize, &[file], None).await?;
            }
        }
        Ok(())
    }
}
