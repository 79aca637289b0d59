//! Admission of a write, and the append step. A refused write has no effect.

use super::{
    Primary,
    commit::written,
    open::{assign_timestamps, next_entry_header},
};
use crate::{
    context::StepContext,
    deduplication::WriteReceipt,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    limits::MAX_UNCOMMITTED_BYTES,
    replica_core::ReplicaCore,
    streams::StreamHead,
    write::{
        ENTRY_OVERHEAD_BYTES, PreparedRow, ReplyId, ShardWrite, ShardWriteError, WriteOrder,
        WriteOutcome,
    },
};
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::Sequence,
    injected_bug::InjectedBug,
    limits::{ENTRY_BYTES, ROWS_PER_ENTRY},
    record,
    request::RequestId,
};

/// The space for the outcome and the fingerprint of a write without rejected rows.
const USUAL_EXTRAS_BYTES: usize = 48;

impl Primary {
    pub(super) fn write(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        write: ShardWrite,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let to = write.reply_to;
        if self.reply_to_duplicate(core, &write, effects) {
            return Ok(());
        }
        let mut extras = Vec::with_capacity(USUAL_EXTRAS_BYTES);
        write.outcome.encode(&mut extras);
        write.fingerprint.encode(&mut extras);
        if let Err(error) = self.admit(core, ctx, &write, extras.len()) {
            let outcome = WriteOutcome::refused(error);
            effects.push(ReplicaEffect::Reply { to, outcome });
            return Ok(());
        }
        self.append_write(core, ctx, write, &extras, effects)
    }

    /// Replies to a repeated request with the first receipt once the original is committed, and
    /// refuses other rows under the same request id. Returns false if the request is new.
    fn reply_to_duplicate(
        &mut self,
        core: &ReplicaCore,
        write: &ShardWrite,
        effects: &mut Vec<ReplicaEffect>,
    ) -> bool {
        let key = (write.request, write.part);
        let to = write.reply_to;
        if let Some(receipt) = core.log.find_committed_request(&key) {
            let outcome = if write.fingerprint.conflicts_with(receipt.fingerprint) {
                request_id_reused(write)
            } else {
                written(core, receipt.clone())
            };
            effects.push(ReplicaEffect::Reply { to, outcome });
            return true;
        }
        let Some(original) = core.log.find_uncommitted_request(&key) else {
            return false;
        };
        let fingerprint = original.request_outcome().map(|(_, fingerprint)| fingerprint);
        if write.fingerprint.conflicts_with(fingerprint) {
            let outcome = request_id_reused(write);
            effects.push(ReplicaEffect::Reply { to, outcome });
            return true;
        }
        if core.injected_bug.has(InjectedBug::DuplicateAnsweredBeforeCommit)
            && let Some(receipt) = WriteReceipt::from_entry(original)
        {
            let outcome = written(core, receipt);
            effects.push(ReplicaEffect::Reply { to, outcome });
            return true;
        }
        self.reply_on_commit(original, to);
        true
    }

    fn reply_on_commit(&mut self, original: &LogEntry, to: ReplyId) {
        let position = original.header().position;
        self.pending_replies.entry(position).or_default().push(to);
    }

    fn admit(
        &self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        write: &ShardWrite,
        extras_bytes: usize,
    ) -> Result<(), ShardWriteError> {
        if write.fence != self.fence {
            return Err(ShardWriteError::EpochMismatch { current: self.fence });
        }
        if core.damaged || self.epoch_entry_position.is_none() || ctx.clock.is_stopped() {
            return Err(ShardWriteError::NotReady);
        }
        let heads = core.log.heads();
        let has_ended = |head: &StreamHead| head.drain_state.is_ended;
        if heads.drain_state().is_ended || heads.get(write.residency).is_some_and(has_ended) {
            return Err(ShardWriteError::RegionDrained);
        }
        let now = ctx.now.wall_millis;
        // The clock of this node or that of the client may be wrong, so another primary, or this
        // one later, may accept the request.
        if write.request.is_ahead(now, ctx.clock.max_offset()) {
            return Err(ShardWriteError::RequestIdAhead);
        }
        // Refuse only if the id looks old and may have been evicted. If a clock was wrong, either
        // test alone would refuse new requests.
        let is_forgotten =
            write.request.is_older_than_window(now) && core.log.may_have_forgotten(write.request);
        if write.request != RequestId::NONE
            && (is_forgotten || core.log.may_have_evicted(write.request))
        {
            return Err(ShardWriteError::RequestIdExpired);
        }
        self.check_in_sync_replicas(core, ctx)?;
        let bytes = entry_bytes(write, extras_bytes);
        if bytes > ENTRY_BYTES || record_count(write) > ROWS_PER_ENTRY {
            return Err(ShardWriteError::TooLarge { bytes });
        }
        let pending_bytes = ctx.budget.uncommitted_bytes();
        if pending_bytes + bytes > MAX_UNCOMMITTED_BYTES {
            return Err(ShardWriteError::Overloaded { pending_bytes });
        }
        Ok(())
    }

