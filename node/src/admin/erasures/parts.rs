//! Carries the erasures and lifts of an owner to its parts, if those are stored in other shards.
//!
//! A primary checks rows only against the entries in its own shard. So the primary of an owner's
//! entry copies it into the part's list in each shard, where it works like any other entry. This
//! also applies the earlier erasures when an entity gets `part_of`, and replaces lost copies.

use super::{ErasureHandler, FIRST_POLL_PAUSE, MAX_POLL_PAUSE};
use datapath::write::erase::ListEntries;
use parking_lot::Mutex;
use proto::{
    backoff::Backoff,
    erasure::{Erasure, KeyDigest},
    id::{Epoch, Position, RowSetId, ShardId},
    record::RecordView,
};
use registry::Catalog;
use runtime::{wait_for_next_period, workers::record_error};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One page has about 200 entries, each of which needs a copy in every shard.
const PAGE_BYTES: usize = 16 << 10;

/// How far the entries in the shards that this node leads have reached the parts.
#[derive(Default)]
pub struct PartProgress {
    done: Mutex<BTreeMap<ShardId, (Term, Position)>>,
    has_waiter: Notify,
}

/// What the progress in a shard depends on. If any of it changes, all copies are checked again.
#[derive(Clone, PartialEq, Eq)]
struct Term {
    epoch: Epoch,
    /// The sum for all shards, because a data loss in any of them can take copies.
    incarnations: u64,
    /// The lists of the parts, each with the list of its owner.
    owners: Vec<(RowSetId, RowSetId)>,
}

impl PartProgress {
    fn done_through(&self, shard: ShardId, term: &Term) -> Option<Position> {
        let done = self.done.lock();
        done.get(&shard).filter(|(known, _)| known == term).map(|(_, position)| *position)
    }
}

impl ErasureHandler {
    /// Whether all shards have carried out an entry of a shard that this node leads.
    pub(super) fn has_reached_parts(
        &self,
        list: RowSetId,
        shard: ShardId,
        entry: Position,
    ) -> bool {
        let catalog = self.node.global.catalog();
        if catalog.registry().lists_of_distant_parts(list).next().is_none() {
            return true;
        }
        let term = self.find_term(shard, &catalog);
        let is_done = term.is_some_and(|term| self.parts.done_through(shard, &term) >= Some(entry));
        if !is_done {
            self.parts.has_waiter.notify_one();
        }
        is_done
    }

    pub async fn copy_to_parts(self: Arc<Self>) -> anyhow::Result<()> {
        let mut backoff = Backoff::new(FIRST_POLL_PAUSE, MAX_POLL_PAUSE);
        loop {
            let mut is_done = true;
            let shards: Vec<_> = self.node.region.placement().shards.keys().copied().collect();
            for shard in shards {
                // One shard must not delay the erasures in the others.
                match self.copy_from(shard).await {
                    Ok(is_shard_done) => is_done &= is_shard_done,
                    Err(error) => record_error(
                        error.context(format!("copy the erasures of shard {shard} to their parts")),
                    ),
                }
            }
            if !is_done {
                sleep(backoff.next_pause()).await;
                continue;
            }
            backoff = Backoff::new(FIRST_POLL_PAUSE, MAX_POLL_PAUSE);
            tokio::select! {
                biased;
                () = self.parts.has_waiter.notified() => {}
                () = wait_for_next_period(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Returns `None` unless this node leads the shard, and some part is stored apart from its owner.
    fn find_term(&self, shard: ShardId, catalog: &Catalog) -> Option<Term> {
        let lists = catalog.registry().entity_lists();
        let owners: Vec<_> = lists
            .filter(|list| !list.distant_owner_keys.is_empty())
            .filter_map(|list| Some((list.row_set(), list.owner?)))
            .collect();
        let placement = self.node.region.placement();
        let config = placement.shards.get(&shard)?;
        if owners.is_empty() || config.primary.node != self.node.region.node_id() {
            return None;
        }
        let incarnations = placement.shards.values().map(|config| u64::from(config.incarnation.0));
        Some(Term { epoch: config.epoch, incarnations: incarnations.sum(), owners })
    }

    /// Writes the missing copies of a shard's new entries. Returns false while some copy has not
    /// been carried out.
    async fn copy_from(&self, shard: ShardId) -> anyhow::Result<bool> {
        let catalog = self.node.global.catalog();
        let store = &self.node.store;
        let Some(term) = self.find_term(shard, &catalog) else { return Ok(true) };
        let done = self.parts.done_through(shard, &term);
        let has_work = self.node.reader.begin_read(shard).is_some()
            && store.may_have_erasures(shard)
            && done < Some(store.last_committed_erasure(shard));
        if !has_work || !store.is_loaded(shard) {
            return Ok(true);
        }
        let mut scan =
            store.scan_row_sets(shard, term.owners.iter().map(|(_, owner)| *owner).collect())?;
        let through = scan.applied_position();
        let mut is_done = true;
        loop {
            let read = move || (scan.next_records(PAGE_BYTES), scan);
            let (page, rest) = self.node.components.blocking.run(read).await;
            scan = rest;
            let Some(page) = page? else { break };
            let new_copies = list_copies(&page, done, &catalog)?;
            for (list, copies) in new_copies {
                is_done &= self.write_missing(list, copies, &catalog).await?;
            }
        }
        if is_done {
            self.parts.done.lock().insert(shard, (term, through));
        }
        Ok(is_done)
    }

    /// Returns whether the list already had all these entries, and has carried them out.
    async fn write_missing(
        &self,
        list: RowSetId,
        mut copies: BTreeMap<KeyDigest, Erasure>,
        catalog: &Catalog,
    ) -> anyhow::Result<bool> {
        let entries = ListEntries { list, digests: copies.keys().copied().collect() };
        let mut is_done = true;
        for stored in self.find_entries(&entries, catalog).await? {
            if copies.get(&stored.digest).is_some_and(|copy| stored.entry.erasure >= *copy) {
                copies.remove(&stored.digest);
                is_done &= stored.is_unreadable;
            }
        }
        is_done &= copies.is_empty();
        self.write_entries(list, copies, catalog).await?;
        Ok(is_done)
    }

    pub(super) async fn write_entries(
        &self,
        list: RowSetId,
        entries: BTreeMap<KeyDigest, Erasure>,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let mut rows = shards::erasure::ListEntries::default();
        for (digest, erasure) in entries {
            rows.add(list, digest, erasure);
        }
        rows.write(&self.writer, catalog).await
    }
}

/// The copies that the parts need of those entries of a page that follow the position `done`.
fn list_copies(
    page: &[u8],
    done: Option<Position>,
    catalog: &Catalog,
) -> anyhow::Result<BTreeMap<RowSetId, BTreeMap<KeyDigest, Erasure>>> {
    let mut copies = shards::erasure::ListEntries::default();
    for record in RecordView::parse_all(page) {
        let record = record?;
        if Some(record.position()) > done
            && let Some(list) = catalog.view(record.row_set())
            && let Some(digest) = KeyDigest::from_bytes(record.key())
        {
            let erasure = Erasure::from_record(&record, list.newest_schema())?;
            copies.add_copies(list.row_set, digest, erasure, catalog);
        }
    }
    Ok(copies.into_lists())
}
