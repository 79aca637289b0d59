//! Logs calls that are slow, and limits the number of lines per second. `access` logs refused calls
//! with the same limit.
//!
//! The line of a slow call says which request it was, how long it took, and where the time went. A
//! refusal is logged if the caller or a bug caused it: no valid token, an unknown view, an invalid
//! body. Refusals for other reasons, such as overload, are normal operation and are only counted.

use crate::{
    error::ApiError,
    lookup::{LookupProfile, fetch::FetchAttemptProfile},
    metrics::StatusTotals,
    trace::TraceContext,
    write::{CompletedWrite, writer::SlowestShard},
};
use parking_lot::Mutex;
use proto::{
    environment::Clock,
    id::{NodeId, ShardId},
    plural::counted,
};
use std::{
    fmt::{self, Write as _},
    sync::Arc,
    time::Duration,
};
use wire::packed::{LookupRequest, lookup_request::Select};

/// The maximum number of lines per second. If a node is slow, all its lookups are slow, and ten
/// lines are enough to show it.
const LINES_PER_SECOND: u32 = 10;
const SECOND_MICROS: u64 = 1_000_000;

/// Logs slow requests, at most ten lines per second.
pub struct SlowLog {
    /// Calls that take this long or longer are slow; `None` logs none.
    threshold: Option<Duration>,
    clock: Arc<dyn Clock>,
    window: Mutex<LogWindow>,
}

/// Counts the lines of one second.
#[derive(Debug, Default)]
pub struct LogWindow {
    started_micros: u64,
    lines: u32,
    omitted_lines: u64,
}

impl LogWindow {
    /// Returns `None` if the limit is reached, otherwise the number of lines that were dropped
    /// since the last line.
    pub fn next(&mut self, now_micros: u64) -> Option<u64> {
        if now_micros.saturating_sub(self.started_micros) >= SECOND_MICROS {
            self.started_micros = now_micros;
            self.lines = 0;
        }
        if self.lines >= LINES_PER_SECOND {
            self.omitted_lines += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.omitted_lines))
    }
}

impl SlowLog {
    /// Logs calls that take `threshold` or longer.
    pub fn new(threshold: Option<Duration>, clock: Arc<dyn Clock>) -> Self {
        Self { threshold, clock, window: Mutex::default() }
    }

    /// Returns `None` if a call of this duration gets no line, otherwise the number of lines that
    /// were dropped since the last line.
    fn next_line(&self, elapsed: Duration) -> Option<u64> {
        self.threshold.filter(|threshold| elapsed >= *threshold)?;
        self.window.lock().next(self.clock.now().monotonic_micros())
    }

    /// Logs a slow read of rows for another node's lookup.
    pub fn record_shard_read(
        &self,
        gateway: NodeId,
        shards: usize,
        trace: Option<TraceContext>,
        elapsed: Duration,
    ) {
        if let Some(omitted_lines) = self.next_line(elapsed) {
            tracing::warn!(
                target: "atoll::slow_lookup",
                took_ms = in_millis(elapsed), shards, %gateway, omitted_lines, trace = format_trace(trace),
                "a slow read for another node's lookup"
            );
        }
    }

    /// Logs a slow lookup: the time of each step and the statuses of its values, or why it failed.
    pub fn record_lookup(
        &self,
        request: &LookupRequest,
        trace: Option<TraceContext>,
        elapsed: Duration,
        outcome: Result<(&LookupProfile, StatusTotals), &ApiError>,
    ) {
        let Some(omitted_lines) = self.next_line(elapsed) else {
            return;
        };
        let project = &request.project;
        let selection = describe_selection(request.select.as_ref());
        let took_ms = in_millis(elapsed);
        let trace = format_trace(trace);
        match outcome {
            Ok((profile, totals)) => tracing::warn!(
                target: "atoll::slow_lookup",
                project, selection, took_ms,
                rows = profile.row_count, keys = profile.key_count, views = profile.view_count, shards = profile.shard_count,
                plan_ms = millis(profile.plan_micros),
                fetch_ms = millis(profile.fetch_micros),
                assemble_ms = millis(profile.assemble_micros),
                nodes = describe_nodes(profile), values = totals.to_string(), omitted_lines, trace,
                "a slow lookup"
            ),
            Err(failure) => tracing::warn!(
                target: "atoll::slow_lookup",
                project, selection, took_ms, reason = failure.reason.as_str(), omitted_lines, trace,
                "a slow lookup failed"
            ),
        }
    }

