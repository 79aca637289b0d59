//! Compares estimates with results that are computed by hand.

use super::*;

const GIB: f64 = (1_u64 << 30) as f64;

fn load() -> SizingInput {
    SizingInput {
        rows: 500e6,
        item_rows: 0.0,
        row_bytes: 200,
        key_bytes: 16,
        hot_fraction: 0.2,
        copies: 2.0,
        regions: 3.0,
        zones: 1.0,
        writes_per_second: 50e3,
        lookups_per_second: 20e3,
        rows_per_lookup: 200.0,
        lookup_kind: LookupKind::Stored,
        event_keys: 0.0,
        event_key_bytes: 1_200,
        events_per_second: 0.0,
        event_bytes: 76,
        views_per_event: 4.0,
        max_late: None,
        cpu_utilization: 0.5,
    }
}

fn amount(needs: &[ResourceRequirement], name: &str) -> f64 {
    let requirement = needs.iter().find(|need| need.name == name);
    requirement.unwrap().amount.number()
}

#[track_caller]
fn check_about(found: f64, expected: f64) {
    let deviation = (found / expected - 1.0).abs();
    assert!(deviation < 0.01, "{found} is not about {expected}");
}

#[test]
fn memory_disk_and_cores_are_computed_from_rows_and_rates() {
    let needs = estimate_requirements(&load(), &MachineSpec::default()).unwrap();
    let requirement = |name| amount(&needs, name);
    // A billion replicas of rows: 18 bytes of index each, and rows of 48 + 16 + 200 bytes, padded
    // to 272. On disk, the header is 20 bytes shorter, and the hint adds 17.
    check_about(requirement("index_memory"), 1e9 * 18.0 / 0.7);
    check_about(requirement("row_cache"), 1e9 * 272.0 * 0.2);
    check_about(requirement("rows_disk"), 1e9 * 261.0 / 0.8);
    check_about(requirement("log_disk"), 50e3 * 2.0 * 352.0 * 600.0);
    // 214 µs per lookup, 2.86 times that if rows are on other nodes, and cores that are 50 % busy.
    check_about(requirement("lookup_cores"), 20e3 * 214e-6 * 2.86 / 0.5);
    check_about(requirement("write_cores"), 50e3 * 2.0 * 27e-6 / 0.5);
    check_about(requirement("region_network"), 50e3 / 3.0 * 2.0 * 352.0);
    assert!(needs.iter().all(|need| need.name != "nodes"));
}

#[test]
fn ranker_needs_more_cores_but_fetches_only_the_rows_of_its_user() {
    let estimate = |rows_per_lookup, name| {
        let ranker = SizingInput { lookup_kind: LookupKind::Ranker, rows_per_lookup, ..load() };
        amount(&estimate_requirements(&ranker, &MachineSpec::default()).unwrap(), name)
    };
    check_about(estimate(250.0, "lookup_cores"), 20e3 * ranker_seconds(500.0) / 2.0 / 0.5);
    // A lookup of one row costs 37 µs on one node, and 2.86 times that in a cluster.
    check_about(estimate(1.0, "lookup_cores"), 20e3 * 37.4e-6 * 2.86 / 0.5);
    check_about(estimate(250.0, "node_network"), 50e3 * 352.0 + 20e3 * 1_080.0);
}

#[test]
fn every_node_needs_room_for_all_items() {
    let machine = MachineSpec { memory_bytes: Some(16.0 * GIB), ..MachineSpec::default() };
    let estimate =
        |item_rows| estimate_requirements(&SizingInput { item_rows, ..load() }, &machine);
    let [without, with] = [0.0, 10e6].map(|item_rows| estimate(item_rows).unwrap());
    let added = |name| amount(&with, name) - amount(&without, name);
    check_about(added("node_memory"), 10e6 * (18.0 / 0.7 + 272.0));
    check_about(added("node_disk"), 10e6 * 261.0 / 0.8);
    assert!(estimate(100e6).unwrap_err().to_string().contains("GiB of memory"));
}

