//! Applies erasures to the events of a stream. The event of an erased key stays, but it is
//! *blanked*: the entity's join keys, and the fields with `erase_with`, become null. In a private
//! stream, all fields do. The empty row keeps the counts of loads and the Kafka offsets intact.
//!
//! A stream's shard cannot see the erasure lists, which are in the shards of their keys. So the
//! archiver, the maintenance and builds all use the archived lists, and share one copy of them.

use crate::{
    ErasureFile, History,
    data_file::{FileName, FileTag, times},
    delta::list_current_log,
    maintenance::rows::try_read_key,
    run_in_background,
    stream_reader::field_columns::{FieldReader, FieldValues},
    table::{ERASED_ENTITY, STREAM_COLUMNS, stream_events, view_path},
};
use anyhow::{Context as _, ensure};
use arrow_array::{
    Array as _, BooleanArray, RecordBatch, TimestampMicrosecondArray, cast::AsArray as _,
};
use arrow_buffer::BooleanBuffer;
use arrow_select::nullif::nullif;
use hashbrown::HashTable;
use proto::{
    erasure::{Erasure, ErasureKind, KeyDigest},
    id::{FeatureId, RowSetId},
    key::{EntityKey, KeyHash},
    name::{EVENT_TIME, KNOWN_TIME, Name},
    time::EventTime,
    types::ScalarType,
};
use registry::{Catalog, catalog::CatalogView, stream::ErasureRule};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Mutex;

/// The most memory that a cached key takes, including the unused slots of its hash table.
const BYTES_PER_KEY: u64 = 100;
/// A view without keys would count a blanked event, so its deleted events get this event time. No
/// write may have that time, and no window contains it.
pub(crate) const DELETED_MICROS: i64 = 0;

/// The erasures that concern one stream.
#[derive(Clone, Default)]
pub struct StreamErasures {
    rules: Vec<Rule>,
    /// See [`FileTag::AppliedEntries`].
    pub entry_count: u64,
}

/// An [`ErasureRule`] with the names of its columns and its erased keys.
#[derive(Clone)]
struct Rule {
    list: RowSetId,
    label: String,
    key_columns: Vec<Name>,
    key_fields: Vec<(FeatureId, ScalarType)>,
    key_reader: Arc<FieldReader>,
    blanked_columns: Vec<Name>,
    listed: Arc<ErasedKeys>,
    /// From notices, and from the lists of other clusters.
    added: ErasedKeys,
}

/// The latest entry of each key.
#[derive(Clone, Default)]
struct ErasedKeys(HashTable<(KeyDigest, Erasure)>);

/// The archived erasure lists that this node has read, which all streams share. Evicting a key
/// would let its data through, so reading fails if the lists do not fit.
pub struct ErasureCache {
    lists: Mutex<BTreeMap<RowSetId, CachedList>>,
    max_keys: usize,
}

impl ErasureCache {
    pub fn new(max_bytes: u64) -> Self {
        Self { lists: Mutex::default(), max_keys: (max_bytes / BYTES_PER_KEY) as usize }
    }

    /// How many keys one list may have besides the others.
    fn count_room_for(&self, list: RowSetId, lists: &BTreeMap<RowSetId, CachedList>) -> usize {
        let others = lists.iter().filter(|(other, _)| **other != list);
        self.max_keys.saturating_sub(others.map(|(_, cached)| cached.keys.0.len()).sum())
    }
}

/// The keys that some archived lists block.
#[derive(Default)]
pub(crate) struct BlockedKeys(BTreeMap<RowSetId, Arc<ErasedKeys>>);

impl BlockedKeys {
    pub async fn read(
        history: &History,
        lists: BTreeSet<RowSetId>,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        let mut blocked = Self::default();
        for id in lists {
            if let Some(list) = catalog.view(id)
                && history.regional.latest().archive.tables.contains(&list.definition.id)
            {
                let mut cache = history.erasure_cache.lists.lock().await;
                let max_keys = history.erasure_cache.count_room_for(id, &cache);
                let cached = cache.entry(id).or_default();
                cached.update(history, list, catalog, Refresh::IfLogHasChanged, max_keys).await?;
                blocked.0.insert(id, Arc::clone(&cached.keys));
            }
        }
        Ok(blocked)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first step of a lift ends the block here, because the second may not be archived yet.
    pub fn contains(&self, list: RowSetId, key: &[u8]) -> bool {
        let erasure =
            self.0.get(&list).and_then(|keys| keys.find(key, KeyHash::from_canonical(key)));
        erasure.is_some_and(|erasure| erasure.kind == ErasureKind::Blocking)
    }
}

#[derive(Default)]
struct CachedList {
    keys: Arc<ErasedKeys>,
    /// The names of the files whose entries are in `keys`.
    files: BTreeSet<String>,
    /// The number of rows in this region's files.
    entry_count: u64,
    /// The files of the table's log when the list was last read completely.
    log: Vec<(String, u64)>,
}

/// When the table of a cached list is opened again, which can take a hundred requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refresh {
    Always,
    /// This overlooks the backlog of a stuck table.
    IfLogHasChanged,
}

