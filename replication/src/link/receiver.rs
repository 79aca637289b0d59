//! The receiving end of a replication stream: it decides what to do with arriving records, and
//! reports the stream's state and staleness.
//!
//! ```text
//! REPLAY ─ closed timestamp ─▸ LIVE ─ entry missing ─▸ GAP ─ still missing after 10 s ─▸ SNAPSHOT
//!    ▴                          │                       │                                   │
//!    ├── new incarnation ───────┘                       │                                   │
//!    ├── missing entry arrives ─────────────────────────┘                                   │
//!    └── region copy merged ────────────────────────────────────────────────────────────────┘
//!
//! From any state:
//! BLOCKED: the next entry cannot be applied yet, and the link applies no later one
//! SNAPSHOT: the transport no longer has the next record
//! ```
//!
//! A link exists for one primary in one epoch; the next primary starts from what the shard's log
//! contains. Lookups see the stream's rows in every state, but only in LIVE is their staleness
//! known.

mod gap;
mod state;

pub use state::AppliedWatermark;
pub use state::{BlockReason, LinkState};

use super::{
    freshness::{ReceivedClosedTimestamp, StreamFreshness},
    sequence_check::{SequenceCheck, check_sequence},
};
use crate::{
    context::{MonotonicMicros, StepTime},
    limits::{MAX_LINK_UNCOMMITTED_BYTES, TRANSPORT_POSITION_INTERVAL},
    streams::EndedIncarnation,
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    injected_bug::{BugInjection, InjectedBug},
    limits::MAX_CLOCK_OFFSET,
    link::LinkEntry,
    token::StreamPosition,
};
use serde::{Deserialize, Serialize};
use state::{LossEvidence, ReceiverState};
use std::{collections::VecDeque, time::Duration};

/// Something that happened, and that a link may react to. Each `position` is the transport position
/// from which reading continues after the record.
#[derive(Debug, Clone)]
pub enum LinkEvent {
    /// An entry of the stream arrived.
    Entry {
        entry: LinkEntry,
        /// The transport position after it.
        position: u64,
        /// The reason if its rows cannot be applied yet. The driver determines it, because only the
        /// driver knows views and schemas.
        block_reason: Option<BlockReason>,
        /// The ended incarnations that the committed part of the stream builds on. Only a *start*
        /// entry needs them.
        ended_here: Vec<EndedIncarnation>,
    },
    /// A closed timestamp of the stream arrived.
    ClosedTimestamp {
        /// The timestamp, converted to this node's clock.
        timestamp: ReceivedClosedTimestamp,
        /// The transport position after it.
        position: u64,
    },
    /// An intact record of the stream arrived that only a later release can read.
    UnsupportedRecord,
    /// An unreadable record arrived, so its stream is unknown. The value is the transport position
    /// after it.
    Unreadable(u64),
    /// The transport no longer has the next record.
    PositionUnavailable,
    /// The transport was recreated: earlier positions are invalid, and the link reads from its
    /// beginning.
    TransportRenewed,
    /// The stream is committed in this shard's log through this entry.
    Committed(StreamPosition),
    /// The log refused the last entries that were passed to it. It contains the stream through this
    /// entry.
    Refused(StreamPosition),
    /// New views, schemas or regions are known.
    CatalogChanged,
    /// The rows and watermarks of another region were merged and are committed.
    RegionCopyMerged(AppliedWatermark),
    Tick,
}

/// Where to start reading a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadStart {
    Position(u64),
    /// At the records that entered the transport at this wall clock time or later.
    Time(u64),
    /// At the oldest record.
    Beginning,
}

/// An action that the driver carries out for a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkEffect {
    /// Append the rows, the applied watermark and the transport position as one entry of the
    /// shard's log, or report that the log refused it.
    Apply {
        entry: LinkEntry,
        /// The transport position after it.
        position: u64,
    },
    /// Append only the transport position to the shard's log, so that the transport's retention
    /// does not overtake an idle link.
    SaveTransportPosition(u64),
    /// Restart reading the stream.
    Read(ReadStart),
    /// Stop delivering records for now.
    Pause,
    /// Deliver records again.
    Resume,
    /// Copy the rows of a region that is ahead of this one, and merge them.
    RequestRegionCopy,
}

#[derive(Debug)]
struct InFlightEntry {
    /// The stream's applied watermark once this entry is committed.
    watermark: AppliedWatermark,
    bytes: usize,
}

