//! How far this node has read its sources, for checkpoints, metrics and `atoll ingest status`.

use super::{
    assignment::PartitionAssignment,
    batch::{RecordResult, UnservedRows},
    decoder::SourceDecoder,
    takeover::Takeover,
    watermarks::PartitionWatermark,
};
use datapath::deadline::MonotonicInstant;
use parking_lot::Mutex;
use proto::{
    id::{RowSetId, SourceId, SourcePartition},
    time::EventTime,
};
use raft::placement::source::{CheckpointUpdate, ReadMark, SourceCheckpoint, TopicIdentity};
use registry::source::positions::kafka_offset;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// A transaction that is open for this long is reported. It is the default timeout of Kafka's producers.
const LONG_TRANSACTION_MILLIS: u64 = 60_000;

/// How many ends of a partition are kept while its reader is behind.
const MAX_AWAITED_ENDS: usize = 64;

/// A node that has not seen a topic for this long, for example because it was frozen, does not know
/// where the topic ended when it was deleted.
const MAX_UNWATCHED: Duration = Duration::from_secs(30);

/// How many of the last refused records of a source are reported.
pub const REPORTED_REFUSALS: usize = 10;

/// The sources that this node reads. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct SourceProgressTable {
    sources: Arc<Mutex<BTreeMap<SourceId, Arc<SourceProgress>>>>,
    /// Has the checkpoints saved before their next regular turn.
    pub(crate) save_requests: Arc<Notify>,
}

impl SourceProgressTable {
    /// The state of a source. It is kept when the source's readers start again, so that counters
    /// never decrease.
    pub fn source(&self, id: SourceId) -> Arc<SourceProgress> {
        Arc::clone(self.sources.lock().entry(id).or_default())
    }

    /// Removes sources that the region no longer reads.
    pub fn retain(&self, is_read: impl Fn(SourceId) -> bool) {
        self.sources.lock().retain(|id, _| is_read(*id));
    }

    pub fn sources(&self) -> Vec<(SourceId, Arc<SourceProgress>)> {
        let sources = self.sources.lock();
        sources.iter().map(|(id, progress)| (*id, Arc::clone(progress))).collect()
    }

    /// The checkpoints that changed since they were last saved.
    pub fn unsaved_checkpoints(&self) -> Vec<CheckpointUpdate> {
        self.sources()
            .into_iter()
            .flat_map(|(source, progress)| progress.unsaved_checkpoints(source))
            .collect()
    }

    /// Marks checkpoints as saved, unless a reader has advanced since.
    pub fn mark_saved(&self, updates: &[CheckpointUpdate]) {
        for update in updates {
            let progress = self.source(update.source);
            let mut partitions = progress.partitions.lock();
            if let Some(partition) = partitions.get_mut(&update.partition) {
                let token = partition.assignment.token;
                partition.is_saved |= partition.next_offset == Some(update.checkpoint.next_offset)
                    && partition.read_mark == update.checkpoint.read_mark
                    && (token.incarnation, token.epoch) == update.fence;
            }
        }
    }
}

/// How far this node has read one source.
#[derive(Debug, Default)]
pub struct SourceProgress {
    partitions: Mutex<BTreeMap<SourcePartition, PartitionProgress>>,
    /// For each partition, the topic that this node had read to its end when another one replaced it.
    finished_topics: Mutex<BTreeMap<SourcePartition, TopicIdentity>>,
    counts: Mutex<BTreeMap<RecordResult, u64>>,
    rate: Mutex<RecordRate>,
    /// Why the source as a whole cannot be read.
    error: Mutex<Option<SourceError>>,
    /// The newest comes last.
    refusals: Mutex<Vec<RefusedRecord>>,
    observations: Mutex<SourceObservations>,
}

/// What the records have shown, besides their results.
#[derive(Debug, Default)]
struct SourceObservations {
    unserved: UnservedRows,
    newest_event: Option<EventTime>,
    /// What the views miss of records that are not refused.
    warnings: Vec<String>,
    /// See [`SourceCheckpoint::key_checks`].
    key_checks: BTreeMap<String, bool>,
    /// See [`SourceCheckpoint::seen_features`].
    seen_features: BTreeMap<RowSetId, Vec<u64>>,
    /// See [`SourceCheckpoint::whole_rows`].
    whole_rows: BTreeSet<RowSetId>,
}

