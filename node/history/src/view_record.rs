//! Keeps the definition of each archived view in the object store. The registry forgets a view a day after its
//! removal, but its tables stay, and erasures must still reach them.

use anyhow::Context;
use net::object_location::ObjectLocation;
use proto::id::{RegionId, ViewId};
use registry::{
    catalog::{Catalog, CatalogView},
    state::{Entity, View},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const FOLDER: &str = "definitions";

#[derive(Serialize, Deserialize)]
struct ViewRecord {
    view: Arc<View>,
    entity: Arc<Entity>,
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
    let record =
        ViewRecord { view: Arc::clone(&view.definition), entity: Arc::clone(&view.entity) };
    let bytes = serde_json::to_vec(&record)?;
    Ok(locate(root, view.definition.id, region).put(bytes.into()).await?)
}

/// Returns `None` for a view that release 0.2.0 has dropped, since that release kept no records.
pub(crate) async fn read(
    root: &ObjectLocation,
    view: ViewId,
    region: RegionId,
    catalog: &Catalog,
) -> anyhow::Result<Option<CatalogView>> {
    let record = read_record(&locate(root, view, region)).await?;
    Ok(record.map(|record| catalog.dropped_view(&record.view, &record.entity)))
}

/// Returns the entity of each view that was ever archived below `root`, as it was defined last.
pub async fn read_entities(root: &ObjectLocation) -> anyhow::Result<Vec<Arc<Entity>>> {
    let folder = root.join(FOLDER);
    let mut entities = Vec::new();
    for name in folder.list().await? {
        entities.extend(read_record(&folder.join(&name)).await?.map(|record| record.entity));
    }
    Ok(entities)
}

async fn read_record(location: &ObjectLocation) -> anyhow::Result<Option<ViewRecord>> {
    let record = location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    record.with_context(|| format!("{} is damaged", location.url()))
}
