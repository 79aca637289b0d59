//! The prefix that the store writes before the payload of a write group. The checksum of the
//! group's header covers it.
//!
//! ```text
//! log:  commits 4 | hashes 4 | commits: shard 2, position 6 | hashes 8 each
//! base: shard 2 | zeros 2 | hashes 4 | hashes 8 each
//! ```
//! A log segment contains one hash for each indexed record of the group, in order. A base segment
//! contains one for each record. An index can therefore be built from a segment alone, without the
//! definitions of projects and entities.

use proto::{
    codec::{ByteReader, DecodeError},
    id::{Position, ShardId},
};

/// The prefix of a group in a log segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LogGroupPrefix {
    /// The commit points of the shards that committed since the previous group.
    pub(crate) commits: Vec<(ShardId, Position)>,
    /// The index hashes of the group's indexed records.
    pub(crate) hashes: Vec<u64>,
}

/// The prefix of a group in a base segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BaseGroupPrefix {
    /// The shard of the rows.
    pub(crate) shard: ShardId,
    /// The index hashes of the records.
    pub(crate) hashes: Vec<u64>,
}

impl LogGroupPrefix {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + 8 * (self.commits.len() + self.hashes.len()));
        out.extend((self.commits.len() as u32).to_le_bytes());
        out.extend((self.hashes.len() as u32).to_le_bytes());
        for (shard, position) in &self.commits {
            out.extend(shard.0.to_le_bytes());
            out.extend(&position.0.to_le_bytes()[..6]);
        }
        encode_hashes(&self.hashes, &mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "log group prefix");
        let (commits, hashes) = (reader.u32()?, reader.u32()?);
        let commits = (0..commits).map(|_| decode_commit(&mut reader)).collect::<Result<_, _>>()?;
        let hashes = decode_hashes(hashes, &mut reader)?;
        reader.finish()?;
        Ok(Self { commits, hashes })
    }
}

impl BaseGroupPrefix {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + 8 * self.hashes.len());
        out.extend(self.shard.0.to_le_bytes());
        out.extend([0; 2]);
        out.extend((self.hashes.len() as u32).to_le_bytes());
        encode_hashes(&self.hashes, &mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "base group prefix");
        let shard = ShardId(reader.u16()?);
        reader.u16()?;
        let count = reader.u32()?;
        let hashes = decode_hashes(count, &mut reader)?;
        reader.finish()?;
        Ok(Self { shard, hashes })
    }
}

fn decode_commit(reader: &mut ByteReader<'_>) -> Result<(ShardId, Position), DecodeError> {
    let shard = ShardId(reader.u16()?);
    let mut position = [0; 8];
    position[..6].copy_from_slice(reader.take(6)?);
    Ok((shard, Position(u64::from_le_bytes(position))))
}

fn encode_hashes(hashes: &[u64], out: &mut Vec<u8>) {
    for hash in hashes {
        out.extend(hash.to_le_bytes());
    }
}

fn decode_hashes(count: u32, reader: &mut ByteReader<'_>) -> Result<Vec<u64>, DecodeError> {
    (0..count).map(|_| reader.u64()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_prefixes_survive_a_round_trip_and_truncated_ones_are_rejected() {
        let log = LogGroupPrefix {
            commits: vec![(ShardId(3), Position(1 << 40))],
            hashes: vec![u64::MAX, 0, 7],
        };
        let bytes = log.encode();
        assert_eq!(LogGroupPrefix::decode(&bytes).unwrap(), log);
        let base = BaseGroupPrefix { shard: ShardId(9), hashes: vec![1, 2] };
        assert_eq!(BaseGroupPrefix::decode(&base.encode()).unwrap(), base);
        for length in 0..bytes.len() {
            assert!(LogGroupPrefix::decode(&bytes[..length]).is_err());
        }
    }
}
