//! Blanks the events of erased keys before a stream stores them, so that neither its chunks nor the
//! views of other entities get the erased values.
//!
//! A stream's shard cannot see the erasure lists, so the sender asks the primaries of the keys. It
//! asks only about the keys in its [filter](super::key_filter), so live traffic pays little.

use super::FindListEntries;
use crate::node::Node;
use async_trait::async_trait;
use bytes::Bytes;
use datapath::write::{
    primaries::batch_outcome::merge_responses,
    writer::{
        Blanking, RowChange, ShardWriter, WriteBatch, WriteBatchOutcome, WriteContent, WriteRow,
    },
};
use expression::EventProgram;
use futures::future::join_all;
use parking_lot::RwLock;
use proto::{
    cell_list::CellList,
    erasure::{Erasure, KeyDigest},
    event_stream::{Chunk, KNOWN_TIME_FIELD, StreamRowKey, StreamRowKind, read_cell},
    id::{FeatureId, NodeId, Position, RowSetId},
    key::EntityKey,
    record::{RecordView, encode_cells, seal},
    row::CellValue,
    time::EventTime,
};
use registry::{Catalog, stream::ErasureRule};
use replication::write::WriteOutcome;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout_at};

/// The filter learns of a deletion only after a few seconds. So the older events of a stream that
/// takes deletions are checked in any case, because a replay may follow at once.
const MIN_AGE_MICROS: u64 = 60_000_000;
const MAX_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// An erasure list, and a key that it may contain.
type ListKey = (RowSetId, KeyDigest);
type Erasures = BTreeMap<ListKey, Erasure>;

/// Blanks the events of erased keys, and then writes through another writer.
pub struct BlankingWriter {
    node: Weak<Node>,
    inner: Arc<dyn ShardWriter>,
    rules: RwLock<Arc<Rules>>,
}

/// The erasure rules of all streams in one catalog.
#[derive(Default)]
struct Rules {
    catalog: Arc<Catalog>,
    streams: BTreeMap<RowSetId, StreamRules>,
}

struct StreamRules {
    rules: Vec<ErasureRule>,
    /// Set if expressions compute the key of a rule.
    program: Option<Arc<EventProgram>>,
    /// See [`Catalog::view_with_whole_events`].
    erases_whole_events: bool,
}

impl StreamRules {
    /// Returns the fields in which the rules find their keys.
    fn add_computed_keys<'a>(&self, fields: &'a CellList, time: EventTime) -> Cow<'a, CellList> {
        match &self.program {
            Some(program) => Cow::Owned(program.complete_events(&[(time, fields)]).swap_remove(0)),
            None => Cow::Borrowed(fields),
        }
    }
}

/// Whether a write may go on if the primary of a key does not answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    /// The key is hardly erased, and writes must not depend on its shard. If it is, the history
    /// blanks the event.
    Optional,
    Required,
}

impl BlankingWriter {
    pub fn wrap(node: &Arc<Node>, inner: Arc<dyn ShardWriter>) -> Arc<dyn ShardWriter> {
        Arc::new(Self { node: Arc::downgrade(node), inner, rules: RwLock::default() })
    }

    fn find_rules(&self, catalog: Arc<Catalog>) -> Arc<Rules> {
        let mut rules = Arc::clone(&self.rules.read());
        if !Arc::ptr_eq(&rules.catalog, &catalog) {
            rules = Arc::new(Rules::new(catalog));
            *self.rules.write() = Arc::clone(&rules);
        }
        rules
    }
}

#[async_trait]
impl ShardWriter for BlankingWriter {
    async fn write(&self, mut batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        if let Some(node) = self.node.upgrade()
            && !blank_batch(&node, &self.find_rules(node.global.catalog()), &mut batch).await
        {
            // The sender tries again.
            let outcomes = batch.parts.iter().map(|_| WriteOutcome::Unknown).collect();
            return merge_responses(node.region.id(), outcomes, |_| None);
        }
        self.inner.write(batch).await
    }
}

