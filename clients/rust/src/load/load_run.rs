//! Loads one file. Several batches are in flight, and each is recorded in the state file before it
//! is sent and after it is answered.

use super::{
    batch::{BatchReader, ConflictHashes, LoadBatch},
    column_binding::{ColumnBinding, ColumnBindingError},
    progress::LoadProgress,
    rate_limiter::RowRateLimiter,
    rejects_file::{RejectCounts, RejectsFile},
    send::{self, RetryLimits, UncountedEvents},
    source::{RowSource, SourceError},
    source_row::{BatchLimits, OriginalRow, RowError},
    state::{self, LoadIdentity, LoadState, LoadStateError, RowCounts, SentBatch},
};
use crate::{
    definition::ViewSchema,
    gateway_client::{ClientError, GatewayClient},
    request_id,
};
use proto::{request::RequestId, time::NO_EVENT_TIME, version::OrderBy};
use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{task::JoinSet, time::Instant};
use wire::{packed, v1};

/// The options of one load.
#[derive(Debug)]
pub struct LoadOptions {
    pub view_schema: ViewSchema,
    /// The view as it is named in requests.
    pub view: String,
    pub file: PathBuf,
    /// The assignment of the file's columns to the view.
    pub binding: ColumnBinding,
    /// The maximum size of a request.
    pub limits: BatchLimits,
    /// The maximum number of requests in flight.
    pub max_in_flight: usize,
    /// How long a request is retried.
    pub retry_limits: RetryLimits,
    /// The region for which features with `combine` are counted, whichever region accepts the rows.
    pub value_region: String,
    /// Set if the rows are past changes for the history. Its `sequence` is that of the first request.
    pub backfill: Option<packed::Backfill>,
    /// The rate limit, if any.
    pub rows_per_second: Option<f64>,
    /// The path of the rejects file.
    pub rejects_path: PathBuf,
    /// The path of the state file.
    pub state_path: PathBuf,
    /// Identifies the load. A second run with the same identity continues the first.
    pub identity: LoadIdentity,
    /// Whether to discard the progress of an earlier run.
    pub restart: bool,
    /// Whether to keep the state file of a complete load, because other files belong to the load.
    pub keep_state: bool,
    /// Whether to show no progress.
    pub quiet: bool,
}

impl LoadOptions {
    const fn has_events(&self) -> bool {
        self.view_schema.view.events.is_some()
    }

    /// A load of events is never resumed, because a batch with a new request id would count twice.
    fn save_state(&self, state: &LoadState) -> Result<(), LoadStateError> {
        if self.has_events() { Ok(()) } else { state.write(&self.state_path) }
    }
}

/// The result of a load.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LoadSummary {
    /// The outcomes of all rows, including those of earlier runs.
    pub counts: RowCounts,
    /// Rows that earlier runs completed.
    pub resumed_rows: u64,
    /// Completed rows, including those of earlier runs.
    pub completed_rows: u64,
    /// The number of requests that were sent.
    pub request_count: u64,
    /// The duration of this run.
    pub elapsed: Duration,
    /// Whether this run continued an earlier one.
    pub is_resumed: bool,
    /// Whether the load stopped before the end of the file.
    pub interrupted: bool,
    /// The reasons of the rejected rows.
    pub reject_counts: RejectCounts,
    /// The features without a column in the file. They keep their values.
    pub absent_features: Vec<String>,
    /// The features that no JSON line of this run has, except deprecated ones; `None` without rows.
    pub unseen_features: Option<BTreeSet<String>>,
    /// What is suspicious about rows that were stored.
    pub warnings: Vec<String>,
}

