//! Removes the stored rows and tombstones that the erasure lists cover, in the shards that this node leads.
//!
//! Once a shard's log has an entry of a list, nothing that the entry covers is appended any more. So one pass
//! over the rows is enough for each entry. A new primary does not know how far its predecessor got, and
//! begins with the whole list. Each region does this for itself, and nothing of it is shipped.

use super::find_erasure;
use crate::{
    local_reads::LocalShardReader,
    region_link::{RegionLinkEvent, RowErasureCommand},
    shard::{
        LogThreadEvent,
        prepare::{CurrentRows, IndexedRowKey},
        write_preparer::{CommittedRows, DiskAccess},
    },
};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use datapath::routing::region_view::RegionView;
use parking_lot::Mutex;
use proto::{
    backoff::Backoff,
    id::{Epoch, Incarnation, Position, RowSetId, ShardId},
    key::KeyHash,
    record::RecordView,
};
use registry::catalog::Catalog;
use runtime::{BlockingExecutor, wait_for_next_period, workers::record_error};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::{RowSetScan, Store};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{Instant, sleep},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The log thread removes the rows of one page at a time, and writes wait meanwhile.
const PAGE_BYTES: usize = 64 << 10;
/// The entries of the lists whose rows are looked for at once.
const MAX_ENTRIES_PER_PASS: usize = 1 << 18;
/// A removal is checked after a pause that begins with this one and doubles, for about five seconds in all.
const FIRST_COMMIT_PAUSE: Duration = Duration::from_millis(5);
const MAX_REMOVAL_ATTEMPTS: u32 = 10;
/// The eraser rests as long as it has worked, up to this limit, so that frequent erasures share their scans.
const MAX_REST: Duration = Duration::from_secs(5);

/// The hashes of erased keys, by their lists.
type ErasedHashes = BTreeMap<RowSetId, BTreeSet<KeyHash>>;

pub struct Eraser {
    reader: LocalShardReader,
    region: RegionView,
    log_thread: mpsc::Sender<LogThreadEvent>,
    blocking: BlockingExecutor,
    /// For each shard, the log position up to which all entries of the lists have been carried out.
    progress: Mutex<BTreeMap<ShardId, (Term, Position)>>,
    has_waiter: Notify,
}

/// What the progress in a shard depends on. If any of it changes, the eraser begins again.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    incarnation: Incarnation,
    epoch: Epoch,
    /// The lists of entities with `part_of`, each with the list of its owner.
    owners: Vec<(RowSetId, RowSetId)>,
}

impl Eraser {
    pub fn new(
        reader: LocalShardReader,
        region: RegionView,
        log_thread: mpsc::Sender<LogThreadEvent>,
        blocking: BlockingExecutor,
    ) -> Self {
        let progress = Mutex::default();
        Self { reader, region, log_thread, blocking, progress, has_waiter: Notify::new() }
    }

    /// Whether this node leads a shard, and has removed all that the entry at a position covers. If it has not,
    /// the eraser begins at once, because somebody waits.
    pub fn has_carried_out(&self, shard: ShardId, entry: Position) -> bool {
        let Some(term) = self.term_of(shard, &self.reader.catalog()) else {
            return false;
        };
        let is_done = self.done_through(shard, &term) >= Some(entry);
        if !is_done {
            self.has_waiter.notify_one();
        }
        is_done
    }

