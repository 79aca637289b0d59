//! Compares served values with a model's training data, by the population stability index (PSI).

use crate::{Distribution, Measure, Summary};

/// From this index on, a column counts as drifted. It is the usual limit for a major shift.
pub const DRIFT_LIMIT: f64 = 0.25;
/// The number of bins into which the training data is divided: its deciles.
const BASELINE_BINS: usize = 10;
/// Up to this many categories are compared one by one. A served hour keeps as many bins.
pub const SEPARATE_CATEGORIES: usize = 32;
/// Two samples of sizes n and m are as noisy as one of size 1 / (1/n + 1/m). If that size is 20 for
/// each bin, chance alone gives an index of about 0.05, and practically never reaches the limit.
const MIN_SAMPLES_PER_BIN: f64 = 20.0;
/// A smaller share counts as this one, because an empty class would make the index infinite.
const MIN_SHARE: f64 = 1e-4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriftState {
    Stable,
    Drifted,
    /// Chance alone could explain a large index.
    TooFewSamples,
}

/// The values that one term of the index is about.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ValueClass {
    /// The numbers between two bounds. The first range has no lower bound, and the last no upper one.
    Range(Option<Bound>, Option<Bound>),
    NonFinite,
    Null,
}

/// A border between two ranges.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Bound {
    /// The number itself belongs to the upper range.
    Before(f32),
    /// The number itself belongs to the lower range.
    After(f32),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ClassShares {
    pub class: ValueClass,
    pub baseline: f64,
    pub served: f64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Drift {
    pub state: DriftState,
    /// `None` if there are too few samples.
    pub index: Option<f64>,
    /// The classes that have values on either side.
    pub classes: Vec<ClassShares>,
}

impl DriftState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stable => "stable",
            Self::Drifted => "drifted",
            Self::TooFewSamples => "too_few_samples",
        }
    }
}

/// Compares two summaries that have the same measure.
pub fn compare(baseline: &Summary, served: &Summary) -> Drift {
    let baseline_bins = to_baseline_bins(baseline.measure, &baseline.numbers);
    let bounds = choose_bounds(&baseline_bins);
    let shares = count_classes(baseline, &bounds).into_iter().zip(count_classes(served, &bounds));
    let classes: Vec<_> = shares
        .map(|((class, baseline), (_, served))| ClassShares { class, baseline, served })
        .filter(|shares| shares.baseline > 0.0 || shares.served > 0.0)
        .collect();
    let effective_samples =
        1.0 / (1.0 / baseline.effective_samples() + 1.0 / served.effective_samples());
    let bin_count = baseline_bins.bins().len().max(BASELINE_BINS);
    if effective_samples < MIN_SAMPLES_PER_BIN * bin_count as f64 {
        return Drift { state: DriftState::TooFewSamples, index: None, classes };
    }
    // A sample cannot tell a share below half an observation from none.
    let min_share = MIN_SHARE.max(0.5 / effective_samples);
    let term = |shares: &ClassShares| {
        let baseline = shares.baseline.max(min_share);
        let served = shares.served.max(min_share);
        (served - baseline) * (served / baseline).ln()
    };
    let index = classes.iter().map(term).sum();
    let state = if index < DRIFT_LIMIT { DriftState::Stable } else { DriftState::Drifted };
    Drift { state, index: Some(index), classes }
}

/// Divides training data into the bins that are compared. Neighboring codes of strings have nothing
/// in common, so each gets a bin of its own, unless there are too many.
pub fn to_baseline_bins(measure: Measure, numbers: &Distribution) -> Distribution {
    if matches!(measure, Measure::Category | Measure::Hash) {
        let mut separate = numbers.clone();
        separate.compress(SEPARATE_CATEGORIES);
        if separate.bins().iter().all(|bin| bin.is_single_number()) {
            return separate;
        }
    }
    let mut deciles = numbers.clone();
    deciles.compress(BASELINE_BINS);
    deciles
}

/// Numbers outside the baseline's range get classes of their own, and so do the numbers just below
/// a frequent one. Otherwise a flag that was always 0 could become anything without drifting.
fn choose_bounds(baseline: &Distribution) -> Vec<Bound> {
    let mut bounds = Vec::new();
    for bin in baseline.bins() {
        let is_adjacent = bounds.last() == Some(&Bound::After(bin.low));
        if bin.is_single_number() && is_adjacent {
            bounds.pop();
        }
        if bounds.is_empty() || bin.is_single_number() {
            bounds.push(Bound::Before(bin.low));
        }
        bounds.push(Bound::After(bin.high));
    }
    bounds
}

