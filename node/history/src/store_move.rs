//! Moves a region's history to another object store, on the leader of the regional group.
//!
//! 1. The leader copies the data files, which never change, while the region goes on archiving.
//! 2. The regional group closes the old store: it refuses further batches and publications there.
//! 3. The leader copies everything else, and the registry switches to the new store.
//! 4. The old folder gets the address of the new one, and is emptied after the grace period for readers.
//!
//! Regions that share their tables move them together, as the module `shared` describes.
//!
//! Each step can be repeated by the next leader. A former leader that wakes up does no harm, because a copy never replaces
//! or deletes a commit, and a folder that was left is never used again.

mod shared;

use crate::{
    History,
    batch::MANIFESTS,
    data_file::FileName,
    delta::{DeltaTable, LOG_FOLDER},
    open_folder,
};
use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use metadata::registry_client::{RegistryClient, outcome_to_revision};
use net::object_location::ObjectLocation;
use proto::{format::ClusterFormat, id::ClusterId};
use raft::placement::archive::ArchiveCommand;
use registry::{
    RegistryRequest,
    earlier_history::HistoryFolder,
    region::{ObjectStoreConfig, Region},
    store_change::{StoreChange, StoreMove},
};
use runtime::wait_for_next_period;
use shards::scans::stored_snapshot;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;

/// The only object that stays in a folder which a region has left. It says where the history is now.
pub const FORWARDING_ADDRESS: &str = "moved-to.json";
/// Names the targets of cancelled moves, each in an object that is named after the time of the cancellation.
const CANCELLED_TARGETS: &str = "cancelled-moves";
/// No process is expected to wake up after it was frozen for this long.
const CANCELLED_TARGET_MILLIS: u64 = 30 * 24 * 3_600_000;
const MAX_FOLLOWED_ADDRESSES: usize = 100;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FLUSH_WAIT: Duration = Duration::from_secs(5);
const REQUESTS_IN_FLIGHT: usize = 16;
/// Nodes stop writing within moments after a store is closed, so a second pass normally finds nothing new.
const MAX_PASSES: usize = 10;

/// The size of each object, by its path below the root of a history.
type Listing = BTreeMap<String, u64>;

pub(crate) async fn run(history: &History, global: &RegistryClient) -> anyhow::Result<()> {
    loop {
        wait_for_next_period(CHECK_INTERVAL).await;
        if !history.regional.status().is_leader {
            continue;
        }
        let Some(store_move) = history.store_move() else {
            if let Some(scope) = find_unrecorded_scope(history).await? {
                propose(history, global, StoreChange::RecordScope(scope)).await?;
            }
            continue;
        };
        let lose_leadership = async {
            while history.regional.status().is_leader {
                wait_for_next_period(CHECK_INTERVAL).await;
            }
        };
        let next_step = tokio::select! {
            biased;
            () = lose_leadership => None,
            result = advance(history, &store_move) => result.with_context(|| store_move.describe())?,
        };
        if let Some(change) = next_step {
            tracing::info!(?change, "a step of the move of the history is complete");
            propose(history, global, change).await?;
        }
    }
}

async fn propose(
    history: &History,
    global: &RegistryClient,
    change: StoreChange,
) -> anyhow::Result<()> {
    let request = RegistryRequest::ChangeStore {
        region: history.region,
        store_epoch: history.store_epoch,
        change,
    };
    outcome_to_revision(global.propose("atoll", None, request).await?)?;
    Ok(())
}

/// Returns the AWS region or Azure account of the store, if only the environment of this region's
/// nodes names it. Other regions and restores need it too. It must have proved right first.
async fn find_unrecorded_scope(history: &History) -> anyhow::Result<Option<String>> {
    let Ok(root) = &history.root else {
        return Ok(None);
    };
    let is_unrecorded = history.own_region().is_some_and(|region| {
        region.settings.objects.as_ref().is_some_and(|store| store.scope.is_none())
    });
    if let Some(scope) = root.assumed_scope()
        && is_unrecorded
        && history.shards.catalog().registry().format >= ClusterFormat::SAFE_DEFAULTS
        && history.regional.latest().archive.published_through_millis > 0
        && crate::has_published(root, history.region).await?
    {
        return Ok(Some(scope.to_owned()));
    }
    Ok(None)
}

