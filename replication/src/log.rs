//! The log of one replica: which entries are committed, uncommitted and durable.
//!
//! This module tracks log positions, not locations on disk: the store appends, truncates and
//! applies entries in the order of the effects that it receives. A replica's role decides whether
//! it may append.

use crate::{
    checkpoint::{RecoveredLog, ShardCheckpoint},
    context::{InFlightBudget, MonotonicMicros, StepContext},
    deduplication::{RequestKey, WriteReceipt},
    effect::{InvariantViolation, LogWriteId, ReplicaEffect},
    entry::LogEntry,
    limits::{MIN_REQUEST_RETENTION, REQUEST_RETENTION},
    streams::StreamHeadMap,
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{Epoch, Incarnation, LogPosition, Position},
    request::RequestId,
};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone)]
struct TailEntry {
    write_id: LogWriteId,
    entry: LogEntry,
}

#[derive(Debug, Default)]
pub(crate) struct ReplicaLog {
    base: ShardCheckpoint,
    tail: VecDeque<TailEntry>,
    /// The positions of the requests that are not committed yet. The checkpoint's table has the
    /// committed requests.
    uncommitted_requests: BTreeMap<RequestKey, Position>,
    /// The committed requests, with the instant at which each was committed or recovered.
    request_ages: VecDeque<(MonotonicMicros, RequestKey)>,
    /// No request was forgotten whose id was issued later. Milliseconds since 1970.
    forgotten_through_millis: u64,
    heads: StreamHeadMap,
    hlc: Hlc,
    last_write_id: LogWriteId,
    written_through: LogWriteId,
    synced_through: LogWriteId,
}

impl ReplicaLog {
    pub(crate) fn open(recovered_log: RecoveredLog, ctx: &mut StepContext<'_>) -> Self {
        let mut log = Self::default();
        log.install(recovered_log.base, ctx);
        for entry in recovered_log.tail {
            log.push(LogWriteId(0), entry, ctx.budget);
        }
        log
    }

    /// The shard's state at the commit point.
    pub(crate) const fn base(&self) -> &ShardCheckpoint {
        &self.base
    }

    pub(crate) const fn committed(&self) -> LogPosition {
        self.base.committed
    }

    /// The last entry, committed or not.
    pub(crate) fn end(&self) -> LogPosition {
        self.tail.back().map_or(self.base.committed, |last| last.entry.log_position())
    }

    /// The largest HLC timestamp of all entries that were ever in the log, truncated ones included.
    /// Later entries of this log get larger ones.
    pub(crate) const fn hlc(&self) -> Hlc {
        self.hlc
    }

    /// Raises the timestamp that later entries of this log must exceed.
    pub(crate) fn raise_hlc(&mut self, hlc: Hlc) {
        self.hlc = self.hlc.max(hlc);
    }

    /// The stream heads at the end of the log, from which the next sequences follow.
    pub(crate) const fn heads(&self) -> &StreamHeadMap {
        &self.heads
    }

    /// The incarnation of the newest epoch entry in the log, committed or not.
    pub(crate) fn incarnation(&self) -> Incarnation {
        let is_epoch_entry =
            |appended: &&TailEntry| appended.entry.header().kind == EntryKind::Epoch;
        self.tail
            .iter()
            .rfind(is_epoch_entry)
            .map_or(self.base.incarnation, |last| last.entry.header().incarnation)
    }

    /// The epoch of the entry at `position`. None before the commit point and after the end of the
    /// log.
    pub(crate) fn epoch_at(&self, position: Position) -> Option<Epoch> {
        if position == self.base.committed.position {
            return Some(self.base.committed.epoch);
        }
        self.entry_at(position).map(|entry| entry.header().epoch)
    }

    fn entry_at(&self, position: Position) -> Option<&LogEntry> {
        let index = position
            .0
            .checked_sub(self.base.committed.position.0 + 1)
            .and_then(|offset| usize::try_from(offset).ok())?;
        self.tail.get(index).map(|appended| &appended.entry)
    }

