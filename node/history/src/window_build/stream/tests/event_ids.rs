//! Builds and recovers a stream with ids, whose table has several copies of its events.

use super::*;
use crate::window_build::FREE_SPACE_DIVISOR;
use proto::{
    codec::ByteReader,
    event_stream::{EventIdHash, KafkaOffsets, StreamPartition},
    format::ClusterFormat,
    name::Name,
};
use std::{collections::BTreeMap, future::ready};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

const MAX_LATE_MINUTES: i64 = 10;
/// The stream got its id so many minutes ago.
const IDS_AGE_MINUTES: i64 = 4;
const PLENTY: usize = 1 << 20;

/// Like [`begin_build`], with `note` as the id. The shards have dropped the ids of the events that
/// are more than 15 minutes old.
fn begin_build_with_ids() -> (Catalog, Arc<CatalogView>) {
    let settings = format!("    event_id: note\n    max_late: {MAX_LATE_MINUTES}m\nviews:");
    let definitions = DEFINITIONS.replace("views:", &settings);
    let catalog =
        registry::testing::catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], &definitions);
    let stream = catalog.streams().next().unwrap();
    assert_eq!(stream_state(stream).id_field().map(Name::as_str), Some("note"));
    let mut registry = catalog.registry().clone();
    let ids = registry.stream_mut(stream.definition.id).unwrap().ids.as_mut().unwrap();
    ids.since_millis = minutes_ago(IDS_AGE_MINUTES).micros() / 1_000;
    ids.dropped_before = minutes_ago(15);
    complete_load(&Catalog::from_registry(&registry, &Catalog::default()))
}

/// An event of the table. Its ages are in minutes.
#[derive(Debug, Clone, Copy)]
struct Archived {
    id: Option<u64>,
    key: Option<i64>,
    age: i64,
    known_age: i64,
    origin: u16,
    log: u64,
    /// Tells the events of a test apart. The amount is two to this power.
    offset: u32,
    /// The part of load 7, whose part 1 was abandoned.
    load_part: Option<u64>,
    follows_cut: bool,
}

const PLAIN: Archived = Archived {
    id: Some(0),
    key: Some(0),
    age: 5,
    known_age: 2,
    origin: 1,
    log: 0,
    offset: 0,
    load_part: None,
    follows_cut: false,
};

impl Archived {
    fn draw(seed: u64, offset: u32) -> Self {
        let draw = |name: &str, count: u64| {
            xxh3_64_with_seed(name.as_bytes(), (seed << 32) | u64::from(offset)) % count
        };
        let ages = [0, 0, 5, 10, 11, 19, 21, 25, 25, 31, 40, 55, 60, 70];
        let age = ages[draw("age", 14) as usize];
        let is_loaded = (21..=30).contains(&age) && draw("is loaded", 4) > 0;
        Self {
            id: draw("id", 12).checked_sub(1),
            key: draw("key", 6).checked_sub(1).map(u64::cast_signed),
            age,
            known_age: [1, 1, 2, IDS_AGE_MINUTES, 5][draw("known", 5) as usize],
            origin: 1 + draw("origin", 2) as u16,
            log: draw("log", 2),
            offset,
            load_part: is_loaded.then(|| draw("part", 3)),
            follows_cut: draw("cut", 6) == 0,
        }
    }

    fn to_row(self, catalog: &Catalog) -> Value {
        json!({
            "note": self.id.map(|id| id.to_string()), "id": self.key,
            "amount": 1_i64 << self.offset, "event_time": minutes_ago(self.age).micros(),
            "_known_time": minutes_ago(self.known_age).micros(),
            "_origin": self.origin, "_archived_by": 1, "_is_copy": self.origin != 1,
            "_log": self.log, "_offset": self.offset, "_erased": false,
            "_revision": if self.follows_cut { catalog.revision().0 } else { 1 },
            "_load": self.load_part.map(|_| 7), "_load_part": self.load_part,
        })
    }

    fn is_visible(&self) -> bool {
        let is_in_load = (21..=30).contains(&self.age);
        self.load_part.map_or(!is_in_load, |part| is_in_load && part != 1)
    }

