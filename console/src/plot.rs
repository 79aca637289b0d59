//! Small plots over time, which the server draws as SVG paths. They need no script, so a page can have
//! one for each feature.

use std::{fmt::Write as _, ops::Range};

/// The size of a plot, as `templates/parts.html` has it.
const WIDTH: f64 = 240.0;
const HEIGHT: f64 = 40.0;
/// Keeps a line at the edge from being cut off.
const MARGIN: f64 = 2.0;

/// Maps times and values to the plot.
#[derive(Debug, Clone)]
pub struct Scale {
    seconds: Range<f64>,
    pub values: Range<f64>,
}

/// A value that held during some seconds since 1970.
#[derive(Debug, Clone)]
pub struct Step {
    pub seconds: Range<f64>,
    pub value: f64,
}

impl Scale {
    /// Covers some values. If they are all equal, their line is drawn in the middle.
    pub fn new(seconds: Range<f64>, values: impl Iterator<Item = f64> + Clone) -> Self {
        let low = values.clone().reduce(f64::min).unwrap_or(0.0);
        Self { seconds, values: low..values.reduce(f64::max).unwrap_or(0.0) }
    }

    /// Draws steps as a line, with a gap wherever a step does not begin at the end of the last one.
    pub fn draw_line(&self, steps: impl Iterator<Item = Step>) -> String {
        let mut path = String::new();
        let mut last_end = None;
        for Step { seconds, value } in steps {
            let y = self.y(value);
            let _ = match last_end.replace(seconds.end) {
                Some(end) if end == seconds.start => write!(path, "V{y}"),
                Some(_) | None => write!(path, "M{} {y}", self.x(seconds.start)),
            };
            let _ = write!(path, "H{}", self.x(seconds.end));
        }
        path
    }

    /// Draws the area between a lower and an upper value of each period.
    pub fn draw_band(&self, periods: impl Iterator<Item = (Range<f64>, Range<f64>)>) -> String {
        let mut path = String::new();
        for (seconds, values) in periods {
            let [left, right] = [seconds.start, seconds.end].map(|seconds| self.x(seconds));
            let [bottom, top] = [values.start, values.end].map(|value| self.y(value));
            let _ = write!(path, "M{left} {bottom}V{top}H{right}V{bottom}");
        }
        path
    }

    /// Whole units are exact enough, and much faster to format than fractions.
    fn x(&self, seconds: f64) -> i32 {
        (locate(&self.seconds, seconds) * WIDTH).round() as i32
    }

    fn y(&self, value: f64) -> i32 {
        (HEIGHT - MARGIN - locate(&self.values, value) * (HEIGHT - 2.0 * MARGIN)).round() as i32
    }
}

/// Where a number lies in a range, from 0 to 1.
fn locate(range: &Range<f64>, number: f64) -> f64 {
    if range.is_empty() {
        return 0.5;
    }
    ((number - range.start) / (range.end - range.start)).clamp(0.0, 1.0)
}

/// One quantity of a node or a region over time, from zero upwards.
pub struct LoadPlot {
    pub line: String,
    pub latest: Option<f64>,
    pub highest: f64,
}

impl LoadPlot {
    /// `values` have the end of their step, in seconds since 1970.
    pub fn new(values: &[(i64, f64)], step_seconds: u32) -> Self {
        let steps = values.iter().map(|(end, value)| Step {
            seconds: (end - i64::from(step_seconds)) as f64..*end as f64,
            value: *value,
        });
        let start = steps.clone().next().map_or(0.0, |step| step.seconds.start);
        let end = steps.clone().next_back().map_or(0.0, |step| step.seconds.end);
        let highest = values.iter().map(|(_, value)| *value).fold(0.0, f64::max);
        let scale = Scale { seconds: start..end, values: 0.0..highest.max(f64::MIN_POSITIVE) };
        Self {
            line: scale.draw_line(steps),
            latest: values.last().map(|(_, value)| *value),
            highest,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_a_gap_where_a_period_is_missing() {
        let scale = Scale::new(0.0..4.0, [1.0, 3.0].into_iter());
        let steps = [(0.0..1.0, 1.0), (1.0..2.0, 3.0), (3.0..4.0, 2.0)];
        let steps = steps.into_iter().map(|(seconds, value)| Step { seconds, value });
        assert_eq!(scale.draw_line(steps), "M0 38H60V2H120M180 20H240");
    }
}
