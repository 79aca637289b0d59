//! Each function against brute force, with several writers, nulls, late events and extreme values.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n};
use aggregate::{
    Aggregate,
    AggregateFunction::{Avg, Count, LastN, Max, Min, Sum},
    Condition, Operand, WindowAggregate,
    limits::{CLOCK_MARGIN, PARTIAL_BYTES},
};
use proptest::prelude::*;
use proto::{
    id::{FeatureId, RegionId},
    limits::MAX_FUTURE,
    row::EventWriter,
    time::EventTime,
    types::ScalarType,
    value::TypedValue::{self, Float32, Float64, Int64, List, Null, Timestamp},
};
use std::{cmp::Ordering, time::Duration};

const FIELDS: [ScalarType; 3] = [ScalarType::String, ScalarType::Int64, ScalarType::Float32];
const MINUTES: [u64; 4] = [2, 60, 25 * 60, 30 * 24 * 60];

fn clicks(aggregate: WindowAggregate) -> WindowAggregate {
    let filter =
        [(FeatureId(0), Condition::OneOf([b"click".to_vec(), b"share".to_vec()].into()))].into();
    WindowAggregate { filter, ..aggregate }
}

fn features() -> Vec<Aggregate> {
    let of_time = |aggregate| WindowAggregate { operand: Some(Operand::EventTime), ..aggregate };
    let mut features = Vec::new();
    for minutes in MINUTES {
        let count = aggregate(Count, None, minutes);
        let numbers = [Count, Sum, Avg, Min, Max]
            .map(|function| [1, 2].map(|field| aggregate(function, Some(field), minutes)));
        let others = [count.clone(), clicks(count.clone()), of_time(aggregate(Max, None, minutes))];
        features.extend(numbers.into_iter().flatten().chain(others).map(Aggregate::Window));
        features.push(Aggregate::Ratio([clicks(count.clone()), count]));
        features.push(Aggregate::Ratio([
            aggregate(Max, Some(2), 60),
            aggregate(Avg, Some(2), minutes),
        ]));
    }
    let lists = [
        last_n(1, 4, 60),
        last_n(0, 4, 60),
        of_time(last_n(0, 4, 60)),
        clicks(last_n(2, 3, 40 * 24 * 60)),
    ];
    features.extend(lists.map(Aggregate::Window));
    features
}

fn to_float(value: &TypedValue) -> Option<f64> {
    match value {
        Int64(number) => Some(*number as f64),
        Float32(number) => Some((*number).into()),
        Float64(number) => Some(*number),
        _ => None,
    }
}

fn compare(one: &TypedValue, other: &TypedValue) -> Ordering {
    match (one, other) {
        (Int64(one), Int64(other)) | (Timestamp(one), Timestamp(other)) => one.cmp(other),
        (Float32(one), Float32(other)) => one.total_cmp(other),
        (TypedValue::String(one), TypedValue::String(other)) => one.cmp(other),
        _ => unreachable!("{one:?} and {other:?} are not compared"),
    }
}

fn brute_force(feature: &WindowAggregate, events: &[TestEvent], now: EventTime) -> TypedValue {
    let value_of = |event: &TestEvent| match feature.operand {
        Some(Operand::Field(field)) => event.fields[usize::from(field.0)].clone(),
        Some(Operand::EventTime) | None => Timestamp(event.time.micros().cast_signed()),
    };
    let is_click = |event: &TestEvent| {
        ["click", "share"]
            .map(|action| TypedValue::String(action.into()))
            .contains(&event.fields[0])
    };
    let counts = |event: &&TestEvent| {
        event.time >= feature.window.start(now)
            && (feature.filter.is_empty() || is_click(event))
            && value_of(event) != Null
    };
    let mut events: Vec<_> = events.iter().filter(counts).collect();
    let values: Vec<_> = events.iter().map(|event| value_of(event)).collect();
    let integers = || {
        values.iter().map(|value| if let Int64(number) = value { i128::from(*number) } else { 0 })
    };
    let is_integer = feature.operand == Some(Operand::Field(FeatureId(1)));
    let sum = if is_integer {
        integers().sum::<i128>() as f64
    } else {
        values.iter().filter_map(to_float).fold(0.0, |sum, value| sum + value)
    };
    match feature.function {
        Count => Int64(values.len() as i64),
        Sum if is_integer => {
            Int64(integers().sum::<i128>().clamp(i64::MIN.into(), i64::MAX.into()) as i64)
        }
        Sum => Float64(sum),
        Avg if values.is_empty() => Null,
        Avg => Float64(sum / values.len() as f64),
        Min => values.into_iter().min_by(compare).unwrap_or(Null),
        Max => values.into_iter().max_by(compare).unwrap_or(Null),
        LastN => {
            // The features without a filter share a list.
            let columns: &[usize] = if feature.filter.is_empty() { &[1, 0] } else { &[2] };
            events.retain(|event| columns.iter().all(|column| event.fields[*column] != Null));
            events.sort_by(|one, other| {
                let by_values = columns
                    .iter()
                    .map(|column| compare(&other.fields[*column], &one.fields[*column]));
                by_values.fold(other.time.cmp(&one.time), Ordering::then)
            });
            List(events.into_iter().take(feature.n.unwrap()).map(value_of).collect())
        }
        other => unreachable!("`statistics` tests {other:?}"),
    }
}

