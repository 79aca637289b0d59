//! Keeps the definition of each archived view in the object store. The registry forgets a view a day after its
//! removal, but its tables stay, and erasures must still reach them.

use anyhow::Context;
use net::object_location::ObjectLocation;
use proto::id::{RegionId, Revision, ViewId};
use registry::{
    catalog::{Catalog, CatalogView},
    generation::Switch,
    state::{Entity, View},
};
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, sync::Arc};

const FOLDER: &str = "definitions";

/// A view as one region knew it last.
#[derive(Serialize, Deserialize)]
pub struct ViewRecord {
    pub view: Arc<View>,
    pub entity: Arc<Entity>,
    /// A restored cluster needs to know which generation was served when, also after its backup.
    pub switches: Vec<Switch>,
    /// The revision of the last change to any of these.
    pub revision: Revision,
}

impl ViewRecord {
    pub(crate) fn revision_of(view: &CatalogView) -> Revision {
        let switched = view
            .generations
            .as_ref()
            .map_or(Revision(0), |generations| generations.current.revision);
        let stream = view.feed().and_then(|feed| feed.stream.stream.as_ref());
        let inherited = stream.and_then(|stream| stream.inherited.as_ref());
        let converted = inherited.map_or(Revision(0), |inherited| inherited.converted_at);
        view.definition
            .revisions
            .changed
            .max(converted)
            .max(view.entity.revisions.changed)
            .max(switched)
    }

    /// Returns each view that a region has ever archived below `root`.
    pub async fn read_all(root: &ObjectLocation, region: RegionId) -> anyhow::Result<Vec<Self>> {
        Self::read_with_ending(root, &format!("-region-{region}.json")).await
    }

    /// Returns the newest record of each view that any region has ever archived below `root`.
    pub(crate) async fn read_newest(root: &ObjectLocation) -> anyhow::Result<Vec<Self>> {
        let mut records = Self::read_with_ending(root, ".json").await?;
        records.sort_by_key(|record| (record.view.id, Reverse(record.revision)));
        records.dedup_by_key(|record| record.view.id);
        Ok(records)
    }

    async fn read_with_ending(root: &ObjectLocation, ending: &str) -> anyhow::Result<Vec<Self>> {
        let folder = root.join(FOLDER);
        let mut records = Vec::new();
        for name in folder.list().await? {
            if name.ends_with(ending) {
                records.extend(read_record(&folder.join(&name)).await?);
            }
        }
        Ok(records)
    }
}

/// Regions can share a folder and know different revisions, so each has a record of its own.
fn locate(root: &ObjectLocation, view: ViewId, region: RegionId) -> ObjectLocation {
    root.join(FOLDER).join(&format!("view-{view}-region-{region}.json"))
}

pub(crate) async fn write(
    root: &ObjectLocation,
    view: &CatalogView,
    region: RegionId,
) -> anyhow::Result<()> {
    let record = ViewRecord {
        view: Arc::clone(&view.definition),
        entity: Arc::clone(&view.entity),
        switches: match &view.generations {
            Some(generations) => generations.switches().copied().collect(),
            None => vec![Switch::initial(view.definition.id.first_generation())],
        },
        revision: ViewRecord::revision_of(view),
    };
    let bytes = serde_json::to_vec(&record)?;
    Ok(locate(root, view.definition.id, region).put(bytes.into()).await?)
}

/// Returns `None` for a view that was dropped before its cluster began to keep records.
pub(crate) async fn read(
    root: &ObjectLocation,
    view: ViewId,
    region: RegionId,
    catalog: &Catalog,
) -> anyhow::Result<Option<CatalogView>> {
    let record = read_record(&locate(root, view, region)).await?;
    Ok(record.map(|record| catalog.dropped_view(&record.view, &record.entity)))
}

/// Returns the cutover time of a view that a cluster has converted, in milliseconds since 1970.
pub(crate) async fn read_cutover(
    root: &ObjectLocation,
    view: ViewId,
    region: RegionId,
) -> anyhow::Result<Option<u64>> {
    let record = read_record(&locate(root, view, region)).await?;
    let converted = record.filter(|record| !record.view.is_unconverted());
    Ok(converted
        .and_then(|record| record.view.aggregation.as_ref()?.conversion.as_ref()?.cutover_millis))
}

async fn read_record(location: &ObjectLocation) -> anyhow::Result<Option<ViewRecord>> {
    let record = location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    record.with_context(|| format!("{} is damaged", location.url()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;

    #[tokio::test]
    async fn newest_record_counts_whichever_region_wrote_it() {
        let root = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://").join("history");
        let catalog = crate::testing::stream_catalog();
        let view = catalog.views().next().unwrap();
        for (region, revision) in [(1, 5), (2, 9), (3, 7)] {
            let record = ViewRecord {
                view: Arc::clone(&view.definition),
                entity: Arc::clone(&view.entity),
                switches: Vec::new(),
                revision: Revision(revision),
            };
            let bytes = serde_json::to_vec(&record).unwrap();
            locate(&root, view.definition.id, RegionId(region)).put(bytes.into()).await.unwrap();
        }
        let records = ViewRecord::read_newest(&root).await.unwrap();
        let revisions: Vec<_> = records.iter().map(|record| record.revision).collect();
        assert_eq!(revisions, [Revision(9)]);
    }
}
