//! Reads what a restore needs from the history of the backup's cluster: the erasures that were made after the backup, and
//! the facts with which the new cluster copies the old tables.
//!
//! Erasures can also be in the histories of the clusters that have replaced the old one since. So a restore with
//! `--replaces-original` leaves the address of its new history in the old one.

use super::{last_events, open::Backup};
use anyhow::{bail, ensure};
use bytes::Bytes;
use client::{calls::COMMAND_DEADLINE, gateway_client::GatewayClient};
use history::{ErasureFile, RegionRecord, ViewRecord, store_move, successors};
use net::object_location::{ObjectLocation, split_scope};
use proto::{
    id::{Position, RegionId, ViewId},
    record::{RecordKind, encode, seal},
};
use registry::{
    Catalog, Registry,
    catalog::CatalogView,
    earlier_history::{EarlierHistory, EarlierRegion, EarlierView, HistoryFolder},
    region::Region,
    state::Entity,
};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;
use wire::v1;

/// Far more than the replacements of any cluster.
const MAX_HISTORIES: usize = 10_000;

/// How long the command waits for the copy of the old tables. The cluster serves meanwhile, and goes on without it.
const COPY_WAIT: Duration = Duration::from_mins(1);
const COPY_POLL_PAUSE: Duration = Duration::from_millis(200);

/// Says that the histories below one URL are now below another, such as in the replica of a lost bucket.
#[derive(Debug, Clone)]
pub struct MovedHistory {
    from: String,
    to: String,
}

impl FromStr for MovedHistory {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text.split('=').collect::<Vec<_>>()[..] {
            [from, to] if from.contains("://") && to.contains("://") => Ok(Self {
                from: from.trim_end_matches('/').to_owned(),
                to: to.trim_end_matches('/').to_owned(),
            }),
            _ => bail!(
                "give two URLs, such as s3://lost=s3://replica or file:///old/data=file:///mnt/data"
            ),
        }
    }
}

impl fmt::Display for MovedHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.from, self.to)
    }
}

impl MovedHistory {
    /// A replica is usually in another AWS region or Azure account, so it does not inherit the old one.
    fn find_new_folder(&self, folder: &HistoryFolder) -> Option<HistoryFolder> {
        let (from, old_scope) = split_scope(&self.from);
        let (to, new_scope) = split_scope(&self.to);
        let rest = folder.url.strip_prefix(&from)?;
        let is_below = rest.is_empty() || rest.starts_with('/');
        if !is_below || old_scope.is_some() && old_scope != folder.scope.as_deref() {
            return None;
        }
        let scope = new_scope.map(str::to_owned);
        Some(HistoryFolder { url: format!("{to}{rest}"), scope, ..folder.clone() })
    }

    /// Fails unless this leads to a history. A mistyped URL would otherwise lose the erasures.
    async fn check(&self, folders: &BTreeSet<HistoryFolder>) -> anyhow::Result<()> {
        let mut tried = BTreeSet::new();
        for folder in folders {
            if let Some(moved) = self.find_new_folder(folder) {
                if history::exists(&history::open_folder(&moved)?).await? {
                    return Ok(());
                }
                tried.insert(moved);
            }
        }
        ensure!(
            tried.is_empty(),
            "there is no history in {}; correct the new URL of --moved-history",
            join_urls(&tried)
        );

        bail!(
            "the old histories were in {}, and not below {}; correct the old URL of --moved-history",
            join_urls(folders),
            self.from
        )
    }
}

fn join_urls(folders: &BTreeSet<HistoryFolder>) -> String {
    let mut urls: Vec<_> = folders.iter().map(|folder| folder.url.as_str()).collect();
    urls.dedup();
    urls.join(", ")
}

/// If several of the moves concern a folder, the one with the longest old URL counts.
fn relocate(folder: HistoryFolder, moves: &[MovedHistory]) -> HistoryFolder {
    let candidates =
        moves.iter().filter_map(|moved| Some((moved.from.len(), moved.find_new_folder(&folder)?)));
    let longest = candidates.max();
    longest.map_or(folder, |(_, moved)| moved)
}

/// Follows the moves that the operator has named, and then those that the regions have made themselves. A folder that
/// cannot be read stays as it is, and the error is reported when its tables are needed.
async fn find_present_places(
    folders: impl IntoIterator<Item = HistoryFolder>,
    moves: &[MovedHistory],
) -> BTreeSet<HistoryFolder> {
    let mut places = BTreeSet::new();
    for folder in folders {
        let folder = relocate(folder, moves);
        places.insert(store_move::follow_moves(&folder).await.unwrap_or(folder));
    }
    places
}

