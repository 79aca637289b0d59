//! Finds the erasures that were made after a backup, so that its restore does not bring those people back.
//!
//! They are in the history of the backup's cluster, and in the histories of the clusters that were restored from
//! it since. For the sake of the latter, each restore leaves the address of its new history in the old one.

use super::open::Backup;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use client::{calls::COMMAND_DEADLINE, gateway_client::GatewayClient};
use history::ErasureFile;
use net::object_location::ObjectLocation;
use proto::{
    format::ClusterFormat,
    id::{Position, RegionId},
    record::{RecordKind, encode, seal},
};
use registry::{Catalog, Registry, catalog::CatalogView, state::Entity};
use runtime::BlockingExecutor;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

/// The folder with one object for each cluster that was restored from a backup of this one.
const SUCCESSORS: &str = "restored-into";
/// Enough for a restore drill every day for more than twenty years.
const MAX_HISTORIES: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct HistoryFolder {
    url: String,
    endpoint: Option<String>,
}

#[derive(Default)]
pub struct LaterErasures {
    /// The folders of the backup's own cluster that exist.
    roots: Vec<ObjectLocation>,
    pub(super) files: Vec<ListFile>,
    /// The entities with `part_of` in these histories.
    parts: Vec<Arc<Entity>>,
    /// What the operator must know about erasures that could not be found.
    pub warnings: Vec<String>,
}

pub(super) struct ListFile {
    list: Arc<CatalogView>,
    file: ErasureFile,
}

impl LaterErasures {
    /// Fails if the backup's cluster had a history, and errors prevent reading it in every region.
    pub async fn find(backup: &Backup) -> anyhow::Result<Self> {
        let (_, mut registry) = backup.definitions().await?;
        // The cluster may have been upgraded after the backup. It then got the same lists as the restored one will.
        registry.format = ClusterFormat::ERASURE_LISTS;
        registry.add_erasure_lists(registry.next_ids.entity);
        let catalog = Catalog::from_registry(&registry, &Catalog::default());
        let manifest = &backup.manifest;
        let own = list_folders(&registry, &manifest.cluster.id, &manifest.history_url);
        let mut found = Self::default();
        let mut seen = own.clone();
        let mut unread: Vec<_> = own.iter().cloned().collect();
        while let Some(folder) = unread.pop() {
            ensure!(
                seen.len() <= MAX_HISTORIES,
                "delete old objects from {SUCCESSORS} in the history"
            );
            match found.read_folder(&folder, &catalog).await {
                Ok(Some((root, successors))) => {
                    found.roots.extend(own.contains(&folder).then_some(root));
                    unread.extend(successors.into_iter().filter(|next| seen.insert(next.clone())));
                }
                Ok(None) => {}
                Err(error) => {
                    found
                        .warnings
                        .push(format!("the erasures in {} cannot be read: {error:#}", folder.url));
                }
            }
        }
        if found.roots.is_empty() {
            if let Some(problem) = found.warnings.first() {
                bail!(
                    "{problem}; without them, the restore brings back the people who were erased after the backup; give \
                     this command access to that store, or add --skip-later-erasures and repeat these erasures"
                );
            }
            let place = own.first().map(|folder| format!(" in {}", folder.url)).unwrap_or_default();
            found.warnings.push(format!(
                "the old cluster has no history{place}, so erasures that were made after the backup are NOT restored; repeat them"
            ));
        }
        Ok(found)
    }

