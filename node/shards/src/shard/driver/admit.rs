//! Handles a write at the primary of its shard: admits and prepares a part of the write, submits it
//! to the shard's replica piece by piece, and answers the caller once the replica has answered.

use super::{PendingPart, PendingPiece, ShardDriver, effects::max_clock_lead};
use crate::shard::{
    event::PartWriteRequest,
    pieces::{PartPieces, fingerprint},
    prepare::{IndexedRowKey, PreparedPart, ValidationContext, prepare},
    write_preparer::{PreparedWrite, PrimaryRows, appends_to_stream, locate_rows},
};
use datapath::write::{
    event_ids::is_identified_event,
    writer::{BatchKind, EventBatch, EventOrigin, WritePart, WriteRow},
};
use proto::{
    hlc::{Hlc, HybridClock},
    id::Incarnation,
    injected_bug::InjectedBug,
    reason::{CallerAction, ErrorReason, RequestError},
    request::{RequestFingerprint, RequestId},
    schema::SchemaProvider,
};
use replication::{
    ReplicaEvent, ReplicaProtocol,
    deduplication::RequestKey,
    write::{ReplyId, ShardWrite, ShardWriteError, WriteOutcome},
};
use std::{ops::Range, time::Duration};

/// How often a piece is prepared again because its write time exceeded the maximum for which it was
/// prepared.
const MAX_PREPARE_RETRIES: u8 = 3;
/// How long a refused caller should wait before it retries.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A write with less time than this may not be tried again, so it waits for no repair.
const LAST_ATTEMPT: Duration = Duration::from_millis(500);

/// How long a caller should wait if a disk is full. Compaction or an operator must free space
/// first.
const RETRY_AFTER_WHEN_FULL: Duration = Duration::from_secs(1);

/// The error of a check that a part must pass before it is prepared.
#[derive(Debug)]
pub struct Refusal {
    pub error: RequestError,
    pub retry_after: Option<Duration>,
}

impl From<Refusal> for WriteOutcome {
    fn from(Refusal { error, retry_after }: Refusal) -> Self {
        Self::Refused { error, retry_after }
    }
}

impl ShardDriver {
    pub(in crate::shard) fn admit_write(&mut self, write: PartWriteRequest) {
        let is_repeat = self.logged_row_count(&write, 0).is_some();
        if !is_repeat && let Err(refusal) = self.check_admission(&write) {
            // It is no error if the caller no longer exists.
            let _ = write.reply.send(refusal.into());
            return;
        }
        self.clock.observe(write.after_hlc, self.now.wall_millis());
        // The write time becomes the known time in the history. With only milliseconds, an example
        // from just before the write would see it.
        if !self.clock.is_stopped() {
            self.clock.observe(Hlc::from_micros(self.now.wall_micros), self.now.wall_millis());
        }
        let part_id = self.next_part_id;
        self.next_part_id += 1;
        let pieces = PartPieces::default();
        self.pending_parts.insert(part_id, Box::new(PendingPart { write, pieces }));
        self.submit_pieces(part_id);
    }

    /// Returns the number of rows in the log's entry for a piece of the part, or `None` if there is
    /// no such entry. With an entry, the request is a repeat: it needs no disk space and gets its
    /// first response, even if the store is full by now.
    fn logged_row_count(&self, write: &PartWriteRequest, piece_index: u16) -> Option<usize> {
        let key @ (request, _) = self.deduplication_key(write, piece_index);
        if request == RequestId::NONE {
            return None;
        }
        Some(self.replicas.get(&write.part().shard)?.outcome_of(&key)?.row_count())
    }

    /// Returns the key under which the shard deduplicates a piece. A follower needs no receipts,
    /// because keys recognize its repeats by their offsets.
    fn deduplication_key(&self, write: &PartWriteRequest, piece_index: u16) -> RequestKey {
        let view = write.part().rows.first().and_then(|row| self.catalog.view(row.row_set));
        let is_from_follower =
            is_from_topic(write) && view.is_some_and(|view| view.feed().is_some());
        let request =
            if is_from_follower { RequestId::NONE } else { write.batch.id.for_piece(piece_index) };
        (request, write.request_part())
    }

