//! Finds the regions whose writes a response may lack. Pure.
//!
//! A response reports its staleness relative to each region that may write to the views that it
//! reads. These are the regions that hold one of the views and may still have writes to replicate.
//! Evacuated and lost regions have no such writes. They are excluded, and the response lists them.

use crate::lookup::fetch::FetchVersion;
use gateway::lookup::fetch::FetchRequest;
use proto::id::RegionId;
use raft::registry::{Catalog, region::Region};

/// The regions that count for the staleness of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginRegions {
    /// The name of the region that answers; `None` if it holds none of the views.
    pub own_region: Option<String>,
    /// The other regions, ordered by id.
    pub other_regions: Vec<(RegionId, String)>,
    /// The regions that hold a view but have no more writes to replicate.
    pub excluded_regions: Vec<String>,
}

impl OriginRegions {
    /// Finds the origin regions of a lookup. A view that was removed from the catalog may have been
    /// held by any region.
    #[must_use]
    pub fn for_fetch(
        fetch: &FetchRequest,
        catalog: &Catalog,
        own_region_id: RegionId,
        own_region_name: String,
    ) -> Self {
        let regions = catalog.registry().regions.values();
        let holds_any_view = |region: RegionId| {
            let layouts = fetch.groups.iter().flat_map(|group| &group.views);
            let mut views = layouts.map(|layout| catalog.view(layout.view()));
            views.any(|view| view.is_none_or(|view| view.regions.contains(&region)))
        };
        let others = regions.filter(|region| {
            region.id != own_region_id && region.state.holds_data() && holds_any_view(region.id)
        });
        let (others, excluded): (Vec<_>, Vec<_>) =
            others.partition(|region| region.state.can_have_unreplicated_writes());
        let name_of = |region: &Region| region.settings.name.to_string();
        Self {
            own_region: holds_any_view(own_region_id).then_some(own_region_name),
            other_regions: others
                .into_iter()
                .map(|region| (region.id, name_of(region)))
                .collect(),
            excluded_regions: excluded.into_iter().map(|region| name_of(region)).collect(),
        }
    }

    /// The names of the regions that count for the staleness, this region first.
    pub fn region_names(&self) -> impl Iterator<Item = &String> {
        let others = self.other_regions.iter().map(|(_, name)| name);
        self.own_region.iter().chain(others)
    }

    /// The name of a region, or of this region for `None`. Returns `None` if the region does not
    /// count for the staleness.
    #[must_use]
    pub fn region_name(&self, region: Option<RegionId>) -> Option<&String> {
        let Some(region) = region else {
            return self.own_region.as_ref();
        };
        let mut others = self.other_regions.iter();
        others
            .find(|(other, _)| *other == region)
            .map(|(_, name)| name)
    }