/// Does the work of the present state. Returns `None` if it is too early for that.
async fn advance(history: &History, store_move: &StoreMove) -> anyhow::Result<Option<StoreChange>> {
    match store_move {
        StoreMove::Copying { target } => {
            let copy = FolderCopy {
                source: history.root()?.clone(),
                target: history.open_root_in(Some(target))?,
                max_bytes: history.config.batch_bytes,
            };
            let Some(region) = history.own_region() else { return Ok(None) };
            let catalog = history.shards.catalog();
            if catalog.registry().list_sharers(&region).next().is_some() {
                let Some(movers) = catalog.registry().list_movers(&region) else { return Ok(None) };
                return shared::advance(history, &copy, movers).await;
            }
            copy_while_open(history, &copy).await?;
            close_and_complete(history, &copy).await?;
            Ok(Some(StoreChange::Switch))
        }
        StoreMove::Switched { at_millis, .. }
            if history.age_of(*at_millis) < history.config.grace_period() =>
        {
            Ok(None)
        }
        StoreMove::Switched { source, .. } => {
            check_tables_have_survived(&history.open_root_in(source.as_ref())?, history.root()?).await.context(
"they may be the only complete copy; put back what the new store lacks, or, to take care of them yourself, set the present store again with --accept-loss")?;
            empty_store(history, source.as_ref()).await?;
            empty_folder(&history.root()?.join(shared::NOTES)).await?;
            Ok(Some(StoreChange::EndMove))
        }
        StoreMove::Cancelled { target } => {
            empty_store(history, Some(target)).await?;
            let name = format!("{CANCELLED_TARGETS}/{}", history.now_millis());
            history.root()?.join(&name).put(serde_json::to_vec(target)?.into()).await?;
            Ok(Some(StoreChange::EndMove))
        }
    }
}

async fn copy_while_open(history: &History, copy: &FolderCopy) -> anyhow::Result<()> {
    ensure!(
        crate::exists(&copy.source).await?,
        "this node finds no history in {}",
        copy.source.url()
    );
    // This names the target in the region's record, so that a restore can tell of an unfinished copy.
    history.flush(u64::MAX, &[], FLUSH_WAIT).await?;
    copy.copy_data_files().await?;
    // The first pass may have taken hours, and the store should be closed only briefly.
    copy.copy_data_files().await
}

async fn close_and_complete(history: &History, copy: &FolderCopy) -> anyhow::Result<()> {
    history.propose(ArchiveCommand::CloseStore).await??;
    copy.complete().await
}

/// The publisher calls this before its first commit. So a reader that still uses the old folder either finds complete
/// tables there, or the forwarding address.
pub(crate) async fn prepare_publishing(history: &History) -> anyhow::Result<()> {
    // A publication after the switch shows that this was done. From then on, the old store may be gone.
    let margin_millis = 2 * history.shards.catalog().max_offset().as_millis() as u64;
    if let Some(StoreMove::Switched { source, at_millis }) = history.store_move()
        && history.regional.latest().archive.published_through_millis <= at_millis + margin_millis
    {
        leave_address(history, &history.open_root_in(source.as_ref())?).await.context("the old store needs the address of the new one; if it is gone, set the present store again with --accept-loss")?;
    }
    check_not_moved(history.root()?).await
}

async fn leave_address(history: &History, old_root: &ObjectLocation) -> anyhow::Result<()> {
    let region = history.own_region().context("the object store has changed again")?;
    let url = history.root()?.url().to_owned();
    let folder = HistoryFolder::of_region(&region, history.cluster)
        .unwrap_or_else(|| HistoryFolder::new(&region, url));
    Ok(old_root.join(FORWARDING_ADDRESS).put(serde_json::to_vec(&folder)?.into()).await?)
}