    /// Refuses a part early: if the region does not accept writes or does not hold the view, if a
    /// disk is full or a quota is reached, or if this node does not know the schemas yet.
    fn check_admission(&self, write: &PartWriteRequest) -> Result<(), Refusal> {
        self.check_not_drained()?;
        if let Some(reader) = write.batch.kind.reader() {
            self.fences.check_reader(reader)?;
        }
        if let BatchKind::Events(EventBatch { incarnations, .. }) = write.batch.kind
            && !self.injected_bug.has(InjectedBug::OldReadersAccepted)
        {
            self.fences.check_no_loss_since(incarnations)?;
        }
        let part = write.part();
        if !self.is_resident(part) {
            let message =
                "the region does not hold these rows' view; write them through another region";
            return Err(Refusal {
                error: RequestError::new(ErrorReason::NotHeldHere, message),
                retry_after: None,
            });
        }
        if self.is_loading && !self.writer.store().is_loaded(part.shard) {
            self.writer.store().load_next(part.shard);
            let message =
                "the shard's primary has just started, and is loading its index; try again";
            return Err(Refusal {
                error: RequestError::new(ErrorReason::NotReady, message),
                retry_after: Some(RETRY_AFTER),
            });
        }
        if self.has_events_before_recovery(part)
            && !self.injected_bug.has(InjectedBug::EventsBeforeRecovery)
        {
            let message = "the shard has lost data, and takes events once it has the rows of all other regions; \
                           try again, or send them to another region";
            return Err(Refusal {
                error: RequestError::new(ErrorReason::NotReady, message),
                retry_after: Some(RETRY_AFTER),
            });
        }
        let rows = || part.rows.iter().map(|row| (row.row_set, row.hash.with_row_set(row.row_set)));
        let own_disk_check = if self.fills_new_generation(write) {
            self.writer.store().check_room_for_generation()
        } else {
            self.writer.store().check_write(part.shard, rows())
        };
        let configuration = self.replicas.get(&part.shard).and_then(ReplicaProtocol::configuration);
        let other_disks_check = configuration
            .map_or(Ok(()), |configuration| self.disk_space.check(self.host.node, configuration));
        let has_new_key = || self.writer.store().has_new_key(part.shard, rows());
        let quota_check = self
            .storage_quotas
            .check(write.batch.project, part, has_new_key)
            .or_else(|error| if self.is_work_of_stream(write) { Ok(()) } else { Err(error) });
        if let Err(error) =
            own_disk_check.map_err(RequestError::from).and(other_disks_check).and(quota_check)
        {
            return Err(Refusal { error, retry_after: Some(RETRY_AFTER_WHEN_FULL) });
        }
        // Waiting does not help: the gateway must parse the rows again.
        let check_generations = |row: &WriteRow| {
            self.catalog.check_generations_known(row.row_set, write.batch.revision)
        };
        if let Err(error) = part.rows.iter().try_for_each(check_generations) {
            return Err(Refusal { error, retry_after: None });
        }
        if is_from_topic(write) && self.ignores_event_ids(part) {
            let message = "the stream has got an event_id; read these records again";
            let error = RequestError::new(ErrorReason::RevisionChanged, message);
            return Err(Refusal { error, retry_after: None });
        }
        let is_known = |row: &WriteRow| self.catalog.schema(row.row_set, row.schema).is_some();
        // A barrier, and a Kafka reader after a recovery, rely on the definitions that they know.
        // So does a follower.
        let is_behind_sender = self.catalog.revision() < write.batch.revision
            && (is_from_topic(write) || appends_to_stream(part, &self.catalog));
        if part.rows.iter().all(is_known) && !is_behind_sender {
            return Ok(());
        }
        Err(Refusal {
            error: RequestError::new(
                ErrorReason::NotReady,
                "the definitions of these rows have not reached this node yet; try again",
            ),
            retry_after: Some(RETRY_AFTER),
        })
    }

    /// Whether a part has events for a stream with ids, and their sender did not know of the ids.
    fn ignores_event_ids(&self, part: &WritePart) -> bool {
        part.rows.chunk_by(|row, next| row.row_set == next.row_set).any(|rows| {
            let view = self.catalog.view(rows[0].row_set);
            view.is_some_and(|view| view.definition.event_ids().is_some())
                && !is_identified_event(&rows[0].key)
        })
    }

    /// Whether a build or a replacement sends the part. Followers also write to the generation of a
    /// build, but live events must not wait for room.
    fn fills_new_generation(&self, write: &PartWriteRequest) -> bool {
        write.part().rows.iter().all(|row| {
            self.catalog.view(row.row_set).is_some_and(|view| {
                if view.feed().is_some() { is_from_build(write) } else { view.is_unfinished() }
            })
        })
    }

