//! Builds catalogs for the tests of other crates.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use super::{Catalog, Registry, RegistryCommand, RegistryRequest, parse_yaml, region};
use proto::{format::ClusterFormat, id::RegionId};

/// Creates a catalog with four shards and the definitions of a YAML file.
pub fn catalog_with(regions: &[&str], definitions: &str) -> Catalog {
    catalog_in_format(ClusterFormat::EVENT_STREAMS, regions, definitions)
}

/// Like [`catalog_with`], for definitions that need a newer format.
pub fn catalog_in_format(format: ClusterFormat, regions: &[&str], definitions: &str) -> Catalog {
    let mut registry = Registry::default();
    let region = |name: &&str| region::RegionConfig {
        name: name.parse().unwrap(),
        copies: 1,
        min_in_sync: 1,
        durability: region::Durability::Fsync,
        kafka: None,
        objects: None,
    };
    let record = region::ClusterSettings {
        id: proto::id::ClusterId(1),
        name: "test".into(),
        sharding: proto::shard::Sharding {
            shards: 4,
            seed: 1,
            algorithm: proto::shard::ShardHashAlgorithm::Xxh3Multiply,
        },
        transport: region::LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    let definitions = parse_yaml("test.yaml", definitions).unwrap();
    // A cluster's only region is active from the start.
    let activate = (1..=regions.len() as u16).map(|region| RegistryRequest::SetRegionState {
        region: RegionId(region),
        expected_state: region::RegionState::Joining,
        new_state: region::RegionState::Active,
    });
    let requests = [
        RegistryRequest::CreateCluster {
            settings: record,
            regions: regions.iter().map(region).collect(),
            security: None,
            format,
        },
        RegistryRequest::Apply {
            definitions,
            prune: false,
            expect_revision: None,
            breaking_changes: Default::default(),
            keeps_removed_rows: true,
        },
    ];
    for request in requests.into_iter().chain(activate) {
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author: "test".into(),
            at_millis: 1,
            request,
        });
    }
    Catalog::from_registry(&registry, &Catalog::default())
}
