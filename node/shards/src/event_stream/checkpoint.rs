//! The stored progress of a follower.

use super::superseded::SupersededEvents;
use proto::{
    codec::{ByteReader, put_varint},
    format::ClusterFormat,
    id::{ClusterId, SourceId},
    token::ConsistencyToken,
};
use std::collections::BTreeMap;

/// Precedes the counts of ignored events in a stored checkpoint. No token begins with this byte.
const HAS_IGNORED_EVENTS: u8 = 0;

/// How far the views have counted a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Checkpoint {
    pub chunk_count: u64,
    /// Covers the writes that have counted these chunks. A writer that repeats its request after a
    /// failover still needs it.
    pub token: ConsistencyToken,
    /// Such a writer also asks how many of its events were ignored.
    pub superseded: SupersededEvents,
    /// The topic of each source's last chunk. It is not stored.
    pub topics: BTreeMap<SourceId, u32>,
}

impl Checkpoint {
    /// The stored form is the number of chunks and `incarnations` as varints, then the counts of
    /// ignored events if there are any, and then the token.
    pub fn encode(&self, incarnations: u64, cluster: ClusterId, format: ClusterFormat) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.chunk_count, &mut out);
        put_varint(incarnations, &mut out);
        if format >= ClusterFormat::SAFE_DEFAULTS && !self.superseded.is_empty() {
            out.push(HAS_IGNORED_EVENTS);
            self.superseded.encode(&mut out);
        }
        out.extend(self.token.encode_for_node(cluster));
        out
    }

    pub fn decode(bytes: &[u8], incarnations: u64, cluster: ClusterId) -> anyhow::Result<Self> {
        let mut reader = ByteReader::new(bytes, "checkpoint of a follower");
        let mut checkpoint = Self { chunk_count: reader.varint()?, ..Self::default() };
        let stored_incarnations = reader.varint()?;
        if reader.rest().first() == Some(&HAS_IGNORED_EVENTS) {
            reader.u8()?;
            checkpoint.superseded = SupersededEvents::decode(&mut reader)?;
        }
        // After a data loss, lookups would refuse a token that names the lost writes.
        if stored_incarnations == incarnations {
            checkpoint.token = ConsistencyToken::decode_from_node(reader.rest(), cluster)?;
        }
        Ok(checkpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_stream::superseded::{CountedChunk, IgnoredEvents};
    use proto::{
        hlc::Hlc,
        id::{Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId, StreamId},
        token::StreamPosition,
    };

    #[test]
    fn next_follower_knows_the_ignored_events_before_the_checkpoint() {
        const CLUSTER: ClusterId = ClusterId(7);
        let mut checkpoint = Checkpoint { chunk_count: 3, ..Checkpoint::default() };
        checkpoint.token.advance(
            StreamId { origin: RegionId(1), shard: ShardId(2), residency: ResidencyId(0) },
            StreamPosition { incarnation: Incarnation(1), sequence: Sequence(9) },
            Hlc(5),
        );
        let without_counts = checkpoint.clone();
        let ignored = IgnoredEvents { superseded: 2, erased: 1 };
        let none = IgnoredEvents::default();
        for (position, event_count, ignored) in [(300, 1_024, ignored), (301, 6, none)] {
            let position = Position(position);
            checkpoint.superseded.record(CountedChunk {
                position,
                appended_at_millis: 5_000,
                event_count,
                ends_write: ignored == none,
                ignored,
            });
        }

        let stored = checkpoint.encode(4, CLUSTER, ClusterFormat::SAFE_DEFAULTS);
        assert_eq!(Checkpoint::decode(&stored, 4, CLUSTER).unwrap(), checkpoint);
        let after_loss = Checkpoint::decode(&stored, 5, CLUSTER).unwrap();
        assert_eq!(after_loss.superseded.count(Position(301), 1_030), ignored);
        assert_eq!(after_loss.token, ConsistencyToken::default());

        let old = checkpoint.encode(4, CLUSTER, ClusterFormat::EVENT_STREAMS);
        assert_eq!(old, [vec![3, 4], checkpoint.token.encode_for_node(CLUSTER)].concat());
        assert_eq!(Checkpoint::decode(&old, 4, CLUSTER).unwrap(), without_counts);
    }
}
