//! Measures the replication lag. The probe writes rows with increasing numbers in one region, and
//! reads them in the other region until they arrive. It also checks the staleness that responses
//! report, which must never be less than the real one.
//!
//! All times are from this program's clock. The precision is the read interval of 2 ms.

use super::rows::{self, SHARED_VIEW};
use crate::results::{Latencies, ResultRow};
use anyhow::{bail, ensure};
use client::gateway_client::GatewayClient;
use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::{self, error::TryRecvError},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use wire::v1::LookupResponse;

/// Number of rows. They are written in turn and belong to many shards. No other rows have these
/// keys.
const ROW_COUNT: i64 = 32;
const KEYS: Range<i64> = -ROW_COUNT..0;
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const READ_INTERVAL: Duration = Duration::from_millis(2);
const DEADLINE: Duration = Duration::from_secs(5);
const LINK_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A row that is durable in the region in which it was written.
#[derive(Debug, Clone, Copy)]
struct WrittenRow {
    row_index: usize,
    number: i64,
    durable_at: Instant,
}

/// Writes and reads rows until it is dropped.
pub struct LagProbe {
    reader: Arc<GatewayClient>,
    written_rows: mpsc::UnboundedReceiver<WrittenRow>,
    pending_rows: PendingRows,
    writer_task: JoinSet<anyhow::Result<()>>,
}

/// The lag and the reported staleness in a time range.
#[derive(Default)]
pub struct LagReport {
    /// The times from the moment when a row was durable in one region until it was read in the
    /// other.
    pub lags: Latencies,
    reported_staleness: Latencies,
    response_count: u64,
    too_low_count: u64,
    unknown_count: u64,
}

impl LagProbe {
    /// Starts the writes and reads between two linked regions.
    pub fn start([writer, reader]: &[Arc<GatewayClient>; 2]) -> Self {
        let (sender, written) = mpsc::unbounded_channel();
        let mut writer_task = JoinSet::new();
        writer_task.spawn(write_rows(Arc::clone(writer), sender));
        Self {
            reader: Arc::clone(reader),
            written_rows: written,
            pending_rows: PendingRows::default(),
            writer_task,
        }
    }

    /// Measures for the duration `duration`.
    pub async fn observe(&mut self, duration: Duration) -> anyhow::Result<LagReport> {
        let end = Instant::now() + duration;
        self.observe_while(|| Instant::now() < end).await
    }

    /// Measures while a condition is true.
    pub async fn observe_while(
        &mut self,
        condition: impl Fn() -> bool,
    ) -> anyhow::Result<LagReport> {
        let mut lag_report = LagReport::default();
        while condition() {
            self.read_once(&mut lag_report).await?;
        }
        Ok(lag_report)
    }

    /// Measures until a response contains all rows that were written longer ago than `max_lag`. Returns
    /// the time that this took, or `None` after `timeout`.
    pub async fn wait_for_lag(
        &mut self,
        max_lag: Duration,
        timeout: Duration,
    ) -> anyhow::Result<(Option<Duration>, LagReport)> {
        let (started, mut lag_report) = (Instant::now(), LagReport::default());
        while started.elapsed() < timeout {
            let missing_age = self.read_once(&mut lag_report).await?;
            if missing_age.is_some_and(|age| age <= max_lag) {
                return Ok((Some(started.elapsed()), lag_report));
            }
        }
        Ok((None, lag_report))
    }

    /// Reads all rows once. Returns the age of the oldest row that the response does not contain,
    /// or `None` if there is no complete response.
    async fn read_once(&mut self, lag_report: &mut LagReport) -> anyhow::Result<Option<Duration>> {
        sleep(READ_INTERVAL).await;
        let sent_at = Instant::now();
        let response = self.reader.lookup(rows::build_lookup(SHARED_VIEW, KEYS), DEADLINE);
        let response = response.await;
        let answered_at = Instant::now();
        self.receive_written_rows().await?;
        let Ok(response) = response else {
            return Ok(None);
        };
        let Some(numbers) = rows::parse_numbers(&response) else {
            return Ok(None);
        };
        let missing_age =
            self.pending_rows.remove_arrived(numbers, sent_at, answered_at, &mut lag_report.lags);
        lag_report.record(find_reported_staleness(&response), missing_age);
        Ok(Some(missing_age))
    }

    async fn receive_written_rows(&mut self) -> anyhow::Result<()> {
        loop {
            match self.written_rows.try_recv() {
                Ok(row) => self.pending_rows.0[row.row_index].push_back(row),
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Disconnected) => break,
            }
        }
        // The writer ends only if a write failed.
        while let Some(result) = self.writer_task.join_next().await {
            result??;
        }
        bail!("the probe's writer has stopped")
    }
}

async fn write_rows(
    writer: Arc<GatewayClient>,
    sender: mpsc::UnboundedSender<WrittenRow>,
) -> anyhow::Result<()> {
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 1.. {
        ticks.tick().await;
        let row = number % ROW_COUNT;
        let key = KEYS.start + row;
        rows::write_rows(&writer, SHARED_VIEW, key..key + 1, number).await?;
        let written_row =
            WrittenRow { row_index: row as usize, number, durable_at: Instant::now() };
        if sender.send(written_row).is_err() {
            break;
        }
    }
    Ok(())
}