/// A record that a node sent to the dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRecord {
    pub refused_at_millis: u64,
    pub record: PartitionProblem,
}

#[derive(Debug, Clone)]
struct SourceError {
    message: String,
    since_millis: u64,
}

/// The number of records per second since the last measurement.
#[derive(Debug, Clone, Copy, Default)]
struct RecordRate {
    measured_at_millis: u64,
    record_count: u64,
    per_second: f64,
}

/// How far one partition is read.
#[derive(Debug, Clone)]
struct PartitionProgress {
    assignment: PartitionAssignment,
    /// How many partitions the topic had when this one was first read.
    known_partitions: u32,
    /// The position up to which every record is durable. `None` until the reader knows its start.
    /// The ends below are Kafka's own offsets.
    next_offset: Option<u64>,
    read_mark: Option<ReadMark>,
    takeover: Option<Takeover>,
    is_saved: bool,
    /// The end of the partition, as last seen.
    end_offset: Option<u64>,
    /// An earlier end, after which the topic still existed. `end_offset` may be that of its successor.
    confirmed_end: Option<u64>,
    /// Whether the last attempt to find the end has failed.
    has_missed_end: bool,
    /// Whether records may have arrived after `confirmed_end` while the brokers did not answer.
    may_have_unseen_records: bool,
    /// When the topic was last seen. `None` once it is known to be deleted.
    topic_seen_at: Option<MonotonicInstant>,
    /// The end that the reader has reached, unless it has got a record since. If the end is later now,
    /// the reader lacks records.
    reached_end: Option<u64>,
    /// The timestamp of the oldest record that is being written.
    writes_since_millis: Option<u64>,
    /// Since when there have been records that the reader does not have.
    behind_since_millis: Option<u64>,
    /// The transaction at which the partition ends for readers.
    open_transaction: Option<OpenTransaction>,
    problem: Option<PartitionProblem>,
    /// How many partitions the topic has now.
    topic_partitions: u32,
    ends: SeenEnds,
}

/// The ends that a partition had, each with a time before it was asked for.
#[derive(Debug, Clone, Default)]
struct SeenEnds {
    /// Those that are not written yet, the oldest first.
    awaited: VecDeque<(u64, MonotonicInstant)>,
    /// All records before this offset are written.
    written: Option<u64>,
    /// All records that the partition had at this time are written.
    complete_as_of: Option<MonotonicInstant>,
}

impl SeenEnds {
    fn add(&mut self, end: u64, asked_at: MonotonicInstant) {
        if self.awaited.len() == MAX_AWAITED_ENDS {
            // Each of the others is a weaker claim than the next one, so any may go.
            let mut keeps = [true, false].into_iter().cycle();
            self.awaited.retain(|_| keeps.next() == Some(true));
        }
        self.awaited.push_back((end, asked_at));
        self.written.into_iter().for_each(|offset| self.pass(offset));
    }

    fn pass(&mut self, offset: u64) {
        self.written = self.written.max(Some(offset));
        while let Some((_, asked_at)) = self.awaited.pop_front_if(|(end, _)| *end <= offset) {
            self.complete_as_of = Some(asked_at);
        }
    }
}

/// A transaction that is neither committed nor aborted. No record after its first one can be read.
#[derive(Debug, Clone, Copy)]
struct OpenTransaction {
    first_offset: u64,
    /// The offset after the last record that the brokers have.
    high_watermark: u64,
    /// When it was first seen.
    since_millis: u64,
}

/// Why a partition makes no progress, or why one of its records was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProblem {
    pub partition: SourcePartition,
    /// The offset of the next record, or of the refused one.
    pub offset: u64,
    pub message: String,
}

/// One node's report about a source.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SourceReport {
    /// The number of partitions that the node reads.
    pub partitions: u32,
    /// The number of records that are not written; `None` if it is not known yet.
    pub lag_records: Option<u64>,
    /// The age of the oldest record that is not written.
    pub lag_seconds: f64,
    pub records_per_second: f64,
    /// The records since the node started, by result.
    pub records: BTreeMap<RecordResult, u64>,
    pub unserved: UnservedRows,
    pub newest_event_age_seconds: Option<f64>,
    pub error: Option<String>,
    pub warnings: Vec<String>,
    pub problems: Vec<PartitionProblem>,
    /// The newest comes last.
    pub refusals: Vec<RefusedRecord>,
}

