//! Shows the progress of a load: a bar on a terminal, or else a line every few seconds.

use super::state::RowCounts;
use anstream::eprintln;
use indicatif::{ProgressBar, ProgressStyle};
use std::{
    io::{IsTerminal as _, stderr},
    time::Duration,
};
use tokio::time::Instant;

/// The interval between lines: short enough to show that the load is running, long enough for a log
/// file.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// How progress is shown.
#[derive(Debug)]
pub enum LoadProgress {
    /// No output, for `--quiet`.
    Silent,
    /// A progress bar.
    Bar(ProgressBar),
    /// Lines of text.
    Lines {
        /// The number of rows in the file, if known.
        total: Option<u64>,
        last_printed_at: Instant,
    },
}

impl LoadProgress {
    /// Chooses a bar if standard error is a terminal, or else lines.
    pub fn new(total: Option<u64>, quiet: bool) -> Self {
        if quiet {
            return Self::Silent;
        }
        if !stderr().is_terminal() {
            let last_printed_at = Instant::now();
            return Self::Lines { total, last_printed_at };
        }
        let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
        let template = match total {
            Some(_) => "{bar:30} {human_pos} of {human_len} rows  {per_sec}  {eta} left  {msg}",
            None => "{spinner} {human_pos} rows  {per_sec}  {msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is constant");
        Self::Bar(bar.with_style(style))
    }

    /// Shows that all rows up to row `done` are completed.
    pub fn show(&mut self, done: u64, counts: RowCounts) {
        match self {
            Self::Silent => {}
            Self::Bar(bar) => {
                bar.set_position(done);
                if counts.rejected > 0 {
                    bar.set_message(format!("{} rejected", counts.rejected));
                }
            }
            Self::Lines { total, last_printed_at } => {
                if last_printed_at.elapsed() < LINE_INTERVAL {
                    return;
                }
                *last_printed_at = Instant::now();
                let of_total = total.map_or_else(String::new, |total| format!(" of {total}"));
                eprintln!("{done}{of_total} rows done, {} rejected", counts.rejected);
            }
        }
    }

    /// Removes the bar.
    pub fn end(&self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}