    /// Whether a follower or a build sends the part. A quota must stop only new events, because a
    /// stream frees its space by counting, archiving and deleting the events that it has.
    fn is_work_of_stream(&self, write: &PartWriteRequest) -> bool {
        let is_build = is_from_build(write);
        write.part().rows.iter().all(|row| {
            self.catalog.view(row.row_set).is_some_and(|view| {
                view.feed().is_some() || view.is_stream() && (is_build || !row.content.is_event())
            })
        })
    }

    /// Whether the region is in the residency of the part's rows. All rows of a part have the same
    /// residency. An unknown view counts as resident, because the schema check refuses it later.
    fn is_resident(&self, part: &WritePart) -> bool {
        let view = part.rows.first().and_then(|row| self.catalog.view(row.row_set));
        view.is_none_or(|view| view.regions.contains(&self.host.region))
    }

    /// Whether a part has events while other regions may have a newer partial aggregate of this region.
    /// One that is built on the older one would replace that, and its events would be lost everywhere.
    fn has_events_before_recovery(&self, part: &WritePart) -> bool {
        let may_lack_own_writes = |replica: &ReplicaProtocol| {
            let incarnation = replica.fence().incarnation;
            incarnation > Incarnation(1)
                && replica
                    .head(part.residency)
                    .is_none_or(|head| head.incarnation != incarnation || head.needs_recovery())
        };
        let is_replicated_event = |row: &WriteRow| {
            row.content.is_event()
                && self.catalog.view(row.row_set).is_some_and(|view| view.regions.len() > 1)
        };
        self.replicas.get(&part.shard).is_some_and(may_lack_own_writes)
            && part.rows.iter().any(is_replicated_event)
    }

    /// Submits all pieces of a part in order, until one is refused.
    fn submit_pieces(&mut self, part_id: u64) {
        let mut first_row = 0;
        let mut piece_index = 0;
        while let Some(part) = self.pending_parts.get_mut(&part_id) {
            let rows = part.write.part().rows.len();
            if (piece_index > 0 && first_row >= rows) || !part.pieces.can_submit_next() {
                break;
            }
            part.pieces.add_piece();
            first_row += self.submit_piece(part_id, piece_index, first_row..rows);
            piece_index += 1;
        }
        if let Some(part) = self.pending_parts.get_mut(&part_id) {
            part.pieces.finish_submission();
        }
        self.answer_part(part_id);
    }

    /// Submits as many of the rows as fit one entry, and returns their number.
    fn submit_piece(&mut self, part_id: u64, piece_index: u16, rows: Range<usize>) -> usize {
        let part = self.pending_parts.get_mut(&part_id);
        // The caller has prepared only the rows of the first piece.
        let prepared = part.and_then(|part| part.write.prepared.take());
        let write = &self.pending_parts[&part_id].write;
        let logged_rows = self.logged_row_count(write, piece_index);
        let prepared = match logged_rows {
            // The replica answers from its log and ignores the rows.
            Some(_) => PreparedPart::default(),
            None => prepared
                .and_then(|prepared| self.check_prepared(write, *prepared))
                .unwrap_or_else(|| self.prepare(write, rows.clone())),
        };
        if logged_rows.is_none()
            && let Some(error) = self.find_reason_to_wait(&prepared, write)
        {
            if let Some(part) = self.pending_parts.get_mut(&part_id) {
                part.pieces
                    .add_response(WriteOutcome::Refused { error, retry_after: Some(RETRY_AFTER) });
            }
            return rows.len();
        }
        let row_count = logged_rows.unwrap_or(prepared.row_count).clamp(1, rows.len().max(1));
        let pending = PendingPiece {
            part_id,
            piece_index,
            rows: rows.start..rows.start + row_count.min(rows.len()),
            retries: 0,
        };
        let reply_to = ReplyId(self.next_reply_id);
        self.next_reply_id += 1;
        self.submit_to_replica(reply_to, pending, prepared);
        row_count
    }

