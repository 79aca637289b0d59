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
        let steps: Vec<_> = steps.collect();
        let mut pen = Pen::default();
        for run in steps.chunk_by(|step, next| step.seconds.end == next.seconds.start) {
            pen.move_to(self.x(run[0].seconds.start), self.y(run[0].value));
            for Step { seconds, value } in run {
                pen.step_to(self.x(seconds.end), self.y(*value));
            }
        }
        pen.finish()
    }

    /// Draws the area between a lower and an upper value of each period. The outline of adjacent
    /// periods runs along their upper values, and back along the lower ones.
    pub fn draw_band(&self, periods: impl Iterator<Item = (Range<f64>, Range<f64>)>) -> String {
        let periods: Vec<_> = periods.collect();
        let mut pen = Pen::default();
        for run in periods.chunk_by(|(seconds, _), (next, _)| seconds.end == next.start) {
            let (first_seconds, first_values) = &run[0];
            pen.move_to(self.x(first_seconds.start), self.y(first_values.end));
            for (seconds, values) in run {
                pen.step_to(self.x(seconds.end), self.y(values.end));
            }
            for (seconds, values) in run.iter().rev() {
                pen.step_to(self.x(seconds.start), self.y(values.start));
            }
        }
        pen.finish()
    }

    /// Whole units are exact enough, and much faster to format than fractions.
    fn x(&self, seconds: f64) -> i32 {
        (locate(&self.seconds, seconds) * WIDTH).round() as i32
    }

    fn y(&self, value: f64) -> i32 {
        (HEIGHT - MARGIN - locate(&self.values, value) * (HEIGHT - 2.0 * MARGIN)).round() as i32
    }
}

/// Writes a path of horizontal and vertical lines. A page has thousands of steps, so the pen uses
/// relative coordinates, which are shorter, and joins steps of equal height.
#[derive(Default)]
struct Pen {
    path: String,
    x: i32,
    y: i32,
    /// The length of the horizontal line up to `x` that is not written yet.
    pending_width: i32,
}

impl Pen {
    fn move_to(&mut self, x: i32, y: i32) {
        self.end_horizontal_line();
        let _ = write!(self.path, "M{x} {y}");
        (self.x, self.y) = (x, y);
    }

    /// Draws up or down to `y`, and then sideways to `x`.
    fn step_to(&mut self, x: i32, y: i32) {
        if y != self.y {
            self.end_horizontal_line();
            let _ = write!(self.path, "v{}", y - self.y);
        }
        self.pending_width += x - self.x;
        (self.x, self.y) = (x, y);
    }

    fn end_horizontal_line(&mut self) {
        if self.pending_width != 0 {
            let _ = write!(self.path, "h{}", self.pending_width);
            self.pending_width = 0;
        }
    }

    fn finish(mut self) -> String {
        self.end_horizontal_line();
        self.path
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
        assert_eq!(scale.draw_line(steps), "M0 38h60v-36h60M180 20h60");
    }

    #[test]
    fn band_has_one_outline_for_adjacent_periods() {
        let scale = Scale::new(0.0..4.0, [1.0, 3.0].into_iter());
        let periods = [(0.0..1.0, 1.0..3.0), (1.0..2.0, 2.0..3.0), (3.0..4.0, 1.0..2.0)];
        assert_eq!(scale.draw_band(periods.into_iter()), "M0 2h120v18h-60v18h-60M180 20h60v18h-60");
    }
}
