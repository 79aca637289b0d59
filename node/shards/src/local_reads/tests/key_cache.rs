//! Compares a reader that has a key cache with one that has none, between all kinds of changes.

use super::*;
use datapath::lookup::{fetch::KeyBatch, staging::StagedRows};
use proptest::prelude::*;
use proto::{
    id::FeatureId,
    key::EntityKey,
    record::{self, RecordKind},
    row::{Cell, CellValue, Row},
    version::CellVersion,
};
use registry::catalog::CatalogView;

const KEYS: i64 = 4;
const DEFINITIONS: &str = "project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views:
  - { name: stock, entity: item, features: [{ name: a, type: int64 }, { name: b, type: int64 }] }
  - name: clicks
    entity: item
    events: { fields: [{ name: dwell, type: int64 }] }
    features: [{ name: count, aggregate: count, window: 1h }]";

/// The event time of a cell, and its value or a null.
type TestCell = Option<(u64, Option<i64>)>;

#[derive(Debug, Clone)]
enum Step {
    /// Replaces the stored row of a key. A row without cells is a tombstone.
    Write(i64, [TestCell; 2]),
    Expire(u64),
    /// Empties the shard, whose positions then begin again.
    Reset,
    /// Reads all keys with these features of the stored view, at this minute.
    Read(Vec<u16>, u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let cell = || prop::option::weighted(0.7, (1..4_u64, prop::option::of(0..100_i64)));
    let features = prop::sample::select(vec![vec![0], vec![1], vec![0, 1]]);
    prop_oneof![
        8 => (0..KEYS, [cell(), cell()]).prop_map(|(key, cells)| Step::Write(key, cells)),
        1 => (1..4_u64).prop_map(Step::Expire),
        1 => Just(Step::Reset),
        12 => (features, 600..602_u64).prop_map(|(features, minute)| Step::Read(features, minute)),
    ]
}

fn key_of(id: i64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push_number(id).unwrap();
    key
}

struct CacheTest {
    shard: LocalShardTest,
    stock: Arc<CatalogView>,
    clicks: Arc<CatalogView>,
}

impl CacheTest {
    fn new() -> Self {
        let catalog = catalog_with(&["eu"], DEFINITIONS);
        let view = |name| Arc::clone(catalog.project("shop").unwrap().view(name).unwrap());
        let mut test =
            Self { shard: LocalShardTest::new(), stock: view("stock"), clicks: view("clicks") };
        test.write(0, [Some((3, Some(1))), None]);
        test
    }

    fn write(&mut self, key: i64, cells: [TestCell; 2]) {
        let version = |time| CellVersion {
            event_time: EventTime::saturating(time),
            write_time: Hlc(1),
            origin: US,
        };
        let mut row = Row::default();
        for (feature, cell) in (0..).zip(cells) {
            let Some((time, value)) = cell else { continue };
            let bytes = value.map(|value| Bytes::copy_from_slice(&value.to_le_bytes()));
            let content = bytes.map_or(CellValue::Null, CellValue::Value);
            row.set(FeatureId(feature), Cell::Latest { version: version(time), content });
        }
        if !row.has_cells() {
            row = Row::deleted(version(3));
        }
        let schema = &self.stock.features.schema;
        let mut encoded =
            record::encode(&row, RecordKind::Image, key_of(key).as_bytes(), schema).unwrap();
        let header = self.shard.next_header(EntryKind::Remote, 1, 1);
        record::seal(&mut encoded.bytes, header.position);
        let mut entry = EntryBuilder::new(header);
        entry.push(&encoded.bytes);
        self.shard.commit(entry);
    }

    fn new_fetch(&self, features: &[u16], minute: u64) -> FetchRequest {
        let stock = Arc::clone(&self.stock.features.schema);
        let stock = RowLayout::new(stock, features.iter().copied().map(FeatureId));
        let clicks = RowLayout::new(Arc::clone(&self.clicks.features.schema), [FeatureId(0)])
            .with_aggregates(self.clicks.as_aggregate().map(|aggregate| &aggregate.stored));
        let mut keys = KeyBatch::default();
        (0..KEYS).for_each(|id| keys.push(&key_of(id)));
        let read = EntityRead {
            entity: self.stock.entity.id,
            keys,
            hashes: (0..KEYS).map(|id| key_of(id).hash()).collect(),
            shard_indexes: vec![0; KEYS as usize],
            views: vec![Arc::new(stock), Arc::new(clicks)],
        };
        let time = EventTime::saturating(minute * 60_000_000);
        FetchRequest { time, ..new_fetch(Revision(1), vec![read]) }
    }

    /// Returns a copy of each row of each view, which shows no traces of the order of staging.
    fn read(&self, reader: &LocalShardReader, fetch: &FetchRequest) -> Vec<StagedRows> {
        let (read, _) = reader.read_rows(fetch, &KeySelection::from_shards(fetch, |_| true));
        let views = &read.rows.groups[0].views;
        assert_eq!(views[0].row_count(), KEYS as usize);
        views.iter().flat_map(|rows| (0..KEYS as usize).map(|row| rows.copy_row(row))).collect()
    }
}

#[test]
fn only_the_written_key_misses_the_cache() {
    let mut test = CacheTest::new();
    let fetch = test.new_fetch(&[0, 1], 600);
    let reader = test.shard.reader.clone();
    let counts = || (reader.key_cache_counts().hits(), reader.key_cache_counts().misses());
    test.read(&reader, &fetch);
    test.read(&reader, &fetch);
    assert_eq!(counts(), (4, 4));
    test.write(2, [Some((3, Some(7))), None]);
    test.read(&reader, &fetch);
    assert_eq!(counts(), (7, 5));
}

proptest! {
    #[test]
    fn cached_rows_equal_those_in_the_store(steps in prop::collection::vec(any_step(), 1..60)) {
        let mut test = CacheTest::new();
        let cached = test.shard.reader.clone();
        let uncached = LocalShardReader { key_cache: Arc::new(KeyCache::new(0)), ..cached.clone() };
        for step in steps {
            match step {
                Step::Write(key, cells) => test.write(key, cells),
                Step::Expire(time) => {
                    let watermark = EventTime::saturating(time);
                    test.shard.writer.raise_expiry_watermark(test.stock.row_set, watermark).unwrap();
                }
                Step::Reset => test.shard.writer.drop_shard(SHARD).unwrap(),
                Step::Read(features, minute) => {
                    let fetch = test.new_fetch(&features, minute);
                    prop_assert_eq!(test.read(&cached, &fetch), test.read(&uncached, &fetch));
                }
            }
        }
    }
}
