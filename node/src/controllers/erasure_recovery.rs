//! Adds the erasures to the lists that these lack: those from before an upgrade, and those that a shard has lost.

use crate::node::Node;
use anyhow::{Context, ensure};
use datapath::write::writer::BatchKind;
use history::ErasureFile;
use proto::{
    erasure::{Erasure, KeyDigest},
    id::{RowSetId, ShardId},
    limits::ROWS_PER_WRITE,
    record::RecordView,
};
use registry::{Catalog, RegistryRequest, catalog::CatalogView};
use runtime::wait_for_next_period;
use shards::{backup::restore::RestoreWriter, scans::BackupReader};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Entries = BTreeMap<KeyDigest, Erasure>;

/// After an upgrade from release 0.2.0, or the restore of one of its backups, the leader of the
/// global group reads all rows once, as a backup does, and copies the erasures that their tombstones
/// know. The leader of each region does the same for the deletions in aggregate views.
pub async fn inherit(
    node: Arc<Node>,
    reader: BackupReader,
    writer: RestoreWriter,
) -> anyhow::Result<()> {
    loop {
        wait_for_next_period(CHECK_INTERVAL).await;
        let catalog = node.global.catalog();
        let registry = catalog.registry();
        if registry.restore_progress.is_none() && node.regional.status().is_leader {
            inherit_deletions(&node, &reader, &writer, &catalog).await?;
        }
        let has_work = registry.entity_lists().any(|list| list.is_inheriting);
        if !has_work
            || registry.restore_progress.is_some()
            || !node.global.group().status().is_leader
        {
            continue;
        }
        let residencies: BTreeSet<_> = catalog
            .views()
            .filter(|view| view.may_have_unlisted_erasures() && !view.regions.is_empty())
            .map(|view| view.definition.residency)
            .collect();
        for residency in residencies {
            for shard in catalog.sharding()?.shard_ids() {
                let mut part = reader.open_part(shard, residency).await?;
                while let Some(page) = part.next_page().await? {
                    for (list, entries) in find_unlisted(&page, &catalog)? {
                        let list = catalog.view(list).context("a list is not in the catalog")?;
                        write_entries(&writer, list, entries).await?;
                    }
                }
            }
        }
        node.global.change("atoll", None, RegistryRequest::RecordInheritedErasures).await?;
        tracing::info!("the erasure lists have the erasures from before the upgrade");
    }
}

/// Copies this region's tombstones of the converted views into their deletion lists. Before the
/// conversion, a gateway that does not know the list yet could still add a tombstone without an entry.
async fn inherit_deletions(
    node: &Node,
    reader: &BackupReader,
    writer: &RestoreWriter,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    let registry = catalog.registry();
    let region = node.region.id();
    let is_due = |view: &&Arc<CatalogView>| {
        let definition = &view.definition;
        !view.deletion_lists.is_empty()
            && view.row_set == definition.id.first_generation()
            && (!definition.is_unconverted() || !registry.views.contains_key(&definition.id))
            && registry.regions_with_unlisted_deletions(definition).contains(&region)
    };
    let due: BTreeMap<_, _> =
        catalog.views().filter(is_due).map(|view| (view.row_set, view)).collect();
    if due.is_empty() {
        return Ok(());
    }
    let sharding = catalog.sharding()?;
    let residencies: BTreeSet<_> = due.values().map(|view| view.definition.residency).collect();
    for residency in residencies {
        for shard in sharding.shard_ids() {
            let mut part = reader.open_part(shard, residency).await?;
            ensure!(part.region == region, "shard {shard} cannot be read in this region now");
            while let Some(page) = part.next_page().await? {
                let mut lists = BTreeMap::<RowSetId, Entries>::new();
                for record in RecordView::parse_all(&page) {
                    let record = record?;
                    if let Some(view) = due.get(&record.row_set())
                        && let Some(deletion) = record.deletion().filter(|_| !record.is_removal())
                    {
                        // The view's totals record its own deletions, so the entry can judge them.
                        let erasure = Erasure { through: deletion.event_time, is_inherited: false };
                        let entries = lists.entry(view.deletion_lists[0]).or_default();
                        keep_latest(entries, view.entity.digest(record.key(), sharding), erasure);
                    }
                }
                for (list, entries) in lists {
                    let list = catalog.view(list).context("a list is not in the catalog")?;
                    write_entries(writer, list, entries).await?;
                }
            }
        }
    }
    let views = due.values().map(|view| view.definition.id).collect();
    let request = RegistryRequest::RecordInheritedDeletions { region, views };
    node.global.change("atoll", None, request).await?;
    Ok(())
}