    fn takes_part(&self) -> bool {
        self.is_visible()
            && self.id.is_some()
            && (self.load_part.is_some() || self.known_age <= IDS_AGE_MINUTES)
    }

    fn beats(&self, other: &Self) -> bool {
        let rank =
            |event: &Self| (-event.age, -event.known_age, event.origin, event.log, event.offset);
        self.takes_part()
            && other.takes_part()
            && self.id == other.id
            && rank(self) < rank(other)
            && self.age - other.age <= MAX_LATE_MINUTES
    }
}

/// Compares each event with all others, and returns the sum of the amounts of each key.
fn add_up_plainly(events: &[Archived], origin: u16) -> BTreeMap<Vec<u8>, i64> {
    let mut sums = BTreeMap::new();
    for event in events {
        if event.origin == origin
            && event.is_visible()
            && event.age <= 60
            && (event.load_part.is_some() || !event.follows_cut)
            && !events.iter().any(|rival| rival.beats(event))
            && let Some(key) = event.key
        {
            *sums.entry(key_of(key).as_bytes().to_vec()).or_insert(0_i64) += 1_i64 << event.offset;
        }
    }
    sums
}

/// Archives every third event twice.
async fn store(catalog: &Catalog, events: &[Archived]) -> StreamReader {
    let mut files = BTreeMap::<_, Vec<Value>>::new();
    for event in events {
        let rows = files.entry((event.origin, event.load_part.is_some())).or_default();
        rows.push(event.to_row(catalog));
        if event.offset.is_multiple_of(3) {
            rows.push(event.to_row(catalog));
        }
    }
    let files: Vec<_> = files.into_values().collect();
    store_files(catalog, &files).await
}

async fn open_build(events: &[Archived], origin: u16, memory_bytes: usize) -> EarlierEvents {
    let (catalog, view) = begin_build_with_ids();
    let share = BuildShare {
        views: vec![view],
        origin: RegionId(origin),
        slices: (0..SLICE_COUNT).collect(),
    };
    new_build(store(&catalog, events).await, &share, &catalog, memory_bytes)
}

async fn add_up(mut build: EarlierEvents) -> BTreeMap<Vec<u8>, i64> {
    let mut totals = Totals::new();
    finish(&mut build, &mut totals).await.unwrap();
    totals.into_iter().map(|(key, values)| (key, values[0])).collect()
}

fn draw_events(seed: u64) -> Vec<Archived> {
    (0..60).map(|offset| Archived::draw(seed, offset)).collect()
}

#[tokio::test]
async fn builds_of_all_origins_count_the_copies_that_win() {
    for seed in 0..10 {
        let events = draw_events(seed);
        for origin in [1, 2] {
            let sums = add_up(open_build(&events, origin, PLENTY).await).await;
            assert_eq!(sums, add_up_plainly(&events, origin), "seed {seed}, origin {origin}");
        }
    }
}

#[tokio::test]
async fn copy_loses_to_a_rival_that_the_build_does_not_count() {
    let copy = Archived { offset: 1, ..PLAIN };
    let oldest = Archived { age: 60, ..copy };
    for (rival, copy, counts) in [
        (Archived { origin: 2, known_age: 3, ..PLAIN }, copy, false),
        (Archived { key: None, ..PLAIN }, copy, false),
        (Archived { follows_cut: true, ..PLAIN }, copy, false),
        (Archived { age: 70, ..PLAIN }, oldest, false),
        (Archived { age: 71, ..PLAIN }, oldest, true),
        (Archived { origin: 2, ..PLAIN }, copy, true),
        (Archived { origin: 2, known_age: IDS_AGE_MINUTES + 1, ..PLAIN }, copy, true),
    ] {
        let sums = add_up(open_build(&[rival, copy], 1, PLENTY).await).await;
        assert_eq!(sums.values().sum::<i64>(), if counts { 2 } else { 0 }, "{rival:?}");
    }
}

