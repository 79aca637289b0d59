//! Single rules of updates and lookups, and the stored form.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n, version};
use aggregate::{
    Aggregate, AggregateError,
    AggregateFunction::{Count, LastN, Max, Sum},
    AggregateReader, AggregateSchema, Event, EventCounts, FloatSums, KeyRows, Layer, ReadError,
    TopicOffset, UpdateContext, add_events,
};
use proto::{
    id::{RowSetId, SchemaVersion, SourceId, SourcePartition},
    limits::MAX_FUTURE,
    record::RecordView,
    row::{EventWriter, Row},
    schema::RowSchema,
    types::{FeatureType, ScalarType},
    value::TypedValue::{self, Float64, Int64, Null},
};
use std::time::Duration;

const FIELDS: [ScalarType; 2] = [ScalarType::String, ScalarType::Float64];
const SOURCE: EventWriter = EventWriter::Source(SourceId(7));

/// A view with plain float sums, as in the golden files.
fn view() -> TestView {
    let features = [
        aggregate(Count, None, 60),
        aggregate(Sum, Some(1), 10),
        aggregate(Max, Some(1), 60),
        last_n(0, 3, 60),
    ];
    let schema = AggregateSchema::new(FIELDS.to_vec()).with_float_sums(FloatSums::Plain);
    TestView::from_empty_schema(schema, &FIELDS, &[features.map(Aggregate::Window).into()])
}

fn event(seconds: i64, topic: u32, partition: u32, offset: u64) -> TestEvent {
    let fields = vec![TypedValue::String(format!("item {offset}")), Float64(-1.5)];
    TestEvent {
        time: at(seconds),
        fields,
        offset: Some(TopicOffset { topic, partition: SourcePartition(partition), offset }),
    }
}

fn count(view: &TestView, key: &TestKey, seconds: i64) -> Result<TypedValue, ReadError> {
    view.read(key, at(seconds)).map(|values| values[0].clone())
}

/// A key whose base has 30 events of the last hour, at offsets 0 to 29, and whose overlay has one more.
fn key_with_overlay(view: &TestView) -> TestKey {
    let mut key = TestKey::default();
    let past: Vec<_> =
        (0..30).map(|index| event(-100 * index, 1, index as u32 % 3, index as u64)).collect();
    view.add(&mut key, &past, &view.context(SOURCE, at(0)));
    let update = view.add(&mut key, &[event(1, 1, 0, 30)], &view.context(SOURCE, at(1)));
    assert_eq!(update.change.unwrap().0, Layer::Overlay);
    key
}

#[test]
fn events_are_skipped_by_the_offsets_of_the_base_the_overlay_and_their_own_batch() {
    let mut key = key_with_overlay(&view());
    let view = view();
    let events = [
        event(2, 1, 1, 28),
        event(2, 1, 0, 30),
        event(2, 1, 0, 31),
        event(2, 1, 0, 31),
        event(-4_000, 1, 0, 32),
    ];
    let update = view.add(&mut key, &events, &view.context(SOURCE, at(2)));
    assert_eq!(update.skipped, EventCounts { repeated: 3, expired: 1, deleted: 0 });
    assert_eq!(count(&view, &key, 2), Ok(Int64(32)));
}

#[test]
fn partitions_of_a_topic_that_was_created_again_change_over_one_by_one() {
    let mut key = key_with_overlay(&view());
    let view = view();
    // The reader of partition 1 still sends records of the old topic.
    for (second, events) in
        (2..).zip([[event(2, 2, 0, 0), event(2, 1, 1, 40)], [event(2, 2, 0, 0), event(2, 2, 1, 0)]])
    {
        view.add(&mut key, &events, &view.context(SOURCE, at(second)));
    }
    assert_eq!(count(&view, &key, 4), Ok(Int64(31 + 3)));
}

#[test]
fn most_updates_write_an_overlay_and_a_small_key_has_none() {
    let mut key = key_with_overlay(&view());
    let view = view();
    let mut small_key = TestKey::default();
    let layers: Vec<_> = (2..62)
        .map(|second| {
            let events = [event(second, 1, 0, 100 + second as u64)];
            let context = view.context(SOURCE, at(second));
            view.add(
                &mut small_key,
                &events,
                &UpdateContext { small_partial_bytes: 200, ..context },
            );
            view.add(&mut key, &events, &context).change.unwrap().0
        })
        .collect();
    let bases = layers.iter().filter(|layer| **layer == Layer::Base).count();
    assert!((3..=15).contains(&bases), "{layers:?}");
    assert!(small_key.0[1].is_empty());
    assert_eq!([&key, &small_key].map(|key| count(&view, key, 62)), [Ok(Int64(91)), Ok(Int64(60))]);
}

#[test]
fn overlay_without_its_base_is_an_error_until_a_new_base_replaces_it() {
    let mut key = key_with_overlay(&view());
    let view = view();
    key.0[0] = Row::default();
    assert_eq!(count(&view, &key, 2), Err(ReadError::MissingBase));
    // Its offsets do not count either, so a replay brings its event back.
    view.add(&mut key, &[event(1, 1, 0, 30)], &view.context(SOURCE, at(2)));
    assert_eq!(count(&view, &key, 2), Ok(Int64(1)));
}

