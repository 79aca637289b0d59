//! Reads one partition of a source's topic: decodes its records, writes their rows, and advances the
//! checkpoint when the outcome of every record is durable.
//!
//! A reader handles one batch at a time, so that the rows of a key are written in the order of their
//! records. It retries transient failures indefinitely, and never skips a record.

mod fetch;
mod lookup_fields;

use super::{
    FactRecorder,
    assignment::{PartitionAssignment, SourceReadPlan, StartPosition, plan_source},
    batch::{
        AttemptOutcome, ConsecutiveRejections, MAX_CONSECUTIVE_REJECTIONS, PendingWrite,
        RecordChange, RecordRefusal, RecordResult, UnservedRows,
    },
    decoder::{DecodedBatch, MissingSchemaError, MissingSchemas, SourceDecoder},
    delayed_deletions::{DelayedDeletions, DeletionExchange},
    losses::describe_loss,
    progress::{PartitionProblem, REPORTED_REFUSALS, RefusedRecord, SourceProgress},
    takeover::Takeover,
};
use crate::topic::{
    DeadLetter, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, PartitionStream, SourceTopic, TopicPass,
    TopicRecord,
};
use bytes::Bytes;
use datapath::{
    admission::{AdmissionController, AdmissionPermit, RequestClass},
    deadline::Deadline,
    lookup::event_fields::FieldFiller,
    traffic::TrafficLog,
    write::{
        checks::ViolationCounts,
        writer::{
            AckLevel, BatchKind, EventBatch, EventOrigin, EventTopic, EventWrite, ShardWriter,
            WriteBatch, WriteContent, WritePart, is_older_upsert_error,
        },
    },
};
use fetch::FetchError;
use proto::{
    environment::{Clock, Entropy},
    id::{Revision, SourceId, SourcePartition},
    injected_bug::{BugInjection, InjectedBug},
    pace::Pace,
    reason::{ErrorReason, RequestError},
    request::RequestId,
    row::EventWriter,
    time::EventTime,
};
use raft::placement::{
    Placement,
    source::{ReadMark, SourceCheckpoint, WriteBound},
};
use registry::{
    Catalog,
    source::positions::{PartitionLosses, RecordLoss, kafka_offset},
};
use runtime::BlockingExecutor;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{sleep, timeout},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The maximum size, in KiB, of the records that a node writes at the same time.
pub const MAX_IN_FLIGHT_KIB: usize = 32 << 10;
/// How long one attempt to write may take. It covers the failover of a shard.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a batch may wait to be admitted until the reader tries again.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Records that are older than this are admitted in a class of their own, which leaves room for
/// lookups and other writes.
const CATCH_UP_AGE: Duration = Duration::from_secs(10);
/// Under load, events are written this often, unless a batch is full. Each write rewrites the
/// overlays of its keys.
const COLLECT_INTERVAL: Duration = Duration::from_millis(25);
/// So many batches beyond that rate are still written at once.
const COLLECT_BURST: u64 = 8;
/// A topic is not deleted, created and filled again in less time than this.
const TOPIC_CHECK_AFTER: Duration = Duration::from_secs(1);
/// How many times an unknown schema is requested, since the schema registry's replicas may lag.
/// Further unknown schemas of the batch are requested once.
const SCHEMA_ATTEMPTS: usize = 5;
/// How many times a reader must find a loss until it stops the source. This node may hear that the
/// source was resumed before it hears that the loss was accepted.
const LOSS_ATTEMPTS: usize = 3;
/// How long a reader waits for a checkpoint until it says so, and has it saved again.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// What all readers of a node share.
pub struct ReaderEnvironment {
    pub writer: Arc<dyn ShardWriter>,
    pub filler: Arc<dyn FieldFiller>,
    pub admission: Arc<AdmissionController>,
    /// Counts the written rows.
    pub traffic: Arc<TrafficLog>,
    /// Counts the values that fail their checks.
    pub violations: Arc<ViolationCounts>,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub clock: Arc<dyn Clock>,
    /// Creates request ids.
    pub entropy: Arc<dyn Entropy>,
    /// Runs the decoders.
    pub executor: BlockingExecutor,
    /// Has a permit for each KiB of records that may be in progress.
    pub in_flight_kib: Semaphore,
    pub injected_bug: BugInjection,
}

