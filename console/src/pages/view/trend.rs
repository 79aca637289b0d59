//! Plots how one feature's values have changed over the last days.

use crate::{
    format::{Now, Number as _},
    plot::{Scale, Step},
};
use std::ops::Range;
use wire::v1;

const HOUR_SECONDS: f64 = 3_600.0;

pub struct Trend {
    /// SVG paths: the median, the range between the quartiles, and the share without a usable value.
    pub median: String,
    pub quartiles: String,
    pub missing: String,
    pub start_us: i64,
    /// The newest median in words.
    pub caption: String,
    pub non_finite_share: f64,
}

impl Trend {
    /// Returns `None` if the feature has not been sampled yet.
    pub fn new(column: &v1::ColumnHistory, now: Now) -> Option<Self> {
        let start_us = column.periods.first()?.start_us;
        let latest = column.periods.last()?;
        let end = (now.0 as f64 / 1e6 / HOUR_SECONDS).ceil() * HOUR_SECONDS;
        let seconds = start_us as f64 / 1e6..end;
        // The codes of strings have no order, so their quartiles mean nothing.
        let has_order = !["category", "hash"].contains(&column.measure.as_str());
        let with_numbers =
            column.periods.iter().filter(|period| has_order && period.median.is_some());
        let to_quartiles = |period: &v1::PeriodSummary| -> Range<f64> {
            period.lower_quartile().into()..period.upper_quartile().into()
        };
        let bounds =
            with_numbers.clone().map(to_quartiles).flat_map(|range| [range.start, range.end]);
        let scale = Scale::new(seconds.clone(), bounds);
        let medians = with_numbers
            .clone()
            .map(|period| Step { seconds: to_seconds(period), value: period.median().into() });
        let missing = column.periods.iter().filter_map(|period| {
            let share = period.null_share + period.non_finite_share;
            (share > 0.0).then(|| (to_seconds(period), 0.0..share))
        });
        let caption = match (latest.median.map(f64::from), column.measure.as_str()) {
            (Some(median), "age") => format!("median age {}", median.as_duration()),
            (Some(median), "value") => format!("median {}", median.grouped()),
            (Some(median), measure) if has_order => {
                format!("median {measure} {}", median.grouped())
            }
            _ => format!("{} missing", (latest.null_share + latest.non_finite_share).as_percent()),
        };
        Some(Self {
            median: scale.draw_line(medians),
            quartiles: scale
                .draw_band(with_numbers.map(|period| (to_seconds(period), to_quartiles(period)))),
            missing: Scale::new(seconds, [0.0, 1.0].into_iter()).draw_band(missing),
            start_us,
            caption,
            non_finite_share: latest.non_finite_share,
        })
    }
}

fn to_seconds(period: &v1::PeriodSummary) -> Range<f64> {
    let start = period.start_us as f64 / 1e6;
    start..start + f64::from(period.hours) * HOUR_SECONDS
}