impl StreamErasures {
    /// Reads the erasure lists as they are archived in this region's store now.
    pub async fn read(
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        Self::read_with(history, stream, catalog, Refresh::Always).await
    }

    pub(crate) async fn read_with(
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
        refresh: Refresh,
    ) -> anyhow::Result<Self> {
        let mut erasures = Self::without_entries(stream, catalog);
        let mut cache = history.erasure_cache.lists.lock().await;
        for rule in &mut erasures.rules {
            let list = catalog.view(rule.list).expect("the registry never drops an erasure list");
            // Most views never have a deletion, and their batches must not cost further requests.
            if refresh == Refresh::IfLogHasChanged
                && catalog.is_deletion_list(list)
                && !history.regional.latest().archive.tables.contains(&list.definition.id)
            {
                continue;
            }
            let max_keys = history.erasure_cache.count_room_for(rule.list, &cache);
            let cached = cache.entry(rule.list).or_default();
            cached.update(history, list, catalog, refresh, max_keys).await?;
            rule.listed = Arc::clone(&cached.keys);
            erasures.entry_count += cached.entry_count;
        }
        Ok(erasures)
    }

    pub(crate) fn without_entries(stream: &CatalogView, catalog: &Catalog) -> Self {
        let events = stream_events(stream);
        let expressions = events.expressions();
        let field_of = |id: &FeatureId| &events.fields[usize::from(id.0)];
        let name_of = |id: &FeatureId| field_of(id).name.clone();
        let to_rule = |rule: &ErasureRule| Rule {
            list: rule.list.row_set(),
            label: rule.label.clone(),
            key_columns: rule.key_fields.iter().map(name_of).collect(),
            key_fields: rule.key_fields.iter().map(|id| (*id, field_of(id).ty)).collect(),
            key_reader: Arc::new(FieldReader::new(
                events,
                rule.key_fields.iter().copied().collect(),
                &expressions,
            )),
            blanked_columns: rule.blanked_fields.iter().map(name_of).collect(),
            listed: Arc::default(),
            added: ErasedKeys::default(),
        };
        let rules = catalog.registry().erasure_rules(&stream.definition);
        Self { rules: rules.iter().map(to_rule).collect(), entry_count: 0 }
    }

    pub(crate) fn add_entries(&mut self, list: RowSetId, entries: &[(KeyDigest, Erasure)]) {
        for rule in self.rules.iter_mut().filter(|rule| rule.list == list) {
            rule.added.extend(entries);
        }
    }