#[derive(Default)]
pub struct OldHistory {
    /// The folders of the backup's own cluster that exist.
    roots: BTreeMap<String, ObjectLocation>,
    earlier: EarlierHistory,
    /// Whether the backup's cluster has archived its erasures.
    has_erasure_lists: bool,
    /// The newest record of each view in the backup's own cluster.
    views: BTreeMap<ViewId, ViewRecord>,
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

impl OldHistory {
    /// Fails if a history with later erasures is known to exist, and cannot be read.
    pub async fn find(backup: &Backup, moves: &[MovedHistory]) -> anyhow::Result<Self> {
        let old_urls: BTreeSet<_> = moves.iter().map(|moved| &moved.from).collect();
        ensure!(old_urls.len() == moves.len(), "name each old URL of --moved-history only once");
        let (_, mut registry) = backup.definitions().await?;
        // The cluster may have been upgraded after the backup. It then got the same lists as the restored one will.
        registry.add_erasure_lists(registry.next_ids.entity);
        let catalog = Catalog::from_registry(&registry, &Catalog::default());
        let manifest = &backup.manifest;
        let own = list_folders(&registry, &manifest.cluster.id, &manifest.history_url);
        let mut earlier = describe_backup(backup, &registry);
        let mut original_places = &own | &earlier.related;

        let own = find_present_places(own, moves).await;
        earlier.related =
            earlier.related.into_iter().map(|folder| relocate(folder, moves)).collect();
        let mut found = Self { earlier, ..Self::default() };
        let mut seen = own.clone();
        let mut unread: Vec<_> = own.iter().cloned().collect();
        while let Some(folder) = unread.pop() {
            ensure!(
                seen.len() <= MAX_HISTORIES,
                "delete old objects from {} in the history",
                successors::FOLDER
            );
            match found.read_folder(&folder, own.contains(&folder), &catalog).await {
                Ok(successors) => {
                    original_places.extend(successors.iter().cloned());
                    unread.extend(
                        find_present_places(successors, moves)
                            .await
                            .into_iter()
                            .filter(|next| seen.insert(next.clone())),
                    );
                }
                Err(error) => found
                    .warnings
                    .push(format!("the history in {} cannot be read: {error:#}", folder.url)),
            }
        }
        for moved in moves {
            moved.check(&original_places).await?;
        }
        found.check_erasures_were_found(&own, &registry)?;
        if found.roots.is_empty() {
            found.warnings.push(
                "the backup names no history, so erasures that were made after the backup are NOT \
                 restored; repeat them. Training sets begin at the restore, and for an aggregate \
                 view one window later"
                    .into(),
            );
        } else {
            found.check_successors_were_found(&(&seen - &own))?;
            found.warn_of_missing_parts(own);
            found.earlier.last_events = last_events::list(backup, &catalog).await?;
        }
        Ok(found)
    }

    /// Each region archives all erasures of its cluster, so one folder is enough, unless its region had stopped.
    fn check_erasures_were_found(
        &self,
        own: &BTreeSet<HistoryFolder>,
        registry: &Registry,
    ) -> anyhow::Result<()> {
        let was_running = |folder: &&HistoryFolder| {
            registry.regions[&folder.region].state.is_required_for_operations()
        };
        let named: BTreeSet<_> = own.iter().filter(was_running).cloned().collect();
        if named.is_empty()
            || named.iter().any(|folder| self.roots.contains_key(&folder.full_url()))
        {
            return Ok(());
        }
        let missing = format!("the old cluster's history is missing from {}", join_urls(&named));
        bail!(
            "{}; without it, the restore brings back the people who were erased after the backup; \
             give this command access to that store, name a copy of it with --moved-history, or add \
             --skip-old-history and repeat these erasures",
            self.warnings.first().unwrap_or(&missing)
        )
    }

    fn check_successors_were_found(
        &self,
        successors: &BTreeSet<HistoryFolder>,
    ) -> anyhow::Result<()> {
        fn cluster_of(folder: &HistoryFolder) -> Option<&str> {
            folder.url.rsplit('/').next()
        }
        let found: BTreeSet<_> = self.earlier.related.iter().map(cluster_of).collect();
        let missing: BTreeSet<_> = successors
            .iter()
            .filter(|folder| !found.contains(&cluster_of(folder)))
            .cloned()
            .collect();
        ensure!(
            missing.is_empty(),
            "a cluster that replaced the old one had its history in {}, which was not found; without \
             it, the restore brings back the people who were erased in that cluster; name a copy of \
             it with --moved-history, or delete its entry from the folder {} of the old history and \
             repeat these erasures",
            join_urls(&missing),
            successors::FOLDER
        );
        Ok(())
    }