impl LoadSummary {
    /// Adds the result of the next file.
    #[must_use]
    pub fn combine(self, next: &Self) -> Self {
        Self {
            counts: self.counts + next.counts,
            resumed_rows: self.resumed_rows + next.resumed_rows,
            completed_rows: self.completed_rows + next.completed_rows,
            request_count: self.request_count + next.request_count,
            elapsed: self.elapsed + next.elapsed,
            is_resumed: self.is_resumed || next.is_resumed,
            interrupted: next.interrupted,
            warnings: [&self.warnings[..], &next.warnings].concat(),
            reject_counts: self.reject_counts.combine(&next.reject_counts),
            // Spark leaves nulls out of JSON lines, so it is enough if one file has a feature.
            unseen_features: match (self.unseen_features, &next.unseen_features) {
                (Some(earlier), Some(later)) => Some(&earlier & later),
                (earlier, later) => earlier.or_else(|| later.clone()),
            },
            absent_features: [&self.absent_features[..], &next.absent_features]
                .concat()
                .into_iter()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
        }
    }
}

/// The load stopped. Its progress is saved, so the same command continues it.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The file's columns do not match the view.
    #[error(transparent)]
    Columns(#[from] ColumnBindingError),
    /// A file of events is wrong, or is read in the wrong way.
    #[error(
        "row {row} is not a valid event: {problem}. Nothing was loaded, so correct this and load \
         again"
    )]
    NotAnEvent {
        /// Its number in the file.
        row: u64,
        /// What is wrong with it.
        problem: String,
    },
    /// A file of events lacks some of their fields.
    #[error(
        "there is no column for {}; name it with --map, or add one, with nulls if the past events lack it. Nothing was loaded, so correct this and load again",
        .fields.join(", ")
    )]
    MissingEventFields {
        /// Their names.
        fields: Vec<String>,
    },
    /// The state file cannot be used.
    #[error(transparent)]
    State(#[from] LoadStateError),
    /// The rejects file cannot be written.
    #[error("cannot write rejected rows to {}: {cause}; name another file with --rejects", path.display())]
    Rejects { path: PathBuf, cause: io::Error },
    /// The cluster refused a whole batch, or did not answer in time.
    #[error(
        "the cluster did not acknowledge rows {first} to {last}: {cause}; run the same command \
         again to continue from there (a backfill, a replacement or a load of events starts over)"
    )]
    NotAcknowledged { first: u64, last: u64, cause: ClientError },
    /// Some rows of a batch have no final answer.
    #[error(
        "the cluster did not acknowledge {rows} of the rows {first} to {last} in time; run the \
         same command again to continue from there (a backfill, a replacement or a load of events starts over)"
    )]
    Unfinished {
        /// The number of these rows.
        rows: usize,
        first: u64,
        last: u64,
    },
}

/// Why a load stopped, and what it had written by then.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct LoadFailure {
    pub cause: Box<LoadError>,
    /// The outcomes of the rows that the cluster has answered, including those of earlier runs.
    pub counts: RowCounts,
}

struct LoadRun {
    options: LoadOptions,
    gateways: Arc<GatewayClient>,
    state: LoadState,
    batch_reader: BatchReader,
    absent_features: Vec<String>,
    is_resumed: bool,
    /// Batches that an earlier run sent after the last completed row, in order.
    earlier_batches: VecDeque<SentBatch>,
    rejects: RejectsFile,
    progress: LoadProgress,
    rate_limiter: RowRateLimiter,
    uncounted: UncountedEvents,
    /// The next batch, if it was read but has to wait for a batch in flight.
    blocked_batch: Option<LoadBatch>,
    /// The [`LoadBatch::conflict_hashes`] of all batches in flight.
    conflict_hashes: ConflictHashes,
    in_flight: JoinSet<(LoadBatch, Result<v1::WriteResponse, ClientError>)>,
}

/// What [`LoadRun::send_next`] did.
enum SendOutcome {
    /// A batch was sent, or was answered in an earlier run.
    Sent,
    /// The next batch has to wait for a batch in flight.
    Blocked,
    EndOfFile,
}