/// Returns whether all required checks were made.
async fn blank_batch(node: &Node, rules: &Rules, batch: &mut Arc<WriteBatch>) -> bool {
    let now = node.clock().now();
    let mut unchecked =
        rules.list_keys(batch, node, now.wall_micros.saturating_sub(MIN_AGE_MICROS));
    if unchecked.is_empty() {
        return true;
    }
    let remaining = Duration::from_micros(batch.deadline.0.saturating_sub(now.monotonic_micros()));
    let end = Instant::now() + MAX_WAIT.min(remaining / 4);
    let mut erasures = Erasures::new();
    loop {
        for (key, erasure) in ask_primaries(node, &unchecked, &rules.catalog, end).await {
            unchecked.remove(&key);
            erasures.extend(erasure.map(|erasure| (key, erasure)));
        }
        if unchecked.is_empty() || Instant::now() + RETRY_PAUSE >= end {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    if !erasures.is_empty() {
        for row in Arc::make_mut(batch).parts.iter_mut().flat_map(|part| &mut part.rows) {
            rules.blank_row(row, &erasures);
        }
    }
    unchecked.values().all(|check| *check == Check::Optional)
}

/// Leaves out the keys whose primary has not answered by `end`.
async fn ask_primaries(
    node: &Node,
    keys: &BTreeMap<ListKey, Check>,
    catalog: &Catalog,
    end: Instant,
) -> Vec<(ListKey, Option<Erasure>)> {
    let placement = node.region.placement();
    let mut groups = BTreeMap::<(NodeId, RowSetId), Vec<_>>::new();
    for (list, digest) in keys.keys() {
        if let Ok(sharding) = catalog.sharding()
            && let Some(view) = catalog.view(*list)
            && let shard = sharding.shard_of_hash(digest.shard_hash(), view.entity.distribution)
            && let Some(config) = placement.shards.get(&shard)
        {
            groups.entry((config.primary.node, *list)).or_default().push((shard, *digest));
        }
    }
    let calls = groups.into_iter().map(|((primary, list), keys)| async move {
        let mut answers: BTreeMap<_, _> =
            keys.iter().map(|(_, digest)| ((list, *digest), None)).collect();
        let call = fetch_erasures(node, primary, FindListEntries { list, keys });
        for (digest, erasure) in timeout_at(end, call).await.ok()?.ok()? {
            answers.insert((list, digest), Some(erasure));
        }
        Some(answers)
    });
    join_all(calls).await.into_iter().flatten().flatten().collect()
}

async fn fetch_erasures(
    node: &Node,
    primary: NodeId,
    request: FindListEntries,
) -> anyhow::Result<Vec<(KeyDigest, Erasure)>> {
    if primary != node.region.node_id() {
        let found = node.mesh.call(primary, &request, MAX_WAIT).await?;
        return Ok(found.into_iter().map(|key| (key.digest, key.entry.erasure)).collect());
    }
    let reader = node.reader.clone();
    let read = move || {
        let mut found = Vec::new();
        for (shard, digest) in request.keys {
            let entry = reader.read_erasure(shard, request.list, digest)?;
            found.extend(entry.map(|entry| (digest, entry.erasure)));
        }
        Ok(found)
    };
    node.components.blocking.run(read).await
}

impl Rules {
    fn new(catalog: Arc<Catalog>) -> Self {
        let mut streams = BTreeMap::new();
        for stream in catalog.views().filter(|view| view.is_stream()) {
            let mut rules = catalog.registry().erasure_rules(&stream.definition);
            // A view without keys would count a blanked event.
            rules.retain(|rule| !rule.key_fields.is_empty());
            let erases_whole_events =
                catalog.view_with_whole_events(stream.definition.id).is_some();
            // Nodes of the previous release can only drop all fields.
            if erases_whole_events || catalog.registry().has_safe_defaults() {
                let program = match stream.definition.events() {
                    Some(events) if rules.iter().any(ErasureRule::has_computed_key) => {
                        events.compile(&events.expressions()).expect("the planner has checked them")
                    }
                    Some(_) | None => None,
                };
                streams.insert(stream.row_set, StreamRules { rules, program, erases_whole_events });
            }
        }
        Self { catalog, streams }
    }

    /// The keys of a batch that may be erased.
    fn list_keys(
        &self,
        batch: &WriteBatch,
        node: &Node,
        old_before_micros: u64,
    ) -> BTreeMap<ListKey, Check> {
        let filter = &node.erased_keys;
        let is_ready = filter.is_ready_for(&self.catalog);
        let mut keys = BTreeMap::new();
        let mut add = |stream: &StreamRules, fields: &CellList, time, otherwise: Option<Check>| {
            if otherwise.is_none() && filter.is_empty() {
                return;
            }
            let fields = stream.add_computed_keys(fields, time);
            for rule in &stream.rules {
                let Some(key) = find_key(rule, &fields) else { continue };
                let is_suspect = filter.may_contain(rule.list.row_set(), key.hash());
                let check = if is_suspect { Some(Check::Required) } else { otherwise };
                if let Some(check) = check
                    && let Some(key) = self.to_list_key(rule, &key)
                {
                    keys.insert(key, check);
                }
            }
        };
        for part in &batch.parts {
            for rows in part.rows.chunk_by(|row, next| row.row_set == next.row_set) {
                let Some(stream) = self.streams.get(&rows[0].row_set) else { continue };
                for row in rows {
                    if let Some(event) = row.content.as_event() {
                        let is_old =
                            row.event_time.is_some_and(|time| time.micros() < old_before_micros);
                        let is_in_doubt = !is_ready || is_old && stream.erases_whole_events;
                        let time = row.event_time.unwrap_or_default();
                        add(stream, &event.fields, time, is_in_doubt.then_some(Check::Optional));
                    } else if let Some((_, chunk)) = decode_restored_chunk(row, &self.catalog) {
                        for event in &chunk.events {
                            add(stream, &event.fields, event.time, Some(Check::Required));
                        }
                    }
                }
            }
        }
        keys
    }

    fn to_list_key(&self, rule: &ErasureRule, key: &EntityKey) -> Option<ListKey> {
        let digest = rule.list.entity.digest(key.as_bytes(), self.catalog.sharding().ok()?);
        Some((rule.list.row_set(), digest))
    }

    /// Each rule sees the original keys, which another rule may blank too.
    fn find_blanking(
        &self,
        stream: &StreamRules,
        cells: &CellList,
        [event_time, accepted_at]: [EventTime; 2],
        erasures: &Erasures,
    ) -> Option<Blanking> {
        let time = event_time.min(accepted_at);
        let with_keys = stream.add_computed_keys(cells, event_time);
        let mut fields = BTreeSet::new();
        let mut is_blocked = false;
        let mut is_whole = false;
        for rule in &stream.rules {
            if let Some(key) =
                find_key(rule, &with_keys).and_then(|key| self.to_list_key(rule, &key))
                && let Some(erasure) =
                    erasures.get(&key).filter(|erasure| time <= erasure.refused_through())
            {
                fields.extend(&rule.blanked_fields);
                is_blocked |= erasure.blocks_writes();
                is_whole = cells
                    .iter()
                    .all(|(field, _)| field == KNOWN_TIME_FIELD || fields.contains(&field));
            }
        }
        if stream.erases_whole_events && is_whole && !is_blocked {
            return Some(Blanking::All);
        }
        if fields.is_empty() || !self.catalog.registry().has_safe_defaults() {
            return None;
        }
        Some(Blanking::Fields { fields, is_blocked })
    }

    fn blank_row(&self, row: &mut WriteRow, erasures: &Erasures) {
        let Some(stream) = self.streams.get(&row.row_set) else { return };
        let find = |fields: &CellList, times| self.find_blanking(stream, fields, times, erasures);
        if let WriteContent::Event(event) = &mut row.content {
            let blanking = row.event_time.and_then(|time| find(&event.fields, [time; 2]));
            event.blanking = blanking.map(Box::new);
        } else if let Some(record) = blank_restored_chunk(row, &self.catalog, find) {
            row.content = RowChange::Restore(record).into();
        }
    }
}

/// Returns `None` if a join key is null, or if the key is too long to be erased.
fn find_key(rule: &ErasureRule, fields: &CellList) -> Option<EntityKey> {
    let mut key = EntityKey::new();
    for (join_key, field) in rule.list.entity.keys.iter().zip(&rule.key_fields) {
        let (_, value) = fields.iter().find(|(id, _)| id == field)?;
        key.push_stored(join_key.ty, value?).ok()?;
    }
    Some(key)
}

/// Returns the new record, or `None` if the row is not a chunk from a backup.
fn blank_restored_chunk(
    row: &WriteRow,
    catalog: &Catalog,
    find_blanking: impl Fn(&CellList, [EventTime; 2]) -> Option<Blanking>,
) -> Option<Bytes> {
    let (record, mut chunk) = decode_restored_chunk(row, catalog)?;
    let accepted_at = EventTime::saturating(record.version().write_time.micros());
    for event in &mut chunk.events {
        if let Some(blanking) = find_blanking(&event.fields, [event.time, accepted_at]) {
            event.fields = blanking.apply(&event.fields);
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