    pub async fn run(self: Arc<Self>) -> anyhow::Result<()> {
        loop {
            let started = Instant::now();
            for shard in self.region.placement().shards.keys() {
                // One shard must not delay the erasures in the others.
                if let Err(error) = self.erase_in(*shard).await {
                    record_error(error.context(format!("remove the erased rows of shard {shard}")));
                }
            }
            if started.elapsed() > FIRST_COMMIT_PAUSE {
                sleep(started.elapsed().min(MAX_REST)).await;
            }
            tokio::select! {
                biased;
                () = self.has_waiter.notified() => {}
                () = wait_for_next_period(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Returns `None` unless this node leads the shard.
    fn term_of(&self, shard: ShardId, catalog: &Catalog) -> Option<Term> {
        let placement = self.region.placement();
        let config = placement.shards.get(&shard)?;
        let lists = catalog.registry().erasure_lists.values();
        (config.primary.node == self.region.node_id()).then(|| Term {
            incarnation: config.incarnation,
            epoch: config.epoch,
            owners: lists.filter_map(|list| Some((list.row_set(), list.owner?))).collect(),
        })
    }

    fn done_through(&self, shard: ShardId, term: &Term) -> Option<Position> {
        let progress = self.progress.lock();
        progress.get(&shard).filter(|(known, _)| known == term).map(|(_, position)| *position)
    }

    async fn erase_in(&self, shard: ShardId) -> anyhow::Result<()> {
        let store = Arc::clone(self.reader.store());
        let catalog = self.reader.catalog();
        let Some((term, readable)) =
            self.term_of(shard, &catalog).zip(self.reader.begin_read(shard))
        else {
            return Ok(());
        };
        let done = self.done_through(shard, &term);
        let has_work =
            store.may_have_erasures(shard) && done < Some(store.last_committed_erasure(shard));
        if !has_work || !store.is_loaded(shard) {
            return Ok(());
        }
        let lists = catalog.registry().erasure_lists.values().map(|list| list.row_set());
        let mut entries = store.scan_row_sets(shard, lists.collect())?;
        let through = entries.applied_position();
        // The log thread may have had newer definitions, and so rows that this pass would not look at.
        let is_known = |row_set| catalog.view(row_set).is_some() || catalog.was_removed(row_set);
        if !store.row_sets().into_iter().all(is_known) {
            return Ok(());
        }
        let rows = ShardRows { store, catalog, shard };
        loop {
            let read = move || (read_entries(&mut entries, done), entries);
            let (hashes, rest) = self.blocking.run(read).await;
            let hashes = hashes?;
            if hashes.is_empty() {
                break;
            }
            for scan in rows.scan_candidates(&hashes)? {
                self.remove_covered_rows(&rows, scan).await?;
            }
            entries = rest;
        }
        ensure!(readable.is_unchanged(), "the shard was replaced meanwhile");
        self.progress.lock().insert(shard, (term, through));
        Ok(())
    }

    async fn remove_covered_rows(
        &self,
        rows: &ShardRows,
        mut scan: RowSetScan,
    ) -> anyhow::Result<()> {
        loop {
            let reader = rows.clone();
            let read = move || (reader.find_covered(&mut scan), scan);
            let (covered, rest) = self.blocking.run(read).await;
            let covered = covered?;
            if covered.is_empty() {
                return Ok(());
            }
            self.remove(rows, covered).await?;
            scan = rest;
        }
    }

    /// Returns once the committed rows of these records have nothing that is erased.
    async fn remove(&self, rows: &ShardRows, records: Vec<Bytes>) -> anyhow::Result<()> {
        let records: Arc<[Bytes]> = records.into();
        let mut is_appended = false;
        let mut backoff = Backoff::without_limit(FIRST_COMMIT_PAUSE);
        for _ in 0..MAX_REMOVAL_ATTEMPTS {
            if !is_appended {
                let (reply, result) = oneshot::channel();
                let records = Arc::clone(&records);
                let command = RowErasureCommand { shard: rows.shard, records, reply };
                let event = LogThreadEvent::Link(RegionLinkEvent::EraseRows(command));
                self.log_thread.send(event).await.ok().context("the node is stopping")?;
                is_appended = result.await?.is_ok();
            }
            sleep(backoff.next_pause()).await;
            let reader = rows.clone();
            let records = Arc::clone(&records);
            if self.blocking.run(move || reader.are_removed(&records)).await? {
                return Ok(());
            }
        }
        bail!("the shard has not committed their removal yet")
    }
}

/// Reads the next entries that the log got after position `done`. The result is empty at the end.
fn read_entries(scan: &mut RowSetScan, done: Option<Position>) -> anyhow::Result<ErasedHashes> {
    let mut hashes = ErasedHashes::new();
    while hashes.values().map(BTreeSet::len).sum::<usize>() < MAX_ENTRIES_PER_PASS
        && let Some(page) = scan.next_records(PAGE_BYTES)?
    {
        for entry in RecordView::parse_all(&page) {
            let entry = entry?;
            if Some(entry.position()) > done {
                let hash = KeyHash::from_canonical(entry.key());
                hashes.entry(entry.row_set()).or_default().insert(hash);
            }
        }
    }
    Ok(hashes)
}

/// The committed rows of one shard.
#[derive(Clone)]
struct ShardRows {
    store: Arc<Store>,
    catalog: Arc<Catalog>,
    shard: ShardId,
}

impl ShardRows {
    /// Begins the scans that include all rows of these keys. The index finds a key's own rows by its hash, but
    /// the rows that are part of it can only be found by reading all rows of their views.
    fn scan_candidates(&self, erased: &ErasedHashes) -> anyhow::Result<Vec<RowSetScan>> {
        let mut by_hash = BTreeMap::<RowSetId, BTreeSet<RowSetId>>::new();
        let mut of_parts = BTreeSet::new();
        for view in self.catalog.views() {
            if view.local_list_of_owners().is_some_and(|owner| erased.contains_key(&owner)) {
                of_parts.insert(view.row_set);
                continue;
            }
            for list in view.lists_of_keys().filter(|list| erased.contains_key(list)) {
                by_hash.entry(list).or_default().insert(view.row_set);
            }
        }
        let mut scans = vec![self.store.scan_row_sets(self.shard, of_parts)?];
        for (list, row_sets) in by_hash {
            let scan = self.store.scan_row_sets(self.shard, row_sets)?;
            scans.push(scan.with_keys(erased[&list].clone()));
        }
        Ok(scans.into_iter().map(RowSetScan::with_tombstones).collect())
    }

    /// Returns about a page of the next records that contain something erased. The result is empty at the end.
    fn find_covered(&self, scan: &mut RowSetScan) -> anyhow::Result<Vec<Bytes>> {
        let rows = CommittedRows::new(&self.store, self.shard, DiskAccess::Allowed);
        let mut covered = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(page) = scan.next_records(PAGE_BYTES)?
        {
            for record in RecordView::parse_all(&page) {
                let record = record?;
                if self.is_covered(&record, &rows)? {
                    bytes += record.bytes().len();
                    covered.push(Bytes::copy_from_slice(record.bytes()));
                }
            }
        }
        Ok(covered)
    }

    fn is_covered(
        &self,
        record: &RecordView<'_>,
        rows: &CommittedRows<'_>,
    ) -> anyhow::Result<bool> {
        let view = self.catalog.view(record.row_set()).context("a row has an unknown view")?;
        let Some(erasure) = find_erasure(view, record.key(), &self.catalog, rows)? else {
            return Ok(false);
        };
        let schema = view.schema(record.schema_version()).context("a row has an unknown schema")?;
        let stored = record.to_row(schema)?;
        let mut remaining = stored.clone();
        remaining.drop_erased(erasure, schema);
        Ok(remaining != stored)
    }

    fn are_removed(&self, records: &[Bytes]) -> anyhow::Result<bool> {
        let rows = CommittedRows::new(&self.store, self.shard, DiskAccess::Allowed);
        for record in records {
            let record = RecordView::parse(record)?;
            if let Some(stored) =
                rows.read(IndexedRowKey::from_record(&record, record.index_hash()))?
                && self.is_covered(&RecordView::parse(&stored)?, &rows)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