    /// Entries after the commit point, from `position` on.
    pub(crate) fn tail_from(&self, position: Position) -> impl Iterator<Item = &LogEntry> {
        let first = self.base.committed.position.0 + 1;
        let skip = usize::try_from(position.0.saturating_sub(first)).unwrap_or(usize::MAX);
        self.tail.iter().skip(skip).map(|appended| &appended.entry)
    }

    /// The last position that counts as being on this disk. Committed entries always count, even if
    /// they were committed while data in memory counted as durable. This is safe because the disk
    /// is written in order: a later entry reaches it only after them.
    pub(crate) fn synced(&self) -> Position {
        self.position_of(self.synced_through)
    }

    /// The last position that is written: it survives the end of this process.
    pub(crate) fn written(&self) -> Position {
        self.position_of(self.written_through.max(self.synced_through))
    }

    fn position_of(&self, through: LogWriteId) -> Position {
        let count = self.tail.partition_point(|entry| entry.write_id <= through);
        Position(self.base.committed.position.0 + count as u64)
    }

    /// Records how much of the log is durable on disk.
    pub(crate) fn update_synced(&mut self, through: LogWriteId) {
        self.synced_through = self.synced_through.max(through);
    }

    /// Records how much of the log is written.
    pub(crate) fn update_written(&mut self, through: LogWriteId) {
        self.written_through = self.written_through.max(through);
    }

    /// The receipt of a request whose entry is committed.
    pub(crate) fn find_committed_request(&self, key: &RequestKey) -> Option<&WriteReceipt> {
        self.base.requests.get(key)
    }

    /// The entry of a request that is not committed yet.
    pub(crate) fn find_uncommitted_request(&self, key: &RequestKey) -> Option<&LogEntry> {
        self.uncommitted_requests.get(key).and_then(|position| self.entry_at(*position))
    }

    /// Whether the request may have been carried out and forgotten.
    pub(crate) const fn may_have_forgotten(&self, request: RequestId) -> bool {
        request.issued_millis() <= self.forgotten_through_millis
    }

    /// Whether the request may have been carried out and evicted, although it is within the window.
    pub(crate) fn may_have_evicted(&self, request: RequestId) -> bool {
        Some(request.issued_millis()) <= self.base.requests.evicted_through_millis()
    }

    fn evict_requests(&mut self, now: MonotonicMicros, max_bytes: usize) {
        while self.base.requests.memory_bytes() > max_bytes
            && let Some((committed_at, key)) = self.request_ages.front()
            && now.since(*committed_at) >= MIN_REQUEST_RETENTION
        {
            self.base.requests.mark_evicted_through(key.0.issued_millis());
            self.base.requests.remove(key);
            self.request_ages.pop_front();
        }
    }

    fn forget_old_requests(&mut self, now: MonotonicMicros) {
        while let Some((committed_at, key)) = self.request_ages.front()
            && now.since(*committed_at) >= REQUEST_RETENTION
        {
            self.forgotten_through_millis =
                self.forgotten_through_millis.max(key.0.issued_millis());
            self.base.requests.remove(key);
            self.request_ages.pop_front();
        }
    }

    /// Appends an entry, which must follow the last one.
    pub(crate) fn append(
        &mut self,
        entry: LogEntry,
        budget: &mut InFlightBudget,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if entry.previous() != self.end() {
            return Err(InvariantViolation::Gap { end: self.end(), entry: entry.log_position() });
        }
        let write_id = self.next_write_id();
        let appended = entry.clone();
        effects.push(ReplicaEffect::Append { write_id, entry });
        self.push(write_id, appended, budget);
        Ok(())
    }