fn expected_value(feature: &Aggregate, events: &[TestEvent], now: EventTime) -> TypedValue {
    match feature {
        Aggregate::Window(feature) => brute_force(feature, events, now),
        Aggregate::Ratio(operands) => {
            match operands.each_ref().map(|operand| to_float(&brute_force(operand, events, now))) {
                [Some(dividend), Some(divisor)] if divisor != 0.0 => Float64(dividend / divisor),
                _ => Null,
            }
        }
    }
}

/// Seconds on the scales of all windows.
fn spans() -> impl Strategy<Value = u64> {
    prop_oneof![6 => 0..4_u64, 6 => 0..200_u64, 2 => 0..5_000_u64, 1 => 0..200_000_u64, 1 => 0..3_000_000_u64]
}

/// The fields of an event. Floats are quarters, so that their sums are exact in any order.
fn fields() -> impl Strategy<Value = Vec<TypedValue>> {
    let action = prop::sample::select(&["view", "click", "share", ""][..])
        .prop_map(|action| TypedValue::String(action.into()));
    let integer =
        prop_oneof![8 => -3..300_i64, 1 => Just(i64::MAX), 1 => Just(i64::MIN), 1 => any::<i64>()]
            .prop_map(Int64);
    let float = (-40..4_000_i16).prop_map(|quarters| Float32(f32::from(quarters) / 4.0));
    let or_null = |value: BoxedStrategy<TypedValue>| prop_oneof![5 => value, 1 => Just(Null)];
    vec![or_null(action.boxed()), or_null(integer.boxed()), or_null(float.boxed())]
}

proptest! {
    #[test]
    fn every_feature_equals_brute_force_after_each_update_and_at_any_later_time(
        updates in prop::collection::vec(
            (spans(), 1..4_u16, prop::collection::vec((spans(), any::<bool>(), fields()), 1..4), spans()),
            1..50,
        ),
    ) {
        let features = features();
        let mut now = at(0);
        let view = TestView::new(&FIELDS, features.clone());
        let mut key = TestKey::default();
        let mut all_events = Vec::new();
        for (pause, region, events, lookup_delay) in updates {
            now = now.plus(Duration::from_secs(pause) + Duration::from_millis(1));
            let events: Vec<_> = events.into_iter().map(|(span, is_ahead, fields)| {
                let span = Duration::from_secs(span);
                let time = if is_ahead && span <= MAX_FUTURE { now.plus(span) } else { now.minus(span) };
                // Whole seconds make equal times likely.
                TestEvent { time: EventTime::saturating(time.micros() / 1_000_000 * 1_000_000), fields, offset: None }
            }).collect();
            view.add(&mut key, &events, &view.context(EventWriter::Region(RegionId(region)), now));
            all_events.extend(events);
            let time = now.minus(CLOCK_MARGIN).plus(Duration::from_secs(lookup_delay));
            let expected: Vec<_> = features.iter().map(|feature| expected_value(feature, &all_events, time)).collect();
            prop_assert_eq!(view.read(&key, time).unwrap(), expected);
        }
    }
}

#[test]
fn key_with_extreme_events_in_every_hop_stays_below_the_bound() {
    let functions = [Sum, Min, Max, Count];
    let features = MINUTES
        .into_iter()
        .flat_map(|minutes| functions.map(|function| aggregate(function, Some(1), minutes)));
    let view = TestView::new(&FIELDS, features.chain([last_n(0, 50, 60)]).map(Aggregate::Window));
    // Each tile has an event, down to those of the shortest hop.
    let seconds = (-31 * 86_400..-4_000).step_by(600).chain((-4_000..=300).step_by(10));
    let fields = vec![TypedValue::String("x".repeat(64)), Int64(i64::MAX), Null];
    let events: Vec<_> = seconds
        .map(|second| TestEvent { time: at(second), fields: fields.clone(), offset: None })
        .collect();
    let mut key = TestKey::default();
    view.add(&mut key, &events, &view.context(EventWriter::Region(RegionId(1)), at(0)));
    let bytes = key.0[0].partials()[0].bytes.len();
    let bound = view.schema.max_partial_bytes(MAX_FUTURE);
    assert!(bound / 3 < bytes && bytes < bound && bound < PARTIAL_BYTES, "{bytes} of {bound}");
}
