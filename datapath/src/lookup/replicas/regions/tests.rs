//! Tests which regions count for the staleness of a response, and which may answer.

use super::*;
use crate::deadline::Deadline;
use bytes::Bytes;
use proto::{
    id::{ClusterId, EntityId, FeatureId, ProjectId, Revision, RowSetId},
    key::{EntityKey, KeyHash},
    schema::{Column, RowSchema},
    shard::{ShardHashAlgorithm, Sharding},
};
use registry::{
    RegistryCommand, RegistryRequest, parse_yaml,
    region::{
        self,
        RegionState::{Draining, Evacuated, Lost, Removed},
    },
};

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
    let sharding = Sharding { shards: 4, seed: 1, algorithm: ShardHashAlgorithm::Xxh3Multiply };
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
        format: Default::default(),
    }
}

/// A cluster with these regions; `transitions` lists the states that some of them went through
/// after becoming active.
fn catalog(regions: &[&str], transitions: &[(u16, &[RegionState])]) -> Catalog {
    let definitions = match regions.len() {
        3 => DEFINITIONS.to_owned(),
        _ => DEFINITIONS.replace(", regions: [eu, us]", ""),
    };
    let apply = RegistryRequest::Apply {
        definitions: parse_yaml("test.yaml", &definitions).unwrap(),
        prune: false,
        expect_revision: None,
        breaking_changes: Default::default(),
        keeps_removed_rows: true,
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

fn fetch(views: &[RowSetId]) -> FetchRequest {
    let layout = |view: &RowSetId| {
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
        memory: crate::admission::LookupMemory::default(),
        trace: None,
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    }
}

#[track_caller]
fn check(catalog: &Catalog, views: &[&str], expected: &[(u16, &str)]) {
    let id = |name: &&str| {
        let mut views = catalog.views();
        let found = views.find(|view| view.definition.name.as_str() == *name);
        found.map_or(RowSetId(900), |found| found.row_set)
    };
    let views: Vec<RowSetId> = views.iter().map(id).collect();
    let origins = OriginRegions::for_fetch(&fetch(&views), catalog, RegionId(1), "eu".into());
    let expected: Vec<(RegionId, String)> =
        expected.iter().map(|(id, name)| (RegionId(*id), (*name).to_owned())).collect();
    assert_eq!((origins.own_region, origins.other_regions), (Some("eu".into()), expected));
}

#[test]
fn regions_that_hold_one_of_the_views_count() {
    let catalog = catalog(&["eu", "us", "ap"], &[]);
    let us = (2, "us");
    let ap = (3, "ap");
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
        views.find(|view| view.definition.name.as_str() == name).unwrap().row_set
    };
    let origins_of = |name: &str| {
        OriginRegions::for_fetch(&fetch(&[view(name)]), &catalog, RegionId(2), "us".into())
    };
    let regions = origins_of("eu_only");
    assert_eq!((regions.own_region, regions.excluded_regions), (None, Vec::new()));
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
}

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const ALL_ACTIVE: &[(u16, &[RegionState])] = &[(1, &[]), (2, &[]), (3, &[])];

/// A lookup with one group for each view; each group has one key, in shard 10, 11 and so on.
fn fetch_with_keys(catalog: &Catalog, views: &[&str]) -> Arc<FetchRequest> {
    let mut request = fetch(&[]);
    request.groups.clear();
    for (index, name) in (0..).zip(views) {
        let found = catalog.views().find(|view| view.definition.name.as_str() == *name);
        let mut group = fetch(&[found.unwrap().row_set]).groups.remove(0);
        group.keys.push(&EntityKey::new());
        group.hashes.push(KeyHash(0));
        group.shard_indexes.push(index);
        request.groups.push(group);
        request.shards.push(ShardId(10 + index));
    }
    Arc::new(request)
}

/// For each part: whether this region may answer, which other regions may, and its shards.
fn split(catalog: &Catalog, views: &[&str], own: u16) -> Vec<(bool, Vec<u16>, Vec<u16>)> {
    let parts =
        split_by_residency(&fetch_with_keys(catalog, views), catalog, RegionId(own)).unwrap();
    let summaries = parts.iter().map(|(fetch, regions)| {
        let others = regions.other_regions.iter().map(|region| region.0);
        let shards = fetch.shards.iter().map(|shard| shard.0);
        (regions.includes_own_region, others.collect(), shards.collect())
    });
    summaries.collect()
}

#[test]
fn local_views_are_read_locally_and_others_in_regions_that_hold_them() {
    let catalog = catalog(&REGIONS, ALL_ACTIVE);
    assert_eq!(split(&catalog, &["all"], 2), [(true, vec![1, 3], vec![10])]);
    assert_eq!(split(&catalog, &["eu_us"], 2), [(true, vec![1], vec![10])]);
    assert_eq!(split(&catalog, &["eu_fetch"], 2), [(false, vec![1], vec![10])]);
    assert_eq!(split(&catalog, &["eu_fetch"], 1), [(true, vec![], vec![10])]);
}

#[test]
fn lookup_of_several_residencies_is_split_into_parts_that_match_the_full_lookup() {
    let catalog = catalog(&REGIONS, ALL_ACTIVE);
    let full_fetch = fetch_with_keys(&catalog, &["all", "eu_fetch", "all"]);
    let parts = split_by_residency(&full_fetch, &catalog, RegionId(2)).unwrap();
    let keys = |fetch: &FetchRequest| -> Vec<usize> {
        fetch.groups.iter().map(|group| group.keys.len()).collect()
    };
    let summaries: Vec<_> =
        parts.iter().map(|(fetch, _)| (keys(fetch), fetch.shards.clone())).collect();
    let shard_ids = |shards: &[u16]| shards.iter().copied().map(ShardId).collect::<Vec<_>>();
    assert_eq!(
        summaries,
        [(vec![0, 1, 0], shard_ids(&[11])), (vec![1, 0, 1], shard_ids(&[10, 12]))]
    );
    assert_eq!(parts[1].0.groups[2].shard_indexes, [1]);
}

#[test]
fn view_without_remote_reads_is_refused_with_the_regions_that_hold_it() {
    let catalog = catalog(&REGIONS, ALL_ACTIVE);
    let result =
        split_by_residency(&fetch_with_keys(&catalog, &["all", "eu_only"]), &catalog, RegionId(3));
    let error = result.unwrap_err();
    assert_eq!((error.reason, &*error.field), (ErrorReason::NotHeldHere, "eu_only@1"));
    assert!(error.message.contains("held only by eu"), "{error}");
    assert!(!own_region_has_all_rows(
        &fetch_with_keys(&catalog, &["eu_only"]),
        &catalog,
        RegionId(3)
    ));
    assert!(own_region_has_all_rows(
        &fetch_with_keys(&catalog, &["eu_only"]),
        &catalog,
        RegionId(1)
    ));
}

#[test]
fn regions_without_all_rows_are_not_eligible() {
    let transitions: &[(u16, &[RegionState])] = &[(1, &[Draining]), (2, &[]), (3, &[Lost])];
    let catalog = catalog(&REGIONS, transitions);
    assert_eq!(split(&catalog, &["all"], 2), [(true, vec![1], vec![10])]);
    let transitions: &[(u16, &[RegionState])] = &[(1, &[Draining, Evacuated]), (2, &[])];
    let catalog = self::catalog(&REGIONS, transitions);
    // Region 3 is still joining.
    assert_eq!(split(&catalog, &["all"], 2), [(true, vec![], vec![10])]);
    assert_eq!(split(&catalog, &["all"], 3), [(false, vec![2], vec![10])]);
    assert!(!own_region_has_all_rows(&fetch_with_keys(&catalog, &["all"]), &catalog, RegionId(3)));
}

#[test]
fn regions_of_a_new_cluster_answer_for_themselves() {
    let catalog = catalog(&REGIONS, &[]);
    assert_eq!(split(&catalog, &["all"], 2), [(true, vec![], vec![10])]);
}

#[test]
fn lost_region_does_not_answer_for_a_replaced_view() {
    let catalog = catalog(&REGIONS, &[(1, &[]), (2, &[]), (3, &[Lost])]);
    let replacement_ages = vec![(RowSetId(1), std::time::Duration::ZERO)];
    let fetch = Arc::new(FetchRequest {
        replacement_ages,
        ..FetchRequest::clone(&fetch_with_keys(&catalog, &["all"]))
    });
    for (region, expected) in [(RegionId(2), true), (RegionId(3), false)] {
        assert_eq!(own_region_has_all_rows(&fetch, &catalog, region), expected);
        assert_eq!(
            split_by_residency(&fetch, &catalog, region).unwrap()[0].1.includes_own_region,
            expected
        );
    }
}