fn count_classes(summary: &Summary, bounds: &[Bound]) -> Vec<(ValueClass, f64)> {
    let numbers = &summary.numbers;
    let total = summary.total().max(1) as f64;
    let mut classes = Vec::with_capacity(bounds.len() + 3);
    let mut lower = None;
    let mut counted = 0.0;
    for upper in bounds.iter().copied().map(Some).chain([None]) {
        let count = match upper {
            Some(Bound::Before(number)) => numbers.count_below(number),
            Some(Bound::After(number)) => numbers.count_through(number),
            None => numbers.count() as f64,
        };
        classes.push((ValueClass::Range(lower, upper), (count - counted).max(0.0) / total));
        lower = upper;
        counted = count;
    }
    classes.push((ValueClass::NonFinite, summary.share(summary.non_finite)));
    classes.push((ValueClass::Null, summary.share(summary.nulls)));
    classes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Observation;

    /// Turns a number between 0 and 1 into a value.
    type Shape = fn(f64) -> f64;

    const SHAPES: [(&str, Shape); 9] = [
        ("constant", |_| 3.0),
        ("flag", |share| f64::from(share < 0.02)),
        ("symmetric", |share| (share / (1.0 - share)).ln()),
        ("long tail", |share| (1.0 - share).powf(-2.0)),
        ("latitude", |share| 52.5 + share / 100.0),
        ("hour of the day", |share| (share * 24.0).floor()),
        ("age in years", |share| (18.0 + share * 45.0).floor()),
        ("count", |share| (-8.0 * share.ln()).floor()),
        ("mostly zero", |share| if share < 0.9 { 0.0 } else { 1_000.0 * share }),
    ];

    /// A linear congruential generator, so that each run has the same samples.
    struct Sampler(u64);

    impl Sampler {
        fn summarize(&mut self, size: usize, shape: impl Fn(f64) -> f64) -> Summary {
            let mut summary = Summary::new(Measure::Value);
            for _ in 0..size {
                self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let share = ((self.0 >> 33) as f64 + 0.5) / f64::from(1_u32 << 31);
                summary.add(Observation::Number(shape(share) as f32), 1);
            }
            summary
        }

        fn train(&mut self, shape: impl Fn(f64) -> f64) -> Summary {
            let mut baseline = self.summarize(5_000, shape);
            baseline.numbers.compress(BASELINE_BINS);
            baseline
        }
    }

    #[test]
    fn week_of_unchanged_data_never_drifts_whatever_its_shape_and_traffic() {
        let mut sampler = Sampler(1);
        for (name, shape) in SHAPES {
            let baseline = sampler.train(shape);
            for samples_per_hour in [9, 300] {
                let mut hours = Vec::new();
                for _ in 0..7 * 24 {
                    // A node adds to an hour's summary several times, and compresses it each time.
                    let mut hour = Summary::new(Measure::Value);
                    for _ in 0..3 {
                        hour.merge(&sampler.summarize(samples_per_hour / 3, shape));
                        hour.numbers.compress(32);
                    }
                    hours.push(hour);
                }
                for window in hours.windows(24) {
                    let mut day = Summary::new(Measure::Value);
                    window.iter().for_each(|hour| day.merge(hour));
                    let drift = compare(&baseline, &day);
                    assert_eq!(drift.state, DriftState::Stable, "{name}: {drift:?}");
                    assert!(samples_per_hour < 300 || drift.index < Some(0.1), "{name}: {drift:?}");
                }
            }
        }
    }

    #[test]
    fn shift_and_missing_values_drift() {
        let mut sampler = Sampler(2);
        for (name, shape) in SHAPES {
            let baseline = sampler.train(shape);
            let shifted = sampler.summarize(500, |share| 1.5 * shape(share) + 2.0);
            assert_eq!(compare(&baseline, &shifted).state, DriftState::Drifted, "{name}");
            for missing in [Observation::Null, Observation::NonFinite] {
                let mut served = sampler.summarize(450, shape);
                (0..50).for_each(|_| served.add(missing, 1));
                assert_eq!(compare(&baseline, &served).state, DriftState::Drifted, "{name}");
            }
        }
    }

    #[test]
    fn move_between_neighboring_categories_drifts_and_chance_does_not() {
        let mut sampler = Sampler(4);
        let mut summarize = |size, shape: Shape| Summary {
            measure: Measure::Category,
            ..sampler.summarize(size, shape)
        };
        let all_codes: Shape = |share| (30.0 * share).floor();
        let baseline = summarize(20_000, all_codes);
        let every_third_code = summarize(700, |share| 3.0 * (10.0 * share).floor());
        assert_eq!(compare(&baseline, &every_third_code).state, DriftState::Drifted);
        for _ in 0..200 {
            assert_eq!(compare(&baseline, &summarize(700, all_codes)).state, DriftState::Stable);
        }
        let few = summarize(300, all_codes);
        assert_eq!(compare(&baseline, &few).state, DriftState::TooFewSamples);
    }

    #[test]
    fn one_sample_with_a_huge_weight_is_no_drift() {
        let mut sampler = Sampler(3);
        let baseline = sampler.train(|share| share);
        for (size, state) in [(400, DriftState::TooFewSamples), (40_000, DriftState::Stable)] {
            let mut served = sampler.summarize(size, |share| share);
            served.add(Observation::Number(0.5), 1_000);
            assert_eq!(compare(&baseline, &served).state, state, "{size}");
        }
    }

    #[test]
    fn index_is_the_textbook_one() {
        let flags = |zeros: usize, ones: usize| {
            let mut summary = Summary::new(Measure::Value);
            (0..zeros).for_each(|_| summary.add(Observation::Number(0.0), 1));
            (0..ones).for_each(|_| summary.add(Observation::Number(1.0), 1));
            summary
        };
        let drift = compare(&flags(500, 500), &flags(800, 200));
        let expected = 0.3 * f64::ln(0.8 / 0.5) - 0.3 * f64::ln(0.2 / 0.5);
        assert!((drift.index.unwrap() - expected).abs() < 1e-9, "{drift:?}");
        assert_eq!(drift.classes.len(), 2);

        for (baseline, served) in
            [(flags(500, 500), flags(0, 240)), (flags(100, 100), flags(0, 9_000))]
        {
            let drift = compare(&baseline, &served);
            assert_eq!((drift.state, drift.index), (DriftState::TooFewSamples, None));
        }
        assert_eq!(compare(&flags(500, 500), &flags(0, 0)).state, DriftState::TooFewSamples);
    }
}