/// Reads one partition.
pub struct PartitionReader {
    pub environment: Arc<ReaderEnvironment>,
    pub placements: watch::Receiver<Arc<Placement>>,
    pub plan: Arc<SourceReadPlan>,
    pub topic: Arc<dyn SourceTopic>,
    pub decoder: Arc<SourceDecoder>,
    pub progress: Arc<SourceProgress>,
    /// Has the checkpoints saved at once.
    pub save_requests: Arc<Notify>,
    pub partition: SourcePartition,
    pub assignment: PartitionAssignment,
    pub facts: Arc<dyn FactRecorder>,
    /// A loss that the partition itself does not show, such as the unread records of a deleted topic.
    pub known_loss: Option<RecordLoss>,
    pub start: StartPosition,
    /// Whether an earlier reader may have written records after `start`.
    pub may_repeat_records: bool,
    /// How far the earlier readers have come.
    pub start_mark: Option<ReadMark>,
    /// The saved checkpoint, if a release that kept no marks may have written it.
    pub old_checkpoint: Option<u64>,
    /// The losses of records that an operator has accepted.
    pub losses: PartitionLosses,
    /// Records with an earlier timestamp are skipped.
    pub earliest_millis: u64,
    /// Rejected records before this offset do not count towards the limit.
    pub error_limit_start_offset: u64,
}

/// Why a reader ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReaderExit {
    /// It was asked to stop, its source is paused, or its plan is outdated.
    Stopped,
    /// Another node reads the partition now.
    Fenced,
    /// Too many successive records cannot be used, or Kafka has lost records.
    SourceMustStop { reason: String },
}

/// The next record to read.
struct ReadPosition {
    offset: StartPosition,
    /// `None` after a failure.
    stream: Option<Box<dyn PartitionStream>>,
    /// Whether the stream has reported the end of the partition, and no record since.
    is_at_end: bool,
    delayed: DelayedDeletions,
    /// An earlier reader may have written the records before this position. Their rows would
    /// supersede themselves, which says nothing about the topic.
    repeats_before: u64,
    mark: Option<ReadMark>,
    /// `None` until this node has opened the partition.
    takeover: Option<Takeover>,
    /// The epoch of a new leader, until it is known that this leader has truncated nothing.
    unchecked_epoch: Option<i32>,
    write_pace: Pace,
    /// The monotonic time of the last batch of events.
    collected_at: Option<Duration>,
}

/// Records that are decoded and not written yet.
struct PendingBatch {
    /// Empty if only delayed deletions are written.
    records: Arc<Vec<TopicRecord>>,
    decoded: DecodedBatch,
    deletions: DeletionExchange,
    /// The offset of the first record, for messages.
    offset: u64,
    unserved: UnservedRows,
    newest_event: Option<EventTime>,
}

impl ReadPosition {
    fn next_offset(&self) -> u64 {
        match self.offset {
            StartPosition::Offset(offset) => offset,
            StartPosition::Beginning | StartPosition::Time { .. } => 0,
        }
    }

    fn bound(&self) -> WriteBound {
        self.mark.map_or_default(|mark| mark.bound)
    }

    /// The position of the first record that is not written.
    fn checkpoint(&self) -> u64 {
        self.next_offset().min(self.delayed.first_offset().unwrap_or(u64::MAX))
    }
}