/// Fails if the new store has lost files since the switch.
async fn check_tables_have_survived(
    old_root: &ObjectLocation,
    new_root: &ObjectLocation,
) -> anyhow::Result<()> {
    // The manifests are deleted first. Without them, an earlier attempt has passed this check and damaged the old tables.
    if !crate::exists(old_root).await? {
        return Ok(());
    }
    let log_folder = format!("/{LOG_FOLDER}/");
    let objects = old_root.list().await?;
    let paths: BTreeSet<_> =
        objects.iter().filter_map(|path| Some(path.split_once(&log_folder)?.0)).collect();
    for path in paths {
        let old = DeltaTable::open(old_root.join(path)).await?;
        let new = DeltaTable::open(new_root.join(path)).await?;
        ensure!(
            new.continues(&old).await?,
            "the new store has lost the table {path}, or some of its commits"
        );
        new.check_files_exist().await?;
    }
    Ok(())
}

/// Deletes the region's tables and snapshots, which no erasure would reach any more.
async fn empty_store(history: &History, store: Option<&ObjectStoreConfig>) -> anyhow::Result<()> {
    let root = history.open_root_in(store)?;
    leave_address(history, &root).await?;
    check_not_moved(history.root()?)
        .await
        .context("the two stores seem to be the same, so nothing is deleted")?;
    empty_folder(&root.join(MANIFESTS)).await?;
    empty_folder(&root).await?;
    if let (Some(store), Some(region)) = (store, history.own_region()) {
        empty_folder(&stored_snapshot::region_folder(
            store,
            history.cluster,
            region.settings.name.as_str(),
        )?)
        .await?;
    }
    Ok(())
}

/// Empties the targets of cancelled moves again. A leader that was frozen during its copy can add
/// files when it wakes up, and no erasure would reach those.
pub(crate) async fn empty_cancelled_targets(
    root: &ObjectLocation,
    cluster: ClusterId,
    now_millis: u64,
) -> anyhow::Result<()> {
    let records = root.join(CANCELLED_TARGETS);
    let mut result = Ok(());
    for name in records.list().await? {
        let record = records.join(&name);
        // One deleted bucket must not keep the files in the others.
        result = result.and(empty_cancelled_target(&record, cluster).await);
        if name.parse().is_ok_and(|millis: u64| millis + CANCELLED_TARGET_MILLIS < now_millis) {
            record.delete().await?;
        }
    }
    result
}

async fn empty_cancelled_target(record: &ObjectLocation, cluster: ClusterId) -> anyhow::Result<()> {
    let Some(bytes) = record.get().await? else { return Ok(()) };
    let store: ObjectStoreConfig = serde_json::from_slice(&bytes)?;
    let target = crate::open_root(Some(&store), None, cluster)?;
    // Without its address, the folder may be in use again.
    if read_address(&target).await?.is_some() {
        empty_folder(&target).await?;
    }
    Ok(())
}

async fn empty_folder(folder: &ObjectLocation) -> anyhow::Result<()> {
    folder.delete_unfinished_uploads(&|name| name != FORWARDING_ADDRESS).await?;
    let mut names = folder.list().await?;
    names.retain(|name| name != FORWARDING_ADDRESS);
    let deletions =
        stream::iter(names).map(|name| async move { folder.join(&name).delete().await });
    Ok(deletions.buffer_unordered(REQUESTS_IN_FLIGHT).try_collect().await?)
}

async fn read_address(root: &ObjectLocation) -> anyhow::Result<Option<HistoryFolder>> {
    let location = root.join(FORWARDING_ADDRESS);
    let folder = location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    folder.with_context(|| format!("{} is damaged", location.url()))
}

/// Fails for a folder that its region has left, since its tables lack the newer writes.
pub async fn check_not_moved(root: &ObjectLocation) -> anyhow::Result<()> {
    match read_address(root).await? {
        Some(folder) => bail!("the history in {} has moved to {}", root.url(), folder.url),
        None => Ok(()),
    }
}