/// Returns the staleness that the response reports for the region in which rows are written.
fn find_reported_staleness(response: &LookupResponse) -> Option<Duration> {
    let origin = response
        .staleness
        .iter()
        .find(|origin| origin.origin == super::linked_regions::REGIONS[0])?;
    origin.micros.map(Duration::from_micros)
}

/// Waits until rows are replicated from the first region to the second, and the second region knows
/// its staleness.
pub async fn wait_until_linked(gateways: &[Arc<GatewayClient>; 2]) -> anyhow::Result<()> {
    let deadline = Instant::now() + LINK_TIMEOUT;
    while let Err(error) = check_linked(gateways).await {
        if Instant::now() >= deadline {
            return Err(error.context("the regions did not link in time"));
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

async fn check_linked([writer, reader]: &[Arc<GatewayClient>; 2]) -> anyhow::Result<()> {
    rows::write_rows(writer, SHARED_VIEW, KEYS, 0).await?;
    let response = reader.lookup(rows::build_lookup(SHARED_VIEW, KEYS), DEADLINE).await?;
    ensure!(rows::parse_numbers(&response).is_some(), "rows are not replicated");
    ensure!(find_reported_staleness(&response).is_some(), "the staleness is unknown");
    Ok(())
}

/// The rows that have not arrived in the other region, in the order in which they were written.
struct PendingRows([VecDeque<WrittenRow>; ROW_COUNT as usize]);

impl Default for PendingRows {
    fn default() -> Self {
        Self(std::array::from_fn(|_| VecDeque::new()))
    }
}

impl PendingRows {
    /// Removes the rows that a response contains. Returns the age that the oldest missing row had
    /// when the lookup was sent: a correct response reports at least this staleness.
    fn remove_arrived(
        &mut self,
        numbers: &[i64],
        sent_at: Instant,
        answered_at: Instant,
        lags: &mut Latencies,
    ) -> Duration {
        for (rows, number) in self.0.iter_mut().zip(numbers) {
            while let Some(row) = rows.pop_front_if(|row| row.number <= *number) {
                lags.record(answered_at.saturating_duration_since(row.durable_at));
            }
        }
        self.0
            .iter()
            .filter_map(VecDeque::front)
            .map(|row| sent_at.saturating_duration_since(row.durable_at))
            .max()
            .unwrap_or_default()
    }
}

impl LagReport {
    fn record(&mut self, staleness: Option<Duration>, missing_age: Duration) {
        self.response_count += 1;
        match staleness {
            Some(reported) => {
                self.reported_staleness.record(reported);
                self.too_low_count += u64::from(reported < missing_age);
            }
            None => self.unknown_count += 1,
        }
    }

    /// Returns the lag as a row of the results table.
    pub fn lag_row(&self, title: String) -> ResultRow {
        match self.lags.count() {
            0 => ResultRow::new(format!("{title}: no row arrived")),
            _ => ResultRow::new(title).latency(&self.lags),
        }
    }

    /// Returns the reported staleness as an indented row of the results table.
    pub fn staleness_row(&self, title: &str) -> ResultRow {
        let line = ResultRow::new(format!(
            "  {title}: {} of {} too low, {} unknown",
            self.too_low_count, self.response_count, self.unknown_count
        ));
        match self.reported_staleness.count() {
            0 => line,
            _ => line.latency(&self.reported_staleness),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_ends_when_a_row_is_read_and_the_oldest_missing_row_gives_the_age() {
        let started = Instant::now();
        let at = |millis| started + Duration::from_millis(millis);
        let mut pending = PendingRows::default();
        for (row, number, millis) in [(0, 32, 10), (0, 64, 40), (1, 33, 20)] {
            let at = at(millis);
            pending.0[row].push_back(WrittenRow { row_index: row, number, durable_at: at });
        }
        let (mut lags, mut numbers) = (Latencies::default(), [0; ROW_COUNT as usize]);
        numbers[0] = 32;
        let missing_age = pending.remove_arrived(&numbers, at(50), at(60), &mut lags);
        assert_eq!((lags.count(), missing_age), (1, Duration::from_millis(30)));
        assert!(lags.quantile(1.0) >= Duration::from_millis(49));
        numbers[..2].copy_from_slice(&[64, 33]);
        let missing_age = pending.remove_arrived(&numbers, at(70), at(80), &mut lags);
        assert_eq!((lags.count(), missing_age), (3, Duration::ZERO));
    }

    #[test]
    fn staleness_below_the_real_one_is_counted() {
        let (mut lag_report, millis) = (LagReport::default(), Duration::from_millis);
        lag_report.record(Some(millis(20)), millis(30));
        lag_report.record(Some(millis(30)), millis(30));
        lag_report.record(None, millis(30));
        let counts =
            (lag_report.response_count, lag_report.too_low_count, lag_report.unknown_count);
        assert_eq!(counts, (3, 1, 1));
    }
}
