//! Distinct values, standard deviations, percentiles, decay and comparisons: against plain
//! references, and in every order of merging.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n, version};
use aggregate::{
    Aggregate,
    AggregateFunction::{self, Avg, Count, CountDistinct, LastDistinct, Percentile, Stddev, Sum},
    AggregateQuery, AggregateSchema, Comparison, Condition, Event, Layer, Precision, Sweep,
    WindowAggregate, WindowBuild,
    limits::SKETCH_BYTES,
};
use proptest::{collection::vec, prelude::*};
use proto::{
    id::{FeatureId, RegionId, SchemaVersion},
    limits::MAX_FUTURE,
    record::RecordView,
    row::{EventWriter, PartialAggregate, Row},
    time::EventTime,
    types::ScalarType,
    value::TypedValue::{self, Bool, Float64, Int64, List, Null},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

const DAY: u64 = 24 * 60;
const WRITER: EventWriter = EventWriter::Region(RegionId(1));

fn distinct(function: AggregateFunction, n: usize, minutes: u64) -> WindowAggregate {
    WindowAggregate { n: Some(n), ..aggregate(function, Some(0), minutes) }
}

fn percentile(p: f64, minutes: u64) -> WindowAggregate {
    WindowAggregate { p: Some(p), ..aggregate(Percentile, Some(0), minutes) }
}

fn decayed(function: AggregateFunction, half_life: u64, minutes: u64) -> WindowAggregate {
    let half_life = Some(Duration::from_mins(half_life));
    WindowAggregate { half_life, ..aggregate(function, Some(0), minutes) }
}

fn view_of(ty: ScalarType, features: &[WindowAggregate]) -> TestView {
    TestView::new(&[ty], features.iter().cloned().map(Aggregate::Window))
}

fn event(second: i64, value: TypedValue) -> TestEvent {
    TestEvent { time: at(second), fields: vec![value], offset: None }
}

fn key_with(view: &TestView, values: impl IntoIterator<Item = TypedValue>) -> TestKey {
    let events: Vec<_> = values.into_iter().map(|value| event(0, value)).collect();
    let mut key = TestKey::default();
    view.add(&mut key, &events, &view.context(WRITER, at(0)));
    key
}

/// A feature of floats that have all happened just now.
fn compute(feature: WindowAggregate, values: &[f64]) -> TypedValue {
    let view = view_of(ScalarType::Float64, &[feature]);
    view.read(&key_with(&view, values.iter().copied().map(Float64)), at(0)).unwrap().remove(0)
}

fn add_by_build(view: &TestView, key: &mut TestKey, events: &[TestEvent], now: EventTime) {
    let build = WindowBuild::new(&view.schema, SchemaVersion(1), now);
    let mut built = Default::default();
    for event in events {
        let cells = view.encode_fields(&event.fields);
        build.add(&mut built, &Event::from_stream(&view.schema, event.time, &cells, None));
    }
    let Some(bytes) = build.finish(built) else { return };
    let partial = PartialAggregate {
        writer: EventWriter::WindowBuild { origin: RegionId(1), version: SchemaVersion(1) },
        version: version(now, 1),
        deleted_through: EventTime::default(),
        bytes: bytes.into(),
    };
    key.apply(Layer::Base, &Row::from_partial(partial));
}

/// The true value of a feature, and by how much a lookup may differ from it.
fn reference(feature: &WindowAggregate, events: &[TestEvent], now: EventTime) -> (TypedValue, f64) {
    let mut selected = Vec::new();
    for event in events.iter().filter(|event| event.time >= feature.window.start(now)) {
        if let Float64(value) = event.fields[0] {
            selected.push((event.time.micros() as f64 - now.micros() as f64, value));
        }
    }
    selected.sort_by(|one, other| other.partial_cmp(one).unwrap());
    let mut values: Vec<f64> = selected.iter().map(|(_, value)| *value).collect();
    let count = values.len() as f64;
    let mut seen = BTreeSet::new();
    let newest = values.iter().filter(|value| seen.insert((**value + 0.0).to_bits()));
    let newest: Vec<_> = newest.take(feature.n.unwrap_or(0)).copied().map(Float64).collect();
    let weigh = |summand: fn(f64) -> f64| -> f64 {
        let half_life = feature.half_life.unwrap().as_micros() as f64;
        selected.iter().map(|(lead, value)| summand(*value) * (lead / half_life).exp2()).sum()
    };
    match feature.function {
        CountDistinct => (Int64(newest.len() as i64), 0.0),
        LastDistinct => (List(newest), 0.0),
        Count => (Float64(weigh(|_| 1.0)), 1e-11 * weigh(|_| 1.0)),
        Sum => (Float64(weigh(|value| value)), 1e-11 * weigh(f64::abs)),
        Stddev if count >= 2.0 => {
            let mean = values.iter().sum::<f64>() / count;
            let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
            let deviation = (squares / (count - 1.0)).sqrt();
            (Float64(deviation), 1e-11 * deviation)
        }
        Percentile if count >= 1.0 => {
            values.sort_by(f64::total_cmp);
            let exact = values[(feature.p.unwrap() * (count - 1.0)) as usize];
            let fits = |level: &i32| {
                let buckets = values.iter().map(|value| (value + 0.0).to_bits() >> (46 + level));
                buckets.collect::<BTreeSet<_>>().len() <= 256
            };
            let level = (1..=4).find(fits);
            level.map_or((Null, 0.0), |level| (Float64(exact), exact.abs() * 2_f64.powi(level - 7)))
        }
        _ => (Null, 0.0),
    }
}

fn all_features() -> Vec<WindowAggregate> {
    // The percentile of 300 days can begin before the other windows of 301 days do.
    let mut features = vec![percentile(0.5, 300 * DAY), decayed(Sum, 1, 400)];
    for minutes in [10, DAY, 301 * DAY] {
        features.extend([
            distinct(CountDistinct, 20, minutes),
            distinct(LastDistinct, 5, minutes),
            aggregate(Stddev, Some(0), minutes),
            percentile(0.1, minutes.min(60 * DAY)),
            percentile(1.0, minutes.min(60 * DAY)),
            decayed(Count, minutes / 10, minutes),
            decayed(Sum, minutes / 3, minutes),
        ]);
    }
    features
}

fn spans() -> impl Strategy<Value = i64> {
    prop_oneof![0..5_i64, 0..1_000_i64, 0..100_000_i64, 0..30_000_000_i64]
}

/// Ages and values. The widest sets of values need each level of a histogram.
fn aged_values() -> impl Strategy<Value = Vec<(i64, TypedValue)>> {
    (0..8, prop_oneof![0..30_usize, 600..800_usize]).prop_flat_map(|(width, count)| {
        let exponents = -2_f64.powi(width)..2_f64.powi(width);
        let value = prop_oneof![
            8 => exponents.clone().prop_map(|exponent| Float64(exponent.exp2())),
            2 => exponents.prop_map(|exponent| Float64(-exponent.exp2())),
            4 => (-3..4_i8).prop_map(|number| Float64(number.into())),
            1 => Just(Null),
        ];
        vec((spans(), value), count)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_division_among_writers_and_builds_gives_the_same_bits_and_the_true_value(
        values in aged_values(),
        built_share in 0.0..1.0,
        start in 0..100_000_000_i64,
        delay in spans(),
    ) {
        let features = all_features();
        let view = view_of(ScalarType::Float64, &features);
        let events: Vec<_> =
            values.into_iter().map(|(age, value)| event(start + 300 - age, value)).collect();
        let mut whole = TestKey::default();
        view.add(&mut whole, &events, &view.context(WRITER, at(start)));

        let mut divided = TestKey::default();
        let (built, written) = events.split_at((built_share * events.len() as f64) as usize);
        add_by_build(&view, &mut divided, built, at(start));
        for (index, batch) in (0..).zip(written.rchunks(1 + written.len() / 12)) {
            let writer = EventWriter::Region(RegionId(1 + index % 3));
            view.add(&mut divided, batch, &view.context(writer, at(start + i64::from(index))));
        }

        let now = at(start + delay);
        let results = view.read(&divided, now).unwrap();
        prop_assert_eq!(format!("{results:?}"), format!("{:?}", view.read(&whole, now).unwrap()));
        for (feature, result) in features.iter().zip(results) {
            match (result, reference(feature, &events, now)) {
                (Float64(result), (Float64(exact), error)) => {
                    prop_assert!((result - exact).abs() <= error, "{feature:?}: {result} {exact}");
                }
                (result, (exact, _)) => prop_assert_eq!(result, exact, "{:?}", feature),
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn sweep_gives_the_bits_of_a_lookup_at_each_time(
        keys in vec((aged_values(), vec(spans(), 6)), 2),
        is_rounded: bool,
    ) {
        let mut features = all_features();
        features.extend([last_n(0, 4, 10), aggregate(Avg, Some(0), DAY)]);
        let precision = if is_rounded { Precision::Rounded } else { Precision::Full };
        let view = view_with_precision(precision, features);
        let mut sweep = Sweep::new(view.query.clone());
        for (values, pauses) in keys {
            sweep.reset();
            let mut key = TestKey::default();
            let mut now = 0;
            for (index, pause) in pauses.iter().enumerate() {
                now += pause;
                sweep.advance(at(now));
                let own = values.iter().skip(index).step_by(pauses.len());
                let events: Vec<_> =
                    own.map(|(age, value)| event(now + 300 - age, value.clone())).collect();
                view.add(&mut key, &events, &view.context(WRITER, at(now)));
                for event in &events {
                    let cells = view.encode_fields(&event.fields);
                    sweep.add(&Event::from_stream(&view.schema, event.time, &cells, None));
                }
                let mut swept = Vec::new();
                sweep.read(|_, value| swept.push(value.map(<[u8]>::to_vec)));
                let records = [Layer::Base, Layer::Overlay].map(|layer| key.record(layer));
                let [base, overlay] = records
                    .each_ref()
                    .map(|record| record.as_ref().map(|bytes| RecordView::parse(bytes).unwrap()));
                let served = view.query.evaluate(base.as_ref(), overlay.as_ref(), at(now));
                prop_assert_eq!(swept, served.unwrap());
            }
        }
    }

    #[test]
    fn standard_deviation_ignores_any_offset_that_leaves_the_values_exact(
        steps in vec(0..1_000_u32, 2..200),
        offset in 0..1_u64 << 52,
        exponent in -300..300,
    ) {
        let stddev = |offset: u64| {
            let scale = |step: &u32| (offset + u64::from(*step)) as f64 * 2_f64.powi(exponent);
            let values: Vec<_> = steps.iter().map(scale).collect();
            let Float64(result) = compute(aggregate(Stddev, Some(0), 10), &values) else { panic!() };
            result
        };
        prop_assert!((stddev(offset) - stddev(0)).abs() <= 1e-11 * stddev(0));
    }

    #[test]
    fn percentile_lies_between_the_smallest_and_the_largest_value(
        values in vec(prop_oneof![-20.0..-19.9, 19.9..20.0], 1..5),
        p in 0.0..=1.0,
    ) {
        let Float64(result) = compute(percentile(p, 10), &values) else { panic!() };
        prop_assert!(values.iter().any(|value| *value <= result));
        prop_assert!(values.iter().any(|value| *value >= result));
    }
}

fn view_with_precision(precision: Precision, features: Vec<WindowAggregate>) -> TestView {
    let fields = [ScalarType::Float64];
    let schema = AggregateSchema::new(fields.to_vec()).with_precision(precision);
    let features = features.into_iter().map(Aggregate::Window).collect();
    TestView::from_empty_schema(schema, &fields, &[features])
}

#[test]
fn only_full_precision_keeps_equal_payments_and_the_spread_of_large_readings() {
    let read = |precision, feature, values: &[f64]| {
        let view = view_with_precision(precision, vec![feature]);
        view.read(&key_with(&view, values.iter().copied().map(Float64)), at(0)).unwrap().remove(0)
    };
    let median = |precision| read(precision, percentile(0.5, 10), &[19.99; 12]);
    assert_eq!([Precision::Full, Precision::Rounded].map(median), [19.99, 19.75].map(Float64));
    let readings = [1.0, 1.0, 3.0, 5.0, 5.0].map(|reading| 1e12 + reading);
    let spread = |precision| read(precision, aggregate(Stddev, Some(0), 10), &readings);
    assert_eq!(spread(Precision::Full), Float64(2.0));
    assert_ne!(spread(Precision::Rounded), Float64(2.0));
}

#[test]
fn feature_is_the_same_if_it_is_read_alone() {
    let view = view_of(ScalarType::Float64, &all_features());
    let record = key_with(&view, [1.5, -2.0, 7.0].map(Float64)).record(Layer::Base).unwrap();
    let record = RecordView::parse(&record).unwrap();
    let read = |query: &AggregateQuery| query.evaluate(Some(&record), None, at(9)).unwrap();
    for (id, value) in (0..).map(FeatureId).zip(read(&view.query)) {
        assert_eq!(read(&AggregateQuery::new(Arc::clone(&view.schema), [id])), [value]);
    }
}

proptest! {
    #[test]
    fn standard_deviation_of_integers_ignores_any_offset(
        steps in vec(any::<i32>(), 2..200),
        shift in 0..32,
        offset in prop_oneof![Just(i64::MIN), Just(i64::MAX), any::<i64>()],
    ) {
        let steps: Vec<_> = steps.iter().map(|step| i64::from(step >> shift)).collect();
        let offset = offset.clamp(i64::MIN + (1 << 31), i64::MAX - (1 << 31));
        let floats: Vec<_> = steps.iter().map(|step| *step as f64).collect();
        let Float64(expected) = compute(aggregate(Stddev, Some(0), 10), &floats) else { panic!() };
        let result = deviation_of_integers(steps.iter().map(|step| offset + step));
        prop_assert!((result - expected).abs() <= 1e-11 * expected);
    }
}

fn deviation_of_integers(values: impl IntoIterator<Item = i64>) -> f64 {
    let view = view_of(ScalarType::Int64, &[aggregate(Stddev, Some(0), 10)]);
    let key = key_with(&view, values.into_iter().map(Int64));
    let Float64(result) = view.read(&key, at(0)).unwrap().remove(0) else { panic!() };
    result
}

#[test]
fn standard_deviation_of_integers_needs_no_exact_floats() {
    let equal = |result: f64, expected: f64| (result - expected).abs() <= 1e-11 * expected;
    assert!(equal(deviation_of_integers([1 << 53, (1 << 53) + 1]), 0.5_f64.sqrt()));
    assert!(equal(deviation_of_integers([i64::MAX; 9]), 0.0));
    assert!(equal(deviation_of_integers([i64::MIN, i64::MAX]), 2_f64.powf(63.5)));
    // The squared deviations of these values add up to more than 128 bits, although they are a tiny share.
    let values = (0..100_000).map(|index| i64::MAX - ((index % 2) << 57));
    let expected = 2_f64.powi(56) * (100_000.0_f64 / 99_999.0).sqrt();
    assert!(equal(deviation_of_integers(values), expected));
}

#[test]
fn standard_deviation_is_zero_exactly_for_equal_values() {
    let stddev = |values: &[f64]| compute(aggregate(Stddev, Some(0), 10), values);
    assert_eq!(stddev(&[1.0, 3.0, 5.0]), Float64(2.0));
    assert_eq!([stddev(&[0.1; 7]), stddev(&[1e300; 2])], [Float64(0.0), Float64(0.0)]);
    assert_eq!(stddev(&[1e15, 1e15 + 2.0]), Float64(2_f64.sqrt()));
    for values in [&[][..], &[1.0], &[1.0, 1e200], &[1e-200, 2e-200]] {
        assert_eq!(stddev(values), Null);
    }
}

#[test]
fn percentile_keeps_round_numbers_beside_outliers_and_is_missing_if_it_would_be_too_coarse() {
    let values = [-f64::MAX, -7.0, -0.0, 127.0, f64::MAX];
    let quartiles = [0.25, 0.5, 0.75].map(|p| compute(percentile(p, 10), &values));
    assert_eq!(quartiles, [-7.0, 0.0, 127.0].map(Float64));
    let powers: Vec<_> = (0..=256).map(|exponent| 2_f64.powi(exponent)).collect();
    assert_eq!(compute(percentile(0.0, 10), &powers[..256]), Float64(1.0));
    assert_eq!(compute(percentile(0.0, 10), &powers), Null);
}

#[test]
fn scattered_values_in_every_hop_stay_below_the_bound() {
    let view = view_of(ScalarType::Float64, &[percentile(0.5, 10)]);
    let values = || (-128..128).map(|exponent| Float64(2_f64.powi(7 * exponent)));
    let events: Vec<_> =
        (-11..=5).flat_map(|minute| values().map(move |value| event(60 * minute, value))).collect();
    let mut key = TestKey::default();
    view.add(&mut key, &events, &view.context(WRITER, at(0)));
    let bytes = key.0[0].partials()[0].bytes.len();
    let bound = view.schema.max_partial_bytes(MAX_FUTURE);
    let sketch_bytes = view.schema.max_sketch_bytes(MAX_FUTURE);
    assert!(
        sketch_bytes / 2 < bytes && bytes < bound && bound < SKETCH_BYTES,
        "{bytes} of {bound}"
    );
}

#[test]
fn event_counts_half_after_each_half_life_and_a_huge_value_hides_only_the_sum() {
    let view = view_of(ScalarType::Float64, &[Count, Sum, Avg].map(|kind| decayed(kind, 7, 60)));
    let key = key_with(&view, [Float64(8.0)]);
    for (minutes, weight) in [(0, 1.0), (7, 0.5), (21, 0.125)] {
        let expected = [weight, 8.0 * weight, 8.0].map(Float64);
        assert_eq!(view.read(&key, at(60 * minutes)).unwrap(), expected);
    }
    assert_eq!(view.read(&key, at(4_000)).unwrap(), [Float64(0.0), Float64(0.0), Null]);
    let key = key_with(&view, [Float64(f64::MAX)]);
    assert_eq!(view.read(&key, at(0)).unwrap(), [Float64(1.0), Null, Null]);
}

#[test]
fn results_can_be_cached_until_a_window_moves_unless_they_decay() {
    for feature in [distinct(CountDistinct, 3, 10), percentile(0.5, 10)] {
        let query = view_of(ScalarType::Int64, &[feature]).query;
        assert_eq!(query.period(at(0)), query.period(at(59)));
        assert_ne!(query.period(at(59)), query.period(at(60)));
    }
    let ratio = Aggregate::Ratio([aggregate(Count, None, 10), decayed(Count, 5, 10)]);
    assert_eq!(TestView::new(&[ScalarType::Int64], [ratio]).query.period(at(0)), None);
}

#[test]
fn distinct_count_tells_long_strings_apart_but_not_zeros() {
    let devices = distinct(CountDistinct, 9, 10);
    let ratio = Aggregate::Ratio([aggregate(Count, None, 10), devices.clone()]);
    let view = TestView::new(&[ScalarType::String], [Aggregate::Window(devices.clone()), ratio]);
    let key = key_with(&view, ["a", "b", "a"].map(|end| TypedValue::String("x".repeat(99) + end)));
    assert_eq!(view.read(&key, at(0)).unwrap(), [Int64(2), Float64(1.5)]);
    assert_eq!(compute(devices, &[0.0, -0.0]), Int64(1));
}

#[test]
fn booleans_add_up_for_five_years() {
    let features = [Sum, Avg].map(|function| aggregate(function, Some(0), 1_825 * DAY));
    let view = view_of(ScalarType::Bool, &features);
    let key = key_with(&view, [Bool(true), Bool(false), Null]);
    assert_eq!(view.read(&key, at(1_825 * 86_400)).unwrap(), [Int64(1), Float64(0.5)]);
    assert_eq!(view.read(&key, at(1_855 * 86_400)).unwrap(), [Int64(0), Null]);
}

#[test]
fn null_fails_every_comparison_and_both_zeros_are_equal() {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
    let passes = |comparisons: &[(Comparison, f64)]| {
        let encoded = comparisons
            .iter()
            .map(|(comparison, value)| (*comparison, [value.to_le_bytes().to_vec()].into()));
        Condition::Passes(ScalarType::Float64, encoded.collect())
    };
    for (condition, expected) in [
        (Condition::IsNull, 1),
        (passes(&[]), 4),
        (passes(&[(Equal, 0.0)]), 1),
        (passes(&[(NotEqual, 0.0)]), 3),
        (passes(&[(GreaterOrEqual, 0.0), (Less, 30.0)]), 2),
        (passes(&[(Greater, -2.0), (LessOrEqual, 30.0)]), 3),
    ] {
        let filter = [(FeatureId(0), condition)].into();
        let feature = WindowAggregate { filter, ..aggregate(Count, None, 10) };
        let view = view_of(ScalarType::Float64, &[feature]);
        let key = key_with(&view, [-2.0, -0.0, 1.0, 30.0].map(Float64).into_iter().chain([Null]));
        assert_eq!(view.read(&key, at(0)).unwrap(), [Int64(expected)]);
    }
}