/// Returns where a history is now. A backup, for example, names the folder of its own time.
pub async fn follow_moves(folder: &HistoryFolder) -> anyhow::Result<HistoryFolder> {
    let mut present = folder.clone();
    for _ in 0..MAX_FOLLOWED_ADDRESSES {
        match read_address(&open_folder(&present)?).await? {
            Some(HistoryFolder { url, endpoint, scope, .. }) => {
                present = HistoryFolder { url, endpoint, scope, ..present }
            }
            None => return Ok(present),
        }
    }
    bail!("the files {FORWARDING_ADDRESS} that begin in {} lead in a circle", folder.url)
}

/// Opens the history of another cluster, wherever that cluster has moved it.
pub(crate) async fn open_present_folder(folder: &HistoryFolder) -> anyhow::Result<ObjectLocation> {
    open_folder(&follow_moves(folder).await?)
}

impl History {
    /// The unfinished move into or out of this store.
    pub fn store_move(&self) -> Option<StoreMove> {
        self.own_region()?.store_move.clone()
    }

    pub fn describe_move(&self) -> Option<String> {
        let region = self.own_region()?;
        Some(self.shards.catalog().registry().describe_move(&region, region.store_move.as_ref()?))
    }

    /// How long a deleted file can be restored, in this store or in one that the region has left.
    pub fn soft_delete(&self) -> Duration {
        let catalog = self.shards.catalog();
        let region = catalog.registry().regions.get(&self.region);
        region.map_or_default(|region| {
            region.soft_delete(self.configured_soft_delete, self.now_millis())
        })
    }

    /// Returns `None` once the region has a later store.
    fn own_region(&self) -> Option<Arc<Region>> {
        let catalog = self.shards.catalog();
        catalog
            .registry()
            .regions
            .get(&self.region)
            .filter(|region| region.store_epoch == self.store_epoch)
            .cloned()
    }

    fn open_root_in(&self, store: Option<&ObjectStoreConfig>) -> anyhow::Result<ObjectLocation> {
        crate::open_root(store, self.default_store.as_ref(), self.cluster)
    }

    pub(crate) async fn wait_until_closed(&self) {
        let mut placements = self.regional.watch();
        // The channel only closes when the node stops.
        let _ = placements
            .wait_for(|placement| placement.archive.first_open_store_epoch > self.store_epoch)
            .await;
    }
}

struct FolderCopy {
    source: ObjectLocation,
    target: ObjectLocation,
    /// The most bytes in memory at once, unless a single file is larger.
    max_bytes: usize,
}

impl FolderCopy {
    async fn copy_data_files(&self) -> anyhow::Result<()> {
        self.copy_missing(&self.source.list_with_sizes().await?, is_data_file).await
    }

    /// Copies until a pass has seen no change. The target then has the state of one moment, as after a crash. It may also
    /// have data files that were dropped meanwhile, which the next vacuum deletes.
    async fn complete(&self) -> anyhow::Result<()> {
        let mut listing = self.source.list_with_sizes().await?;
        for _ in 0..MAX_PASSES {
            self.copy_missing(&listing, is_data_file).await?;
            self.copy_missing(&listing, |path| !is_data_file(path)).await?;
            let latest = self.source.list_with_sizes().await?;
            if latest == listing {
                return Ok(());
            }
            listing = latest;
        }
        bail!("somebody keeps writing to {}", self.source.url())
    }