    /// The version of the fetch between nodes whose response has the staleness relative to all of
    /// these regions.
    #[must_use]
    pub fn fetch_version(&self) -> FetchVersion {
        match self.other_regions.is_empty() {
            true => FetchVersion::OwnRegionStaleness,
            false => FetchVersion::AllRegionsStaleness,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use bytes::Bytes;
    use gateway::{
        environment::Deadline,
        lookup::{
            fetch::{EntityRead, KeyBatch},
            layout::RowLayout,
        },
    };
    use proto::{
        id::{ClusterId, EntityId, FeatureId, ProjectId, Revision, ViewId},
        schema::{Column, RowSchema},
        shard::{ShardHashAlgorithm, Sharding},
    };
    use raft::registry::{Registry, RegistryCommand, RegistryRequest, parse_yaml, region};
    use region::RegionState::{self, Draining, Evacuated, Lost, Removed};
    use std::sync::Arc;

    const DEFINITIONS: &str = "
project: shop
entities:
  - { name: customer, keys: [{ name: id, type: int64 }] }
views:
  - { name: all, entity: customer, features: [{ name: a, type: int64 }] }
  - { name: eu_us, entity: customer, regions: [eu, us], features: [{ name: a, type: int64 }] }
  - { name: eu_only, entity: customer, regions: [eu], features: [{ name: a, type: int64 }] }
  - { name: eu_fetch, entity: customer, regions: [eu], remote_reads: fetch, features: [{ name: a, type: int64 }] }
";

    fn founding(regions: &[&str]) -> RegistryRequest {
        let region = |name: &&str| region::RegionConfig {
            name: name.parse().unwrap(),
            copies: 1,
            min_in_sync: 1,
            durability: region::Durability::Fsync,
            kafka: None,
            objects: None,
        };
        let sharding = Sharding {
            shards: 4,
            seed: 1,
            algorithm: ShardHashAlgorithm::Xxh3Multiply,
        };
        RegistryRequest::CreateCluster {
            settings: region::ClusterSettings {
                id: ClusterId(1),
                name: "test".into(),
                sharding,
                transport: region::LinkTransport::Direct,
                max_offset_millis: 500,
                max_future_millis: 300_000,
            },
            regions: regions.iter().map(region).collect(),
            security: None,
        }
    }

    /// A cluster with these regions; `transitions` lists the states that some of them went through
    /// after becoming active.
    pub fn catalog(regions: &[&str], transitions: &[(u16, &[RegionState])]) -> Catalog {
        let definitions = match regions.len() {
            3 => DEFINITIONS.to_owned(),
            _ => DEFINITIONS.replace(", regions: [eu, us]", ""),
        };
        let apply = RegistryRequest::Apply {
            definitions: parse_yaml("test.yaml", &definitions).unwrap(),
            prune: false,
            expect_revision: None,
            breaking_changes: Default::default(),
        };
        let mut requests = vec![founding(regions), apply];
        for (region, states) in transitions {
            // In a cluster with several regions, each starts in the state `Joining`.
            let mut from = RegionState::Joining;
            for to in [&[RegionState::Active], *states].concat() {
                let region = RegionId(*region);
                requests.push(RegistryRequest::SetRegionState {
                    region,
                    expected_state: from,
                    new_state: to,
                });
                from = to;
            }
        }
        let mut registry = Registry::default();
        for request in requests {
            let outcome = registry.apply(RegistryCommand {
                idempotency_key: None,
                author: "test".into(),
                at_millis: 1,
                request,
            });
            let text = format!("{outcome:?}");
            assert!(text.starts_with("Done"), "{text}");
        }
        Catalog::from_registry(&registry, &Catalog::default())
    }

    pub fn fetch(views: &[ViewId]) -> FetchRequest {
        let layout = |view: &ViewId| {
            let columns = vec![Column::new("int64".parse().unwrap())];
            let schema = RowSchema::new(*view, proto::id::SchemaVersion(1), columns);
            Arc::new(RowLayout::new(Arc::new(schema), [FeatureId(0)]))
        };
        let group = EntityRead {
            entity: EntityId(1),
            keys: KeyBatch::default(),
            hashes: Vec::new(),
            shard_indexes: Vec::new(),
            views: views.iter().map(layout).collect(),
        };
        FetchRequest {
            project: ProjectId(1),
            revision: Revision(1),
            shards: Vec::new(),
            groups: vec![group],
            token: Bytes::new(),
            max_staleness: None,
            deadline: Deadline(0),
            trace: None,
        }
    }

    #[track_caller]
    fn check(catalog: &Catalog, views: &[&str], expected: &[(u16, &str)]) {
        let id = |name: &&str| {
            let mut views = catalog.views();
            let found = views.find(|view| view.view.name.as_str() == *name);
            found.map_or(ViewId(900), |found| found.view.id)
        };
        let views: Vec<ViewId> = views.iter().map(id).collect();
        let origins = OriginRegions::for_fetch(&fetch(&views), catalog, RegionId(1), "eu".into());
        let expected = expected.iter();
        let expected: Vec<(RegionId, String)> = expected
            .map(|(id, name)| (RegionId(*id), (*name).to_owned()))
            .collect();
        assert_eq!(
            (origins.own_region, origins.other_regions),
            (Some("eu".into()), expected)
        );
    }

    #[test]
    fn regions_that_hold_one_of_the_views_count() {
        let catalog = catalog(&["eu", "us", "ap"], &[]);
        let (us, ap) = ((2, "us"), (3, "ap"));
        check(&catalog, &["all"], &[us, ap]);
        check(&catalog, &["eu_us"], &[us]);
        check(&catalog, &["eu_only"], &[]);
        check(&catalog, &["eu_only", "eu_us", "all"], &[us, ap]);
        check(&catalog, &["eu_only", "a removed view"], &[us, ap]);
    }

    #[test]
    fn regions_without_unreplicated_writes_do_not_count() {
        let regions = ["eu", "us", "ap"];
        let transitions: &[(u16, &[RegionState])] = &[(2, &[Draining]), (3, &[Lost])];
        check(&catalog(&regions, transitions), &["all"], &[(2, "us")]);
        let transitions: &[(u16, &[RegionState])] =
            &[(2, &[Draining, Evacuated]), (3, &[Lost, Removed])];
        check(&catalog(&regions, transitions), &["all"], &[]);
    }

    #[test]
    fn regions_without_the_view_do_not_count_and_lost_regions_are_excluded() {
        let transitions: &[(u16, &[RegionState])] = &[(3, &[Lost])];
        let catalog = catalog(&["eu", "us", "ap"], transitions);
        let view = |name: &str| {
            let mut views = catalog.views();
            views
                .find(|view| view.view.name.as_str() == name)
                .unwrap()
                .view
                .id
        };
        let origins_of = |name: &str| {
            OriginRegions::for_fetch(&fetch(&[view(name)]), &catalog, RegionId(2), "us".into())
        };
        let regions = origins_of("eu_only");
        assert_eq!(
            (regions.own_region, regions.excluded_regions),
            (None, Vec::new())
        );
        assert_eq!(regions.other_regions, [(RegionId(1), "eu".to_owned())]);
        let all = origins_of("all");
        assert_eq!(
            (all.own_region.as_deref(), &*all.excluded_regions),
            (Some("us"), &["ap".to_owned()][..])
        );
    }

    #[test]
    fn single_region_needs_only_its_own_staleness() {
        let catalog = catalog(&["eu"], &[]);
        check(&catalog, &["all", "eu_only"], &[]);
        let origins = OriginRegions::for_fetch(&fetch(&[]), &catalog, RegionId(1), "eu".into());
        assert_eq!(origins.fetch_version(), FetchVersion::OwnRegionStaleness);
    }
}