    fn warn_of_missing_parts(&mut self, own: BTreeSet<HistoryFolder>) {
        if !self.has_erasure_lists {
            self.warnings.push(
                "the old cluster kept no list of erasures, so erasures that were made after the \
                 backup are NOT restored; repeat them"
                    .into(),
            );
        }
        for folder in own {
            let region = &self.earlier.regions[&folder.region];
            if region.folder.is_some()
                && region.complete_through_millis.is_none()
                && self.earlier.regions.len() == 1
            {
                self.warnings.push(
                    "the old cluster did not record where its history ends; if `atoll status` had reported that the \
                     history was behind, do not train on the examples between that time and the restore".into());
            }
            if region.folder.is_none() && !region.was_removed {
                self.warnings.push(format!("region {} has no history in {}, so the views that it held get a gap up to the restore", folder.region_name, folder.url));
                self.earlier.missing_urls.insert(folder.full_url());
                // If the folder returns, erasures must reach it.
                self.earlier.related.insert(folder);
            }
        }
    }

    /// Reads what one region has written, and returns the histories of the clusters that were restored from its own.
    async fn read_folder(
        &mut self,
        folder: &HistoryFolder,
        is_of_backup: bool,
        catalog: &Catalog,
    ) -> anyhow::Result<Vec<HistoryFolder>> {
        let root = history::open_folder(folder)?;
        store_move::check_not_moved(&root).await?;
        // Without its account, the URL of an Azure container may lead to another region's tables.
        let may_be_foreign = folder.url.starts_with("az:") && folder.scope.is_none();
        if !history::exists(&root).await?
            || may_be_foreign && !history::has_published(&root, folder.region).await?
        {
            return Ok(Vec::new());
        }
        // The old cluster may be running. The views are read later, so they have all switches up to this record.
        let record = RegionRecord::read(&root, folder.region).await?;
        if let Some(url) = record.as_ref().and_then(|record| record.other_store.as_ref())
            && !folder.url.starts_with(&format!("{}/history/", url.trim_end_matches('/')))
        {
            self.warnings.push(format!("region {} was moving its history, and may have left a second copy in {url}; if its cluster has stopped for good, delete that copy, because no erasure reaches it", folder.region_name));
        }
        let views = ViewRecord::read_all(&root, folder.region).await?;
        self.parts.extend(
            views
                .iter()
                .map(|view| Arc::clone(&view.entity))
                .filter(|entity| entity.part_of.is_some()),
        );
        // Regions can share their tables.
        let is_new = self.earlier.related.iter().all(|known| known.full_url() != folder.full_url());
        for list in catalog.views().filter(|view| is_new && view.is_erasure_list()) {
            let files = ErasureFile::list(&root, list, catalog).await?.into_iter();
            self.files.extend(files.map(|file| ListFile { list: Arc::clone(list), file }));
        }
        self.earlier.related.insert(folder.clone());
        if is_of_backup {
            self.roots.insert(folder.full_url(), root.clone());
            self.add_region(folder, record, views);
        }
        successors::list(&root).await
    }

    fn add_region(
        &mut self,
        folder: &HistoryFolder,
        record: Option<RegionRecord>,
        views: Vec<ViewRecord>,
    ) {
        let region_count = self.earlier.regions.len();
        let region =
            self.earlier.regions.get_mut(&folder.region).expect("the backup has named the folder");
        region.folder = Some(folder.clone());
        if let Some(record) = record {
            // The writes of a region that joined after the backup are not copied.
            let limit = if record.region_count > region_count {
                self.earlier.backup_began_millis
            } else {
                u64::MAX
            };
            region.complete_through_millis = Some(record.complete_through_millis.min(limit));
            region.was_copying = record.is_copying;
            region.stuck_tables = record.stuck_tables;
            self.has_erasure_lists |= record.has_erasure_lists;
        }
        for view in views {
            if self.views.get(&view.view.id).is_none_or(|known| known.revision < view.revision) {
                self.views.insert(view.view.id, view);
            }
        }
    }

    /// The folders from which the erasures and the tables are taken.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.roots.keys().map(String::as_str)
    }

    /// The time up to which the history of each old region has its erasures, in microseconds since 1970.
    pub fn complete_through_micros(&self) -> Option<i64> {
        let regions = self.earlier.regions.values().filter(|region| !region.was_removed);
        let millis = regions.filter_map(|region| region.complete_through_millis).min()?;
        Some(millis.cast_signed() * 1_000)
    }

