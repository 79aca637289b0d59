//! Test harness: one region link or one outbox with a controlled clock, and helpers to send it
//! events.

use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind, EntryView},
    hlc::Hlc,
    id::{ClusterId, Epoch, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId},
    link::{LinkEntry, LinkRecord, decode, encode_entry},
    request::{RequestId, RequestPartNumber},
    token::StreamPosition,
};
use replication::{
    LogEntry, MonotonicMicros, StepTime,
    link::{
        AppliedWatermark, Audience, BlockReason, LinkEffect, LinkEvent, LinkState, Outbox,
        OutboxEffect, OutboxEvent, ReceivedClosedTimestamp, RegionLink,
    },
    streams::{EndedIncarnation, encode_incarnations},
};

pub const WALL_MILLIS: u64 = 1_795_000_000_000;

pub fn stream_position(incarnation: u32, sequence: u64) -> StreamPosition {
    StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) }
}

pub fn to_incarnations(ends: &[(u32, u64)]) -> Vec<EndedIncarnation> {
    let to_incarnation = |(incarnation, last_sequence): &(u32, u64)| EndedIncarnation {
        incarnation: Incarnation(*incarnation),
        last_sequence: Sequence(*last_sequence),
    };
    ends.iter().map(to_incarnation).collect()
}

pub fn entry_of(
    kind: EntryKind,
    position: StreamPosition,
    millis: u64,
    ended_incarnations: &[(u32, u64)],
) -> LogEntry {
    let header = EntryHeader {
        shard: ShardId(3),
        origin: RegionId(2),
        kind,
        epoch: Epoch(1),
        previous_epoch: Epoch(1),
        position: Position(1),
        incarnation: position.incarnation,
        residency: ResidencyId(1),
        part: RequestPartNumber(0),
        sequence: position.sequence,
        hlc: Hlc::from_millis(millis),
        request: RequestId::NONE,
        transport_position: 0,
    };
    let ended = to_incarnations(ended_incarnations);
    let builder = match kind {
        EntryKind::Start => EntryBuilder::with_extras(header, &encode_incarnations(&ended)),
        _ => EntryBuilder::new(header),
    };
    LogEntry::decode(builder.finish()).expect("the builder produces a valid entry")
}

/// An entry with rows; the first one of an incarnation is a *start* entry.
pub fn write(incarnation: u32, sequence: u64) -> LogEntry {
    let kind = if sequence == 1 { EntryKind::Start } else { EntryKind::Rows };
    entry_of(kind, stream_position(incarnation, sequence), WALL_MILLIS + sequence, &[])
}

pub fn link_entry(entry: &LogEntry) -> LinkEntry {
    let view = EntryView::parse(entry.bytes()).expect("the entry is valid");
    let bytes =
        encode_entry(ClusterId(7), &view).expect("the entry belongs to this region's stream");
    match decode(&bytes) {
        Ok(LinkRecord::Entry(entry)) => entry,
        other => panic!("{other:?}"),
    }
}

/// The stream positions of the entries that the link passes to the primary.
pub fn applied_positions(effects: &[LinkEffect]) -> Vec<(u32, u64)> {
    let number = |effect: &LinkEffect| match effect {
        LinkEffect::Apply { entry, .. } => {
            let position = entry.stream_position();
            Some((position.incarnation.0, position.sequence.0))
        }
        _ => None,
    };
    effects.iter().filter_map(number).collect()
}

pub struct LinkHarness {
    pub link: RegionLink,
    pub now: StepTime,
    pub open_effects: Vec<LinkEffect>,
    pub position: u64,
    pub ended_here: Vec<EndedIncarnation>,
}

impl LinkHarness {
    /// A link whose shard's log has the stream through `position`, all of it committed.
    pub fn committed_through(position: StreamPosition) -> Self {
        let sequence = position.sequence.0;
        let watermark = AppliedWatermark {
            stream_position: position,
            hlc: Hlc::from_millis(WALL_MILLIS + sequence),
            transport_position: sequence * 10,
        };
        Self::open(if sequence == 0 { AppliedWatermark::default() } else { watermark }, position)
    }

    pub fn open(watermark: AppliedWatermark, committed: StreamPosition) -> Self {
        let now = StepTime { monotonic: MonotonicMicros(50_000_000), wall_millis: WALL_MILLIS };
        let mut open_effects = Vec::new();
        let link = RegionLink::open(watermark, committed, now, &mut open_effects);
        let position = watermark.transport_position;
        Self { link, now, open_effects, position, ended_here: Vec::new() }
    }

    pub fn step(&mut self, event: LinkEvent) -> Vec<LinkEffect> {
        let mut effects = Vec::new();
        self.link.step(self.now, event, &mut effects);
        effects
    }

    pub fn advance_time(&mut self, millis: u64) -> Vec<LinkEffect> {
        self.now.monotonic.0 += millis * 1_000;
        self.now.wall_millis += millis;
        self.step(LinkEvent::Tick)
    }

    pub fn receive(&mut self, entry: &LogEntry) -> Vec<LinkEffect> {
        self.receive_entry(entry, None)
    }

    pub fn receive_entry(
        &mut self,
        entry: &LogEntry,
        block_reason: Option<BlockReason>,
    ) -> Vec<LinkEffect> {
        self.position += 1;
        let entry = link_entry(entry);
        let position = self.position;
        let ended_here = self.ended_here.clone();
        self.step(LinkEvent::Entry { entry, position, block_reason, ended_here })
    }

    pub fn receive_closed_timestamp(
        &mut self,
        stream_position: StreamPosition,
        instant: Option<u64>,
    ) -> Vec<LinkEffect> {
        self.position += 1;
        let timestamp = ReceivedClosedTimestamp {
            position: stream_position,
            hlc: Hlc::from_millis(WALL_MILLIS + 5_000 + self.position),
            instant: instant.map(MonotonicMicros),
        };
        let position = self.position;
        self.step(LinkEvent::ClosedTimestamp { timestamp, position })
    }

    pub fn staleness(&self) -> Option<u64> {
        self.link.staleness(self.now).map(|staleness| staleness.0)
    }

    /// Makes the link current (LIVE) at its committed position, with an echo of one second ago.
    pub fn catch_up(&mut self) {
        let position = self.link.committed();
        self.receive_closed_timestamp(position, Some(self.now.monotonic.0 - 1_000_000));
        assert_eq!(self.link.state(), LinkState::Live);
    }
}

pub fn outbox(audience: Audience, position: StreamPosition, end: StreamPosition) -> Outbox {
    Outbox::new(audience, position, end)
}

pub fn step(outbox: &mut Outbox, event: OutboxEvent) -> Vec<OutboxEffect> {
    let mut effects = Vec::new();
    outbox.step(event, &mut effects);
    effects
}

/// The sequences of the entries that the outbox sends.
pub fn sent_sequences(effects: &[OutboxEffect]) -> Vec<u64> {
    let number = |effect: &OutboxEffect| match effect {
        OutboxEffect::Send { entry, .. } => Some(entry.header().sequence.0),
        _ => None,
    };
    effects.iter().filter_map(number).collect()
}