    fn check_in_sync_replicas(
        &self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
    ) -> Result<(), ShardWriteError> {
        let Some(configuration) = &core.configuration else {
            return Err(ShardWriteError::NotReady);
        };
        let silent = self.failed_in_sync_members(ctx.now.monotonic).len();
        let in_sync = configuration.in_sync.len() - silent;
        let needed = configuration.min_in_sync.max(1);
        if in_sync < needed {
            return Err(ShardWriteError::UnderReplicated { in_sync, needed });
        }
        Ok(())
    }

    fn append_write(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        write: ShardWrite,
        extras: &[u8],
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let to = write.reply_to;
        let head = core.log.heads().get(write.residency).cloned();
        let is_current = |head: &&StreamHead| head.incarnation == self.fence.incarnation;
        let sequence = head.as_ref().filter(is_current).map(|head| head.sequence);
        let start_count = usize::from(sequence.is_none());
        let timestamp_count = start_count + write.rows.len().max(1);
        let Some(first_hlc) = assign_timestamps(core, ctx, timestamp_count, effects) else {
            let outcome = WriteOutcome::refused(ShardWriteError::NotReady);
            effects.push(ReplicaEffect::Reply { to, outcome });
            return Ok(());
        };
        // Check `max_late` against the clock, not against the log's timestamps, which may be ahead.
        if ctx.clock.last() > write.max_write_time {
            let outcome = WriteOutcome::refused(ShardWriteError::AdmissionExpired);
            effects.push(ReplicaEffect::Reply { to, outcome });
            return Ok(());
        }
        if sequence.is_none() {
            let start = self.start_entry(core, write.residency, head.as_ref(), first_hlc);
            core.append(ctx, start, effects)?;
        }
        let sequence = sequence.unwrap_or(Sequence(1)).next();
        let first_write_time = Hlc(first_hlc.0 + start_count as u64);
        let entry = self.rows_entry(
            core,
            write,
            extras,
            sequence,
            first_write_time,
            Hlc(first_hlc.0 + timestamp_count as u64 - 1),
        );
        self.reply_on_commit(&entry, to);
        core.append(ctx, entry, effects)?;
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }

    fn rows_entry(
        &self,
        core: &ReplicaCore,
        write: ShardWrite,
        extras: &[u8],
        sequence: Sequence,
        first_write_time: Hlc,
        last_write_time: Hlc,
    ) -> LogEntry {
        let header = EntryHeader {
            part: write.part,
            request: write.request,
            ..next_entry_header(core, EntryKind::Rows, write.residency, sequence, last_write_time)
        };
        let record_bytes = write.rows.iter().map(PreparedRow::bytes).sum();
        let mut builder = EntryBuilder::with_capacity(header, Some(extras), record_bytes);
        for (index, row) in write.rows.into_iter().enumerate() {
            push_row(&mut builder, row, Hlc(first_write_time.0 + index as u64), &header);
        }
        LogEntry::from_builder(header, builder)
    }
}

/// Sets the row's write time and position, which are the same in all its records.
fn push_row(builder: &mut EntryBuilder, row: PreparedRow, write_time: Hlc, header: &EntryHeader) {
    let event_time = match row.order {
        WriteOrder::EventTime => None,
        WriteOrder::WriteTime => Some(write_time.event_time()),
        WriteOrder::AfterWriteTime(span) => Some(write_time.event_time().plus(span)),
        WriteOrder::WriteTimeFrom(earliest) => Some(write_time.event_time().max(earliest)),
    };
    for mut encoded in row.records {
        record::set_write_time(&mut encoded, write_time, event_time);
        record::seal(&mut encoded.bytes, header.position);
        builder.push(&encoded.bytes);
    }
}

fn request_id_reused(write: &ShardWrite) -> WriteOutcome<ShardWriteError> {
    let request = write.request;
    WriteOutcome::refused(ShardWriteError::RequestIdReused { request })
}

fn record_count(write: &ShardWrite) -> usize {
    write.rows.iter().map(|row| row.records.len()).sum()
}

fn entry_bytes(write: &ShardWrite, extras_bytes: usize) -> usize {
    let rows: usize = write.rows.iter().map(PreparedRow::bytes).sum();
    ENTRY_OVERHEAD_BYTES + extras_bytes + rows
}
