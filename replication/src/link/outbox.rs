//! The sending end of a replication stream, at the primary of its origin region.
//!
//! The shard's log is the actual outbox; this protocol keeps a window of it in memory. It ships
//! only committed entries of this region, so an entry's sequence never changes its content, and
//! sending an entry twice is harmless, even by a primary that was replaced. An entry counts as
//! delivered once the transport confirms it. After a failed delivery it is unknown which entries in
//! flight arrived, so a new session sends all of them again.

mod window;

use crate::{
    context::MonotonicMicros,
    entry::LogEntry,
    limits::{MAX_LINK_IN_FLIGHT_BYTES, MAX_MESSAGE_BYTES, MAX_WAITING_CLOSED_TIMESTAMPS},
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{Position, Sequence},
    injected_bug::{BugInjection, InjectedBug},
    token::StreamPosition,
};
use window::OutboxWindow;

/// The receivers of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// All regions read one copy. If entries are lost for one of them, the stream itself reports
    /// it.
    AllRegions,
    /// One region has its own session, which reports lost entries.
    OneRegion,
}

/// Something that happened, and that an outbox may react to.
#[derive(Debug, Clone)]
pub enum OutboxEvent {
    /// The next entry of this region's stream is committed, and on the disk of every in-sync
    /// member.
    Ready(LogEntry),
    /// A transport session began. A session of a single region reports the region's position. A
    /// shared transport continues from the delivered position.
    Opened {
        /// The session number, which rises with each session.
        session: u64,
        /// The last entry that the region has.
        from: Option<StreamPosition>,
    },
    /// The transport has stored everything through this entry.
    Delivered { session: u64, through: StreamPosition },
    /// The transport was full and refused this entry and all later ones.
    Full {
        session: u64,
        /// The first refused entry.
        position: StreamPosition,
    },
    /// The transport has capacity again.
    CapacityAvailable,
    /// The session ended, or the outcome of entries in flight is unknown.
    Failed { session: u64 },
    /// The response to [`OutboxEffect::ReadLog`]: entries of this region's stream after `after`, in
    /// order.
    LogRead {
        /// The position from the request.
        after: StreamPosition,
        /// None if the log no longer reaches back that far.
        entries: Option<Vec<LogEntry>>,
    },
    /// A closed timestamp of the stream holds.
    Closed {
        /// The last entry that it covers.
        position: StreamPosition,
        /// No later entry has an HLC timestamp at or below this one.
        hlc: Hlc,
        /// When its round was sent to the replicas.
        sent_at: MonotonicMicros,
    },
}

/// An action that the driver carries out for an outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutboxEffect {
    /// Pass an entry to the transport.
    Send { session: u64, entry: LogEntry },
    /// End the session and begin another one.
    RestartSession,
    /// Read entries of this region's stream from the log.
    ReadLog {
        /// The entry before the first one to read.
        after: StreamPosition,
        /// The approximate size of the result, which has at least one entry.
        bytes: usize,
    },
    /// Share the delivered position with the other replicas, so that a new primary continues from
    /// there.
    ShareDeliveredPosition(StreamPosition),
    /// Append a *skip* entry to the stream. It tells the receivers that entries before it were not
    /// sent and are no longer in the log, so that they need a region copy.
    AppendSkipEntry,
    /// Report to the receiver of this session that the entries that it lacks are no longer in the
    /// log.
    ReportCompacted { session: u64 },
}

/// A replication stream of this region, on its way to other regions.
#[derive(Debug)]
pub struct Outbox {
    audience: Audience,
    session: Option<u64>,
    is_full: bool,
    is_reading: bool,
    /// Entries to send are no longer in the log. The outbox sends nothing until a *skip* entry is
    /// appended, or until another session begins.
    is_compacted: bool,
    window: OutboxWindow,
    /// The last committed entry of the stream.
    end: StreamPosition,
    closed_timestamps: ClosedTimestampQueue,
    injected_bug: BugInjection,
}

