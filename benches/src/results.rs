//! Benchmark results, and the table in which they are printed.

use hdrhistogram::Histogram;
use std::time::Duration;

/// One row of the results table. Cells without a measurement are empty.
#[derive(Debug, Clone, Default)]
pub struct ResultRow {
    name: String,
    rate: Option<(f64, &'static str)>,
    latency: Option<[Duration; 3]>,
    cpu: Option<Duration>,
    reference: Option<String>,
    ratio: Option<f64>,
}

impl ResultRow {
    /// Creates a row with a name and no measurements.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the rate per second, or any other quantity with its unit.
    pub fn rate(mut self, rate: f64, unit: &'static str) -> Self {
        self.rate = Some((rate, unit));
        self
    }

    /// Sets the p50, p99 and p99.9 latencies.
    pub fn latency(mut self, latencies: &Latencies) -> Self {
        self.latency = Some([0.5, 0.99, 0.999].map(|quantile| latencies.quantile(quantile)));
        self
    }

    /// Sets the CPU time per request, batch or row.
    pub fn cpu(mut self, cpu: Duration) -> Self {
        self.cpu = Some(cpu);
        self
    }

    /// Sets the name of a reference value, and the ratio of this result to it.
    pub fn compared_with(mut self, reference: impl Into<String>, ratio: f64) -> Self {
        self.reference = Some(reference.into());
        self.ratio = Some(ratio);
        self
    }

    fn cells(&self) -> [String; 8] {
        let latency = |index: usize| {
            self.latency.map_or_else(String::new, |quantiles| format_micros(quantiles[index]))
        };
        [
            self.name.clone(),
            self.rate
                .map_or_else(String::new, |(rate, unit)| format!("{} {unit}", format_number(rate))),
            latency(0),
            latency(1),
            latency(2),
            self.cpu.map_or_else(String::new, format_micros),
            self.reference.clone().unwrap_or_default(),
            self.ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
        ]
    }
}

/// A histogram of latencies.
#[derive(Debug, Clone)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Histogram::new(3).expect("three digits are allowed"))
    }
}

impl Latencies {
    /// Adds one latency.
    pub fn record(&mut self, elapsed: Duration) {
        // No call takes an hour, and a limit bounds the memory of the histogram.
        let nanos = elapsed.min(Duration::from_secs(3_600)).as_nanos() as u64;
        self.0.record(nanos).expect("a histogram that resizes itself accepts every value");
    }

    /// Adds all latencies of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("a histogram that resizes itself accepts every value");
    }

    /// Returns the latency that this fraction of the calls did not exceed.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.0.value_at_quantile(quantile))
    }

    pub fn mean(&self) -> Duration {
        Duration::from_secs_f64(self.0.mean() / 1e9)
    }

    /// The number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.0.len()
    }
}

/// Divides a total time by a count.
pub fn average(total: Duration, count: u64) -> Duration {
    total.div_f64((count as f64).max(1.0))
}

/// Divides a duration by another one.
pub fn ratio(dividend: Duration, divisor: Duration) -> f64 {
    dividend.as_secs_f64() / divisor.as_secs_f64().max(f64::MIN_POSITIVE)
}

fn format_micros(duration: Duration) -> String {
    format_number(duration.as_secs_f64() * 1e6)
}

fn format_number(number: f64) -> String {
    match number {
        large if large >= 10_000.0 => format!("{:.0}", (large / 100.0).round() * 100.0),
        large if large >= 100.0 => format!("{large:.0}"),
        medium if medium >= 10.0 => format!("{medium:.1}"),
        small => format!("{small:.2}"),
    }
}

/// Formats all rows as one Markdown table.
pub fn format_table(result_rows: &[ResultRow]) -> String {
    const HEADINGS: [&str; 8] = [
        "measurement",
        "rate",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "CPU µs each",
        "compared with",
        "ratio",
    ];
    let table: Vec<[String; 8]> = std::iter::once(HEADINGS.map(str::to_owned))
        .chain(result_rows.iter().map(ResultRow::cells))
        .collect();
    let widths: Vec<usize> = (0..HEADINGS.len())
        .map(|column| table.iter().map(|row| row[column].chars().count()).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    for (row_index, row) in table.iter().enumerate() {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if is_text_column(column) {
                format!("{cell:<width$}")
            } else {
                format!("{cell:>width$}")
            }
        });
        text += &format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "));
        if row_index == 0 {
            let separator = widths.iter().enumerate().map(|(column, width)| {
                if is_text_column(column) {
                    "-".repeat(*width)
                } else {
                    "-".repeat(width - 1) + ":"
                }
            });
            text += &format!("| {} |\n", separator.collect::<Vec<_>>().join(" | "));
        }
    }
    text
}

fn is_text_column(column: usize) -> bool {
    matches!(column, 0 | 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_without_a_measurement_are_empty() {
        let mut latencies = Latencies::default();
        latencies.record(Duration::from_micros(50));
        let result_row = ResultRow::new("reads").rate(187_049.0, "rows/s").latency(&latencies);
        let cells = result_row.compared_with("reference", 1.254).cells();
        assert_eq!(cells[..2], ["reads", "187000 rows/s"]);
        assert!(cells[2].starts_with("50."), "{}", cells[2]);
        assert_eq!(cells[5..], ["", "reference", "1.25"]);
    }

    #[test]
    fn averages_and_ratios_of_durations() {
        assert_eq!(average(Duration::from_millis(10), 1_000), Duration::from_micros(10));
        assert_eq!(average(Duration::from_millis(10), 0), Duration::from_millis(10));
        assert!((ratio(Duration::from_micros(82), Duration::from_micros(41)) - 2.0).abs() < 1e-9);
    }
}