impl SourceProgress {
    /// Records why the source cannot be read. Returns whether that is news.
    pub fn set_error(&self, message: &str, now_millis: u64) -> bool {
        let mut present = self.error.lock();
        let is_new = present.as_ref().is_none_or(|present| present.message != message);
        let since_millis = present.as_ref().map(|present| present.since_millis);
        *present = Some(SourceError {
            message: message.to_owned(),
            since_millis: since_millis.unwrap_or(now_millis),
        });
        is_new
    }

    /// Records that the source can be read.
    pub fn clear_error(&self) {
        *self.error.lock() = None;
    }

    /// Sets the partitions that this node reads, or would read if the source were not paused.
    /// `known_partitions` finds how many partitions the topic had when one was first read.
    pub fn set_assignments(
        &self,
        assignments: &BTreeMap<SourcePartition, PartitionAssignment>,
        topic_partitions: u32,
        now: MonotonicInstant,
        known_partitions: impl Fn(SourcePartition) -> u32,
    ) {
        let mut partitions = self.partitions.lock();
        for (partition, old) in &*partitions {
            if partition.0 >= topic_partitions
                || assignments.get(partition).is_some_and(|new| new.topic != old.assignment.topic)
            {
                let mut finished = self.finished_topics.lock();
                if old.has_reached_confirmed_end() {
                    finished.insert(*partition, old.assignment.topic.clone());
                } else {
                    finished.remove(partition);
                }
            }
        }
        partitions
            .retain(|partition, progress| assignments.get(partition) == Some(&progress.assignment));
        for (partition, assignment) in assignments {
            let progress = partitions.entry(*partition).or_insert_with(|| PartitionProgress {
                assignment: assignment.clone(),
                known_partitions: known_partitions(*partition),
                next_offset: None,
                read_mark: None,
                takeover: None,
                is_saved: true,
                end_offset: None,
                confirmed_end: None,
                has_missed_end: false,
                may_have_unseen_records: false,
                topic_seen_at: Some(now),
                reached_end: None,
                writes_since_millis: None,
                behind_since_millis: None,
                open_transaction: None,
                problem: None,
                topic_partitions,
                ends: SeenEnds::default(),
            });
            progress.topic_partitions = topic_partitions;
        }
    }

    /// Whether this node had written all records that it knew of when the topic was replaced.
    pub fn has_finished(&self, partition: SourcePartition, topic: &TopicIdentity) -> bool {
        self.finished_topics.lock().get(&partition) == Some(topic)
    }

    /// Changes the state of a partition, unless it belongs to another reader by now.
    fn update(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        change: impl FnOnce(&mut PartitionProgress),
    ) {
        let mut partitions = self.partitions.lock();
        let progress = partitions.get_mut(&partition);
        if let Some(progress) = progress.filter(|progress| progress.assignment == *assignment) {
            change(progress);
        }
    }

    /// Records that a batch has begun, whose first record has this timestamp.
    pub fn begin_batch(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        timestamp_millis: Option<u64>,
    ) {
        self.update(partition, assignment, |progress| {
            progress.reached_end = None;
            progress.writes_since_millis = timestamp_millis;
        });
    }

    /// Records that the reader has written all records of a partition, which ends at `position`.
    pub fn reach_end(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        position: u64,
    ) {
        self.update(partition, assignment, |progress| {
            progress.ends.pass(position);
            progress.reached_end = Some(position);
            progress.behind_since_millis = None;
        });
    }

    /// Records that everything before an offset is durable, and the results of the last records.
    pub fn advance(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        next_offset: u64,
        results: &[RecordResult],
    ) {
        self.update(partition, assignment, |progress| {
            progress.is_saved = false;
            progress.next_offset = Some(next_offset);
            progress.ends.pass(kafka_offset(next_offset));
            progress.writes_since_millis = None;
            progress.behind_since_millis = None;
            progress.problem = None;
        });
        let mut counts = self.counts.lock();
        for result in results {
            *counts.entry(*result).or_default() += 1;
        }
    }

    /// Records where a reader has found that Kafka lost records.
    pub fn stop_at(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        next_offset: u64,
    ) {
        self.forget_ends(partition, assignment);
        self.update(partition, assignment, |progress| {
            progress.is_saved = false;
            progress.next_offset = Some(next_offset);
            progress.reached_end = None;
        });
    }