impl Outbox {
    /// Continues after `position`, which the transport is known to have. The stream's log ends at
    /// `end`.
    pub fn new(audience: Audience, position: StreamPosition, end: StreamPosition) -> Self {
        Self {
            audience,
            session: None,
            is_full: false,
            is_reading: false,
            is_compacted: false,
            window: OutboxWindow::after(position),
            end,
            closed_timestamps: ClosedTimestampQueue::default(),
            injected_bug: BugInjection::NONE,
        }
    }

    /// Disables a rule, for a test.
    pub const fn inject_bug(&mut self, bug: InjectedBug) {
        self.injected_bug = BugInjection::with(bug);
    }

    /// Handles an event.
    pub fn step(&mut self, event: OutboxEvent, effects: &mut Vec<OutboxEffect>) {
        match event {
            OutboxEvent::Ready(entry) => self.on_ready(entry),
            OutboxEvent::Opened { session, from } => self.on_opened(session, from),
            OutboxEvent::Delivered { session, through } => {
                self.on_delivered(session, through, effects);
            }
            OutboxEvent::Full { session, position } => {
                if self.session == Some(session) {
                    self.is_full = true;
                    self.window.requeue_from(position);
                }
            }
            OutboxEvent::CapacityAvailable => self.is_full = false,
            OutboxEvent::Failed { session } => self.on_failed(session, effects),
            OutboxEvent::LogRead { after, entries } => self.on_read(after, entries, effects),
            OutboxEvent::Closed { position, hlc, sent_at } => {
                self.closed_timestamps.add(position, hlc, sent_at);
            }
        }
        self.send(effects);
    }

    fn on_ready(&mut self, entry: LogEntry) {
        let follows = self.window.last() == self.end;
        self.end = stream_position(&entry);
        if self.is_compacted && entry.header().kind == EntryKind::Skip {
            self.is_compacted = false;
            self.window.restart_with(entry);
        } else if follows && !self.is_compacted && self.window.has_capacity() {
            self.window.push(entry);
        }
    }

    fn on_opened(&mut self, session: u64, from: Option<StreamPosition>) {
        self.session = Some(session);
        self.is_full = false;
        self.is_compacted &= self.audience == Audience::AllRegions;
        if self.injected_bug.has(InjectedBug::OutboxContinuesAfterFailure) {
            return;
        }
        self.window.rewind(from);
        self.is_reading &= from.is_none();
    }

    fn on_delivered(
        &mut self,
        session: u64,
        through: StreamPosition,
        effects: &mut Vec<OutboxEffect>,
    ) {
        if self.session == Some(session) && self.window.deliver(through) {
            self.closed_timestamps.remove_covered(self.window.delivered());
            effects.push(OutboxEffect::ShareDeliveredPosition(self.window.delivered()));
        }
    }

    fn on_failed(&mut self, session: u64, effects: &mut Vec<OutboxEffect>) {
        if self.session == Some(session) {
            self.session = None;
            effects.push(OutboxEffect::RestartSession);
        }
    }

    fn on_read(
        &mut self,
        after: StreamPosition,
        entries: Option<Vec<LogEntry>>,
        effects: &mut Vec<OutboxEffect>,
    ) {
        // This is the response to a request of an earlier session.
        if !self.is_reading || after != self.window.last() {
            return;
        }
        self.is_reading = false;
        match entries {
            Some(entries) => entries
                .into_iter()
                .take_while(|entry| stream_position(entry) <= self.end)
                .for_each(|entry| self.window.push(entry)),
            None => self.handle_compacted_log(effects),
        }
    }

    fn handle_compacted_log(&mut self, effects: &mut Vec<OutboxEffect>) {
        self.is_compacted = true;
        match (self.audience, self.session) {
            (Audience::AllRegions, _) => effects.push(OutboxEffect::AppendSkipEntry),
            (Audience::OneRegion, Some(session)) => {
                effects.push(OutboxEffect::ReportCompacted { session });
            }
            (Audience::OneRegion, None) => {}
        }
    }

