//! Consistency tokens: what a client has seen, so that a later lookup never returns older data.
//!
//! A token names, for each stream that the client touched, the incarnation and sequence reached,
//! and the largest HLC timestamp overall. Clients store it as opaque bytes and send it back
//! unchanged; gateways merge tokens by maximum.
//!
//! A token also names the revision of the registry at which a view last switched to other rows. It
//! is encoded as the position in a stream of a shard that cannot exist.
//!
//! ```text
//! version 2 | cluster, the low 4 bytes of its id | largest timestamp 8 | groups + 1, or 0: too many streams
//! per group, ascending: origin | residency | most common incarnation | streams
//! per stream, ascending: shard minus previous shard, times 2, plus 1 if an incarnation follows
//!                        | incarnation, if it is not the group's | sequence
//! ```
//!
//! All numbers of version 2 except the first three are variable-length: 7 bits per byte, low bits
//! first. A stream takes four or five bytes. A token that would still be too large ends with a 0 in
//! place of `groups + 1`, and decoding it fails with [`ConsistencyTokenError::TooLarge`]. Version 1
//! is also read; it has 18 bytes per stream:
//!
//! ```text
//! version 1 | cluster 4 | largest timestamp 8 | streams 2
//! per stream, ascending: origin 2 | shard 2 | residency 2 | incarnation 4 | sequence 8
//! ```

use crate::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{ClusterId, Incarnation, RegionId, ResidencyId, Revision, Sequence, ShardId, StreamId},
    limits::TOKEN_BYTES,
};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 2;
/// The version, the cluster and the largest timestamp.
const HEAD_BYTES: usize = 13;

/// Its sequence is [`ConsistencyToken::last_switch`]. It comes last in the order of the encoding.
const SWITCHES: StreamId = StreamId {
    origin: RegionId(u16::MAX),
    shard: ShardId(u16::MAX),
    residency: ResidencyId(u16::MAX),
};

/// A stream and the position seen in it.
type SeenStream = (StreamId, StreamPosition);

/// A position in a replication stream. A later incarnation is always larger, whatever the sequence.
/// The default is before the first entry.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct StreamPosition {
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    /// The last sequence seen in it.
    pub sequence: Sequence,
}

/// The stream positions and the timestamp that a client has seen.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsistencyToken {
    /// Each stream once, in the order of the encoding; see [`encoding_order`].
    streams: Vec<SeenStream>,
    hlc: Hlc,
}

/// Why a token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConsistencyTokenError {
    /// The bytes are not a token.
    #[error(
        "the consistency token cannot be read ({0}); send the bytes of an earlier response \
         unchanged, or no token"
    )]
    Malformed(#[from] DecodeError),
    /// Its first byte is no known version. Most such bytes are no token at all.
    #[error(
        "the consistency token is malformed, or comes from a newer release (its version is {0}); send \
         the bytes of an earlier response unchanged, or no token"
    )]
    UnknownVersion(u8),
    /// Another cluster issued it.
    #[error(
        "another cluster issued the consistency token; send it to that cluster, or send no token"
    )]
    OtherCluster,
    /// The client has seen too many streams.
    #[error(
        "the session has touched too many streams for a token of {TOKEN_BYTES} bytes; send no token, and read and write fewer shards in one session"
    )]
    TooLarge,
}

impl ConsistencyToken {
    /// An empty token with space for this number of streams.
    pub fn with_capacity(stream_count: usize) -> Self {
        Self { streams: Vec::with_capacity(stream_count), hlc: Hlc::ZERO }
    }

    /// Records that the client has seen `stream` up to `reached`, and timestamps up to `hlc`.
    pub fn advance(&mut self, stream: StreamId, reached: StreamPosition, hlc: Hlc) {
        self.hlc = self.hlc.max(hlc);
        let order = encoding_order(stream);
        let comes_before = |(last, _): &SeenStream| encoding_order(*last) < order;
        if self.streams.last().is_none_or(comes_before) {
            self.streams.push((stream, reached));
            return;
        }
        let found = self.streams.binary_search_by_key(&order, |(known, _)| encoding_order(*known));
        match found {
            Ok(index) => {
                let known_position = &mut self.streams[index].1;
                *known_position = (*known_position).max(reached);
            }
            Err(index) => self.streams.insert(index, (stream, reached)),
        }
    }