#[test]
fn base_expires_only_when_its_overlay_has_nothing_to_add() {
    let mut key = key_with_overlay(&view());
    let view = view();
    // The last moment for an overlay, and an event that is as far ahead as possible.
    let update = view.add(&mut key, &[event(299 + 300, 1, 0, 31)], &view.context(SOURCE, at(299)));
    assert_eq!(update.change.unwrap().0, Layer::Overlay);
    let expiry = view.schema.retention(MAX_FUTURE) - Duration::from_mins(1);
    let before = view.read(&key, at(0).plus(expiry));
    key.0[0] = Row::default();
    assert_eq!(view.read(&key, at(0).plus(expiry)), before);
    assert_eq!(before, view.read(&TestKey::default(), at(0)));
}

#[test]
fn deletion_of_the_base_hides_the_overlay_and_all_events_up_to_its_time() {
    let mut key = key_with_overlay(&view());
    let view = view();
    key.apply(Layer::Base, &Row::deleted(version(at(300), 2)));
    assert_eq!(
        view.read(&key, at(2)),
        Ok(vec![Int64(0), Float64(0.0), Null, TypedValue::List(vec![])])
    );
    let replay = [event(1, 1, 0, 30), event(300, 1, 0, 32), event(301, 1, 0, 33)];
    let late = view.add(&mut key, &replay, &view.context(SOURCE, at(301)));
    assert_eq!((late.skipped.deleted, count(&view, &key, 301)), (2, Ok(Int64(1))));
}

#[test]
fn deletion_hides_a_future_event_only_if_it_was_accepted_before() {
    let view = view();
    let mut key = TestKey::default();
    key.apply(Layer::Base, &Row::deleted(version(at(10), 2)));
    let events = [event(20, 1, 0, 1), event(20, 1, 0, 2)];
    // The primary's clock is behind that of the stream.
    let context = UpdateContext { now: at(10), ..view.context(SOURCE, at(11)) };
    let update = view.update_accepted_at(&key, &events, |index| [at(10), at(11)][index], &context);
    update.change.iter().for_each(|(layer, row)| key.apply(*layer, row));
    assert_eq!((update.skipped.deleted, count(&view, &key, 21)), (1, Ok(Int64(1))));
}

#[test]
fn partial_aggregate_survives_a_tombstone_that_had_expired_where_it_began() {
    let view = view();
    let mut key = TestKey::default();
    let context = UpdateContext { expiry_watermark: at(-5_000), ..view.context(SOURCE, at(0)) };
    view.add(&mut key, &[event(0, 1, 0, 0)], &context);
    key.apply(Layer::Base, &Row::deleted(version(at(-5_001), 2)));
    assert_eq!(count(&view, &key, 0), Ok(Int64(1)));
}

#[test]
fn features_of_the_wrong_kind_are_refused() {
    let add = |feature| AggregateSchema::new(FIELDS.to_vec()).add_feature(&feature).unwrap_err();
    assert_eq!(
        add(Aggregate::Window(aggregate(Sum, None, 10))),
        AggregateError::MissingOperand(Sum)
    );
    assert_eq!(
        add(Aggregate::Window(aggregate(Max, Some(0), 10))),
        AggregateError::WrongType(Max, ScalarType::String)
    );
    assert_eq!(
        add(Aggregate::Window(last_n(0, 257, 10))),
        AggregateError::InvalidLength(LastN, 256)
    );
    let ratio = Aggregate::Ratio([aggregate(Count, None, 10), last_n(1, 3, 10)]);
    assert_eq!(
        add(ratio),
        AggregateError::RatioOfOtherType(FeatureType::List(ScalarType::Float64))
    );
}

const GOLDEN: [(Layer, &[u8]); 2] = [
    (Layer::Base, include_bytes!("../golden/base-v1.bin")),
    (Layer::Overlay, include_bytes!("../golden/overlay-v1.bin")),
];

#[test]
fn records_match_the_golden_files() {
    let key = key_with_overlay(&view());
    let view = view();
    for (layer, golden) in GOLDEN {
        assert_eq!(key.record(layer).unwrap(), golden);
    }
    let items = ["item 30", "item 0", "item 1"].map(|item| TypedValue::String(item.into()));
    assert_eq!(
        view.read(&key, at(1)),
        Ok(vec![Int64(31), Float64(-12.0), Float64(-1.5), TypedValue::List(items.into())])
    );
}

#[test]
fn no_flipped_bit_makes_a_lookup_or_an_update_panic() {
    let view = view();
    let schema = RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1));
    let cells = view.encode_fields(&[Null, Float64(1.0)]);
    let events = [Event::from_stream(&view.schema, at(400), &cells, event(0, 1, 0, 99).offset)];
    let mut errors = 0;
    for (layer, golden) in GOLDEN {
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let Ok(record) = RecordView::parse(&flipped) else { continue };
            let mut reader = AggregateReader::new(&view.query, 1, at(1));
            let read = reader.add_record(0, layer, &record).map_err(ReadError::from);
            errors += usize::from(read.and_then(|()| reader.finish_key(0, |_, _| {})).is_err());
            if let Ok(base) = record.to_row(&schema) {
                let rows = KeyRows { base: &base, overlay: &Row::default() };
                errors +=
                    usize::from(add_events(&events, rows, &view.context(SOURCE, at(400))).is_err());
            }
        }
    }
    assert!(errors > 100, "the flipped bits reach the decoders");
}
