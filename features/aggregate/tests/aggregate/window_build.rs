//! Totals and lists that are added to a view which has events.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n, version};
use aggregate::{
    Aggregate,
    AggregateFunction::{Avg, Count, Max, Sum},
    BuiltKey, Event, Layer, TopicOffset, UpdateContext, WindowBuild,
};
use proto::{
    id::{RegionId, SchemaVersion, SourceId, SourcePartition},
    limits::MAX_FUTURE,
    random::split_mix,
    row::{EventWriter, PartialAggregate, Row},
    time::EventTime,
    types::ScalarType,
    value::TypedValue::Int64,
};

const FIELDS: [ScalarType; 1] = [ScalarType::Int64];
const SOURCE: EventWriter = EventWriter::Source(SourceId(7));

/// The second version has a shorter and a longer window. The third has one in between, and reads totals of both
/// earlier versions in windows that they have and that they lack.
fn versions() -> [Vec<Aggregate>; 3] {
    [
        vec![aggregate(Count, None, 60), aggregate(Sum, Some(0), 10), last_n(0, 3, 60)],
        vec![aggregate(Count, None, 2), aggregate(Max, Some(0), 600), last_n(0, 5, 600)],
        vec![
            aggregate(Count, None, 600),
            aggregate(Avg, Some(0), 200),
            aggregate(Sum, Some(0), 60),
        ],
    ]
    .map(|features| features.into_iter().map(Aggregate::Window).collect())
}

fn view_of(version: usize) -> TestView {
    TestView::with_versions(&FIELDS, &versions()[..version], EventTime::default())
}

fn event(seconds: i64, value: i64, offset: u64) -> TestEvent {
    let offset = Some(TopicOffset { topic: 1, partition: SourcePartition(0), offset });
    TestEvent { time: at(seconds), fields: vec![Int64(value)], offset }
}

/// Fills what a version has added from the archived events, each with the version by which it was added.
fn build(
    view: &TestView,
    key: &mut TestKey,
    number: u16,
    archive: &[(u16, TestEvent)],
    now: EventTime,
) {
    let build = WindowBuild::new(&view.schema, SchemaVersion(number), now);
    let mut filled = BuiltKey::default();
    for (_, event) in archive.iter().rev().filter(|(added_by, _)| *added_by < number) {
        let cells = view.encode_fields(&event.fields);
        build.add(&mut filled, &Event::from_stream(&view.schema, event.time, &cells, None));
    }
    let Some(bytes) = build.finish(filled) else { return };
    let partial = PartialAggregate {
        writer: EventWriter::WindowBuild { origin: RegionId(1), version: SchemaVersion(number) },
        version: version(now, 1),
        deleted_through: EventTime::default(),
        bytes: bytes.into(),
    };
    key.apply(Layer::Base, &Row::from_partial(partial));
}

#[test]
fn filled_features_equal_those_of_a_view_that_always_had_them() {
    let views = [1, 2, 3].map(view_of);
    let whole = TestView::new(&FIELDS, versions().concat());
    for mut seed in 0..100 {
        let mut below = |count: i64| (split_mix(&mut seed) % count as u64) as i64;
        let mut key = TestKey::default();
        let mut whole_key = TestKey::default();
        let mut archive = Vec::new();
        let mut now = 0;
        let mut sent = Vec::new();
        let pause = [5, 100, 900][below(3) as usize];
        for step in 0..160 {
            let number = 1 + u16::from(step >= 60) + u16::from(step >= 90);
            let view = &views[usize::from(number) - 1];
            now += 1 + below(pause);
            // A reader sends some events again. A value of 0 changes no sum.
            let first = sent.len().saturating_sub(below(5) as usize);
            for _ in 0..=below(3) {
                sent.push(event(now + 30 - below(1_000), below(4) - 1, sent.len() as u64));
            }
            let events = &sent[first..];
            let context = view.context(SOURCE, at(now));
            let is_new = |event: &&TestEvent| {
                view.update(&key, std::slice::from_ref(event), &context).change.is_some()
            };
            archive.extend(events.iter().filter(is_new).map(|event| (number, event.clone())));
            view.add(&mut key, events, &context);
            whole.add(&mut whole_key, events, &whole.context(SOURCE, at(now)));
            if step == 100 || step > 100 && below(20) == 0 {
                [3, 2]
                    .into_iter()
                    .for_each(|number| build(view, &mut key, number, &archive, at(now)));
            }
            let time = at(now - 59 + below(pause));
            let expected = whole.read(&whole_key, time).unwrap();
            // Nodes with older and newer definitions read the key too.
            for (reader, count) in views.iter().zip([3, 6, 9]) {
                let complete = if step >= 100 { count } else { 3 };
                assert_eq!(
                    reader.read(&key, time).unwrap()[..complete],
                    expected[..complete],
                    "step {step}"
                );
            }
        }
    }
}

#[test]
fn longer_window_does_not_take_the_events_of_expired_rows_again() {
    let short = view_of(1);
    let mut key = TestKey::default();
    let past: Vec<_> = (0..30).map(|index| event(-100 * index, 1, index as u64)).collect();
    short.add(&mut key, &past, &short.context(SOURCE, at(0)));
    let last = [event(299 + 300, 1, 30)];
    assert_eq!(
        short.add(&mut key, &last, &short.context(SOURCE, at(299))).change.unwrap().0,
        Layer::Overlay
    );
    let watermark = at(1);
    let now = at(1).plus(short.schema.retention(MAX_FUTURE));
    key.0[0].drop_expired(watermark);

    let replay = |forgotten_before| {
        let view = TestView::with_versions(&FIELDS, &versions(), forgotten_before);
        let context = UpdateContext { expiry_watermark: watermark, ..view.context(SOURCE, now) };
        (view.read(&key, now).is_ok(), view.update(&key, &last, &context).change.is_some())
    };
    assert_eq!(replay(short.schema.forgotten_by(watermark, MAX_FUTURE)), (true, false));
    assert_eq!(replay(EventTime::default()), (false, true), "without the rule");
}