/// A stream of another region, as the primary that receives it sees it.
#[derive(Debug)]
pub struct RegionLink {
    state: ReceiverState,
    /// The last entry that was passed to the primary to be appended.
    last_submitted: StreamPosition,
    /// The watermark of the committed entries.
    watermark: AppliedWatermark,
    in_flight: VecDeque<InFlightEntry>,
    pending_bytes: usize,
    is_paused: bool,
    freshness: StreamFreshness,
    read_position: u64,
    /// Unreadable records up to this transport position were read a second time and remained
    /// unreadable.
    unreadable_through: u64,
    position_saved_at: MonotonicMicros,
    /// How far an entry's timestamp may be ahead of this node's clock.
    max_offset: Duration,
    injected_bug: BugInjection,
}

impl RegionLink {
    /// Continues after the entries in the shard's log, committed or not, because a primary commits
    /// the uncommitted ones before anything else. The watermark covers all these entries, and
    /// `committed` is the last committed one.
    pub fn open(
        logged_watermark: AppliedWatermark,
        committed: StreamPosition,
        now: StepTime,
        effects: &mut Vec<LinkEffect>,
    ) -> Self {
        effects.push(LinkEffect::Read(logged_watermark.read_start()));
        let mut link = Self {
            state: ReceiverState::Replay,
            last_submitted: logged_watermark.stream_position,
            watermark: AppliedWatermark { stream_position: committed, ..logged_watermark },
            in_flight: VecDeque::new(),
            pending_bytes: 0,
            is_paused: false,
            freshness: StreamFreshness::default(),
            read_position: logged_watermark.transport_position,
            unreadable_through: 0,
            position_saved_at: now.monotonic,
            max_offset: MAX_CLOCK_OFFSET,
            injected_bug: BugInjection::NONE,
        };
        // The previous primary's uncommitted entries count as in flight until they are committed.
        if committed != logged_watermark.stream_position {
            link.submit(logged_watermark, 0);
        }
        link
    }

    /// Sets how far an entry's timestamp may be ahead of this node's clock.
    pub const fn set_max_offset(&mut self, max_offset: Duration) {
        self.max_offset = max_offset;
    }

    /// Disables a rule, for a test.
    pub const fn inject_bug(&mut self, bug: BugInjection) {
        self.injected_bug = bug;
    }

    /// Handles an event.
    pub fn step(&mut self, now: StepTime, event: LinkEvent, effects: &mut Vec<LinkEffect>) {
        match event {
            LinkEvent::Entry { entry, position, block_reason, ended_here } => {
                self.on_entry(now, entry, position, block_reason, &ended_here, effects);
            }
            LinkEvent::ClosedTimestamp { timestamp, position } => {
                self.on_closed_timestamp(now, timestamp, position, effects);
            }
            LinkEvent::UnsupportedRecord => self.block(BlockReason::NewerRecord),
            LinkEvent::Unreadable(position) => self.on_unreadable(now, position, effects),
            LinkEvent::PositionUnavailable => self.on_position_unavailable(now, effects),
            LinkEvent::TransportRenewed => self.reset_position(now, effects),
            LinkEvent::Committed(through) => self.on_committed(through, effects),
            LinkEvent::Refused(stream_position) => self.on_refused(stream_position, effects),
            LinkEvent::CatalogChanged => self.unblock(effects),
            LinkEvent::RegionCopyMerged(watermark) => {
                self.on_region_copy_merged(watermark, effects);
            }
            LinkEvent::Tick => self.tick(now, effects),
        }
    }

    fn on_entry(
        &mut self,
        now: StepTime,
        entry: LinkEntry,
        position: u64,
        block_reason: Option<BlockReason>,
        ended_here: &[EndedIncarnation],
        effects: &mut Vec<LinkEffect>,
    ) {
        if matches!(self.state, ReceiverState::Blocked(_)) {
            return;
        }
        match check_sequence(self.last_submitted, ended_here, &entry, self.injected_bug) {
            SequenceCheck::Duplicate => self.extend_gap_wait_and_advance(now, position),
            SequenceCheck::Gap => self.open_gap_before(now, entry.stream_position(), effects),
            SequenceCheck::Lost => self.request_region_copy(now, LossEvidence::Proof, effects),
            SequenceCheck::Next => {
                let is_ahead = entry.hlc().ahead_of(now.wall_millis) > self.max_offset;
                let clock_ahead = is_ahead.then(|| BlockReason::ClockAhead(entry.hlc()));
                match block_reason.or(clock_ahead) {
                    Some(_) if self.injected_bug.has(InjectedBug::BlockedEntrySkipped) => {
                        self.last_submitted = entry.stream_position();
                    }
                    Some(block_reason) => self.block(block_reason),
                    None => self.apply(entry, position, effects),
                }
            }
        }
    }