    /// Refuses the whole piece if a row could not be merged with the stored one, and that may still change in time:
    /// another replica may repair it, or its schema may arrive. Otherwise only that row is rejected.
    fn find_reason_to_wait(
        &self,
        prepared: &PreparedPart,
        write: &PartWriteRequest,
    ) -> Option<RequestError> {
        let has = |reason| prepared.outcome.rejected.iter().any(|row| row.error.reason == reason);
        let error = if has(ErrorReason::RevisionChanged) {
            let message =
                "the definitions of a stored row have not reached this node yet; try again";
            RequestError::new(ErrorReason::NotReady, message)
        } else if has(ErrorReason::Damaged)
            && !self.writer.store().unrepairable_shards().contains(&write.part().shard)
        {
            let message =
                "the stored row is damaged and waits for repair from another replica; try again";
            RequestError::new(ErrorReason::Damaged, message)
        } else {
            return None;
        };
        let remaining = write.batch.deadline.0.saturating_sub(self.now.monotonic_micros());
        // The reader of a topic tries again after the deadline, and must not skip the row.
        (Duration::from_micros(remaining) > LAST_ATTEMPT || write.batch.kind.is_sequential())
            .then_some(error)
    }

    fn prepare(&self, write: &PartWriteRequest, rows: Range<usize>) -> PreparedPart {
        let primary_rows = PrimaryRows::new(&self.writer, write.part().shard);
        let context = self.validation_context(write);
        prepare(&write.part().rows[rows], &context, &primary_rows)
    }

    /// Returns the rows that the caller has prepared, if this thread would prepare the same ones
    /// now.
    fn check_prepared(
        &self,
        write: &PartWriteRequest,
        prepared: PreparedWrite,
    ) -> Option<PreparedPart> {
        let context = self.validation_context(write);
        let is_within_max_late = prepared
            .part
            .max_write_time
            .is_none_or(|max_write_time| max_write_time >= context.min_write_time);
        let shard = write.part().shard;
        let replica = self.replicas.get(&shard);
        let last_write_time = replica.map_or(Hlc::ZERO, ReplicaProtocol::largest_hlc);
        // The consistency token may name a later write of another region.
        let last_write_time = last_write_time.max(write.after_hlc);
        // Otherwise a row could lose the merge to an earlier write whose timestamp came from a
        // clock that was ahead.
        let is_not_before_last_write = prepared
            .default_event_time
            .is_none_or(|event_time| event_time >= last_write_time.event_time());
        let is_committed = |IndexedRowKey { row_set, hash, key }| {
            self.writer.newest_uncommitted(shard, row_set, hash, key).is_none()
        };
        let is_current = prepared.revision == self.catalog.revision()
            && is_within_max_late
            && is_not_before_last_write
            && !self.writer.has_erasure_after(shard, prepared.applied)
            && IndexedRowKey::read_by(&write.part().rows, &self.catalog).all(is_committed)
            && locate_rows(self.writer.store(), write.part(), &self.catalog)
                == Some(prepared.stored_rows);
        is_current.then_some(prepared.part)
    }

