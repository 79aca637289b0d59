//! Which shard holds a key. The sharding is fixed when the cluster is initialized and equal in all
//! regions.

use crate::{
    id::{ProjectId, ShardId},
    key::{EntityKey, hash_with_prefix},
    limits::REFERENCE_SHARDS,
};
use serde::{Deserialize, Serialize};

/// The low bits of a [`Sharding::copy_hash`] are zero, which tells it from the hash of a key.
pub(crate) const COPY_HASH_ZERO_BITS: u32 = 48;

/// The hash algorithm of a [`Sharding`]; its name is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardHashAlgorithm {
    /// xxh3-64 with the seed; the shard is the high half of the hash multiplied by the number of
    /// shards.
    Xxh3Multiply,
}

/// How keys spread over shards. It is part of the cluster's founding record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharding {
    /// The number of shards, without the reference shards.
    pub shards: u16,
    /// The seed of the hash.
    pub seed: u64,
    /// The hash algorithm.
    pub algorithm: ShardHashAlgorithm,
}

/// How the rows of an entity are distributed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntityDistribution {
    /// Spread over the shards; each shard has the region's number of replicas.
    #[default]
    Sharded,
    /// In the reference shards; every node holds a replica of each.
    EveryNode,
}

impl Sharding {
    /// The shard of an entity's `shard_by` values. The hash leaves out the entity's name on
    /// purpose: entities sharded by the same key share a shard, so a lookup for one user needs only
    /// one node.
    pub fn shard_of(
        &self,
        project: ProjectId,
        shard_by: &EntityKey,
        distribution: EntityDistribution,
    ) -> ShardId {
        self.shard_of_hash(self.hash(project, shard_by), distribution)
    }

    /// The hash that chooses a key's shard. It does not depend on the number of shards.
    pub fn hash(&self, project: ProjectId, shard_by: &EntityKey) -> u64 {
        hash_with_prefix(self.seed, project.0.to_le_bytes(), shard_by.as_bytes())
    }

    pub fn shard_of_hash(&self, hash: u64, distribution: EntityDistribution) -> ShardId {
        let scale_hash = |shards: u16| ((u128::from(hash) * u128::from(shards)) >> 64) as u16;
        match distribution {
            EntityDistribution::Sharded => ShardId(scale_hash(self.shards)),
            EntityDistribution::EveryNode => ShardId(self.shards + scale_hash(REFERENCE_SHARDS)),
        }
    }

    /// The shards that store the entities with a distribution.
    pub fn shards_of(
        &self,
        distribution: EntityDistribution,
    ) -> impl Iterator<Item = ShardId> + use<> {
        let ids = match distribution {
            EntityDistribution::Sharded => 0..self.shards,
            EntityDistribution::EveryNode => self.shards..self.shards + REFERENCE_SHARDS,
        };
        ids.map(ShardId)
    }

    /// A hash that chooses this shard, for an entry of an erasure list that each shard needs.
    pub fn copy_hash(&self, shard: ShardId) -> u64 {
        let (index, count) = if self.is_reference(shard) {
            (shard.0 - self.shards, REFERENCE_SHARDS)
        } else {
            (shard.0, self.shards)
        };
        let high_bits = u64::from(index) << (u64::BITS - COPY_HASH_ZERO_BITS);
        high_bits.div_ceil(count.into()) << COPY_HASH_ZERO_BITS
    }

    /// The ids of all shards, the reference shards last.
    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards + REFERENCE_SHARDS).map(ShardId)
    }

    /// Whether every node holds this shard.
    pub const fn is_reference(&self, shard: ShardId) -> bool {
        shard.0 >= self.shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARDING: Sharding =
        Sharding { shards: 64, seed: 7, algorithm: ShardHashAlgorithm::Xxh3Multiply };

    fn customer(number: i64) -> EntityKey {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        key
    }

    #[test]
    fn keys_spread_evenly_over_shards() {
        let mut counts = [0_u32; 64];
        for number in 0..64_000 {
            let shard =
                SHARDING.shard_of(ProjectId(1), &customer(number), EntityDistribution::Sharded);
            counts[usize::from(shard.0)] += 1;
        }
        assert!(counts.iter().all(|count| (850..1_150).contains(count)), "{counts:?}");
    }

    #[test]
    fn copy_hash_chooses_its_shard() {
        for shards in [1, 3, 64, 1_000, 60_001] {
            let sharding = Sharding { shards, ..SHARDING };
            for distribution in [EntityDistribution::Sharded, EntityDistribution::EveryNode] {
                for shard in sharding.shards_of(distribution) {
                    assert_eq!(
                        sharding.shard_of_hash(sharding.copy_hash(shard), distribution),
                        shard
                    );
                }
            }
        }
    }

    #[test]
    fn shard_of_a_key_is_stable() {
        let shards = [1, 2, 17_850]
            .map(|n| SHARDING.shard_of(ProjectId(1), &customer(n), EntityDistribution::Sharded).0);
        assert_eq!(shards, [56, 38, 38]);
        let reference =
            SHARDING.shard_of(ProjectId(1), &customer(1), EntityDistribution::EveryNode);
        assert!(SHARDING.is_reference(reference) && reference.0 < 64 + REFERENCE_SHARDS);
        assert_eq!(SHARDING.shard_ids().count(), 68);
    }
}