fn find_unlisted(page: &[u8], catalog: &Catalog) -> anyhow::Result<BTreeMap<RowSetId, Entries>> {
    let mut lists = BTreeMap::<RowSetId, Entries>::new();
    for record in RecordView::parse_all(page) {
        let record = record?;
        if let Some(view) = catalog.view(record.row_set())
            && let Some(list) = &view.erasure_list
            && let Some(erasure) = catalog.unlisted_erasure(view, &record)
        {
            let digest = view.entity.digest(record.key(), catalog.sharding()?);
            keep_latest(lists.entry(list.row_set()).or_default(), digest, erasure);
        }
    }
    Ok(lists)
}

/// Runs on every node. For each shard that it leads and that has lost data, it compares the lists with their archived
/// tables. A new primary cannot know whether its predecessor has finished that, so it compares them again.
pub async fn restore_lost(node: Arc<Node>, writer: RestoreWriter) -> anyhow::Result<()> {
    let statuses = &node.shard_status_table;
    loop {
        wait_for_next_period(CHECK_INTERVAL).await;
        let mut shards = BTreeMap::new();
        for (shard, config) in &node.region.placement().shards {
            if config.primary.node == node.region.node_id()
                && statuses.may_have_lost_erasures(*shard, config.incarnation)
                && node.reader.begin_read(*shard).is_some()
            {
                shards.insert(*shard, config.incarnation);
            }
        }
        if shards.is_empty() {
            continue;
        }
        let Some(root) = &node.history.current().and_then(|history| history.root.clone().ok())
        else {
            statuses.record_restored_erasures(shards);
            continue;
        };
        let catalog = node.global.catalog();
        let lists: Vec<_> = catalog.views().filter(|view| view.is_erasure_list()).collect();
        for list in lists {
            for file in ErasureFile::list(root, list, &catalog).await? {
                let lost = find_lost(&node, list, &file, shards.keys().copied().collect()).await?;
                write_entries(&writer, list, lost).await?;
            }
        }
        history::store_move::check_not_moved(root).await?;
        statuses.record_restored_erasures(shards);
    }
}

/// Returns the entries of a file that these shards lack.
async fn find_lost(
    node: &Node,
    list: &Arc<CatalogView>,
    file: &ErasureFile,
    shards: BTreeSet<ShardId>,
) -> anyhow::Result<Entries> {
    let archived = file.read(node.components.blocking).await?;
    let sharding = *node.global.catalog().sharding()?;
    let reader = node.reader.clone();
    let list = Arc::clone(list);
    let compare = move || {
        let mut lost = Entries::new();
        for (digest, erasure) in archived {
            let shard = sharding.shard_of_hash(digest.shard_hash(), list.entity.distribution);
            if !shards.contains(&shard) {
                continue;
            }
            let stored = reader.read_erasure(shard, list.row_set, digest)?;
            if stored.is_none_or(|stored| stored.erasure.through < erasure.through) {
                keep_latest(&mut lost, digest, erasure);
            }
        }
        Ok(lost)
    };
    node.components.blocking.run(compare).await
}

fn keep_latest(entries: &mut Entries, digest: KeyDigest, erasure: Erasure) {
    let latest = entries.entry(digest).or_insert(erasure);
    *latest = erasure.max(*latest);
}

async fn write_entries(
    writer: &RestoreWriter,
    list: &CatalogView,
    entries: Entries,
) -> anyhow::Result<()> {
    let origin = writer.region.id();
    let rows: Vec<_> = entries
        .into_iter()
        .map(|(digest, erasure)| (digest.to_key(), erasure.to_row(origin)))
        .collect();
    for rows in rows.chunks(ROWS_PER_WRITE) {
        writer.write_cells(list, rows, BatchKind::Request).await?;
    }
    Ok(())
}