    async fn copy_missing(
        &self,
        listing: &Listing,
        is_selected: fn(&str) -> bool,
    ) -> anyhow::Result<()> {
        let present = self.target.list_with_sizes().await?;
        let mut missing = listing.clone();
        missing.retain(|path, size| is_selected(path) && present.get(path) != Some(size));
        // A former leader finds the address after the switch. In the target, it would lead in a circle.
        missing.remove(FORWARDING_ADDRESS);
        let max_bytes = u32::try_from(self.max_bytes).unwrap_or(u32::MAX);
        let memory = &Semaphore::new(max_bytes as usize);
        let copies = stream::iter(missing).map(|(path, size)| async move {
            let _bytes = memory.acquire_many(size.min(max_bytes.into()) as u32).await?;
            self.copy_object(&path).await
        });
        copies.buffer_unordered(REQUESTS_IN_FLIGHT).try_collect().await
    }

    async fn copy_object(&self, path: &str) -> anyhow::Result<()> {
        // A vacuum may have deleted the file since it was listed.
        let Some(bytes) = self.source.join(path).get().await? else {
            return Ok(());
        };
        let copy = self.target.join(path);
        if is_data_file(path) {
            copy.put(bytes).await?;
        } else {
            copy.put_if_absent(bytes).await?;
        }
        Ok(())
    }
}

/// Data files and manifests are written once, under a name that is never used again.
fn is_data_file(path: &str) -> bool {
    path.rsplit('/').next().and_then(FileName::parse).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;

    const DATA: &str = "gaps/part-1-5-0000000000000007.parquet";
    const COMMIT: &str = "gaps/_delta_log/00000000000000000000.json";

    async fn new_copy() -> FolderCopy {
        let store = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://");
        let copy =
            FolderCopy { source: store.join("old"), target: store.join("new"), max_bytes: 2 };
        copy.source.join(DATA).put("rows".into()).await.unwrap();
        copy.source.join(COMMIT).put("old commit".into()).await.unwrap();
        copy
    }

    #[tokio::test]
    async fn files_that_can_change_are_copied_only_at_the_end() {
        let copy = new_copy().await;
        copy.copy_data_files().await.unwrap();
        assert_eq!(copy.target.list().await.unwrap(), [DATA]);
        copy.complete().await.unwrap();
        assert_eq!(
            copy.target.list_with_sizes().await.unwrap(),
            copy.source.list_with_sizes().await.unwrap()
        );
    }

    #[tokio::test]
    async fn late_copy_is_deleted_from_the_target_of_a_cancelled_move() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let store = ObjectStoreConfig { url: url.clone(), endpoint: None, scope: None };
        let cluster = ClusterId(7);
        let target = crate::open_root(Some(&store), None, cluster).unwrap();
        let root = new_copy().await.source;
        let record = root.join(CANCELLED_TARGETS).join("5");
        record.put(serde_json::to_vec(&store).unwrap().into()).await.unwrap();
        target.join(DATA).put("rows".into()).await.unwrap();
        empty_cancelled_targets(&root, cluster, 6).await.unwrap();
        assert_eq!(target.list().await.unwrap(), [DATA], "the folder has not been left");

        let address = serde_json::json!({ "region": 1, "region_name": "eu", "url": url });
        target.join(FORWARDING_ADDRESS).put(address.to_string().into()).await.unwrap();
        empty_cancelled_targets(&root, cluster, 6 + CANCELLED_TARGET_MILLIS).await.unwrap();
        assert_eq!(target.list().await.unwrap(), [FORWARDING_ADDRESS]);
        assert_eq!(record.get().await.unwrap(), None);
    }

    #[tokio::test]
    async fn former_leader_does_not_replace_a_commit_in_the_new_store() {
        let copy = new_copy().await;
        copy.target.join(COMMIT).put("a later commit".into()).await.unwrap();
        copy.complete().await.unwrap();
        assert_eq!(copy.target.join(COMMIT).get().await.unwrap().unwrap(), "a later commit");
    }

    #[tokio::test]
    async fn former_leader_does_not_copy_the_forwarding_address() {
        let copy = new_copy().await;
        copy.source.join(FORWARDING_ADDRESS).put("the target".into()).await.unwrap();
        copy.complete().await.unwrap();
        assert_eq!(copy.target.list().await.unwrap(), [COMMIT, DATA]);
    }
}
