//! Which shard holds a key. The sharding is fixed when the cluster is initialized and equal in all
//! regions.

use crate::{
    id::{ProjectId, ShardId},
    key::{EntityKey, hash_with_prefix},
    limits::REFERENCE_SHARDS,
};
use serde::{Deserialize, Serialize};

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