    fn apply(&mut self, entry: LinkEntry, position: u64, effects: &mut Vec<LinkEffect>) {
        // Entries after a gap are still being read, and only the next closed timestamp shows that
        // none is missing. The same holds in a new incarnation, whose origin closes no timestamp
        // before it knows which entries were lost.
        let is_start = entry.kind() == EntryKind::Start;
        if is_start || self.state != ReceiverState::Live {
            self.state = ReceiverState::Replay;
        }
        let watermark = AppliedWatermark {
            stream_position: entry.stream_position(),
            hlc: entry.hlc(),
            transport_position: position,
        };
        self.submit(watermark, entry.bytes().len());
        self.advance_read_position(position);
        effects.push(LinkEffect::Apply { entry, position });
        if self.pending_bytes > MAX_LINK_UNCOMMITTED_BYTES && !self.is_paused {
            self.is_paused = true;
            effects.push(LinkEffect::Pause);
        }
    }

    fn submit(&mut self, watermark: AppliedWatermark, bytes: usize) {
        self.last_submitted = watermark.stream_position;
        self.pending_bytes += bytes;
        self.in_flight.push_back(InFlightEntry { watermark, bytes });
    }

    fn on_closed_timestamp(
        &mut self,
        now: StepTime,
        timestamp: ReceivedClosedTimestamp,
        position: u64,
        effects: &mut Vec<LinkEffect>,
    ) {
        if matches!(self.state, ReceiverState::Blocked(_)) {
            return;
        }
        self.freshness.add_closed_timestamp(timestamp);
        // The entries that a closed timestamp covers enter the transport before it.
        if timestamp.position > self.last_submitted {
            self.open_gap_before(now, timestamp.position, effects);
        } else {
            self.extend_gap_wait_and_advance(now, position);
        }
        let committed = if self.injected_bug.has(InjectedBug::ClosedTimestampCountsBeforeCommit) {
            self.last_submitted
        } else {
            self.watermark.stream_position
        };
        self.apply_closed_timestamps(committed);
    }

    fn on_committed(&mut self, through: StreamPosition, effects: &mut Vec<LinkEffect>) {
        while let Some(first) = self.in_flight.front()
            && first.watermark.stream_position <= through
        {
            self.watermark.transport_position = first.watermark.transport_position;
            self.watermark.hlc = self.watermark.hlc.max(first.watermark.hlc);
            self.pending_bytes -= first.bytes;
            self.in_flight.pop_front();
        }
        self.resume_below_half(effects);
        self.advance_to(through);
    }

    fn resume_below_half(&mut self, effects: &mut Vec<LinkEffect>) {
        if self.is_paused && self.pending_bytes <= MAX_LINK_UNCOMMITTED_BYTES / 2 {
            self.is_paused = false;
            effects.push(LinkEffect::Resume);
        }
    }

    fn advance_to(&mut self, through: StreamPosition) {
        if through.incarnation > self.watermark.stream_position.incarnation {
            self.freshness.reset_closed_timestamp();
        }
        self.watermark.stream_position = self.watermark.stream_position.max(through);
        self.apply_closed_timestamps(self.watermark.stream_position);
    }

    fn apply_closed_timestamps(&mut self, committed: StreamPosition) {
        if self.freshness.apply_committed(committed) && self.state.can_become_live() {
            self.state = ReceiverState::Live;
        }
    }

    /// Reads the stream again after the last entry that the log contains, because the log refused
    /// the next ones.
    fn on_refused(&mut self, position: StreamPosition, effects: &mut Vec<LinkEffect>) {
        while let Some(last) = self.in_flight.back()
            && last.watermark.stream_position > position
        {
            self.pending_bytes -= last.bytes;
            self.in_flight.pop_back();
        }
        if !self.injected_bug.has(InjectedBug::SubmittedCountsAsLogged) {
            self.last_submitted =
                self.last_submitted.min(position.max(self.watermark.stream_position));
        }
        self.restart_reading(effects);
        self.resume_below_half(effects);
    }