    /// Adds what was found to the definitions of the backup. Returns false if there is no old history.
    pub(super) fn complete_definitions(&self, registry: &mut Registry) -> bool {
        if self.roots.is_empty() {
            return false;
        }
        let mut earlier = self.earlier.clone();
        // A view with a stream needs its own table only while that is being imported.
        let has_table = |view: &registry::state::View| {
            let stream = view.stream_id().and_then(|id| registry.stored_view(id)?.stream.as_ref());
            view.stream_id().is_none() || stream.is_some_and(registry::stream::Stream::is_importing)
        };
        for view in
            registry.views.values().filter(|view| view.history().is_some() && has_table(view))
        {
            let record = self.views.get(&view.id);
            let last = record.map_or(view, |record| &record.view);
            let began_millis = earlier.backup_began_millis;
            let later_settings = last
                .earlier_settings
                .iter()
                .filter(|settings| settings.until_millis > began_millis);
            let mut later_ttls =
                later_settings.clone().map(|settings| settings.ttl).chain([last.settings.ttl]);
            let described = EarlierView {
                had_other_ttl: later_ttls.any(|ttl| ttl != view.settings.ttl),
                other_defaults: later_settings
                    .flat_map(|settings| &settings.defaults)
                    .map(|(feature, _)| *feature)
                    .collect(),
                schema: view.schema,
                switches: record.map(|record| record.switches.clone()),
                was_turned_off: last.history().is_none(),
                generations: BTreeMap::new(),
            };
            earlier.views.insert(view.id, described);
        }
        registry.earlier_history = Some(Arc::new(earlier));
        self.add_owners(registry);
        true
    }

    /// Gives the entities of a backup the `part_of` that they got later, since that has erased rows too.
    fn add_owners(&self, registry: &mut Registry) {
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
                let entity = Arc::make_mut(entity);
                entity.part_of.clone_from(&part.part_of);
                entity.has_no_owner = false;
            }
        }
    }

    /// Says what becomes of the backup's streams if there is no old history.
    pub fn warn_of_streams(&self, registry: &Registry) -> Option<String> {
        let streams = registry.views.values().filter(|view| view.stream.is_some());
        let names: Vec<_> = streams.map(|stream| registry.describe_views_of(stream)).collect();
        (self.roots.is_empty() && !names.is_empty()).then(|| {
            format!(
                "{} will serve the backup's totals and count new events, but may lack the \
                 events since the backup began. Without the old history, a new view starts empty, \
                 and a build for a change or an erasure waits until the view's windows have passed \
                 the restore. To avoid that, load the earlier events with `atoll load`",
                names.join(", ")
            )
        })
    }

    /// Waits a while until the regions have copied the old tables. Returns a warning for each one that has not.
    pub async fn wait_for_copy(&self, gateways: &GatewayClient) -> Vec<String> {
        if self.roots.is_empty() {
            return Vec::new();
        }
        let started = Instant::now();
        loop {
            let regions = match gateways
                .history_status(v1::HistoryStatusRequest::default(), COMMAND_DEADLINE)
                .await
            {
                Ok(status) => status.regions,
                Err(error) => {
                    return vec![format!("the old history may not be copied yet: {error}")];
                }
            };
            if started.elapsed() > COPY_WAIT || !regions.iter().any(|region| region.is_copying) {
                let with_problems =
                    regions.iter().filter(|region| region.is_writing && !region.problem.is_empty());
                return with_problems
                    .map(|region| {
                        format!(
                            "region {}: {}; see `atoll history status`",
                            region.name, region.problem
                        )
                    })
                    .collect();
            }
            sleep(COPY_POLL_PAUSE).await;
        }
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
        for root in self.roots.values() {
            successors::add(root, &cluster.cluster_id, &folders).await?;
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

/// Returns what the backup itself says about the old history.
fn describe_backup(backup: &Backup, registry: &Registry) -> EarlierHistory {
    let describe_region = |region: &Region| EarlierRegion {
        successor: region.id,
        folder: None,
        was_removed: !region.state.holds_data(),
        complete_through_millis: None,
        was_copying: false,
        stuck_tables: BTreeMap::new(),
    };
    let previous = registry.earlier_history.as_deref();
    // Whatever replaces a copy must leave the copy's original alone too.
    let replaced = if registry.is_copy { None } else { previous };
    EarlierHistory {
        regions: registry
            .regions
            .iter()
            .map(|(id, region)| (*id, describe_region(region)))
            .collect(),
        related: replaced.map_or_default(|replaced| replaced.related.clone()),
        missing_urls: replaced.map_or_default(|replaced| replaced.missing_urls.clone()),
        backup_began_millis: backup.manifest.began_at_us / 1_000,
        previous_restore_millis: previous
            .and_then(|previous| previous.restored_at_millis)
            .unwrap_or(0),
        ..EarlierHistory::default()
    }
}

/// The folders of a cluster's history. The registry does not know that of `atoll serve --single`, which is `own_url`.
fn list_folders(registry: &Registry, cluster: &str, own_url: &str) -> BTreeSet<HistoryFolder> {
    let find_folder = |region: &Arc<Region>| {
        HistoryFolder::of_region(region, cluster).or_else(|| {
            (!own_url.is_empty()).then(|| HistoryFolder::new(region, own_url.to_owned()))
        })
    };
    registry.regions.values().filter_map(find_folder).collect()
}