impl PartitionReader {
    /// Reads until `stop` becomes true, until another node takes over, or until the source must stop.
    ///
    /// Never stops while rows may still be written: they could reach their shards after those of the
    /// next reader.
    pub async fn run(self, stop: watch::Receiver<bool>) -> ReaderExit {
        let mut stop_requests = stop.clone();
        let mut stopped = pin!(async move {
            // Without a sender, nobody needs the reader.
            let _ = stop_requests.wait_for(|is_stopped| *is_stopped).await;
        });
        let mut position = ReadPosition {
            offset: self.start,
            stream: None,
            is_at_end: false,
            delayed: DelayedDeletions::default(),
            repeats_before: if self.may_repeat_records { u64::MAX } else { 0 },
            mark: self.start_mark,
            takeover: self.progress.takeover(self.partition),
            unchecked_epoch: None,
            write_pace: Pace::new(COLLECT_INTERVAL, COLLECT_BURST),
            collected_at: None,
        };
        let mut rejections = ConsecutiveRejections::default();
        let mut checked_revision = None;
        self.progress.forget_ends(self.partition, &self.assignment);
        loop {
            let read = tokio::select! {
                biased;
                () = &mut stopped => return ReaderExit::Stopped,
                read = self.read_batch(&mut position) => read,
            };
            let mut batch = match read {
                Ok(batch) => batch,
                Err(end) => return end,
            };
            // Without a checkpoint, the next reader could not tell whether Kafka has deleted records
            // after these. Without their bound, it could give them new positions, and count them twice.
            let bound = position.bound();
            self.publish_mark(&position);
            tokio::select! {
                biased;
                () = &mut stopped => return ReaderExit::Stopped,
                () = self.wait_for_checkpoint(&position, |saved| saved.bound() >= bound) => {}
            }
            tokio::select! {
                biased;
                () = &mut stopped => return ReaderExit::Stopped,
                () = self.fill_lookup_fields(&mut batch) => {}
            }
            if self.is_paused() || !self.is_plan_current(&mut checked_revision) {
                // Until the supervisor knows of the change, it would start this reader again.
                let _ = timeout(RETRY_BACKOFF, &mut stopped).await;
                return ReaderExit::Stopped;
            }
            if self.assignment.events.is_some() {
                self.leave_out_events_after_stop(&mut batch, rejections);
            }
            if let Err(end) = self.write(&mut batch, &stop).await {
                return end;
            }
            let completed = tokio::select! {
                biased;
                () = &mut stopped => return ReaderExit::Stopped,
                completed = self.complete(batch, &mut position, &mut rejections) => completed,
            };
            if let Err(end) = completed {
                return end;
            }
        }
    }

    /// The records from a stop on are read again. If later ones were written, their offsets would hide them.
    fn leave_out_events_after_stop(
        &self,
        batch: &mut PendingBatch,
        mut rejections: ConsecutiveRejections,
    ) {
        if let Some(stop_before) =
            self.find_stop(&batch.records, &mut batch.decoded, &mut rejections)
        {
            batch.decoded.changes.retain(|change| change.record < stop_before);
            let later = batch.decoded.results[stop_before..].iter_mut();
            later
                .filter(|result| **result == RecordResult::Written)
                .for_each(|result| *result = RecordResult::Skipped);
        }
    }

    /// Marks the records that no view takes, and returns the index before which the source must stop.
    fn find_stop(
        &self,
        records: &[TopicRecord],
        decoded: &mut DecodedBatch,
        rejections: &mut ConsecutiveRejections,
    ) -> Option<usize> {
        for (index, refusal) in &decoded.refusals {
            if !decoded.partly_refused.contains(index) && !is_older_upsert_error(&refusal.error) {
                decoded.results[*index] = RecordResult::Refused;
            }
        }
        let exempt_count =
            records.partition_point(|record| record.offset < self.error_limit_start_offset);
        rejections.continue_with(&decoded.results[..records.len()], exempt_count)
    }

    /// Waits until the region has saved a checkpoint that `suffices`, and has not replaced this reader.
    async fn wait_for_checkpoint(
        &self,
        position: &ReadPosition,
        suffices: impl Fn(&SourceCheckpoint) -> bool,
    ) {
        let source = self.plan.source.id;
        let is_saved = |placement: &Arc<Placement>| {
            let state = placement.sources.get(&source);
            let checkpoint = state.and_then(|state| state.checkpoints.get(&self.partition));
            self.assignment.is_current(placement, source, self.partition)
                && checkpoint
                    .is_some_and(|saved| saved.topic == self.assignment.topic && suffices(saved))
        };
        let mut placements = self.placements.clone();
        while !is_saved(&placements.borrow_and_update()) {
            self.publish_mark(position);
            self.save_requests.notify_one();
            let saved = async { placements.wait_for(&is_saved).await.is_ok() };
            if timeout(SAVE_TIMEOUT, saved).await != Ok(true) {
                let message =
                    "the region's Raft group has not saved the partition's checkpoint yet";
                self.report_and_back_off(position.next_offset(), message).await;
            }
        }
    }