    /// Adds the notices among some rows of the stream's table.
    pub(crate) fn add_notices(&mut self, batch: &RecordBatch) {
        let through = times(batch, EVENT_TIME).expect("the table of a stream has it");
        let fields = &batch.columns()[STREAM_COLUMNS.len()..];
        for rule in &mut self.rules {
            let Ok(columns) = rule.find_key_columns(batch) else { continue };
            for (row, entity) in batch[ERASED_ENTITY].as_string::<i32>().iter().enumerate() {
                // An entity that was removed may have had the same name and other keys.
                if entity == Some(rule.label.as_str())
                    && fields.iter().filter(|field| field.is_valid(row)).count() == columns.len()
                    && let Ok(key) = try_read_key(batch, columns.iter().copied(), row)
                {
                    let through = EventTime::saturating(through[row].cast_unsigned());
                    rule.added.insert(KeyDigest::new(key.as_bytes(), 0), Erasure::dated(through));
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rules_with_entries().next().is_none()
    }

    pub fn has_entries(&self, list: RowSetId) -> bool {
        self.rules_with_entries().any(|rule| rule.list == list)
    }

    /// The latest erasure of a canonical key of one of the stream's views, or of the key's owner.
    pub fn erased_through(&self, view: &CatalogView, key: &[u8]) -> Option<EventTime> {
        let find_rule = |list: RowSetId| self.rules_with_entries().find(|rule| rule.list == list);
        let own = view.lists_of_keys().filter_map(|list| find_rule(list)?.find(key)).max();
        let owner = view.list_of_owners().and_then(find_rule);
        let latest = own.max(owner.and_then(|rule| rule.find(view.owner_key(key).as_bytes())));
        latest.map(|erasure| erasure.through)
    }

    /// Blanks the events of erased keys. The batch may have only some of the table's columns, but
    /// it needs `event_time`, `_known_time`, and the key inputs of each rule that blanks one of its
    /// columns.
    pub fn blank(&self, batch: RecordBatch) -> anyhow::Result<RecordBatch> {
        Ok(self.blank_if_erased(&batch)?.unwrap_or(batch))
    }

    /// Like [`Self::blank`], but returns `None` if no event has an erased key.
    pub(crate) fn blank_if_erased(
        &self,
        batch: &RecordBatch,
    ) -> anyhow::Result<Option<RecordBatch>> {
        let mut blanked = None;
        for rule in self.rules_with_entries() {
            let indexes: Vec<_> =
                rule.blanked_columns.iter().filter_map(|name| find_column(batch, name)).collect();
            if indexes.is_empty() && !rule.key_columns.is_empty() {
                continue;
            }
            // Each rule sees the original keys, which another rule may blank too.
            let is_erased = rule.find_erased_rows(batch)?;
            if is_erased.true_count() > 0 {
                let columns = blanked.get_or_insert_with(|| batch.columns().to_vec());
                for index in indexes {
                    columns[index] = nullif(&columns[index], &is_erased)?;
                }
                if rule.key_columns.is_empty() {
                    let index = batch.schema_ref().index_of(EVENT_TIME)?;
                    columns[index] =
                        Arc::new(clear_times(columns[index].as_primitive(), &is_erased));
                }
            }
        }
        Ok(blanked.map(|columns| RecordBatch::try_new(batch.schema(), columns)).transpose()?)
    }

    fn rules_with_entries(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(|rule| !rule.listed.0.is_empty() || !rule.added.0.is_empty())
    }
}

fn clear_times(
    event_times: &TimestampMicrosecondArray,
    is_erased: &BooleanArray,
) -> TimestampMicrosecondArray {
    let rows = event_times.values().iter().zip(is_erased.values());
    let cleared = rows.map(|(time, is_erased)| if is_erased { DELETED_MICROS } else { *time });
    TimestampMicrosecondArray::from_iter_values(cleared)
        .with_data_type(event_times.data_type().clone())
}

fn find_column(batch: &RecordBatch, name: &Name) -> Option<usize> {
    Some(batch.schema_ref().column_with_name(name.as_str())?.0)
}

impl Rule {
    fn find(&self, key: &[u8]) -> Option<Erasure> {
        let hash = KeyHash::from_canonical(key);
        self.listed.find(key, hash).max(self.added.find(key, hash))
    }

    fn find_key_columns(&self, batch: &RecordBatch) -> anyhow::Result<Vec<usize>> {
        let find = |name: &Name| {
            find_column(batch, name).with_context(|| format!("erasures need the column {name}"))
        };
        self.key_columns.iter().map(find).collect()
    }

    fn find_erased_rows(&self, batch: &RecordBatch) -> anyhow::Result<BooleanArray> {
        for name in self.key_reader.list_columns() {
            ensure!(batch.column_by_name(&name).is_some(), "erasures need the column {name}");
        }
        let event_times = times(batch, EVENT_TIME).context("erasures need the event times")?;
        let known_times =
            batch.column_by_name(KNOWN_TIME).context("erasures need the known times")?;
        let known_times: &TimestampMicrosecondArray = known_times.as_primitive();
        let mut key = EntityKey::new();
        let mut is_erased = |fields: &FieldValues<'_>, row: usize| {
            // An event that was accepted before the erasure is covered, even if it is dated later.
            let mut micros = event_times[row];
            if known_times.is_valid(row) {
                micros = micros.min(known_times.value(row));
            }
            let time = EventTime::saturating(micros.cast_unsigned());
            fields.fill_key(&mut key, &self.key_fields, row)
                && (event_times[row] != DELETED_MICROS || !self.key_fields.is_empty())
                && self.find(key.as_bytes()).is_some_and(|erasure| erasure.covers(time))
        };
        let flags = self.key_reader.read(batch, |fields| {
            BooleanBuffer::collect_bool(batch.num_rows(), |row| is_erased(fields, row))
        });
        Ok(flags.into())
    }
}

impl ErasedKeys {
    fn extend(&mut self, entries: &[(KeyDigest, Erasure)]) {
        for (digest, erasure) in entries {
            self.insert(*digest, *erasure);
        }
    }

    fn extend_up_to(
        &mut self,
        entries: &[(KeyDigest, Erasure)],
        max_keys: usize,
    ) -> anyhow::Result<()> {
        for (digest, erasure) in entries {
            self.insert(*digest, *erasure);
            ensure!(
                self.0.len() <= max_keys,
                "this node has memory for only {max_keys} erased keys of the entity, so it cannot \
                 blank the events of streams, build their views or log lookups; raise `node.memory`"
            );
        }
        Ok(())
    }

    fn insert(&mut self, digest: KeyDigest, erasure: Erasure) {
        let entry = self.0.entry(
            digest.key_hash().0,
            |(other, _)| *other == digest,
            |(other, _)| other.key_hash().0,
        );
        let (_, latest) = entry.or_insert((digest, erasure)).into_mut();
        *latest = erasure.max(*latest);
    }

    /// A notice does not know the shard of its key, so one key can have two digests.
    fn find(&self, key: &[u8], hash: KeyHash) -> Option<Erasure> {
        self.0
            .iter_hash(hash.0)
            .filter(|(digest, _)| digest.key_hash() == hash && digest.is_digest_of(key))
            .map(|(_, erasure)| *erasure)
            .max()
    }
}

impl CachedList {
    /// Reads the files that are new. If the caller gives up, the next call continues from there.
    async fn update(
        &mut self,
        history: &History,
        list: &CatalogView,
        catalog: &Catalog,
        refresh: Refresh,
        max_keys: usize,
    ) -> anyhow::Result<()> {
        let root = history.root()?;
        let log = list_current_log(&root.join(&view_path(list, catalog))).await?;
        if refresh == Refresh::IfLogHasChanged && log == self.log {
            return Ok(());
        }
        let files = ErasureFile::list(root, list, catalog).await?;
        let mut entry_count = 0;
        for entries in &files {
            let path = &entries.file.path;
            if !self.files.contains(path) {
                self.add(history, entries.read(history.blocking).await?, max_keys).await?;
                self.files.insert(path.clone());
            }
            if FileName::parse(path).is_some_and(|name| name.region == history.region) {
                entry_count += FileTag::Rows.get(&entries.file).unwrap_or(0);
            }
        }
        self.files = files.into_iter().map(|entries| entries.file.path).collect();
        self.entry_count = entry_count;
        self.log = log;
        Ok(())
    }

    /// Works on a copy, because builds may still be using the present keys.
    async fn add(
        &mut self,
        history: &History,
        entries: Vec<(KeyDigest, Erasure)>,
        max_keys: usize,
    ) -> anyhow::Result<()> {
        let mut keys = Arc::clone(&self.keys);
        let extend = move || {
            Arc::make_mut(&mut keys).extend_up_to(&entries, max_keys)?;
            Ok(keys)
        };
        self.keys = run_in_background(history.blocking, extend).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{delta::json_arrow, table::TableDefinition, testing::stream_catalog};
    use serde_json::{Value, json};

    #[test]
    fn limit_of_the_cache_counts_a_repeated_key_once() {
        let erasure = Erasure::dated(EventTime::saturating(5));
        let entries =
            ["ada", "bo", "ada", "cy"].map(|key| (KeyDigest::new(key.as_bytes(), 0), erasure));
        let mut keys = ErasedKeys::default();
        keys.extend_up_to(&entries[..3], 2).unwrap();
        assert!(keys.extend_up_to(&entries, 2).unwrap_err().to_string().contains("node.memory"));
    }

    #[test]
    fn deleted_event_of_a_view_without_keys_leaves_all_windows() {
        let catalog = registry::testing::catalog_in_format(
            proto::format::ClusterFormat::EVENT_STREAMS,
            &["eu"],
            "project: lab
views:
  - name: traffic
    events: { fields: [{ name: page, type: int64 }] }
    features: [{ name: visits, aggregate: count, window: 1h }]",
        );
        let stream = catalog.streams().next().unwrap();
        let schema = TableDefinition::for_view(stream, &catalog).schema;
        let mut erasures = StreamErasures::without_entries(stream, &catalog);
        let list = catalog.registry().deletion_list(&stream.definition).unwrap().row_set();
        let erasure = Erasure::dated(EventTime::saturating(5));
        erasures.add_entries(list, &[(KeyDigest::new(&[], 0), erasure)]);

        let mut events = [5, 6].map(|time| json!({ "event_time": time, "page": 7 }));
        let blanked = erasures.blank(json_arrow::to_batch(&schema, &events).unwrap()).unwrap();
        events[0] = json!({ "event_time": 0 });
        assert_eq!(json_arrow::to_rows(&blanked), events);
        assert!(erasures.blank_if_erased(&blanked).unwrap().is_none());
    }

    #[test]
    fn event_is_blanked_if_it_is_dated_or_accepted_until_the_erasure() {
        let catalog = stream_catalog();
        let stream = catalog.streams().next().unwrap();
        let schema = TableDefinition::for_view(stream, &catalog).schema;
        let mut erasures = StreamErasures::without_entries(stream, &catalog);
        let notice = json!({ "event_time": 5, "_erased_entity": "user", "user_id": "ada" });
        erasures.add_notices(&json_arrow::to_batch(&schema, &[notice]).unwrap());

        let events = [(5, 9), (9, 5), (6, 6)].map(
            |(time, known)| json!({ "event_time": time, "_known_time": known, "user_id": "ada" }),
        );
        let blanked = erasures.blank(json_arrow::to_batch(&schema, &events).unwrap()).unwrap();
        assert_eq!([0, 1, 2].map(|row| blanked["user_id"].is_null(row)), [true, true, false]);
    }

    #[test]
    fn events_of_a_blocked_key_are_blanked_at_any_time_until_the_lift() {
        let catalog = stream_catalog();
        let stream = catalog.streams().next().unwrap();
        let schema = TableDefinition::for_view(stream, &catalog).schema;
        let mut erasures = StreamErasures::without_entries(stream, &catalog);
        let list = erasures.rules.iter().find(|rule| rule.label == "user").unwrap().list;
        let mut key = EntityKey::new();
        key.push_string("ada").unwrap();
        let digest = KeyDigest::new(key.as_bytes(), 0);
        let kind = ErasureKind::Blocking;
        let block = Erasure { through: EventTime::saturating(5), kind };
        let lift = block.lift(EventTime::saturating(20)).unwrap();
        let events = [20, 21].map(|time| json!({ "event_time": time, "user_id": "ada" }));
        let events = json_arrow::to_batch(&schema, &events).unwrap();
        // The files of a list can be read in any order.
        for (entry, blanked) in [(block, 2), (lift, 1), (block, 1)] {
            erasures.add_entries(list, &[(digest, entry)]);
            assert_eq!(erasures.blank(events.clone()).unwrap()["user_id"].null_count(), blanked);
        }
    }

    #[test]
    fn event_of_an_erased_key_loses_only_the_key_and_its_fields_up_to_the_erasure() {
        let catalog = stream_catalog();
        let stream = catalog.streams().next().unwrap();
        let schema = TableDefinition::for_view(stream, &catalog).schema;
        let to_batch = |rows: &[Value]| json_arrow::to_batch(&schema, rows).unwrap();
        let mut erasures = StreamErasures::without_entries(stream, &catalog);
        assert!(erasures.is_empty());
        let notice = json!({ "event_time": 5, "_erased_entity": "user", "user_id": "ada" });
        erasures.add_notices(&to_batch(&[notice]));

        let event = |time: i64, user: &str| json!({ "event_time": time, "user_id": user, "device": "phone", "page": 7 });
        let mut events =
            [event(5, "ada"), event(6, "ada"), event(5, "bo"), event(5, &"x".repeat(2_000))];
        let blanked = erasures.blank(to_batch(&events)).unwrap();
        events[0] = json!({ "event_time": 5, "page": 7 });
        assert_eq!(json_arrow::to_rows(&blanked), events);
        assert!(erasures.blank_if_erased(&blanked).unwrap().is_none());
    }
}