/// Loads the rows of the file that are not loaded yet. Stops at the end of the file or when `stop`
/// resolves.
pub async fn load(
    options: LoadOptions,
    gateways: Arc<GatewayClient>,
    stop: impl Future<Output = ()>,
) -> Result<LoadSummary, LoadFailure> {
    let started = Instant::now();
    let mut run = LoadRun::open(options, gateways)
        .map_err(|cause| LoadFailure { cause: Box::new(cause), counts: RowCounts::default() })?;
    let resumed_rows = run.state.done;
    tokio::pin!(stop);
    let mut stopped = false;
    let mut exhausted = false;
    // After the first failed batch nothing more is sent. The load still waits for the batches in
    // flight, so that the next run does not send them again.
    let mut first_error = None;
    loop {
        while !stopped
            && !exhausted
            && first_error.is_none()
            && run.in_flight.len() < run.max_in_flight()
        {
            tokio::select! {
                biased;
                () = &mut stop => stopped = true,
                outcome = run.send_next() => match outcome {
                    Ok(SendOutcome::Sent) => {}
                    Ok(SendOutcome::Blocked) => break,
                    Ok(SendOutcome::EndOfFile) => exhausted = true,
                    Err(error) => first_error = Some(error),
                },
            }
        }
        if run.in_flight.is_empty() {
            break;
        }
        tokio::select! {
            biased;
            () = &mut stop, if !stopped => stopped = true,
            Some(finished) = run.in_flight.join_next() => {
                let (batch, outcome) = finished.expect("sending does not panic and is not aborted");
                if let Err(error) = run.record_outcome(batch, outcome) {
                    first_error.get_or_insert(error);
                }
            }
        }
    }
    if let Some(cause) = first_error.or_else(|| run.end(!exhausted).err()) {
        return Err(LoadFailure { cause: Box::new(cause), counts: run.state.counts });
    }
    let source = &run.batch_reader.source;
    let mut unseen_features: BTreeSet<_> = source.unseen_features().into_iter().collect();
    for feature in source.binding().features.iter().filter(|feature| feature.deprecated) {
        unseen_features.remove(&feature.name);
    }
    Ok(LoadSummary {
        warnings: source.warnings().iter().cloned().chain(run.uncounted.to_warning()).collect(),
        unseen_features: (run.state.counts.accepted > 0).then_some(unseen_features),
        counts: run.state.counts,
        reject_counts: run.state.reject_counts,
        absent_features: run.absent_features,
        resumed_rows,
        completed_rows: run.state.done,
        request_count: run.state.request_count,
        elapsed: started.elapsed(),
        is_resumed: run.is_resumed,
        interrupted: !exhausted,
    })
}

impl LoadRun {
    fn open(options: LoadOptions, gateways: Arc<GatewayClient>) -> Result<Self, LoadError> {
        let earlier_state = if options.restart || options.has_events() {
            None
        } else {
            LoadState::read(&options.state_path, &options.identity)?
        };
        let new_state = || {
            LoadState::begin(options.identity.clone(), options.value_region.clone(), now_micros())
        };
        let is_resumed = earlier_state.is_some();
        let mut state = earlier_state.unwrap_or_else(new_state);
        state.keep_zone(&options.binding.time_zone)?;
        let source = RowSource::open(
            &options.file,
            options.binding.clone(),
            state.done,
            options.limits.rows,
        )?;
        let rejects = if is_resumed {
            RejectsFile::resume(&options.rejects_path, state.rejects_bytes)
        } else {
            RejectsFile::create(&options.rejects_path)
        };
        let rejects = rejects.map_err(|cause| rejects_error(&options.rejects_path, cause))?;
        let absent_features = source.binding().absent_features.clone();
        let progress = LoadProgress::new(source.rows(), options.quiet);
        let view = options.view.clone();
        // The start of the load is no time for a past row, so the gateway rejects those without one.
        let is_past = options.backfill.is_some() || options.has_events();
        let event_time = if is_past { NO_EVENT_TIME } else { state.event_time_micros };
        let batch_reader = BatchReader::new(source, view, options.limits, event_time, state.done);
        if options.keep_state {
            options.save_state(&state)?;
        } else if !is_resumed && !options.has_events() {
            // The first batch saves the state, so a file that is refused at once leaves none behind.
            state::remove(&options.state_path)?;
        }
        Ok(Self {
            rate_limiter: RowRateLimiter::new(options.rows_per_second, Instant::now()),
            earlier_batches: state.batches.clone().into(),
            uncounted: UncountedEvents::default(),
            blocked_batch: None,
            conflict_hashes: ConflictHashes::default(),
            in_flight: JoinSet::new(),
            absent_features,
            is_resumed,
            options,
            gateways,
            state,
            batch_reader,
            rejects,
            progress,
        })
    }