#[test]
fn event_counts_once_for_its_stream_and_once_for_each_view() {
    let with_events = SizingInput { event_keys: 50e6, events_per_second: 90e3, ..load() };
    let [rows, both] = [load(), with_events]
        .map(|workload| estimate_requirements(&workload, &MachineSpec::default()).unwrap());
    let added = |name| amount(&both, name) - amount(&rows, name);
    // 100 million replicas of keys, each with two rows that have 64 bytes besides their values.
    // A build doubles them. The stream takes 100 bytes for an event, which is 9 MB per second.
    check_about(added("index_memory"), 4e8 * 18.0 / 0.7);
    check_about(added("rows_disk"), (2e8 * 1_328.0 + 9e6 * 2.0 * 300.0) / 0.8);
    check_about(added("log_disk"), 90e3 * 2.0 * (100.0 + 4.0 * 816.0) * 600.0);
    check_about(added("node_network"), 90e3 * (100.0 + 4.0 * 816.0) + 30e3 * 4.0 * 100.0);
    check_about(added("region_network"), 60e3 * (100.0 + 4.0 * 306.0));
    check_about(added("write_cores"), 90e3 * 2.0 * (APPEND_SECONDS + 4.0 * EVENT_SECONDS) / 0.5);
    assert!(rows.iter().all(|need| !need.source.contains("event")));
}

#[test]
fn every_replica_keeps_each_id_for_an_eighth_longer_than_max_late() {
    let [without, with] = [None, Some(Duration::from_hours(24))].map(|max_late| {
        let workload = SizingInput { events_per_second: 1e3, max_late, ..load() };
        estimate_requirements(&workload, &MachineSpec::default()).unwrap()
    });
    let added = |name| amount(&with, name) - amount(&without, name);
    let ids = 1e3 * 27.0 * 3_600.0 * 2.0;
    check_about(added("index_memory"), ids * 18.0 / 0.7);
    check_about(added("rows_disk"), ids * 110.0 / 0.8);
    check_about(added("log_disk"), 1e3 * 2.0 * 110.0 * 600.0);
    check_about(added("region_network"), 1e3 / 3.0 * 2.0 * 110.0);
}

#[test]
fn node_count_follows_the_scarcest_resource_plus_one_spare() {
    let machine = MachineSpec {
        memory_bytes: Some(64.0 * GIB),
        disk_bytes: Some(1_000.0 * GIB),
        cores: Some(12.0),
    };
    let needs = estimate_requirements(&load(), &machine).unwrap();
    let nodes = needs.iter().find(|need| need.name == "nodes").unwrap();
    assert_eq!(nodes.amount, Amount::Nodes(4.0), "{}", nodes.source);
    assert_eq!(amount(&needs, "all_nodes"), 12.0);
}

#[test]
fn each_zone_has_room_for_a_whole_copy() {
    let machine = MachineSpec { disk_bytes: Some(500.0 * GIB), ..MachineSpec::default() };
    let count_nodes = |rows, zones| {
        let load = SizingInput {
            rows,
            zones,
            row_bytes: 400,
            copies: 3.0,
            writes_per_second: 0.0,
            ..load()
        };
        amount(&estimate_requirements(&load, &machine).unwrap(), "nodes")
    };
    // A copy takes 590 GiB, which is too much for a zone with one node.
    assert_eq!([count_nodes(1_100e6, 1.0), count_nodes(1_100e6, 3.0)], [5.0, 6.0]);
    assert_eq!(count_nodes(1e6, 3.0), 3.0);
}

#[test]
fn small_cluster_has_one_node_per_replica_plus_one_spare() {
    let small = SizingInput {
        rows: 1e3,
        writes_per_second: 0.0,
        lookups_per_second: 1.0,
        regions: 1.0,
        ..load()
    };
    let machine = MachineSpec { cores: Some(4.0), ..MachineSpec::default() };
    let needs = estimate_requirements(&small, &machine).unwrap();
    assert_eq!(amount(&needs, "nodes"), 3.0);
    assert_eq!(amount(&needs, "region_network"), 0.0);
}

#[test]
fn machine_without_capacity_for_rows_is_refused() {
    let machine = MachineSpec { memory_bytes: Some(GIB), ..MachineSpec::default() };
    let reason = estimate_requirements(&load(), &machine).unwrap_err().to_string();
    assert_eq!(
        reason,
        "each node needs 1.1 GiB of memory besides its share of --rows, for its buffers and for all \
         of --item-rows; choose larger nodes, or shard the items and count them in --rows"
    );
}