    /// Whether the source is paused. The supervisor may be waiting for a broker when that happens, and
    /// a record that arrives after the pause must not be written.
    fn is_paused(&self) -> bool {
        let placement = self.placements.borrow();
        placement.sources.get(&self.plan.source.id).is_some_and(|state| state.pause.is_some())
    }

    /// Whether the newest definitions still lead to this reader's plan. The supervisor may be
    /// waiting for a broker when they change, and the records that follow may need the new ones.
    fn is_plan_current(&self, checked_revision: &mut Option<Revision>) -> bool {
        let catalog = Arc::clone(&self.environment.catalogs.borrow());
        let revision = catalog.definitions_revision();
        if checked_revision.replace(revision) == Some(revision) {
            return true;
        }
        let source = catalog.registry().sources.get(&self.plan.source.id);
        source.is_some_and(|source| plan_source(&catalog, source) == *self.plan)
    }

    /// Reads and decodes the next records, or waits until a delayed deletion is due. Repeats what fails.
    async fn read_batch(&self, position: &mut ReadPosition) -> Result<PendingBatch, ReaderExit> {
        let now = || self.environment.clock.now().monotonic_micros();
        let mut loss_attempts = 0;
        if self.lacks_bound(position) {
            position.stream = None;
        }
        let mut records = loop {
            let deadline = position.delayed.deadline_micros();
            if let Some(stream) =
                position.stream.as_ref().filter(|_| position.is_at_end && deadline.is_none())
            {
                let end_offset = stream.position();
                self.skip_to_end(position, end_offset);
                self.progress.reach_end(self.partition, &self.assignment, end_offset);
            }
            // Opening a stream must not be interrupted.
            let read = match deadline.filter(|_| position.stream.is_some()) {
                Some(deadline) => {
                    let rest = Duration::from_micros(deadline.saturating_sub(now()));
                    timeout(rest, self.read(position)).await
                }
                None => Ok(self.read_first(position).await),
            };
            match read {
                Ok(Ok(records)) => {
                    position.is_at_end = records.is_empty();
                    if !position.is_at_end {
                        break records;
                    }
                }
                Ok(Err(error)) => {
                    position.stream = None;
                    position.is_at_end = false;
                    let message = match error {
                        FetchError::NewLeader => continue,
                        FetchError::PossibleTruncation { offset, leader_epoch } => {
                            match self.assume_truncation(position, offset, leader_epoch).await {
                                Ok(()) => {
                                    // The new positions change the plan, which ends this reader.
                                    sleep(RETRY_BACKOFF).await;
                                    continue;
                                }
                                Err(error) => error.0,
                            }
                        }
                        FetchError::Topic(error) => error.0,
                        FetchError::Loss(loss) => {
                            let reason = describe_loss(self.partition, loss);
                            loss_attempts += 1;
                            if loss_attempts == LOSS_ATTEMPTS {
                                return Err(ReaderExit::SourceMustStop { reason });
                            }
                            reason
                        }
                    };
                    self.report_and_back_off(position.next_offset(), &message).await;
                }
                Err(_) => break Vec::new(),
            }
        };
        if self.assignment.events.is_some() {
            self.collect_events(position, &mut records).await;
        }
        let records = Arc::new(records);
        self.progress.begin_batch(self.partition, &self.assignment, first_timestamp(&records));
        let offset = records.first().map_or(position.next_offset(), |first| first.offset);
        let mut decoded = self.decode(&records, offset).await;
        self.environment.violations.add(&decoded.violations);
        let first_new = self.first_new_position(position);
        for change in &mut decoded.changes {
            if records[change.record].offset < first_new {
                change.set_new_upsert(false);
            }
        }
        let rows = decoded
            .changes
            .iter()
            .map(|change| &change.row.row)
            .filter(|row| row.content.cells().is_some());
        Ok(PendingBatch {
            newest_event: rows.filter_map(|row| row.event_time).max(),
            deletions: if self.environment.injected_bug.has(InjectedBug::DeletionNotDelayed) {
                DeletionExchange::default()
            } else {
                position.delayed.exchange(&records, &mut decoded, now())
            },
            unserved: UnservedRows::default(),
            offset,
            decoded,
            records,
        })
    }