    /// Adds everything that another token has seen.
    pub fn merge(&mut self, other: &Self) {
        if self.streams.is_empty() {
            // The token of a response often gets the last switch as one more entry.
            self.streams.reserve(other.streams.len() + 1);
            self.streams.extend_from_slice(&other.streams);
        } else {
            // Both lists are ordered, so one pass finds all streams.
            let known_count = self.streams.len();
            let mut index = 0;
            for &(stream, position) in &other.streams {
                let order = encoding_order(stream);
                let known = &mut self.streams[..known_count];
                while known.get(index).is_some_and(|(next, _)| encoding_order(*next) < order) {
                    index += 1;
                }
                match known.get_mut(index) {
                    Some((next, reached)) if *next == stream => *reached = position.max(*reached),
                    Some(_) | None => self.streams.push((stream, position)),
                }
            }
            if self.streams.len() > known_count {
                self.streams.sort_by_key(|(stream, _)| encoding_order(*stream));
            }
        }
        self.hlc = self.hlc.max(other.hlc);
    }

    /// The positions seen, ordered by origin, residency and shard.
    pub fn streams(&self) -> impl Iterator<Item = (StreamId, StreamPosition)> + '_ {
        self.streams.iter().copied().filter(|(stream, _)| *stream != SWITCHES)
    }

    /// Records that the client has seen the rows to which a view switched at this revision.
    pub fn record_switch(&mut self, revision: Revision) {
        let position =
            StreamPosition { incarnation: Incarnation::default(), sequence: Sequence(revision.0) };
        self.advance(SWITCHES, position, self.hlc);
    }

    /// A gateway with an earlier revision of the registry may read rows that the client has seen replaced.
    pub fn last_switch(&self) -> Option<Revision> {
        let (stream, position) = self.streams.last()?;
        (*stream == SWITCHES).then_some(Revision(position.sequence.0))
    }

    /// The largest timestamp seen.
    pub const fn hlc(&self) -> Hlc {
        self.hlc
    }

    /// Whether the client has seen nothing yet.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.hlc == Hlc::ZERO
    }

    /// Encodes the token for a client. A token that would be too large is replaced by a marker,
    /// which [`Self::decode`] refuses: an incomplete token would silently weaken the client's
    /// consistency.
    pub fn encode(&self, cluster: ClusterId) -> Vec<u8> {
        let mut out = self.encode_for_node(cluster);
        if out.len() > TOKEN_BYTES {
            out.truncate(HEAD_BYTES);
            put_number(&mut out, 0);
        }
        out
    }

    /// Encodes the token for another node, without a size limit.
    pub fn encode_for_node(&self, cluster: ClusterId) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + 8 + self.streams.len() * 6);
        out.push(VERSION);
        out.extend(short_cluster_id(cluster).to_le_bytes());
        out.extend(self.hlc.0.to_le_bytes());
        let groups = || {
            self.streams.chunk_by(|(one, _), (other, _)| {
                (one.origin, one.residency) == (other.origin, other.residency)
            })
        };
        put_number(&mut out, 1 + groups().count() as u64);
        groups().for_each(|group| put_group(&mut out, group));
        out
    }

    /// Decodes a token that a client sends.
    pub fn decode(bytes: &[u8], cluster: ClusterId) -> Result<Self, ConsistencyTokenError> {
        if bytes.len() > TOKEN_BYTES {
            return Err(ConsistencyTokenError::TooLarge);
        }
        Self::decode_from_node(bytes, cluster)
    }

    /// Decodes a token that another node of this cluster sends.
    pub fn decode_from_node(
        bytes: &[u8],
        cluster: ClusterId,
    ) -> Result<Self, ConsistencyTokenError> {
        let mut reader = ByteReader::new(bytes, "token");
        let version = reader.u8()?;
        if version == 0 || version > VERSION {
            return Err(ConsistencyTokenError::UnknownVersion(version));
        }
        if reader.u32()? != short_cluster_id(cluster) {
            return Err(ConsistencyTokenError::OtherCluster);
        }
        let mut token = Self { streams: Vec::new(), hlc: Hlc(reader.u64()?) };
        if version == 1 {
            token.read_streams(&mut reader)?;
        } else {
            let Some(groups) = read_number(&mut reader)?.checked_sub(1) else {
                return Err(ConsistencyTokenError::TooLarge);
            };
            for _ in 0..groups {
                token.read_group(&mut reader)?;
            }
        }
        reader.finish()?;
        token.sort_streams();
        Ok(token)
    }

    /// Restores the order after streams were decoded, which may repeat or come in any order. To
    /// insert each at its place would take very long for some tokens.
    fn sort_streams(&mut self) {
        let order = |(stream, position): &SeenStream| {
            (encoding_order(*stream), std::cmp::Reverse(*position))
        };
        if !self.streams.is_sorted_by_key(order) {
            self.streams.sort_unstable_by_key(order);
        }
        self.streams.dedup_by_key(|(stream, _)| *stream);
    }

    fn read_streams(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        for _ in 0..reader.u16()? {
            let stream = StreamId {
                origin: RegionId(reader.u16()?),
                shard: ShardId(reader.u16()?),
                residency: ResidencyId(reader.u16()?),
            };
            let position = StreamPosition {
                incarnation: Incarnation(reader.u32()?),
                sequence: Sequence(reader.u64()?),
            };
            self.streams.push((stream, position));
        }
        Ok(())
    }

    fn read_group(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        let origin = RegionId(read_bounded_number(reader)?);
        let residency = ResidencyId(read_bounded_number(reader)?);
        let common_incarnation = Incarnation(read_bounded_number(reader)?);
        let mut previous_shard: u16 = 0;
        for _ in 0..read_number(reader)? {
            let step: u32 = read_bounded_number(reader)?;
            let distance = u16::try_from(step / 2).ok();
            let shard = distance.and_then(|distance| previous_shard.checked_add(distance));
            let shard = shard.ok_or_else(|| reader.malformed("a shard is beyond its range"))?;
            previous_shard = shard;
            let incarnation = if step % 2 == 1 {
                Incarnation(read_bounded_number(reader)?)
            } else {
                common_incarnation
            };
            let stream = StreamId { origin, shard: ShardId(shard), residency };
            let position = StreamPosition { incarnation, sequence: Sequence(read_number(reader)?) };
            self.streams.push((stream, position));
        }
        Ok(())
    }
}

