//! The prefix that the store writes before the payload of a write group. The checksum of the
//! group's header covers it.
//!
//! ```text
//! log:  commits 4 | commits: shard 2, position 6
//! base: shard 2
//! ```

use proto::{
    codec::{ByteReader, DecodeError},
    id::{Position, ShardId},
};

/// The prefix of a group in a log segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LogGroupPrefix {
    /// The commit points of the shards that committed since the previous group.
    pub(crate) commits: Vec<(ShardId, Position)>,
}

/// The prefix of a group in a base segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BaseGroupPrefix {
    /// The shard of the rows.
    pub(crate) shard: ShardId,
}

impl LogGroupPrefix {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(4 + 8 * self.commits.len());
        out.extend((self.commits.len() as u32).to_le_bytes());
        for (shard, position) in &self.commits {
            out.extend(shard.0.to_le_bytes());
            out.extend(&position.0.to_le_bytes()[..6]);
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "log group prefix");
        let commits = reader.u32()?;
        let commits = (0..commits).map(|_| decode_commit(&mut reader)).collect::<Result<_, _>>()?;
        reader.finish()?;
        Ok(Self { commits })
    }
}

impl BaseGroupPrefix {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.shard.0.to_le_bytes().to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "base group prefix");
        let shard = ShardId(reader.u16()?);
        reader.finish()?;
        Ok(Self { shard })
    }
}

fn decode_commit(reader: &mut ByteReader<'_>) -> Result<(ShardId, Position), DecodeError> {
    let shard = ShardId(reader.u16()?);
    let mut position = [0; 8];
    position[..6].copy_from_slice(reader.take(6)?);
    Ok((shard, Position(u64::from_le_bytes(position))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_prefixes_survive_a_round_trip_and_truncated_ones_are_rejected() {
        let log = LogGroupPrefix { commits: vec![(ShardId(3), Position(1 << 40))] };
        let bytes = log.encode();
        assert_eq!(LogGroupPrefix::decode(&bytes).unwrap(), log);
        let base = BaseGroupPrefix { shard: ShardId(9) };
        assert_eq!(BaseGroupPrefix::decode(&base.encode()).unwrap(), base);
        for length in 0..bytes.len() {
            assert!(LogGroupPrefix::decode(&bytes[..length]).is_err());
        }
    }
}