    /// Returns the rules by which the rows of a part are admitted now.
    fn validation_context(&self, write: &PartWriteRequest) -> ValidationContext<'_> {
        let shard = write.part().shard;
        let complete = self.writer.store().tombstone_watermarks(shard).complete;
        let min_write_time = min_write_time(&self.clock, self.now.wall_millis(), complete);
        let replica = self.replicas.get(&shard);
        // A row without an event time gets that of its write time, which follows the shard's log.
        let after_log = replica.map_or(Hlc::ZERO, |replica| Hlc(replica.largest_hlc().0 + 1));
        ValidationContext {
            catalog: &self.catalog,
            region: self.host.region,
            value_region: write.batch.value_region,
            events: write.batch.kind.as_events(),
            // The replica refuses a write with another fence than its own.
            incarnation: Some(write.fence.incarnation),
            injected_bug: self.injected_bug,
            min_write_time,
            default_event_time: min_write_time.max(after_log).event_time(),
        }
    }

    fn submit_to_replica(
        &mut self,
        reply_to: ReplyId,
        pending: PendingPiece,
        prepared: PreparedPart,
    ) {
        let part_write = &self.pending_parts[&pending.part_id].write;
        let (request, part) = self.deduplication_key(part_write, pending.piece_index);
        let digest = prepared.digest;
        let digest = digest
            .unwrap_or_else(|| fingerprint(part_write.part(), pending.rows.clone(), &self.catalog));
        let write = ShardWrite {
            reply_to,
            fence: part_write.fence,
            request,
            part,
            residency: part_write.part().residency,
            rows: prepared.rows,
            outcome: prepared.outcome,
            fingerprint: RequestFingerprint { revision: part_write.batch.revision, digest },
            max_write_time: prepared.max_write_time.unwrap_or(Hlc(u64::MAX)),
        };
        let shard = part_write.part().shard;
        self.pending_pieces.insert(reply_to, pending);
        if self.replicas.contains_key(&shard) {
            self.step(shard, ReplicaEvent::Write(write));
        } else {
            let error = ShardWriteError::NotPrimary { primary: None };
            self.handle_piece_response(reply_to, WriteOutcome::refused(error));
        }
    }

    /// Handles the replica's response to a piece.
    pub(super) fn handle_piece_response(
        &mut self,
        reply_to: ReplyId,
        outcome: WriteOutcome<ShardWriteError>,
    ) {
        let Some(pending) = self.pending_pieces.remove(&reply_to) else {
            return;
        };
        let part_id = pending.part_id;
        let part = self.pending_parts.get(&part_id);
        let shard = part.map(|part| part.write.part().shard);
        let response = match outcome {
            WriteOutcome::Written { mut receipt, copies } => {
                // A token with the timestamp of a log that is far ahead would be refused. Within
                // the shard, later writes get later timestamps even without it.
                let adoptable = self.clock.largest_adoptable(self.now.wall_millis());
                receipt.hlc = receipt.hlc.min(adoptable);
                WriteOutcome::Written { receipt, copies }
            }
            WriteOutcome::Refused { error, .. } => {
                if error == ShardWriteError::AdmissionExpired
                    && self.submit_again(reply_to, pending)
                {
                    return;
                }
                let error = self.to_request_error(shard, error);
                // A client would repeat an invalid request until its deadline.
                let can_succeed = error.reason.action() != CallerAction::Correct;
                WriteOutcome::Refused { error, retry_after: can_succeed.then_some(RETRY_AFTER) }
            }
            WriteOutcome::Unknown => WriteOutcome::Unknown,
        };
        if let Some(part) = self.pending_parts.get_mut(&part_id) {
            part.pieces.add_response(response);
        }
        self.answer_part(part_id);
    }

    /// Prepares a piece again for a later write time. The stored rows are unchanged, so the same
    /// rows fit the entry. Returns whether the piece was submitted.
    fn submit_again(&mut self, reply_to: ReplyId, mut pending: PendingPiece) -> bool {
        pending.retries += 1;
        let Some(part) = self.pending_parts.get(&pending.part_id) else {
            return false;
        };
        let prepared = self.prepare(&part.write, pending.rows.clone());
        if pending.retries > MAX_PREPARE_RETRIES || prepared.row_count < pending.rows.len() {
            return false;
        }
        self.submit_to_replica(reply_to, pending, prepared);
        true
    }

    /// Answers the caller of a part once all its pieces have responses.
    fn answer_part(&mut self, part_id: u64) {
        if let Some(part) = self.pending_parts.get_mut(&part_id)
            && let Some(response) = part.pieces.take_response()
            && let Some(part) = self.pending_parts.remove(&part_id)
        {
            self.answered_parts.push((part.write.reply, response));
        }
    }
}

/// Returns the time by which event times are admitted.
///
/// Tombstones may be collected because no older event can arrive after `complete`. The clock of an
/// earlier primary may have been a little ahead of this one, so `complete` counts too. If it is far
/// ahead, that clock was wrong, and all events of the present would be refused.
fn min_write_time(clock: &HybridClock, wall_millis: u64, complete: Hlc) -> Hlc {
    let next = Hlc(clock.last().0 + 1).max(Hlc::from_millis(wall_millis));
    if complete.ahead_of(wall_millis) <= max_clock_lead(clock) { next.max(complete) } else { next }
}

fn is_from_topic(write: &PartWriteRequest) -> bool {
    matches!(write.batch.kind.event_origin(), Some(EventOrigin::Topic { .. }))
}

fn is_from_build(write: &PartWriteRequest) -> bool {
    matches!(write.batch.kind.event_origin(), Some(EventOrigin::WindowBuild { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_times_are_admitted_by_what_is_complete_unless_a_clock_was_wrong() {
        const NOW: u64 = 1_795_000_000_000;
        let clock = HybridClock::starting_at(Hlc::ZERO);
        let admission_time = |complete| min_write_time(&clock, NOW, Hlc::from_millis(complete));
        assert_eq!(admission_time(NOW - 900), Hlc::from_millis(NOW));
        assert_eq!(admission_time(NOW + 900), Hlc::from_millis(NOW + 900));
        assert_eq!(admission_time(NOW + 7_200_000), Hlc::from_millis(NOW));
    }
}
