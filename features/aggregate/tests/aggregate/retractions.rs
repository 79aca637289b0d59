//! Two regions count the same event, and one of them takes its copy back.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n};
use aggregate::{
    Aggregate,
    AggregateFunction::{
        Avg, Count, CountDistinct, LastDistinct, Max, Min, Percentile, Stddev, Sum,
    },
    Event, KeyRows, TopicOffset, WindowAggregate, add_events,
};
use proptest::{collection::vec, prelude::*};
use proto::{
    id::{RegionId, SourcePartition},
    row::EventWriter,
    types::ScalarType,
    value::TypedValue,
};
use std::time::Duration;

const FIELDS: [ScalarType; 2] = [ScalarType::Int64, ScalarType::Float64];
const LOSER: EventWriter = EventWriter::Region(RegionId(1));
const WINNER: EventWriter = EventWriter::Region(RegionId(2));

fn with_inverse() -> Vec<WindowAggregate> {
    let decayed =
        WindowAggregate { half_life: Some(Duration::from_mins(10)), ..aggregate(Sum, Some(1), 60) };
    vec![
        aggregate(Count, None, 10),
        aggregate(Count, None, 60),
        aggregate(Sum, Some(0), 60),
        aggregate(Sum, Some(1), 60),
        aggregate(Avg, Some(1), 10),
        decayed,
    ]
}

fn without_inverse() -> Vec<WindowAggregate> {
    let distinct = |function| WindowAggregate { n: Some(3), ..aggregate(function, Some(0), 60) };
    vec![
        aggregate(Min, Some(1), 10),
        aggregate(Max, Some(0), 60),
        aggregate(Stddev, Some(1), 60),
        WindowAggregate { p: Some(0.5), ..aggregate(Percentile, Some(1), 60) },
        last_n(0, 3, 60),
        distinct(LastDistinct),
        distinct(CountDistinct),
    ]
}

fn new_view(features: Vec<WindowAggregate>) -> TestView {
    TestView::new(&FIELDS, features.into_iter().map(Aggregate::Window))
}

/// An event by its age in minutes, and its value.
type Content = (i64, i64);

fn event((minutes, value): Content, partition: u32, offset: usize) -> TestEvent {
    let partition = SourcePartition(partition);
    TestEvent {
        time: at(-60 * minutes),
        fields: vec![TypedValue::Int64(value), TypedValue::Float64(value as f64 / 10.0)],
        offset: Some(TopicOffset { topic: 1, partition, offset: offset as u64 }),
    }
}

fn retract(view: &TestView, key: &mut TestKey, event: &TestEvent, second: i64) {
    let cells = view.encode_fields(&event.fields);
    let events = [Event::from_stream(&view.schema, event.time, &cells, event.offset).retracted()];
    let [base, overlay] = &key.0;
    let update = add_events(&events, KeyRows { base, overlay }, &view.context(LOSER, at(second)));
    if let Some((layer, row)) = update.unwrap().change {
        key.apply(layer, &row);
    }
}

/// The loser accepts all events, and retracts those that have a winner as soon as it has accepted
/// `delay` further ones. Each retraction is sent twice.
fn check(view: &TestView, events: &[(Content, Option<Content>)], delay: usize) {
    let (mut key, mut expected) = (TestKey::default(), TestKey::default());
    for index in 0..events.len() + delay {
        let second = 3 * index as i64;
        if let Some((own, winner)) = events.get(index) {
            view.add(&mut key, &[event(*own, 0, index)], &view.context(LOSER, at(second)));
            if let Some(winner) = winner {
                view.add(&mut key, &[event(*winner, 0, index)], &view.context(WINNER, at(second)));
            }
            let counted = [event(winner.unwrap_or(*own), 0, index)];
            view.add(&mut expected, &counted, &view.context(WINNER, at(second)));
        }
        if let Some(earlier) = index.checked_sub(delay)
            && let (own, Some(_)) = events[earlier]
        {
            retract(view, &mut key, &event(own, 16, earlier), second + 1);
            retract(view, &mut key, &event(own, 16, earlier), second + 2);
        }
    }
    for second in [200, 500, 2_000, 4_000] {
        assert_eq!(view.read(&key, at(second)), view.read(&expected, at(second)), "at {second}");
    }
}

fn content() -> impl Strategy<Value = Content> {
    (0..70_i64, -4..5_i64)
}

proptest! {
    #[test]
    fn equal_copy_leaves_no_trace_in_any_function(
        events in vec((content(), any::<bool>()), 1..30),
        delay in 0..8_usize,
    ) {
        let with_winner = |(own, is_copy): (Content, bool)| (own, is_copy.then_some(own));
        let events: Vec<_> = events.into_iter().map(with_winner).collect();
        check(&new_view([with_inverse(), without_inverse()].concat()), &events, delay);
    }

    #[test]
    fn different_copy_leaves_no_trace_in_functions_with_an_inverse(
        events in vec((content(), proptest::option::of(content())), 1..30),
        delay in 0..8_usize,
    ) {
        check(&new_view(with_inverse()), &events, delay);
    }
}

#[test]
fn schema_knows_which_functions_have_an_inverse() {
    assert!(new_view(with_inverse()).schema.has_inverse());
    for feature in without_inverse() {
        assert!(!new_view(vec![feature.clone()]).schema.has_inverse(), "{feature:?}");
    }
}