    /// Forgets which offsets are written and awaited. After a truncation, they mean other records.
    pub fn forget_ends(&self, partition: SourcePartition, assignment: &PartitionAssignment) {
        self.update(partition, assignment, |progress| {
            progress.ends.awaited.clear();
            progress.ends.written = None;
        });
    }

    /// Adds the mark to the next checkpoint.
    pub fn set_read_mark(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        mark: Option<ReadMark>,
    ) {
        self.update(partition, assignment, |progress| {
            progress.read_mark = mark;
            progress.is_saved = false;
        });
    }

    pub fn set_takeover(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        takeover: Option<Takeover>,
    ) {
        self.update(partition, assignment, |progress| progress.takeover = takeover);
    }

    pub fn takeover(&self, partition: SourcePartition) -> Option<Takeover> {
        self.partitions.lock().get(&partition)?.takeover
    }

    pub fn read_mark(&self, partition: SourcePartition) -> Option<ReadMark> {
        self.partitions.lock().get(&partition)?.read_mark
    }

    /// Adds the rows and the newest event of a batch, and replaces what the decoder knows.
    pub fn observe(
        &self,
        decoder: &SourceDecoder,
        unserved: UnservedRows,
        newest_event: Option<EventTime>,
    ) {
        let mut observations = self.observations.lock();
        observations.unserved += unserved;
        observations.newest_event = observations.newest_event.max(newest_event);
        observations.warnings = decoder.warnings();
        observations.key_checks = decoder.key_checks();
        observations.seen_features = decoder.seen_features();
        observations.whole_rows = decoder.whole_rows();
    }

    /// Records why a partition makes no progress. Returns whether that is news.
    pub fn report_problem(
        &self,
        assignment: &PartitionAssignment,
        problem: PartitionProblem,
    ) -> bool {
        let mut is_new = false;
        self.update(problem.partition, assignment, |progress| {
            let present = progress.problem.as_ref();
            is_new = present.is_none_or(|present| present.message != problem.message);
            progress.problem = Some(problem);
        });
        is_new
    }

    /// Records a record that went to the dead-letter topic.
    pub fn report_refusal(&self, refusal: RefusedRecord) {
        let mut refusals = self.refusals.lock();
        if refusals.len() == REPORTED_REFUSALS {
            refusals.remove(0);
        }
        refusals.push(refusal);
    }

    /// Forgets the refusals before a time. Their messages quote values, which may have been erased.
    pub fn forget_refusals(&self, before_millis: u64) {
        self.refusals.lock().retain(|refusal| refusal.refused_at_millis >= before_millis);
    }

    /// Records the end of a partition, and its high watermark of a moment before; `None` if one is not known.
    pub fn set_end_offset(
        &self,
        partition: SourcePartition,
        end_offset: Option<u64>,
        high_watermark: Option<u64>,
        now_millis: u64,
    ) {
        let mut partitions = self.partitions.lock();
        let Some(progress) = partitions.get_mut(&partition) else {
            return;
        };
        progress.has_missed_end = end_offset.is_none();
        progress.end_offset = end_offset.or(progress.end_offset);
        if let Some((first_offset, high_watermark)) = end_offset.zip(high_watermark) {
            let known = progress.open_transaction.filter(|open| open.first_offset == first_offset);
            progress.open_transaction =
                (high_watermark > first_offset).then_some(OpenTransaction {
                    first_offset,
                    high_watermark,
                    since_millis: known.map_or(now_millis, |open| open.since_millis),
                });
        }
        let is_behind = end_offset.is_none() || end_offset > progress.reached_end;
        progress.behind_since_millis =
            if is_behind { progress.behind_since_millis.or(Some(now_millis)) } else { None };
    }

    /// Records which topic the brokers have under the source's name, if any.
    pub fn confirm_ends(&self, topic: Option<&TopicIdentity>, now: MonotonicInstant) {
        for progress in self.partitions.lock().values_mut() {
            let was_unwatched =
                progress.topic_seen_at.is_some_and(|seen_at| seen_at.age(now.0) > MAX_UNWATCHED);
            if topic == Some(&progress.assignment.topic) {
                progress.confirmed_end = progress.end_offset;
                progress.may_have_unseen_records = progress.has_missed_end || was_unwatched;
                progress.topic_seen_at = Some(now);
            } else {
                progress.may_have_unseen_records |= was_unwatched;
                progress.topic_seen_at = None;
            }
        }
    }