    /// If the later write wins, only one batch is in flight.
    fn max_in_flight(&self) -> usize {
        match self.options.view_schema.view.order_by {
            OrderBy::EventTime => self.options.max_in_flight,
            OrderBy::WriteTime => 1,
        }
    }

    /// Sends the next batch. Skips batches that were answered in an earlier run.
    ///
    /// If two rows have the same key and event time, the one that is written later wins. Therefore
    /// a batch waits while a batch in flight contains such a row, and the last row of the file
    /// wins.
    async fn send_next(&mut self) -> Result<SendOutcome, LoadError> {
        let earlier_batch = self.earlier_batches.front().cloned();
        let end_row = earlier_batch.as_ref().map(|batch| batch.last);
        let batch = match self.blocked_batch.take() {
            Some(batch) => Some(batch),
            None => self.batch_reader.next(end_row)?,
        };
        let Some(batch) = batch else {
            return Ok(SendOutcome::EndOfFile);
        };
        let is_answered = earlier_batch.as_ref().is_some_and(|batch| batch.answered);
        if !is_answered && self.conflict_hashes.contains_any(&batch) {
            self.blocked_batch = Some(batch);
            return Ok(SendOutcome::Blocked);
        }
        self.earlier_batches.pop_front();
        if is_answered {
            return Ok(SendOutcome::Sent);
        }
        let id = earlier_batch
            .and_then(|batch| batch.usable_id(now_millis()))
            .unwrap_or_else(request_id::new_request_id);
        self.state.record_sent(batch.last_row, id);
        self.state.request_count += 1;
        self.options.save_state(&self.state)?;
        self.rate_limiter.wait(batch.sent.count()).await;
        // All events count, so their order does not matter.
        if !self.options.has_events() {
            self.conflict_hashes.insert(&batch);
        }
        self.spawn_request(batch, id);
        Ok(SendOutcome::Sent)
    }

    fn spawn_request(&mut self, mut batch: LoadBatch, id: RequestId) {
        let gateways = Arc::clone(&self.gateways);
        let limits = self.options.retry_limits;
        let must_keep_id = self.options.has_events();
        let rows = batch.rows.take();
        let sequence = self.state.request_count - 1;
        let request = rows.map(|rows| packed::WriteRequest {
            value_region: self.state.value_region.clone(),
            backfill: self.options.backfill.clone().map(|backfill| packed::Backfill {
                sequence: backfill.sequence + sequence,
                ..backfill
            }),
            ..send::build_request(&self.options.view_schema.project, rows, id)
        });
        self.in_flight.spawn(async move {
            let outcome = match request {
                Some(request) if must_keep_id => {
                    send::send_and_report(&gateways, request, limits, |_| {}).await
                }
                Some(request) => send::send(&gateways, request, limits).await,
                None => Ok(v1::WriteResponse::default()),
            };
            (batch, outcome)
        });
    }

