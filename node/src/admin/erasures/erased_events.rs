//! Keeps the replayed, loaded and restored events of erased keys out of a stream's chunks, if the
//! stream has a single view and an erasure leaves nothing of an event.
//!
//! A stream's shard cannot see the erasure lists, so the sender asks the primaries of the keys. An
//! erased event is stored without fields, which keeps offsets and the counts of loads intact. This
//! only protects the disks: the views and the history check the lists themselves.

use crate::{admin::history::FindErasures, node::Node};
use async_trait::async_trait;
use bytes::Bytes;
use datapath::write::{
    primaries::batch_outcome::merge_responses,
    stream::find_key,
    writer::{RowChange, ShardWriter, WriteBatch, WriteBatchOutcome, WriteContent, WriteRow},
};
use futures::future::join_all;
use proto::{
    cell_list::CellList,
    event_stream::{Chunk, StreamRowKey, StreamRowKind, read_cell},
    id::{FeatureId, NodeId, Position, RowSetId, ShardId},
    key::EntityKey,
    record::{RecordView, encode_cells, seal},
    row::CellValue,
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView};
use replication::write::WriteOutcome;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout_at};

/// Newer events are not checked, so live traffic pays nothing. If an erasure covers such an event,
/// both arrive at about the same time, and the event leaves the disks with the key's other data.
const MIN_AGE_MICROS: u64 = 60_000_000;
const MAX_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The view of such a stream, and one of its keys.
type ViewKey = (RowSetId, EntityKey);
/// The event time through which each key is erased, in microseconds since 1970.
type Erasures = BTreeMap<ViewKey, u64>;

/// Blanks the events of erased keys, and then writes through another writer.
pub struct BlankingWriter {
    node: Weak<Node>,
    inner: Arc<dyn ShardWriter>,
}

impl BlankingWriter {
    pub fn wrap(node: &Arc<Node>, inner: Arc<dyn ShardWriter>) -> Arc<dyn ShardWriter> {
        Arc::new(Self { node: Arc::downgrade(node), inner })
    }
}

#[async_trait]
impl ShardWriter for BlankingWriter {
    async fn write(&self, mut batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        if let Some(node) = self.node.upgrade()
            && !blank_batch(&node, &mut batch).await
            && is_restore(&batch)
        {
            // A restore sends its rows again. Other writes must not depend on the keys' shards.
            let outcomes = batch.parts.iter().map(|_| WriteOutcome::Unknown).collect();
            return merge_responses(node.region.id(), outcomes, |_| None);
        }
        self.inner.write(batch).await
    }
}

fn is_restore(batch: &WriteBatch) -> bool {
    let mut rows = batch.parts.iter().flat_map(|part| &part.rows);
    rows.any(|row| matches!(row.content.change(), Some(RowChange::Restore(_))))
}