    /// Records that the brokers do not answer. Producers may still reach them.
    pub fn doubt_ends(&self) {
        let mut partitions = self.partitions.lock();
        for progress in partitions.values_mut().filter(|progress| progress.topic_seen_at.is_some())
        {
            progress.has_missed_end = true;
            progress.may_have_unseen_records = true;
        }
    }

    /// Records the ends that partitions had at a time, or later. An open transaction hides the true end, and holds
    /// back the records of other producers too.
    pub fn await_ends(&self, ends: &BTreeMap<SourcePartition, u64>, asked_at: MonotonicInstant) {
        for (partition, progress) in self.partitions.lock().iter_mut() {
            let hidden_end = progress.open_transaction.map_or(0, |open| open.high_watermark);
            ends.get(partition)
                .into_iter()
                .for_each(|end| progress.ends.add(hidden_end.max(*end), asked_at));
        }
    }

    /// The partitions whose records are written as of some time. `incarnations` are the region's
    /// present ones: only events are read again after a data loss.
    pub fn watermarks(&self, now_micros: u64, incarnations: u64) -> Vec<PartitionWatermark> {
        let partitions = self.partitions.lock();
        let watermarks = partitions.iter().filter_map(|(partition, progress)| {
            Some(PartitionWatermark {
                partition: *partition,
                topic_partitions: progress.topic_partitions,
                incarnations: progress
                    .assignment
                    .events
                    .as_ref()
                    .map_or(incarnations, |pass| pass.incarnations),
                age: progress.ends.complete_as_of?.age(now_micros),
            })
        });
        watermarks.collect()
    }

    /// Measures the rate of records since the last call.
    pub fn measure_rate(&self, now_millis: u64) {
        let record_count: u64 = self.counts.lock().values().sum();
        let mut rate = self.rate.lock();
        let elapsed_millis = now_millis.saturating_sub(rate.measured_at_millis).max(1);
        let new_records = record_count - rate.record_count;
        *rate = RecordRate {
            measured_at_millis: now_millis,
            record_count,
            per_second: new_records as f64 * 1_000.0 / elapsed_millis as f64,
        };
    }

    /// The partitions that this node reads, or would read if the source were not paused.
    pub fn partitions(&self) -> Vec<SourcePartition> {
        self.partitions.lock().keys().copied().collect()
    }

    /// The offset up to which each partition is written.
    pub fn next_offsets(&self) -> BTreeMap<SourcePartition, u64> {
        let partitions = self.partitions.lock();
        partitions
            .iter()
            .filter_map(|(number, progress)| Some((*number, progress.next_offset?)))
            .collect()
    }

    /// The offsets for tools that show the lag of consumers. A reader at the end of its partition is
    /// behind the markers and aborted records of transactions too.
    pub fn consumer_offsets(&self) -> BTreeMap<SourcePartition, u64> {
        let partitions = self.partitions.lock();
        let offsets = partitions.iter().filter_map(|(number, progress)| {
            let written = kafka_offset(progress.next_offset?);
            Some((*number, written.max(progress.reached_end.unwrap_or(0))))
        });
        offsets.collect()
    }

    fn unsaved_checkpoints(&self, source: SourceId) -> Vec<CheckpointUpdate> {
        let partitions = self.partitions.lock();
        let observations = self.observations.lock();
        let updates = partitions.iter().filter(|(_, progress)| !progress.is_saved).filter_map(
            |(number, progress)| {
                let PartitionAssignment { token, topic, replay, events } = &progress.assignment;
                Some(CheckpointUpdate {
                    source,
                    partition: *number,
                    fence: (token.incarnation, token.epoch),
                    checkpoint: SourceCheckpoint {
                        topic: topic.clone(),
                        next_offset: progress.next_offset?,
                        replay: *replay,
                        known_partitions: progress.known_partitions,
                        key_checks: observations.key_checks.clone(),
                        seen_features: observations.seen_features.clone(),
                        whole_rows: observations.whole_rows.clone(),
                        events: events.clone(),
                        read_mark: progress.read_mark,
                    },
                })
            },
        );
        updates.collect()
    }