    /// The position from which nobody has written a record, if all primaries can be told so.
    fn first_new_position(&self, position: &ReadPosition) -> u64 {
        let takeover = position.takeover.filter(|_| self.saves_marks(position));
        let read_before = self.start_mark.map_or(0, |mark| mark.next_position);
        takeover.map_or(u64::MAX, |takeover| takeover.end.max(read_before))
    }

    /// Under load, adds further records to a batch until it is full or all readers write.
    async fn collect_events(&self, position: &mut ReadPosition, records: &mut Vec<TopicRecord>) {
        let now = || self.environment.clock.now().monotonic;
        let mut write_at = now();
        if !position.write_pace.allows(write_at.as_micros() as u64) {
            // Nodes share the wall clock, so followers get the batches of all readers together.
            let interval = COLLECT_INTERVAL.as_micros() as u64;
            let elapsed = self.environment.clock.now().wall_micros % interval;
            write_at += Duration::from_micros(interval - elapsed);
        }
        let size_of =
            |records: &[TopicRecord]| records.iter().map(TopicRecord::bytes).sum::<usize>();
        let mut bytes = size_of(records);
        while records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES && now() < write_at {
            match timeout(write_at.saturating_sub(now()), self.read(position)).await {
                Ok(Ok(more)) => {
                    position.is_at_end = more.is_empty();
                    bytes += size_of(&more);
                    records.extend(more);
                }
                // The next batch opens the partition again, and reports what still fails.
                Ok(Err(_)) => {
                    position.stream = None;
                    position.is_at_end = false;
                    break;
                }
                Err(_) => break,
            }
        }
        // A backlog must not use up the burst of the records that follow it.
        if records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES {
            position.write_pace.record(write_at.as_micros() as u64);
        }
        position.collected_at = Some(now());
    }

    /// Reads the first records of a batch. After a pause, they may be those of a new topic of the same name, whose
    /// reader will count them again.
    async fn read_first(
        &self,
        position: &mut ReadPosition,
    ) -> Result<Vec<TopicRecord>, FetchError> {
        let records = self.read(position).await?;
        let has_paused = || {
            let now = self.environment.clock.now().monotonic;
            position.collected_at.is_none_or(|last| now > last + TOPIC_CHECK_AFTER)
        };
        if self.assignment.events.is_some() && !records.is_empty() && has_paused() {
            self.check_same_topic().await?;
        }
        Ok(records)
    }

    /// Sends the dead letters of a batch whose rows are written, and advances the checkpoint.
    async fn complete(
        &self,
        batch: PendingBatch,
        position: &mut ReadPosition,
        rejections: &mut ConsecutiveRejections,
    ) -> Result<(), ReaderExit> {
        let PendingBatch { records, mut decoded, deletions, .. } = batch;
        decoded.results.resize(records.len() + deletions.released.len(), RecordResult::Deleted);
        let stop_before = self.find_stop(&records, &mut decoded, rejections);
        let mut results = std::mem::take(&mut decoded.results);
        // If the primaries refused the run, later events are written. It then goes to the dead letters.
        let last_event = self
            .assignment
            .events
            .as_ref()
            .and_then(|_| results.iter().rposition(|result| *result == RecordResult::Written));
        let processed_count =
            stop_before.unwrap_or(records.len()).max(last_event.map_or(0, |index| index + 1));
        decoded.refusals.keys().for_each(|index| results[*index] = RecordResult::Refused);
        let is_processed = |index: usize| {
            !(processed_count..records.len()).contains(&index)
                && !deletions.delayed.contains(&index)
        };
        let letters = decoded.refusals.iter().filter(|(index, _)| is_processed(**index)).map(
            |(index, refusal)| {
                let released = || &deletions.released[index - records.len()];
                (records.get(*index).unwrap_or_else(released), refusal)
            },
        );
        self.send_dead_letters(letters.collect()).await;
        let next_offset =
            records[..processed_count].last().map_or(batch.offset, |last| last.offset + 1);
        position.offset = StartPosition::Offset(next_offset);
        if let Some(mark) = &mut position.mark
            && let Some(last) = records[..processed_count].last()
        {
            let now_millis = self.environment.clock.now().wall_millis();
            mark.written_millis = last.millis().map(|millis| millis.min(now_millis));
        }
        let mut unserved = batch.unserved;
        if batch.offset < position.repeats_before {
            unserved.superseded = 0;
        }
        self.progress.observe(&self.decoder, unserved, batch.newest_event);
        let results = results.into_iter().enumerate().filter(|(index, _)| is_processed(*index));
        self.advance(position, &results.map(|(_, result)| result).collect::<Vec<_>>());
        if stop_before.is_none() {
            return Ok(());
        }
        let last_refusal = decoded.refusals.values().next_back();
        let cause = last_refusal.map_or("", |refusal| &refusal.error.message);
        Err(ReaderExit::SourceMustStop {
            reason: format!(
                "{MAX_CONSECUTIVE_REJECTIONS} successive records of partition {} cannot be used, up to offset {}: {cause}",
                self.partition,
                kafka_offset(records[records.len() - 1].offset)
            ),
        })
    }