    /// Restarts reading after the last entry that the log has.
    fn restart_reading(&mut self, effects: &mut Vec<LinkEffect>) {
        self.state = ReceiverState::Replay;
        let position = self
            .in_flight
            .back()
            .map_or(self.watermark.transport_position, |last| last.watermark.transport_position);
        self.read_position = position;
        effects.push(LinkEffect::Read(ReadStart::Position(position)));
    }

    fn block(&mut self, block_reason: BlockReason) {
        self.state = ReceiverState::Blocked(block_reason);
    }

    fn unblock(&mut self, effects: &mut Vec<LinkEffect>) {
        if matches!(self.state, ReceiverState::Blocked(_)) {
            self.restart_reading(effects);
        }
    }

    fn on_region_copy_merged(
        &mut self,
        watermark: AppliedWatermark,
        effects: &mut Vec<LinkEffect>,
    ) {
        let is_ahead = watermark.stream_position > self.last_submitted;
        if !is_ahead && !self.injected_bug.has(InjectedBug::OlderRegionCopyAccepted) {
            return;
        }
        self.in_flight.clear();
        self.pending_bytes = 0;
        self.resume_below_half(effects);
        self.last_submitted = watermark.stream_position;
        self.watermark.transport_position = watermark.transport_position;
        self.watermark.hlc = self.watermark.hlc.max(watermark.hlc);
        self.advance_to(watermark.stream_position);
        self.restart_reading(effects);
        if watermark.transport_position == 0 {
            // The source region does not know positions of this transport, so reading starts at a
            // time instead.
            effects.pop();
            effects.push(LinkEffect::Read(self.watermark.read_start_by_time()));
        }
    }

    fn extend_gap_wait_and_advance(&mut self, now: StepTime, position: u64) {
        // The link is reading the entries from before a gap again.
        if position <= self.read_position {
            self.extend_gap_wait(now);
        }
        self.advance_read_position(position);
    }

    fn advance_read_position(&mut self, position: u64) {
        if matches!(self.state, ReceiverState::Replay | ReceiverState::Live) {
            self.read_position = position;
        }
    }

    fn tick(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        match self.state {
            ReceiverState::Blocked(BlockReason::ClockAhead(hlc))
                if hlc.ahead_of(now.wall_millis) <= self.max_offset =>
            {
                self.unblock(effects);
            }
            ReceiverState::Gap(_) | ReceiverState::Snapshot { .. } => self.retry_read(now, effects),
            ReceiverState::Replay | ReceiverState::Live => {
                self.save_transport_position(now, effects);
            }
            ReceiverState::Blocked(_) => {}
        }
    }

    fn save_transport_position(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        let is_due = now.monotonic.since(self.position_saved_at) >= TRANSPORT_POSITION_INTERVAL;
        if !is_due || !self.in_flight.is_empty() {
            return;
        }
        self.position_saved_at = now.monotonic;
        let position = self.read_position;
        if position != self.watermark.transport_position {
            self.watermark.transport_position = position;
            effects.push(LinkEffect::SaveTransportPosition(position));
        }
    }

    /// An upper bound on the staleness: every write that the origin acknowledged longer ago is
    /// committed here. None if it is unknown.
    pub fn staleness(&self, now: StepTime) -> Option<MonotonicMicros> {
        if self.injected_bug.has(InjectedBug::StalenessFromWallClock) {
            let staleness = now.wall_millis.saturating_sub(self.closed_timestamp().millis());
            return (self.closed_timestamp() > Hlc::ZERO)
                .then_some(MonotonicMicros(staleness * 1_000));
        }
        let staleness = self.freshness.staleness(now.monotonic);
        staleness.filter(|_| self.state == ReceiverState::Live)
    }

    /// No later entry of the stream has an HLC timestamp at or below this one.
    pub const fn closed_timestamp(&self) -> Hlc {
        self.freshness.closed()
    }

    /// How far the stream is committed here, which is the position that may be reported to the
    /// origin.
    pub const fn committed(&self) -> StreamPosition {
        self.watermark.stream_position
    }

    /// The link's state for operators, metrics and readiness checks.
    pub const fn state(&self) -> LinkState {
        self.state.link_state()
    }
}
