//! Counts the sampled values of a feature in ranges, or by value. Pure.

use proto::{
    conversion::value_text::parse_micros,
    types::{FeatureType, ScalarType},
};
use serde_json::Value as Json;
use std::{cmp::Reverse, collections::BTreeMap};
use wire::v1::HistogramBin;

const RANGES: usize = 15;
const NAMED_VALUES: usize = 8;
const VALUE_CHARACTERS: usize = 100;

/// `values` are in the JSON of the HTTP API.
pub fn count_values(ty: FeatureType, values: &[Json]) -> Vec<HistogramBin> {
    let values = values.iter().filter(|value| !value.is_null());
    match ty {
        FeatureType::Scalar(ScalarType::Bool | ScalarType::String) => count_by_value(values),
        FeatureType::Scalar(ScalarType::Bytes) | FeatureType::Vector(..) => Vec::new(),
        FeatureType::Scalar(ScalarType::Timestamp) => count_in_ranges(
            values.filter_map(|value| Some(parse_micros(value.as_str()?).ok()? as f64 / 1e6)),
        ),
        FeatureType::Scalar(_) => {
            let mut bins = count_in_ranges(values.clone().filter_map(Json::as_f64));
            // JSON has strings for NaN and the infinities.
            bins.extend(count_by_value(values.filter(|value| value.is_string())));
            bins
        }
        FeatureType::List(_) => {
            count_in_ranges(values.filter_map(|value| Some(value.as_array()?.len() as f64)))
        }
    }
}

fn count_by_value<'a>(values: impl Iterator<Item = &'a Json>) -> Vec<HistogramBin> {
    let mut counts = BTreeMap::<&str, u32>::new();
    for value in values {
        let flag = if value.as_bool() == Some(true) { "true" } else { "false" };
        *counts.entry(value.as_str().unwrap_or(flag)).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, rows)| Reverse(*rows));
    let (named, others) = counts.split_at(counts.len().min(NAMED_VALUES));
    let named = named.iter().map(|(value, rows)| HistogramBin {
        rows: *rows,
        value: Some(value.chars().take(VALUE_CHARACTERS).collect()),
        ..Default::default()
    });
    let others =
        HistogramBin { rows: others.iter().map(|(_, rows)| rows).sum(), ..Default::default() };
    named.chain((others.rows > 0).then_some(others)).collect()
}

fn count_in_ranges(numbers: impl Iterator<Item = f64>) -> Vec<HistogramBin> {
    let mut numbers: Vec<_> = numbers.into_iter().collect();
    numbers.sort_by(f64::total_cmp);
    let (Some(&min), Some(&max)) = (numbers.first(), numbers.last()) else {
        return Vec::new();
    };
    let count_below = |bound: f64| numbers.partition_point(|number| *number < bound) as u32;
    let new_bin = |from: f64, to: f64| {
        let is_closed = to >= max || from == to;
        let end = if is_closed {
            numbers.partition_point(|number| *number <= to) as u32
        } else {
            count_below(to)
        };
        HistogramBin { rows: end - count_below(from), from: Some(from), to: Some(to), value: None }
    };
    if min == max {
        return vec![new_bin(min, max)];
    }
    let are_whole = numbers.iter().all(|number| number.fract() == 0.0);
    if are_whole && max - min <= RANGES as f64 && min.abs() < 1e15 {
        return (0..=(max - min) as u8)
            .map(|step| min + f64::from(step))
            .map(|number| new_bin(number, number))
            .collect();
    }
    // A few very large values, as amounts of money have, would leave all others in one range.
    let low = numbers[numbers.len() / 20];
    let high = numbers[numbers.len() - 1 - numbers.len() / 20];
    let is_outlier = |distance: f64| high > low && distance > high - low;
    let low = if is_outlier(low - min) { low } else { min };
    let high = if is_outlier(max - high) { high } else { max };
    let width = high / RANGES as f64 - low / RANGES as f64;
    let width = if are_whole { width.ceil() } else { width };
    let inner = (0..=RANGES).map(|index| low + width * index as f64);
    let is_end = |bound: f64| high == max && max - bound < width / 1e6;
    let mut bounds = vec![min];
    bounds.extend(inner.take_while(|bound| *bound < max && !is_end(*bound)));
    bounds.push(max);
    bounds.dedup();
    bounds.windows(2).map(|pair| new_bin(pair[0], pair[1])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn count_numbers(numbers: impl IntoIterator<Item = f64>) -> Vec<(f64, f64, u32)> {
        count_in_ranges(numbers.into_iter())
            .iter()
            .map(|bin| (bin.from(), bin.to(), bin.rows))
            .collect()
    }

    #[test]
    fn few_whole_numbers_have_a_bin_each() {
        assert_eq!(count_numbers([0.0, 2.0, 0.0]), [(0.0, 0.0, 2), (1.0, 1.0, 0), (2.0, 2.0, 1)]);
        assert_eq!(count_numbers([0.5, 0.5]), [(0.5, 0.5, 2)]);
    }

    #[test]
    fn outlier_gets_a_wide_bin_and_leaves_the_others_spread() {
        let bins = count_numbers((0..99).map(f64::from).chain([1e9]));
        assert_eq!((bins[0], bins[bins.len() - 1]), ((0.0, 7.0, 7), (105.0, 1e9, 1)));
    }

    #[test]
    fn each_number_is_counted_once_whatever_its_size() {
        let samples = [
            vec![f64::MIN, 0.0, f64::MAX],
            vec![1e18, 1e18 + 128.0, 1e18 + 256.0],
            vec![5e-324, 1e-323],
            (0..1_000).map(|number| f64::from(number - 500).powi(5) / 7.0).collect::<Vec<_>>(),
            (0..1_000)
                .map(|number| if number < 990 { 0.0 } else { f64::from(number) })
                .collect::<Vec<_>>(),
        ];
        for numbers in samples {
            let bins = count_numbers(numbers.clone());
            assert_eq!(
                bins.iter().map(|bin| bin.2 as usize).sum::<usize>(),
                numbers.len(),
                "{bins:?}"
            );
            assert!(bins.len() <= RANGES + 2, "{bins:?}");
        }
    }

    #[test]
    fn nan_has_a_bin_after_the_ranges() {
        let values = [json!("NaN"), json!(1.5), json!("NaN")];
        let bins = count_values(FeatureType::Scalar(ScalarType::Float64), &values);
        assert_eq!(
            (bins.len(), bins[0].from, bins[1].value(), bins[1].rows),
            (2, Some(1.5), "NaN", 2)
        );
    }

    #[test]
    fn frequent_strings_are_named_and_the_others_share_a_bin() {
        let values: Vec<_> = (0..10)
            .map(|number| json!(number.to_string()))
            .chain([json!("9"), Json::Null])
            .collect();
        let bins = count_values(FeatureType::Scalar(ScalarType::String), &values);
        assert_eq!((bins[0].value(), bins[0].rows), ("9", 2));
        assert_eq!((bins.len(), &bins[8].value, bins[8].rows), (9, &None, 2));
    }
}
