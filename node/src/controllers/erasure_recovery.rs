//! Gives the erasure lists back the entries that a shard has lost.

use crate::node::Node;
use history::ErasureFile;
use proto::id::ShardId;
use registry::catalog::CatalogView;
use runtime::wait_for_next_period;
use shards::{backup::restore::RestoreWriter, erasure::ListEntries};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
            // A block must not come back ahead of its lift, because it would erase the key's new rows.
            let mut lost = ListEntries::default();
            for file in ErasureFile::list(root, list, &catalog).await? {
                lost = add_lost(&node, list, &file, shards.keys().copied().collect(), lost).await?;
            }
            lost.write(&writer, &catalog).await?;
        }
        history::store_move::check_not_moved(root).await?;
        statuses.record_restored_erasures(shards);
    }
}

/// Adds the entries of a file that these shards lack.
async fn add_lost(
    node: &Node,
    list: &Arc<CatalogView>,
    file: &ErasureFile,
    shards: BTreeSet<ShardId>,
    mut lost: ListEntries,
) -> anyhow::Result<ListEntries> {
    let archived = file.read(node.components.blocking).await?;
    let sharding = *node.global.catalog().sharding()?;
    let reader = node.reader.clone();
    let list = Arc::clone(list);
    let compare = move || {
        for (digest, erasure) in archived {
            let shard = sharding.shard_of_hash(digest.shard_hash(), list.entity.distribution);
            if !shards.contains(&shard) {
                continue;
            }
            let stored = reader.read_erasure(shard, list.row_set, digest)?;
            if stored.is_none_or(|stored| stored.erasure.through < erasure.through) {
                lost.add(list.row_set, digest, erasure);
            }
        }
        Ok(lost)
    };
    node.components.blocking.run(compare).await
}