    /// Records the outcome of each row of a batch.
    fn record_outcome(
        &mut self,
        batch: LoadBatch,
        outcome: Result<v1::WriteResponse, ClientError>,
    ) -> Result<(), LoadError> {
        let first = batch.previous_row + 1;
        let last = batch.last_row;
        let response =
            outcome.map_err(|cause| LoadError::NotAcknowledged { first, last, cause })?;
        let rows = send::count_unfinished_rows(&response);
        if rows > 0 {
            return Err(LoadError::Unfinished { rows, first, last });
        }
        // The load must not be completed without an event that is valid.
        if let Some(cause) =
            send::find_refusal_of_valid_row(&response).filter(|_| self.options.has_events())
        {
            return Err(LoadError::NotAcknowledged { first, last, cause });
        }
        if self.options.has_events() {
            check_nothing_is_rejected(&batch, &response)?;
        }
        self.conflict_hashes.remove(&batch);
        let number_of = |row: u32| batch.sent.get(row as usize).map_or(last, |(number, _)| number);
        self.uncounted.add(&response, number_of);
        let rejected_by_cluster = self
            .write_rejects(&batch, &response)
            .map_err(|cause| rejects_error(&self.options.rejects_path, cause))?;
        // A row of the file with several event times is several rows of the request.
        let accepted = (batch.sent.count() as u64).saturating_sub(rejected_by_cluster);
        let counts = RowCounts {
            accepted,
            superseded: response.superseded.min(accepted),
            superseded_values: response.superseded_values,
            superseded_by_us: response.superseded_by_us,
            expired: response.expired.min(accepted),
            erased: response.erased.min(accepted),
            rejected: batch.row_errors.len() as u64 + rejected_by_cluster,
        };
        self.state.rejects_bytes = self.rejects.bytes();
        self.state.record_answered(last, counts);
        self.options.save_state(&self.state)?;
        self.progress.show(self.state.done, self.state.counts);
        Ok(())
    }

    /// Saves the rejected rows. Returns how many rows of the file the cluster rejected.
    fn write_rejects(
        &mut self,
        batch: &LoadBatch,
        response: &v1::WriteResponse,
    ) -> io::Result<u64> {
        for (number, raw, error) in &batch.row_errors {
            self.add_reject(*number, raw, error)?;
        }
        // If the cluster rejects a row that was not sent, the rejection is recorded without a row.
        let no_row = (batch.last_row, OriginalRow::Json("null".to_owned()));
        let mut rejected_numbers = HashSet::new();
        for rejected in &response.rejected {
            let sent_row = batch.sent.get(rejected.row as usize);
            let (number, raw) = sent_row.as_ref().unwrap_or(&no_row);
            if rejected_numbers.insert(*number) {
                self.add_reject(*number, raw, &to_row_error(rejected))?;
            }
        }
        self.rejects.flush()?;
        Ok(rejected_numbers.len() as u64)
    }

    fn add_reject(&mut self, number: u64, raw: &OriginalRow, error: &RowError) -> io::Result<()> {
        self.state.reject_counts.add(number, error);
        self.rejects.add(number, raw, error)
    }

    fn end(&mut self, interrupted: bool) -> Result<(), LoadError> {
        self.progress.end();
        if interrupted || self.options.keep_state || self.options.has_events() {
            return Ok(());
        }
        // Without a state file, the same command loads the file again from the beginning.
        Ok(state::remove(&self.options.state_path)?)
    }
}

/// A load hides all other events of its period, so it must not lack any.
fn check_nothing_is_rejected(
    batch: &LoadBatch,
    response: &v1::WriteResponse,
) -> Result<(), LoadError> {
    if let Some((row, _, error)) = batch.row_errors.first() {
        return Err(LoadError::NotAnEvent { row: *row, problem: error.to_string() });
    }
    let Some(rejected) = response.rejected.first() else {
        return Ok(());
    };
    let row = batch.sent.get(rejected.row as usize).map_or(batch.last_row, |(row, _)| row);
    Err(LoadError::NotAnEvent { row, problem: to_row_error(rejected).to_string() })
}

fn to_row_error(rejected: &v1::RejectedRow) -> RowError {
    RowError {
        reason: rejected.reason.clone(),
        field: rejected.field.clone(),
        message: rejected.message.clone(),
    }
}

fn rejects_error(path: &Path, cause: io::Error) -> LoadError {
    LoadError::Rejects { path: path.to_owned(), cause }
}

fn now_micros() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let since_epoch = since_epoch.expect("the clock is after 1970");
    i64::try_from(since_epoch.as_micros()).expect("the clock is before the year 292,000")
}

fn now_millis() -> u64 {
    u64::try_from(now_micros() / 1_000).expect("the clock is after 1970")
}