    /// Decodes records, and fetches the schemas that they need.
    async fn decode(&self, records: &Arc<Vec<TopicRecord>>, first_offset: u64) -> DecodedBatch {
        let topic = &self.assignment.topic;
        let topic = format!("{} {}", topic.name, topic.id);
        let partition = self.partition;
        let changelog = xxh3_64_with_seed(topic.as_bytes(), partition.0.into());
        let mut missing = MissingSchemas::new();
        let mut attempts = 0;
        loop {
            let decoder = Arc::clone(&self.decoder);
            let records = Arc::clone(records);
            let catalog = Arc::clone(&self.environment.catalogs.borrow());
            let now = EventTime::saturating(self.environment.clock.now().wall_micros);
            let known_missing = missing.clone();
            let work = move || {
                decoder.decode(&records, partition, changelog, &catalog, now, &known_missing)
            };
            let schema = match self.environment.executor.run(work).await {
                Ok(batch) => return batch,
                Err(schema) => schema,
            };
            match self.decoder.fetch_schema(schema).await {
                Ok(()) => {}
                Err(MissingSchemaError::NoRegistry(refusal)) => {
                    missing.insert(schema, refusal);
                }
                Err(MissingSchemaError::Unavailable(error)) => {
                    self.report_and_back_off(first_offset, &error).await;
                }
                Err(MissingSchemaError::Absent(refusal)) => {
                    attempts += 1;
                    if attempts >= SCHEMA_ATTEMPTS {
                        missing.insert(schema, refusal);
                    } else {
                        self.report_and_back_off(first_offset, &refusal.message).await;
                    }
                }
            }
        }
    }

    /// Writes the rows of a batch until the outcome of each is known.
    async fn write(
        &self,
        batch: &mut PendingBatch,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), ReaderExit> {
        let now = self.environment.clock.now().wall_millis();
        let offset = batch.offset;
        let class = request_class(&batch.records, now);
        // A reader that waits for a registry or for its dead letters holds no permits.
        let kib = batch.records.iter().map(TopicRecord::bytes).sum::<usize>() >> 10;
        let kib = u32::try_from(kib.clamp(1, MAX_IN_FLIGHT_KIB)).expect("the limit fits");
        let permits = self.environment.in_flight_kib.acquire_many(kib).await;
        let _permits = permits.expect("the semaphore is never closed");
        let mut changes = std::mem::take(&mut batch.decoded.changes);
        self.inject_bugs_of_events(&mut changes);
        let row_count = changes.len() as u64;
        let mut next = (!changes.is_empty()).then(|| PendingWrite::new(changes));
        while let Some(mut pending) = next {
            let mut id = self.new_request_id();
            loop {
                let request = Arc::new(self.new_write_batch(id, pending.take_parts()));
                let permit = self.admit(class, offset).await;
                let outcome = self.environment.writer.write(Arc::clone(&request)).await;
                drop(permit);
                let refusals = &mut batch.decoded.refusals;
                match pending.record_outcomes(&request.parts, outcome.parts, refusals) {
                    AttemptOutcome::Complete => break,
                    AttemptOutcome::Retry { error, .. }
                        if *stop.borrow() && self.can_abandon(&pending, &error) =>
                    {
                        return Err(ReaderExit::Stopped);
                    }
                    AttemptOutcome::Retry { after, error } => {
                        self.report(offset, &error.message);
                        sleep(after).await;
                    }
                    AttemptOutcome::RetryWithNewId => id = self.new_request_id(),
                    AttemptOutcome::Fenced => return Err(ReaderExit::Fenced),
                }
            }
            for record in pending.late_records() {
                // Released deletions follow the records of the batch.
                let results = &mut batch.decoded.results;
                results.resize(results.len().max(record + 1), RecordResult::Deleted);
                results[*record] = RecordResult::Skipped;
            }
            batch.unserved += pending.unserved;
            next = pending.superseded_rows_to_resend();
        }
        self.environment.traffic.record_rows(self.environment.clock.now().wall_millis(), row_count);
        Ok(())
    }

