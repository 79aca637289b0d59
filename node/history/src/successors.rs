//! A cluster that replaces another one leaves the address of its history in the old one. Later restores find the new
//! cluster's erasures by it.

use anyhow::Context as _;
use net::object_location::ObjectLocation;
use registry::earlier_history::HistoryFolder;
use std::collections::BTreeSet;

/// The folder with one object for each cluster that has replaced this one.
pub const FOLDER: &str = "restored-into";

pub async fn add(
    root: &ObjectLocation,
    cluster: &str,
    folders: &BTreeSet<HistoryFolder>,
) -> anyhow::Result<()> {
    let object = root.join(FOLDER).join(&format!("{cluster}.json"));
    Ok(object.put(serde_json::to_vec(folders)?.into()).await?)
}

pub async fn list(root: &ObjectLocation) -> anyhow::Result<Vec<HistoryFolder>> {
    let folder = root.join(FOLDER);
    let mut successors = Vec::new();
    for name in folder.list().await? {
        let bytes = folder.join(&name).get().await?.unwrap_or_default();
        let folders: Vec<HistoryFolder> =
            serde_json::from_slice(&bytes).with_context(|| format!("{name} is damaged"))?;
        successors.extend(folders);
    }
    Ok(successors)
}