    /// Sends entries within the limit of bytes in flight, and reads the log if the window ends
    /// before the stream does.
    fn send(&mut self, effects: &mut Vec<OutboxEffect>) {
        let Some(session) = self.session.filter(|_| !self.is_full) else {
            return;
        };
        while let Some(entry) = self.window.next_within(MAX_LINK_IN_FLIGHT_BYTES) {
            effects.push(OutboxEffect::Send { session, entry });
        }
        let is_short = self.window.last() < self.end && self.window.has_capacity();
        if is_short && !self.is_reading && !self.is_compacted {
            self.is_reading = true;
            let after = self.window.last();
            let bytes = MAX_MESSAGE_BYTES;
            effects.push(OutboxEffect::ReadLog { after, bytes });
        }
    }

    /// The newest closed timestamp that may be sent: all the entries that it covers were passed to
    /// this session's transport before, so a receiver that lacks one of them knows that it is lost.
    /// Before the first closed timestamp of an incarnation, this returns the last sent position
    /// instead. Without it, a receiver that misses the last entry would wait forever while the
    /// incarnation closes no timestamps.
    pub fn newest_closed_timestamp(&self) -> (StreamPosition, Hlc, Option<MonotonicMicros>) {
        let sent = self.window.sent();
        let closed_timestamp = self.closed_timestamps.newest_through(sent);
        closed_timestamp
            .filter(|closed_timestamp| closed_timestamp.0.incarnation == sent.incarnation)
            .map_or((sent, Hlc::ZERO, None), |(position, hlc, sent_at)| {
                (position, hlc, Some(sent_at))
            })
    }

    /// The log position of the last entry that entered the window; None before the first one.
    pub const fn last_log_position(&self) -> Option<Position> {
        self.window.last_log_position()
    }

    /// Whether the transport has all committed entries.
    pub fn is_drained(&self) -> bool {
        self.window.delivered() == self.end
    }

    /// The last committed entry of the stream.
    pub const fn end(&self) -> StreamPosition {
        self.end
    }

    /// The last entry that the transport has stored.
    pub const fn delivered(&self) -> StreamPosition {
        self.window.delivered()
    }

    /// The bytes of entries in memory that the transport has not stored yet.
    pub fn backlog_bytes(&self) -> usize {
        self.window.bytes()
    }
}

/// The position of an entry in its stream.
fn stream_position(entry: &LogEntry) -> StreamPosition {
    let header = entry.header();
    StreamPosition { incarnation: header.incarnation, sequence: header.sequence }
}

/// Whether `entry` is the next one in the stream after `last`: the next of its incarnation, or the
/// first of a later one.
fn follows(last: StreamPosition, entry: &LogEntry) -> bool {
    let position = stream_position(entry);
    if position.incarnation == last.incarnation {
        position.sequence == last.sequence.next()
    } else {
        position.incarnation > last.incarnation && position.sequence == Sequence(1)
    }
}

type QueuedClosedTimestamp = (StreamPosition, Hlc, MonotonicMicros);

#[derive(Debug, Default)]
struct ClosedTimestampQueue(Vec<QueuedClosedTimestamp>);

impl ClosedTimestampQueue {
    /// Adds a closed timestamp. They must arrive in the order of their rounds.
    fn add(&mut self, position: StreamPosition, hlc: Hlc, sent_at: MonotonicMicros) {
        // The oldest ones stay, so that a stream which always lags still sends some.
        if self.0.len() == MAX_WAITING_CLOSED_TIMESTAMPS {
            self.0.pop();
        }
        self.0.push((position, hlc, sent_at));
    }

    fn newest_through(&self, position: StreamPosition) -> Option<QueuedClosedTimestamp> {
        self.0.iter().rev().find(|queued| queued.0 <= position).copied()
    }

    /// Removes the timestamps before the newest one whose entries are delivered. The newest one
    /// covers them.
    fn remove_covered(&mut self, position: StreamPosition) {
        let newest = self.0.iter().rposition(|queued| queued.0 <= position);
        if let Some(newest) = newest {
            self.0.drain(..newest);
        }
    }
}