    /// Logs a slow write of rows for another node's gateway.
    pub fn record_shard_write(
        &self,
        gateway: NodeId,
        shard: ShardId,
        trace: Option<TraceContext>,
        elapsed: Duration,
    ) {
        if let Some(omitted_lines) = self.next_line(elapsed) {
            tracing::warn!(
                target: "atoll::slow_write",
                took_ms = in_millis(elapsed), %shard, %gateway, omitted_lines, trace = format_trace(trace),
                "a slow write for another node's gateway"
            );
        }
    }

    /// Logs a slow write or deletion.
    pub fn record_write(
        &self,
        project: &str,
        trace: Option<TraceContext>,
        elapsed: Duration,
        write: Result<&CompletedWrite, &ApiError>,
    ) {
        let Some(omitted_lines) = self.next_line(elapsed) else {
            return;
        };
        let took_ms = in_millis(elapsed);
        let trace = format_trace(trace);
        match write {
            Ok(CompletedWrite { response, slowest, .. }) => tracing::warn!(
                target: "atoll::slow_write",
                project, took_ms,
                accepted = response.accepted, superseded = response.superseded, expired = response.expired,
                erased = response.erased, duplicates = response.duplicates,
                rejected = response.rejected.len(), unknown = response.unknown.len(),
                slowest = describe_slowest_shard(*slowest), omitted_lines, trace,
                "a slow write"
            ),
            Err(failure) => tracing::warn!(
                target: "atoll::slow_write",
                project, took_ms, reason = failure.reason.as_str(), omitted_lines, trace,
                "a slow write failed"
            ),
        }
    }
}

fn describe_slowest_shard(slowest: Option<SlowestShard>) -> String {
    let Some(SlowestShard { shard, primary, elapsed }) = slowest else {
        return "none".into();
    };
    let primary = primary.map_or_else(|| "no primary".to_owned(), |node| node.to_string());
    format!("shard {shard} ({primary}, {} ms)", in_millis(elapsed))
}

fn in_millis(elapsed: Duration) -> f64 {
    millis(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
}

fn format_trace(trace: Option<TraceContext>) -> String {
    trace.map_or_else(|| "none".to_owned(), |trace| trace.to_string())
}

/// Shortens names, because callers can invent long ones.
fn describe_selection(select: Option<&Select>) -> String {
    match select {
        Some(Select::Service(name)) => {
            let name: String = name.chars().take(64).collect();
            format!("service {name}")
        }
        Some(Select::Features(features)) => counted(features.names.len(), "feature"),
        None => "nothing".into(),
    }
}

fn describe_nodes(profile: &LookupProfile) -> String {
    if profile.attempts.is_empty() {
        return "this node's memory".into();
    }
    let mut text = String::new();
    for (index, attempt) in profile.attempts.iter().enumerate() {
        let comma = if index == 0 { "" } else { ", " };
        let _ = write!(text, "{comma}{attempt}");
    }
    text
}

impl fmt::Display for FetchAttemptProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}", self.node, counted(self.shard_count, "shard"))?;
        if self.is_hedge {
            f.write_str(", hedge")?;
        }
        if self.sent_after_micros > 0 {
            write!(f, ", sent after {} ms", millis(self.sent_after_micros))?;
        }
        match self.elapsed_micros {
            Some(elapsed) => write!(f, ", {} ms, {} used)", millis(elapsed), self.used_shard_count),
            None => f.write_str(", no response)"),
        }
    }
}

/// Converts microseconds to milliseconds, rounded to a tenth.
fn millis(micros: u64) -> f64 {
    (micros as f64 / 100.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_has_ten_lines_per_second_and_counts_dropped_lines() {
        let mut window = LogWindow::default();
        let dropped_lines: Vec<_> = (0..25).map(|at| window.next(SECOND_MICROS + at)).collect();
        assert_eq!(dropped_lines.iter().flatten().count(), 10);
        assert_eq!(window.next(2 * SECOND_MICROS + 1), Some(15));
        assert_eq!(window.next(2 * SECOND_MICROS + 2), Some(0));
    }
}