/// Returns whether all keys could be checked.
async fn blank_batch(node: &Node, batch: &mut Arc<WriteBatch>) -> bool {
    let catalog = node.global.catalog();
    let now = node.clock().now();
    let mut unchecked = list_keys(batch, now.wall_micros.saturating_sub(MIN_AGE_MICROS), &catalog);
    if unchecked.is_empty() {
        return true;
    }
    let remaining = Duration::from_micros(batch.deadline.0.saturating_sub(now.monotonic_micros()));
    let end = Instant::now() + MAX_WAIT.min(remaining / 4);
    let mut erasures = Erasures::new();
    loop {
        for (key, through) in ask_primaries(node, &unchecked, &catalog, end).await {
            unchecked.remove(&key);
            erasures.extend(through.map(|through| (key, through)));
        }
        if unchecked.is_empty() || Instant::now() + RETRY_PAUSE >= end {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    if !erasures.is_empty() {
        for row in Arc::make_mut(batch).parts.iter_mut().flat_map(|part| &mut part.rows) {
            blank_row(row, &erasures, &catalog);
        }
    }
    unchecked.is_empty()
}

/// The keys of all restored events, and of the other events before a time.
fn list_keys(batch: &WriteBatch, before_micros: u64, catalog: &Catalog) -> BTreeSet<ViewKey> {
    let mut keys = BTreeSet::new();
    for part in &batch.parts {
        for rows in part.rows.chunk_by(|row, next| row.row_set == next.row_set) {
            let Some(view) = find_view(rows[0].row_set, catalog) else { continue };
            for row in rows {
                if let Some(event) = row.content.as_event()
                    && row.event_time.is_some_and(|time| time.micros() < before_micros)
                {
                    keys.extend(key_of(view, &event.fields));
                } else if let Some((_, chunk)) = decode_restored_chunk(row, catalog) {
                    let events = chunk.events.iter();
                    keys.extend(events.filter_map(|event| key_of(view, &event.fields)));
                }
            }
        }
    }
    keys
}

/// Leaves out the keys whose primary has not answered by `end`.
async fn ask_primaries(
    node: &Node,
    keys: &BTreeSet<ViewKey>,
    catalog: &Catalog,
    end: Instant,
) -> Vec<(ViewKey, Option<u64>)> {
    let placement = node.region.placement();
    let mut groups = BTreeMap::<(NodeId, RowSetId), Vec<(ShardId, Vec<u8>)>>::new();
    for (view, key) in keys {
        if let Some(shard) = find_shard(*view, key, catalog)
            && let Some(config) = placement.shards.get(&shard)
        {
            let group = groups.entry((config.primary.node, *view)).or_default();
            group.push((shard, key.as_bytes().to_vec()));
        }
    }
    let calls = groups.into_iter().map(|((primary, view), keys)| async move {
        let request = FindErasures { view, keys: keys.clone() };
        let call = node.fetch_erasures(primary, request, MAX_WAIT);
        let times = timeout_at(end, call).await.ok()?.ok()?;
        let keys = keys.iter().map(|(_, key)| (view, EntityKey::from_canonical(key)));
        Some(keys.zip(times).collect::<Vec<_>>())
    });
    join_all(calls).await.into_iter().flatten().flatten().collect()
}

fn find_shard(view: RowSetId, key: &EntityKey, catalog: &Catalog) -> Option<ShardId> {
    let entity = &catalog.view(view)?.entity;
    let shard_key = entity.shard_key(key.as_bytes());
    Some(catalog.sharding().ok()?.shard_of(entity.project, &shard_key, entity.distribution))
}

fn find_view(stream: RowSetId, catalog: &Catalog) -> Option<&CatalogView> {
    Some(catalog.view_with_whole_events(catalog.view(stream)?.definition.id)?)
}

fn key_of(view: &CatalogView, fields: &CellList) -> Option<ViewKey> {
    Some((view.row_set, find_key(view, fields).ok()??))
}

fn blank_row(row: &mut WriteRow, erasures: &Erasures, catalog: &Catalog) {
    let Some(view) = find_view(row.row_set, catalog) else { return };
    let is_erased = |fields: &CellList, time: EventTime| {
        let through = key_of(view, fields).and_then(|key| erasures.get(&key).copied());
        through >= Some(time.micros())
    };
    if let WriteContent::Event(event) = &mut row.content {
        event.is_erased = row.event_time.is_some_and(|time| is_erased(&event.fields, time));
    } else if let Some(record) = blank_restored_chunk(row, catalog, is_erased) {
        row.content = RowChange::Restore(record).into();
    }
}

/// Returns the new record, or `None` if the row is not a chunk from a backup.
fn blank_restored_chunk(
    row: &WriteRow,
    catalog: &Catalog,
    is_erased: impl Fn(&CellList, EventTime) -> bool,
) -> Option<Bytes> {
    let (record, mut chunk) = decode_restored_chunk(row, catalog)?;
    for event in &mut chunk.events {
        if is_erased(&event.fields, event.time) {
            event.fields = CellList::default();
        }
    }
    let cells = CellList::from_iter([(FeatureId(0), CellValue::Value(chunk.encode().into()))]);
    let schema = catalog.view(row.row_set)?.schema(row.schema)?;
    let mut blanked =
        encode_cells(&cells, record.version(), record.kind(), record.key(), schema).ok()?;
    seal(&mut blanked.bytes, Position(0));
    Some(blanked.bytes.into())
}

fn decode_restored_chunk<'a>(
    row: &'a WriteRow,
    catalog: &'a Catalog,
) -> Option<(RecordView<'a>, Chunk)> {
    let RowChange::Restore(bytes) = row.content.change()? else { return None };
    let record = RecordView::parse(bytes).ok().filter(is_chunk)?;
    let schema = catalog.view(row.row_set)?.schema(row.schema)?;
    let cell = read_cell(&record, schema).ok()??;
    Some((record, Chunk::decode(&bytes.slice_ref(cell)).ok()?))
}

/// Whether a record of a stream contains events.
pub(super) fn is_chunk(record: &RecordView<'_>) -> bool {
    !record.kind().is_tombstone()
        && StreamRowKey::decode(record.key())
            .is_ok_and(|key| matches!(key.kind, StreamRowKind::Chunk { .. }))
}