    pub fn report(&self, now_millis: u64) -> SourceReport {
        let partitions = self.partitions.lock().clone();
        let lag_records = partitions.values().map(PartitionProgress::lag_records);
        let lag_seconds = partitions.values().map(|progress| progress.lag_seconds(now_millis));
        // While the topic cannot be reached, there may be records that nobody has seen.
        let error = self.error.lock().clone();
        let unreachable_since = error.as_ref().map(|error| error.since_millis);
        let unreachable_seconds = seconds_since(unreachable_since, now_millis);
        let counts = self.counts.lock();
        let count = |result| (result, counts.get(&result).copied().unwrap_or(0));
        let observations = self.observations.lock();
        let age = |time: EventTime| seconds_since(Some(time.micros() / 1_000), now_millis);
        SourceReport {
            unserved: observations.unserved,
            newest_event_age_seconds: observations.newest_event.map(age),
            warnings: observations.warnings.clone(),
            partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
            lag_records: lag_records.sum(),
            lag_seconds: lag_seconds.fold(unreachable_seconds, f64::max),
            records_per_second: self.rate.lock().per_second,
            records: RecordResult::ALL.into_iter().map(count).collect(),
            error: error.map(|error| error.message),
            problems: partitions
                .iter()
                .filter_map(|(number, progress)| progress.find_problem(*number, now_millis))
                .collect(),
            refusals: self.refusals.lock().clone(),
        }
    }
}

impl PartitionProgress {
    fn has_reached_confirmed_end(&self) -> bool {
        let next_offset = self.next_offset.map(kafka_offset);
        !self.may_have_unseen_records
            && self.confirmed_end.map_or(self.reached_end.is_some(), |end| next_offset >= Some(end))
    }

    fn lag_records(&self) -> Option<u64> {
        let uncommitted =
            self.open_transaction.map_or(0, |open| open.high_watermark - open.first_offset);
        if self.reached_end.is_some() && self.behind_since_millis.is_none() {
            return Some(uncommitted);
        }
        Some(self.end_offset?.saturating_sub(kafka_offset(self.next_offset?)) + uncommitted)
    }

    fn find_problem(
        &self,
        partition: SourcePartition,
        now_millis: u64,
    ) -> Option<PartitionProblem> {
        self.problem.clone().or_else(|| {
            let open = self.open_transaction?;
            (now_millis >= open.since_millis + LONG_TRANSACTION_MILLIS).then(|| PartitionProblem {
                partition,
                offset: open.first_offset,
                message: "the records from here on wait for a transaction that is still open; check the producer and its checkpoints".to_owned(),
            })
        })
    }

    /// The age of the oldest record that is not written. While the reader does not have that record,
    /// this is the time since the record was noticed.
    fn lag_seconds(&self, now_millis: u64) -> f64 {
        let since = self.writes_since_millis.or(self.behind_since_millis);
        let uncommitted_since = self.open_transaction.map(|open| open.since_millis);
        seconds_since(since, now_millis).max(seconds_since(uncommitted_since, now_millis))
    }
}