    /// Whether no earlier attempt can still write rows. Primaries refuse the rows of a removed view
    /// for ever, also those that are still on their way.
    fn can_abandon(&self, pending: &PendingWrite, last_error: &RequestError) -> bool {
        // Like a reader whose node has not heard of the data loss.
        if self.environment.injected_bug.has(InjectedBug::OldReadersAccepted) {
            return false;
        }
        let catalog = self.environment.catalogs.borrow();
        let has_removed_view =
            |part: &WritePart| part.rows.iter().any(|row| catalog.view(row.row_set).is_none());
        !pending.may_be_written()
            || last_error.reason == ErrorReason::NotReady
                && pending.parts().iter().all(has_removed_view)
    }

    async fn admit(&self, class: RequestClass, offset: u64) -> AdmissionPermit {
        loop {
            match self.environment.admission.admit(class, ADMISSION_TIMEOUT).await {
                Ok(permit) => return permit,
                Err(error) => {
                    self.report(offset, &error.message);
                    sleep(error.retry_after.unwrap_or(RETRY_BACKOFF)).await;
                }
            }
        }
    }

    fn new_request_id(&self) -> RequestId {
        let now = self.environment.clock.now().wall_millis();
        RequestId::from_parts(now, self.environment.entropy.bits())
    }

    fn new_write_batch(&self, id: RequestId, parts: Vec<WritePart>) -> WriteBatch {
        let source = &self.plan.source;
        let timeout = WRITE_TIMEOUT.as_micros() as u64;
        WriteBatch {
            project: source.project,
            revision: self.environment.catalogs.borrow().definitions_revision(),
            id,
            ack: AckLevel::Region,
            token: Bytes::new(),
            value_region: source.value_region,
            deadline: Deadline(self.environment.clock.now().monotonic_micros() + timeout),
            trace: None,
            kind: self.batch_kind(),
            parts,
        }
    }

    fn batch_kind(&self) -> BatchKind {
        let bug = self.environment.injected_bug;
        let reader = self.assignment.token;
        let pass = self.assignment.events.as_ref();
        let Some(pass) = pass.filter(|_| !bug.has(InjectedBug::EventsWithoutOffsets)) else {
            return BatchKind::Rows { reader };
        };
        let writer = if bug.has(InjectedBug::SourcesShareOnePartial) {
            EventWriter::Source(SourceId(1))
        } else {
            EventWriter::Source(self.plan.source.id)
        };
        let topic = EventTopic { writer, id_hash: self.assignment.topic_hash() };
        let origin = EventOrigin::Topic { topic, reader };
        BatchKind::Events(EventBatch { origin, incarnations: pass.incarnations })
    }

    fn inject_bugs_of_events(&self, changes: &mut [RecordChange]) {
        let has = |bug| self.environment.injected_bug.has(bug) && self.assignment.events.is_some();
        if has(InjectedBug::LaterEventsOvertake) {
            changes.rotate_left(changes.len() / 2);
        }
        if has(InjectedBug::OffsetsOfBatches) {
            let last = changes.last().and_then(|change| change.row.row.content.as_event()?.offset);
            let end = last.map_or(0, |place| place.offset);
            for change in changes {
                if let WriteContent::Event(EventWrite { offset: Some(place), .. }) =
                    &mut change.row.row.content
                {
                    place.offset += end << 32;
                }
            }
        }
    }