    /// Adds the files of one history. Returns it with its successors, or `None` if it does not exist.
    async fn read_folder(
        &mut self,
        folder: &HistoryFolder,
        catalog: &Catalog,
    ) -> anyhow::Result<Option<(ObjectLocation, Vec<HistoryFolder>)>> {
        let root = ObjectLocation::open_with_endpoint(&folder.url, folder.endpoint.as_deref())?;
        if !history::exists(&root).await? {
            return Ok(None);
        }
        for list in catalog.views().filter(|view| view.is_erasure_list()) {
            let files = ErasureFile::list(&root, list, catalog).await?;
            self.files
                .extend(files.into_iter().map(|file| ListFile { list: Arc::clone(list), file }));
        }
        let entities = history::read_entities(&root).await?;
        self.parts.extend(entities.into_iter().filter(|entity| entity.part_of.is_some()));
        let mut successors = Vec::new();
        for name in root.join(SUCCESSORS).list().await? {
            let bytes = root.join(SUCCESSORS).join(&name).get().await?.unwrap_or_default();
            let folders: Vec<HistoryFolder> =
                serde_json::from_slice(&bytes).with_context(|| format!("{name} is damaged"))?;
            successors.extend(folders);
        }
        Ok(Some((root, successors)))
    }

    /// The folders from which the erasures are taken.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.roots.iter().map(ObjectLocation::url)
    }

    /// Gives the entities of a backup the `part_of` that they got later, since that has erased rows too. Returns whether
    /// there was any.
    pub(super) fn add_owners(&self, registry: &mut Registry) -> bool {
        let mut has_changed = false;
        for part in &self.parts {
            let has_owner = part
                .part_of
                .as_ref()
                .is_some_and(|owner| registry.entity(part.project, owner.as_str()).is_some());
            if let Some(entity) = registry.entities.get_mut(&part.id)
                && has_owner
                && entity.part_of.is_none()
                && entity.has_name_and_keys_of(part)
            {
                Arc::make_mut(entity).part_of.clone_from(&part.part_of);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Tells later restores of the old cluster's backups where the restored cluster keeps its erasures.
    pub async fn record_successor(&self, gateways: &GatewayClient) -> anyhow::Result<()> {
        if self.roots.is_empty() {
            return Ok(());
        }
        let request = v1::BackUpRegistryRequest::default();
        let cluster = gateways.back_up_registry(request, COMMAND_DEADLINE).await?;
        let registry = Registry::from_backup(std::str::from_utf8(&cluster.registry)?)?;
        let folders = list_folders(&registry, &cluster.cluster_id, &cluster.history_url);
        for root in &self.roots {
            let object = root.join(SUCCESSORS).join(&format!("{}.json", cluster.cluster_id));
            object.put(serde_json::to_vec(&folders)?.into()).await?;
        }
        Ok(())
    }
}

impl ListFile {
    /// Returns the entries as concatenated records, as a backup would have them.
    pub(super) async fn read_records(&self) -> anyhow::Result<Bytes> {
        let mut entries = self.file.read(BlockingExecutor::Threads).await?;
        entries.sort_unstable();
        let latest: BTreeMap<_, _> = entries.into_iter().collect();
        let mut records = Vec::new();
        for (digest, erasure) in latest {
            // The primary sets the origin, together with the write time.
            let row = erasure.to_row(RegionId(0));
            let schema = self.list.newest_schema();
            let mut record = encode(&row, RecordKind::ImageAndDelta, digest.as_bytes(), schema)?;
            seal(&mut record.bytes, Position(0));
            records.extend(record.bytes);
        }
        Ok(records.into())
    }
}

/// The folders of a cluster's history. The registry does not know that of `atoll serve --single`, which is `own_url`.
fn list_folders(registry: &Registry, cluster: &str, own_url: &str) -> BTreeSet<HistoryFolder> {
    let regions = registry.regions.values().filter(|region| region.state.holds_data());
    let mut folders: BTreeSet<_> = regions
        .filter_map(|region| region.settings.objects.as_ref())
        .map(|objects| HistoryFolder {
            url: format!("{}/history/{cluster}", objects.url.trim_end_matches('/')),
            endpoint: objects.endpoint.clone(),
        })
        .collect();
    if folders.is_empty() && !own_url.is_empty() {
        folders.insert(HistoryFolder { url: own_url.to_owned(), endpoint: None });
    }
    folders
}
