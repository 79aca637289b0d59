//! The ends of a shard's own replication streams and their earlier incarnations.
//!
//! Streams of other regions are not included: their origin region numbers them.

use crate::entry::LogEntry;
use proto::{
    codec::{ByteReader, DecodeError},
    entry::{EntryKind, EntryView},
    id::{Incarnation, ResidencyId, Revision, Sequence},
};
use std::collections::BTreeMap;

/// An incarnation that ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndedIncarnation {
    pub incarnation: Incarnation,
    /// The last sequence on which later incarnations build.
    pub last_sequence: Sequence,
}

/// A flag after the ended incarnations: everything that they had acknowledged is recovered.
const RECOVERED_FLAG: u8 = 1;
/// A flag after the ended incarnations: the stream's drain state follows.
const DRAIN_STATE_FLAG: u8 = 2;

/// Whether a region's shards accept writes, as of a revision of the registry. The shards' logs
/// contain it, so it binds every later primary, whatever registry that primary knows. The newer
/// state applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DrainState {
    /// The registry revision that changed the state.
    pub revision: Revision,
    /// Whether the streams ended.
    pub is_ended: bool,
}

/// The end of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamHead {
    pub incarnation: Incarnation,
    /// The last assigned sequence.
    pub sequence: Sequence,
    /// The earlier incarnations, oldest first.
    pub ended_incarnations: Vec<EndedIncarnation>,
    /// Whether this region has merged everything that other regions still had of the earlier
    /// incarnations.
    pub is_recovered: bool,
    /// Whether the stream ended, or resumed after an end.
    pub drain_state: DrainState,
}

impl StreamHead {
    /// The incarnations that the next incarnation lists as ended.
    pub fn all_incarnations(&self) -> Vec<EndedIncarnation> {
        let incarnation =
            EndedIncarnation { incarnation: self.incarnation, last_sequence: self.sequence };
        self.ended_incarnations.iter().copied().chain([incarnation]).collect()
    }

    /// Whether other regions may have entries that this region acknowledged and lost.
    pub fn needs_recovery(&self) -> bool {
        self.incarnation > Incarnation(1) && !self.is_recovered
    }

    /// Encodes the stream's earlier incarnations and its drain state as the extras of an entry.
    pub fn encode_extras(&self) -> Vec<u8> {
        let mut out = encode_incarnations(&self.ended_incarnations);
        let has_drain_state = self.drain_state != DrainState::default();
        let flags = u8::from(self.is_recovered) * RECOVERED_FLAG
            + u8::from(has_drain_state) * DRAIN_STATE_FLAG;
        out.extend((flags > 0).then_some(flags));
        if has_drain_state {
            out.extend(self.drain_state.revision.0.to_le_bytes());
            out.push(u8::from(self.drain_state.is_ended));
        }
        out
    }

    /// Restores a stream's end from its position and from the extras of the last entry that
    /// described its incarnations. A store retains both.
    pub fn from_extras(
        incarnation: Incarnation,
        sequence: Sequence,
        extras: &[u8],
    ) -> Result<Self, DecodeError> {
        Ok(Self { incarnation, sequence, ..decode_extras(extras)? })
    }
}

/// Encodes the extras of a *start* entry.
pub fn encode_incarnations(incarnations: &[EndedIncarnation]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + incarnations.len() * 12);
    out.extend((incarnations.len() as u32).to_le_bytes());
    for incarnation in incarnations {
        out.extend(incarnation.incarnation.0.to_le_bytes());
        out.extend(incarnation.last_sequence.0.to_le_bytes());
    }
    out
}

/// Reads the ended incarnations from the extras of a *start*, *end*, *resume* or *recovery
/// complete* entry.
pub fn decode_incarnations(extras: &[u8]) -> Result<Vec<EndedIncarnation>, DecodeError> {
    decode_extras(extras).map(|head| head.ended_incarnations)
}

/// Decodes the extras of an entry. They contain everything about a stream except its position.
fn decode_extras(extras: &[u8]) -> Result<StreamHead, DecodeError> {
    let mut reader = ByteReader::new(extras, "stream incarnations");
    let count = reader.u32()?;
    let mut ended_incarnations = Vec::new();
    for _ in 0..count {
        ended_incarnations.push(EndedIncarnation {
            incarnation: Incarnation(reader.u32()?),
            last_sequence: Sequence(reader.u64()?),
        });
    }
    let flags = if reader.rest().is_empty() { 0 } else { reader.u8()? };
    if flags > RECOVERED_FLAG + DRAIN_STATE_FLAG {
        return Err(reader.malformed("it has unknown flags"));
    }
    let mut drain_state = DrainState::default();
    if flags & DRAIN_STATE_FLAG > 0 {
        drain_state.revision = Revision(reader.u64()?);
        drain_state.is_ended = reader.u8()? > 0;
    }
    reader.finish()?;
    Ok(StreamHead {
        ended_incarnations,
        is_recovered: flags & RECOVERED_FLAG > 0,
        drain_state,
        ..StreamHead::default()
    })
}

/// The heads of a shard's own streams.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamHeadMap(BTreeMap<ResidencyId, StreamHead>);

impl StreamHeadMap {
    /// Applies an entry that was appended after all earlier ones.
    pub fn advance(&mut self, entry: &LogEntry) {
        let header = entry.header();
        match header.kind {
            EntryKind::Start => {
                let head = StreamHead {
                    incarnation: header.incarnation,
                    sequence: header.sequence,
                    is_recovered: false,
                    ..decode_head(entry).unwrap_or_default()
                };
                self.0.insert(header.residency, head);
            }
            EntryKind::RecoveryComplete => {
                let head = self.0.entry(header.residency).or_default();
                head.is_recovered = head.incarnation == header.incarnation;
            }
            EntryKind::Rows
            | EntryKind::Reissued
            | EntryKind::End
            | EntryKind::Resume
            | EntryKind::Skip => {
                let head = self.0.entry(header.residency).or_default();
                head.incarnation = header.incarnation;
                head.sequence = header.sequence;
                if let EntryKind::End | EntryKind::Resume = header.kind
                    && let Ok(decoded) = decode_head(entry)
                {
                    head.drain_state = decoded.drain_state;
                }
            }
            EntryKind::Remote
            | EntryKind::Merged
            | EntryKind::Epoch
            | EntryKind::TransportPosition
            | EntryKind::Truncate
            | EntryKind::State
            | EntryKind::Watermarks => {}
        }
    }

    /// Adds a head from a snapshot.
    pub fn restore(&mut self, residency: ResidencyId, head: StreamHead) {
        self.0.insert(residency, head);
    }

    pub fn get(&self, residency: ResidencyId) -> Option<&StreamHead> {
        self.0.get(&residency)
    }

    /// Whether the shard accepts writes. The state applies to all streams, also to those that have
    /// not started.
    pub fn drain_state(&self) -> DrainState {
        self.0
            .values()
            .map(|head| head.drain_state)
            .max_by_key(|drain_state| drain_state.revision)
            .unwrap_or_default()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ResidencyId, &StreamHead)> {
        self.0.iter().map(|(residency, head)| (*residency, head))
    }
}

fn decode_head(entry: &LogEntry) -> Result<StreamHead, DecodeError> {
    let view = EntryView::parse(entry.bytes()).expect("the entry was verified when it was decoded");
    decode_extras(view.extras())
}