/// Streams of one origin and residency form a group of the encoding.
const fn encoding_order(stream: StreamId) -> (RegionId, ResidencyId, ShardId) {
    (stream.origin, stream.residency, stream.shard)
}

/// Encodes the streams of one origin and residency.
fn put_group(out: &mut Vec<u8>, group: &[SeenStream]) {
    let (first, _) = group[0];
    let common_incarnation = most_common_incarnation(group);
    for number in [
        u64::from(first.origin.0),
        u64::from(first.residency.0),
        u64::from(common_incarnation.0),
        group.len() as u64,
    ] {
        put_number(out, number);
    }
    let mut previous_shard = 0;
    for (StreamId { shard, .. }, position) in group {
        let differs = position.incarnation != common_incarnation;
        put_number(out, u64::from(shard.0 - previous_shard) * 2 + u64::from(differs));
        if differs {
            put_number(out, position.incarnation.0.into());
        }
        put_number(out, position.sequence.0);
        previous_shard = shard.0;
    }
}

/// The incarnation that most streams of a group are in.
fn most_common_incarnation(group: &[SeenStream]) -> Incarnation {
    let (_, first) = group[0];
    if group.iter().all(|(_, position)| position.incarnation == first.incarnation) {
        return first.incarnation;
    }
    let mut incarnations: Vec<Incarnation> =
        group.iter().map(|(_, position)| position.incarnation).collect();
    incarnations.sort_unstable();
    let most_common =
        incarnations.chunk_by(|one, other| one == other).max_by_key(|equal| equal.len());
    most_common.map_or(Incarnation(0), |equal| equal[0])
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_number(reader: &mut ByteReader<'_>) -> Result<u64, DecodeError> {
    let mut number = 0_u64;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = reader.u8()?;
        let bits = u64::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            break;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(reader.malformed("a number is beyond its range"))
}

fn read_bounded_number<T: TryFrom<u64>>(reader: &mut ByteReader<'_>) -> Result<T, DecodeError> {
    T::try_from(read_number(reader)?).map_err(|_| reader.malformed("a number is beyond its range"))
}

fn short_cluster_id(cluster: ClusterId) -> u32 {
    cluster.0 as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CLUSTER: ClusterId = ClusterId(0xabcd_ef01_2345);

    fn stream(shard: u16) -> StreamId {
        StreamId { origin: RegionId(1), shard: ShardId(shard), residency: ResidencyId(0) }
    }

    fn stream_position(incarnation: u32, sequence: u64) -> StreamPosition {
        StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) }
    }

    #[test]
    fn later_incarnation_is_larger_than_any_earlier_sequence() {
        let mut token = ConsistencyToken::default();
        token.advance(stream(1), stream_position(1, 900), Hlc(5));
        token.advance(stream(1), stream_position(2, 3), Hlc(4));
        assert_eq!(token.streams().collect::<Vec<_>>(), [(stream(1), stream_position(2, 3))]);
        assert_eq!(token.hlc(), Hlc(5));
    }

    #[test]
    fn last_switch_is_no_stream_and_survives_merging_and_encoding() {
        let mut token = ConsistencyToken::default();
        assert_eq!(token.last_switch(), None);
        token.record_switch(Revision(9));
        let mut other = ConsistencyToken::default();
        other.record_switch(Revision(4));
        other.advance(stream(1), stream_position(1, 900), Hlc(5));
        token.merge(&other);
        let decoded = ConsistencyToken::decode(&token.encode(CLUSTER), CLUSTER).unwrap();
        assert_eq!(decoded.last_switch(), Some(Revision(9)));
        assert_eq!(decoded.streams().collect::<Vec<_>>(), [(stream(1), stream_position(1, 900))]);
    }

    #[test]
    fn foreign_and_malformed_tokens_are_refused_with_advice() {
        let bytes = ConsistencyToken::default().encode(CLUSTER);
        assert_eq!(
            ConsistencyToken::decode(&bytes, ClusterId(7)),
            Err(ConsistencyTokenError::OtherCluster)
        );
        assert!(
            ConsistencyToken::decode(b"what is this", CLUSTER)
                .unwrap_err()
                .to_string()
                .contains("newer")
        );
        assert!(ConsistencyToken::decode(&bytes[..9], CLUSTER).is_err());
    }

    /// A token with the streams of `regions` regions in 1,028 shards and two residencies.
    fn token_of_regions(regions: u16) -> ConsistencyToken {
        let mut token = ConsistencyToken::default();
        for origin in 1..=regions {
            for shard in 0..1_028 {
                for residency in 0..2 {
                    let stream = StreamId {
                        origin: RegionId(origin),
                        shard: ShardId(shard),
                        residency: ResidencyId(residency),
                    };
                    let sequence = 1_000_000 + u64::from(shard) * 997;
                    token.advance(
                        stream,
                        stream_position(1 + u32::from(shard % 50 == 0), sequence),
                        Hlc(7),
                    );
                }
            }
        }
        token
    }

    #[test]
    fn token_fits_all_shards_of_three_regions_and_two_residencies() {
        let token = token_of_regions(3);
        let bytes = token.encode(CLUSTER);
        assert!(bytes.len() <= TOKEN_BYTES, "{} bytes", bytes.len());
        assert_eq!(ConsistencyToken::decode(&bytes, CLUSTER), Ok(token));
    }

    #[test]
    fn token_with_too_many_streams_is_refused_when_decoded() {
        let bytes = token_of_regions(9).encode(CLUSTER);
        assert_eq!(bytes.len(), 14);
        let between_nodes = token_of_regions(9).encode_for_node(CLUSTER);
        assert_eq!(
            ConsistencyToken::decode_from_node(&between_nodes, CLUSTER),
            Ok(token_of_regions(9))
        );
        let error = ConsistencyToken::decode(&bytes, CLUSTER).unwrap_err();
        assert_eq!(error, ConsistencyTokenError::TooLarge);
        assert!(error.to_string().contains("send no token"), "{error}");
    }

    #[test]
    fn version_1_tokens_are_read() {
        let mut bytes = vec![1];
        bytes.extend((CLUSTER.0 as u32).to_le_bytes());
        bytes.extend(5_u64.to_le_bytes());
        bytes.extend(1_u16.to_le_bytes());
        for part in [1_u16, 3, 0] {
            bytes.extend(part.to_le_bytes());
        }
        bytes.extend(2_u32.to_le_bytes());
        bytes.extend(900_u64.to_le_bytes());
        let mut token = ConsistencyToken::default();
        token.advance(stream(3), stream_position(2, 900), Hlc(5));
        assert_eq!(ConsistencyToken::decode(&bytes, CLUSTER), Ok(token));
    }

    proptest! {
        #[test]
        fn tokens_round_trip_and_merge_in_any_order(seen in prop::collection::vec((0..9_u16, 0..3_u32, 0..9_u64, 0..9_u64), 0..20)) {
            let mut forward = ConsistencyToken::default();
            let mut backward = ConsistencyToken::default();
            for (shard, incarnation, sequence, hlc) in &seen {
                forward.advance(stream(*shard), stream_position(*incarnation, *sequence), Hlc(*hlc));
            }
            for (shard, incarnation, sequence, hlc) in seen.iter().rev() {
                let mut one = ConsistencyToken::default();
                one.advance(stream(*shard), stream_position(*incarnation, *sequence), Hlc(*hlc));
                backward.merge(&one);
            }
            prop_assert_eq!(&forward, &backward);
            prop_assert_eq!(ConsistencyToken::decode(&forward.encode(CLUSTER), CLUSTER).unwrap(), forward);
        }

        #[test]
        fn decoding_any_bytes_never_panics(bytes: Vec<u8>) {
            let _ = ConsistencyToken::decode(&bytes, CLUSTER);
        }
    }
}
