//! Finds out which events the totals in a backup contain. A restored cluster trains on exactly those.

use super::open::Backup;
use proto::{
    codec::DecodeError,
    hlc::Hlc,
    id::{RegionId, ResidencyId, ShardId},
    record::RecordView,
};
use registry::{Catalog, earlier_history::LastEvent};
use shards::backup::objects;
use std::collections::BTreeMap;

/// The newest event of each region in one part of a backup.
#[derive(Default)]
pub(super) struct LastEvents {
    pub write_times: BTreeMap<RegionId, Hlc>,
    /// Whether the part has rows of a view that was defined during the backup. They may have newer events.
    pub has_unknown_views: bool,
}

impl LastEvents {
    pub fn add(&mut self, records: &[u8], catalog: &Catalog) -> Result<(), DecodeError> {
        for record in RecordView::parse_all(records) {
            let record = record?;
            match catalog.view(record.row_set()) {
                Some(view) if view.as_aggregate().is_some() => {
                    for partial in record.partials()? {
                        let last = self.write_times.entry(partial.version.origin).or_default();
                        *last = partial.version.write_time.max(*last);
                    }
                }
                Some(_) => {}
                None => self.has_unknown_views |= !catalog.was_removed(record.row_set()),
            }
        }
        Ok(())
    }
}

/// Returns the last events of all parts. It reads the rows of the parts whose manifest does not list them.
pub(super) async fn list(backup: &Backup, catalog: &Catalog) -> anyhow::Result<Vec<LastEvent>> {
    let mut events = Vec::new();
    for part in &backup.manifest.parts {
        let shard = ShardId(part.shard.try_into()?);
        let residency = ResidencyId(part.residency.try_into()?);
        let mut found = LastEvents::default();
        if let Some(listed) = &part.last_events {
            found.write_times.clone_from(listed);
        } else if catalog
            .views()
            .any(|view| view.as_aggregate().is_some() && view.definition.residency == residency)
        {
            for object in &part.objects {
                found.add(&objects::read_row_object(&backup.folder, object).await?, catalog)?;
            }
        }
        events.extend(found.write_times.into_iter().map(|(origin, write_time)| LastEvent {
            shard,
            residency,
            origin,
            write_time,
        }));
    }
    Ok(events)
}