/// The seconds since a point in time; 0 without one.
fn seconds_since(since_millis: Option<u64>, now_millis: u64) -> f64 {
    let elapsed = since_millis.map_or(0, |since| now_millis.saturating_sub(since));
    elapsed as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use datapath::write::writer::ReaderToken;
    use proto::id::{Epoch, Incarnation, ShardId};
    use raft::placement::source::TopicIdentity;

    const PARTITION: SourcePartition = SourcePartition(0);

    #[test]
    fn partition_is_complete_as_of_the_last_end_that_is_written_however_far_it_is_behind() {
        let mut ends = SeenEnds::default();
        ends.add(0, MonotonicInstant(0));
        assert_eq!(ends.complete_as_of, None, "the reader has not begun");
        (1..=1_000).for_each(|second| ends.add(second * 10, MonotonicInstant(second)));
        assert!(ends.awaited.len() <= MAX_AWAITED_ENDS);
        for offset in 0..=10_000 {
            ends.pass(offset);
            assert!(ends.complete_as_of.unwrap().0 <= offset / 10);
        }
        assert_eq!(ends.complete_as_of, Some(MonotonicInstant(1_000)));
        ends.add(10_000, MonotonicInstant(1_001));
        assert_eq!(
            ends.complete_as_of,
            Some(MonotonicInstant(1_001)),
            "a quiet partition is not behind"
        );
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_record_that_is_not_written() {
        let assignment = PartitionAssignment {
            token: ReaderToken { shard: ShardId(1), incarnation: Incarnation(1), epoch: Epoch(1) },
            events: None,
            topic: TopicIdentity::default(),
            replay: 0,
        };
        let progress = SourceProgress::default();
        progress.set_assignments(
            &[(PARTITION, assignment.clone())].into(),
            1,
            MonotonicInstant(0),
            |_| 1,
        );
        let lag = |now_millis| {
            let report = progress.report(now_millis);
            (report.lag_records, report.lag_seconds)
        };
        progress.advance(PARTITION, &assignment, 5, &[]);
        progress.reach_end(PARTITION, &assignment, 6);
        // Offset 5 is the marker of a transaction.
        progress.set_end_offset(PARTITION, Some(6), Some(6), 1_000);
        assert_eq!(lag(9_000), (Some(0), 0.0));
        progress.set_end_offset(PARTITION, Some(8), Some(8), 10_000);
        assert_eq!(lag(12_000), (Some(3), 2.0));
        progress.begin_batch(PARTITION, &assignment, Some(8_000));
        assert_eq!(lag(12_000), (Some(3), 4.0));
        progress.advance(PARTITION, &assignment, 8, &[]);
        progress.reach_end(PARTITION, &assignment, 8);
        assert_eq!(lag(13_000), (Some(0), 0.0));
        progress.set_error("the brokers do not answer", 14_000);
        progress.set_error("the brokers do not answer", 15_000);
        assert_eq!(lag(16_000), (Some(0), 2.0));
        progress.clear_error();
        progress.set_end_offset(PARTITION, Some(8), Some(10), 16_000);
        progress.set_end_offset(PARTITION, Some(8), Some(11), 16_500);
        assert_eq!(lag(17_000), (Some(3), 1.0));
        assert_eq!(progress.report(17_000).problems, []);
        assert!(progress.report(76_000).problems[0].message.contains("transaction"));
        // The reader stops, for example for a pause, and a record arrives before the next look at the end.
        progress.reach_end(PARTITION, &assignment, 8);
        progress.set_end_offset(PARTITION, Some(9), Some(9), 17_000);
        assert_eq!(lag(18_000), (Some(1), 1.0));
        assert_eq!(progress.consumer_offsets(), [(PARTITION, 8)].into());
    }

    #[test]
    fn end_of_a_topic_that_was_deleted_while_the_node_was_frozen_is_unknown() {
        let assign = |id: &str| PartitionAssignment {
            token: ReaderToken { shard: ShardId(1), incarnation: Incarnation(1), epoch: Epoch(1) },
            events: None,
            topic: TopicIdentity { name: "clicks".into(), id: id.into() },
            replay: 0,
        };
        let [old, new] = ["a", "b"].map(assign);
        for (seconds, is_finished) in [(1, true), (60, false)] {
            let progress = SourceProgress::default();
            let start = MonotonicInstant(0);
            progress.set_assignments(&[(PARTITION, old.clone())].into(), 1, start, |_| 1);
            progress.advance(PARTITION, &old, 5, &[]);
            progress.set_end_offset(PARTITION, Some(5), Some(5), 0);
            progress.confirm_ends(Some(&old.topic), start);
            let now = MonotonicInstant(seconds * 1_000_000);
            progress.confirm_ends(Some(&new.topic), now);
            progress.set_assignments(&[(PARTITION, new.clone())].into(), 1, now, |_| 1);
            assert_eq!(progress.has_finished(PARTITION, &old.topic), is_finished);
        }
    }

    #[test]
    fn refusals_are_forgotten_when_they_expire() {
        let progress = SourceProgress::default();
        for refused_at_millis in [10, 20] {
            let record = PartitionProblem {
                partition: SourcePartition(0),
                offset: 0,
                message: String::new(),
            };
            progress.report_refusal(RefusedRecord { refused_at_millis, record });
        }
        progress.forget_refusals(20);
        let refusals = progress.report(30).refusals;
        assert_eq!(Vec::from_iter(refusals.iter().map(|refusal| refusal.refused_at_millis)), [20]);
    }
}