#[tokio::test]
async fn same_copies_win_with_little_memory_and_little_disk_space() {
    let events = draw_events(0);
    let scan = async |memory_bytes: usize, disk_bytes: u64| {
        let mut build = open_build(&events, 1, memory_bytes).await;
        let free_bytes = build.disk.capacity().unwrap().free_bytes;
        build.reserve_bytes = free_bytes - disk_bytes * FREE_SPACE_DIVISOR;
        let scan = build.scan(Vec::<Vec<u8>>::new(), |winners, hash, event, _, _| {
            let header = EventHeader::decode(&mut ByteReader::new(event, "event"))?;
            assert_eq!(hash, xxh3_128(header.key));
            winners.push(event.to_vec());
            Ok(())
        });
        scan.await.unwrap()
    };
    let expected = scan(PLENTY, 0).await;
    assert!(expected.len() > 3);
    for (memory_bytes, disk_bytes) in [(1, 1 << 20), (2_000, 1_000), (3_000, 0)] {
        assert_eq!(scan(memory_bytes, disk_bytes).await, expected, "{memory_bytes}, {disk_bytes}");
    }
    assert_eq!(add_up(open_build(&events, 1, 1).await).await, add_up_plainly(&events, 1));
}

#[tokio::test]
async fn recent_ids_are_those_of_the_live_events_that_the_shards_have_not_dropped() {
    let (catalog, _) = begin_build_with_ids();
    let mut events = draw_events(0);
    events.push(Archived { age: 15, ..PLAIN });
    events.push(Archived { id: Some(99), load_part: Some(0), ..PLAIN });
    let mut found = BTreeSet::new();
    let reader = store(&catalog, &events).await;
    let visit = |ids: Vec<(EventIdHash, EventTime)>| {
        found.extend(ids);
        ready(anyhow::Ok(()))
    };
    reader.visit_recent_ids(catalog.streams().next().unwrap(), visit).await.unwrap();

    events.retain(|event| event.load_part.is_none() && event.takes_part() && event.age <= 15);
    let to_id = |event: &Archived| {
        (EventIdHash::new(event.id.unwrap().to_string().as_bytes()), minutes_ago(event.age))
    };
    assert_eq!(found, events.iter().map(to_id).collect::<BTreeSet<_>>());
}

#[tokio::test]
async fn kafka_partition_is_archived_only_as_far_as_all_of_its_shares() {
    let (catalog, _) = begin_build_with_ids();
    let record = |partition: u32, target: u8, topic: u32, offset: u64| {
        let mut row = Archived { log: 0x700 + u64::from(target), ..PLAIN }.to_row(&catalog);
        let place = json!({
            "_source": 3, "_topic": topic, "_kafka_partition": partition, "_kafka_offset": offset,
            "_known_time": NOW - 100 + i64::from(topic),
        });
        row.as_object_mut().unwrap().extend(place.as_object().unwrap().clone());
        row
    };
    let mut rows = Vec::new();
    for StreamPartition(target) in StreamPartition::all() {
        let offset = 100 + u64::from(target);
        rows.extend([0, 2].map(|partition| record(partition, target, 8, offset)));
        rows.push(record(0, target, 8, offset - 50));
        if target > 0 {
            rows.push(record(1, target, 8, offset));
        }
    }
    // The topic was created again, and only one share of partition 2 has got a new record.
    rows.push(record(2, 5, 9, 1));
    let offsets = store_files(&catalog, &[rows]).await.find_last_offsets().await.unwrap();

    let offsets = &offsets[&SourceId(3)].0;
    let share = |partition, target| {
        offsets[&KafkaOffsets::share_of(SourcePartition(partition), StreamPartition(target))]
    };
    assert_eq!(offsets[&SourcePartition(0)], KafkaOffset { topic: 8, offset: 100 });
    assert_eq!(share(0, 15), KafkaOffset { topic: 8, offset: 115 });
    assert_eq!(share(2, 5), KafkaOffset { topic: 9, offset: 1 });
    // Only partition 0 has an entry besides its shares.
    assert_eq!(offsets.len(), 17 + 15 + 16);
}