    /// Sends refused records to the dead-letter topic.
    async fn send_dead_letters(&self, mut refused: Vec<(&TopicRecord, &RecordRefusal)>) {
        refused.sort_by_key(|(record, _)| record.offset);
        let letters = refused.into_iter().map(|(record, refusal)| {
            let view = self.plan.views.iter().find(|view| view.id == refusal.view);
            let label = view.map_or("", |view| &view.label);
            DeadLetter {
                partition: self.partition,
                record: record.clone(),
                view: format!("{}/{label}", self.plan.project),
                error: refusal.error.clone(),
            }
        });
        let letters: Vec<DeadLetter> = letters.collect();
        while let Some(first) = letters.first() {
            let pass = TopicPass {
                topic_id: self.assignment.topic.id.clone(),
                replay: self.assignment.replay,
            };
            match self.topic.send_dead_letters(pass, letters.clone()).await {
                Ok(()) => break,
                Err(error) => {
                    self.report_and_back_off(first.record.offset, &error.0).await;
                }
            }
        }
        for letter in &letters[letters.len().saturating_sub(REPORTED_REFUSALS)..] {
            self.progress.report_refusal(RefusedRecord {
                refused_at_millis: self.environment.clock.now().wall_millis(),
                record: PartitionProblem {
                    partition: self.partition,
                    offset: kafka_offset(letter.record.offset),
                    message: letter.error.message.clone(),
                },
            });
        }
    }

    /// Moves the checkpoint to the first record that is not written.
    fn advance(&self, position: &ReadPosition, results: &[RecordResult]) {
        self.publish_mark(position);
        self.progress.advance(self.partition, &self.assignment, position.checkpoint(), results);
    }

    /// Whether all nodes can read a checkpoint with a mark. A bound proves that to a node whose
    /// definitions lag behind.
    fn saves_marks(&self, position: &ReadPosition) -> bool {
        position.bound() != WriteBound::default()
            || self.environment.catalogs.borrow().registry().has_safe_defaults()
    }

    fn publish_mark(&self, position: &ReadPosition) {
        let mark = position.mark.filter(|_| self.saves_marks(position));
        self.progress.set_read_mark(self.partition, &self.assignment, mark);
    }

    /// Reports why the partition makes no progress, and waits.
    async fn report_and_back_off(&self, offset: u64, message: &str) {
        self.report(offset, message);
        sleep(RETRY_BACKOFF).await;
    }

    fn report(&self, position: u64, message: &str) {
        let offset = kafka_offset(position);
        let problem =
            PartitionProblem { partition: self.partition, offset, message: message.to_owned() };
        if self.progress.report_problem(&self.assignment, problem) {
            tracing::warn!(
                source = %self.plan.source.name,
                partition = %self.partition,
                offset,
                error = message,
                "a partition of a source makes no progress; trying again"
            );
        }
    }
}

fn request_class(records: &[TopicRecord], now_millis: u64) -> RequestClass {
    let age = first_timestamp(records).map_or(0, |timestamp| now_millis.saturating_sub(timestamp));
    if u128::from(age) > CATCH_UP_AGE.as_millis() {
        RequestClass::CatchUp
    } else {
        RequestClass::Write
    }
}

/// The timestamp of the first record in milliseconds since 1970, if it has one.
fn first_timestamp(records: &[TopicRecord]) -> Option<u64> {
    records.first()?.millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_records_are_admitted_in_their_own_class() {
        for (timestamp_millis, class) in [
            (Some(49_999), RequestClass::CatchUp),
            (Some(50_000), RequestClass::Write),
            (Some(70_000), RequestClass::Write),
            (None, RequestClass::Write),
        ] {
            let records = [timestamp_millis, Some(60_000)]
                .map(|timestamp_millis| TopicRecord { timestamp_millis, ..TopicRecord::default() });
            assert_eq!(request_class(&records, 60_000), class, "{records:?}");
        }
    }
}