    fn push(&mut self, write_id: LogWriteId, entry: LogEntry, budget: &mut InFlightBudget) {
        budget.add_uncommitted(entry.bytes().len());
        self.heads.advance(&entry);
        self.hlc = self.hlc.max(entry.header().hlc);
        let header = entry.header();
        if header.kind == EntryKind::Rows && header.request != RequestId::NONE {
            let key = (header.request, header.part);
            self.uncommitted_requests.insert(key, header.position);
        }
        self.tail.push_back(TailEntry { write_id, entry });
    }

    /// Removes the entries after position `after`.
    pub(crate) fn truncate(
        &mut self,
        after: Position,
        budget: &mut InFlightBudget,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let committed = self.base.committed.position;
        if after < committed {
            return Err(InvariantViolation::TruncateBelowCommit { after, committed });
        }
        let retained = usize::try_from(after.0 - committed.0).unwrap_or(usize::MAX);
        for truncated in self.tail.split_off(retained.min(self.tail.len())) {
            let header = truncated.entry.header();
            budget.remove_uncommitted(truncated.entry.bytes().len());
            self.uncommitted_requests.remove(&(header.request, header.part));
        }
        self.heads = self.base.heads.clone();
        for appended in &self.tail {
            self.heads.advance(&appended.entry);
        }
        let write_id = self.next_write_id();
        effects.push(ReplicaEffect::Truncate { write_id, after });
        Ok(())
    }

    /// Commits the entries through `through` and returns those that are newly committed.
    pub(crate) fn commit(
        &mut self,
        through: Position,
        now: MonotonicMicros,
        budget: &mut InFlightBudget,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Vec<LogEntry> {
        let mut committed = Vec::new();
        while self.base.committed.position < through {
            let Some(TailEntry { entry, .. }) = self.tail.pop_front() else {
                break;
            };
            budget.remove_uncommitted(entry.bytes().len());
            let key = (entry.header().request, entry.header().part);
            if self.uncommitted_requests.remove(&key).is_some() {
                self.request_ages.push_back((now, key));
            }
            self.base.apply(&entry);
            committed.push(entry);
        }
        self.forget_old_requests(now);
        if let Some(max_bytes) = budget.receipt_bytes_per_shard {
            self.evict_requests(now, max_bytes);
        }
        if !committed.is_empty() {
            let through = self.base.committed;
            effects.push(ReplicaEffect::Commit { through });
        }
        committed
    }

    /// Drops the complete log, here and in the store. Only a replica that no commit relies on may do
    /// this.
    pub(crate) fn reset(&mut self, budget: &mut InFlightBudget, effects: &mut Vec<ReplicaEffect>) {
        self.drop_uncommitted(budget);
        self.uncommitted_requests.clear();
        self.request_ages.clear();
        self.base = ShardCheckpoint::default();
        self.heads = StreamHeadMap::default();
        let write_id = self.next_write_id();
        effects.push(ReplicaEffect::Reset { write_id });
    }

    /// Drops the uncommitted entries from memory.
    pub(crate) fn drop_uncommitted(&mut self, budget: &mut InFlightBudget) {
        for dropped in self.tail.drain(..) {
            budget.remove_uncommitted(dropped.entry.bytes().len());
        }
    }

    /// Continues from a recovered state, or from that of an installed snapshot. It may lack
    /// requests that were forgotten earlier. Their ids were issued no later than the log's largest
    /// timestamp, apart from the difference of two clocks.
    pub(crate) fn install(&mut self, base: ShardCheckpoint, ctx: &StepContext<'_>) {
        let now = ctx.now.monotonic;
        let requests = base.requests.iter();
        self.request_ages = requests.map(|(key, _)| (now, *key)).collect();
        let max_offset = u64::try_from(ctx.clock.max_offset().as_millis()).unwrap_or(u64::MAX);
        self.forgotten_through_millis = base.hlc.millis().saturating_add(max_offset);
        self.heads = base.heads.clone();
        self.hlc = self.hlc.max(base.hlc);
        self.base = base;
    }

    fn next_write_id(&mut self) -> LogWriteId {
        self.last_write_id.0 += 1;
        self.last_write_id
    }
}
