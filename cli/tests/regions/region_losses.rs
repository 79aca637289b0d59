//! Definitions that several regions share, and the requests that a region still serves when the
//! others are stopped.

use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use test_harness::{
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
    prometheus::{Scrape, Situation, firing_alerts, has_promtool},
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: state, entity: thing, features: [{ name: a, type: int64 }] }
";
const IDS: i64 = 40;

/// Returns the definitions with one more view.
fn definitions_with_view(name: &str) -> String {
    format!(
        "{DEFINITIONS}  - {{ name: {name}, entity: thing, features: [{{ name: c, type: float64 }}] }}\n"
    )
}

/// Applies definitions through a region's gateway, and retries while the global group has no
/// leader.
#[track_caller]
fn apply(cluster: &MultiRegionCluster, region: usize, definitions: &str) {
    wait_for("the definitions to be applied", || {
        let (status, response) = cluster.apply(region, definitions);
        let has_no_quorum = response["error"]["reason"] == "NO_GLOBAL_QUORUM";
        assert!(status == 200 || has_no_quorum, "{response}");
        (status == 200).then_some(())
    });
}

/// Writes rows whose values depend on `round` through a region's gateway, and reads them there.
#[track_caller]
fn write_and_read(cluster: &MultiRegionCluster, region: usize, round: i64) {
    let value = |id: i64| id * 1_000 + round;
    let rows: Json = (0..IDS).map(|id| json!({ "id": id, "a": value(id) })).collect();
    let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "30s" });
    let (status, write_response) = cluster.post(region, "/v1/write", &body);
    assert_eq!(status, 200, "{write_response}");
    assert_eq!(
        (&write_response["accepted"], &write_response["unknown"]),
        (&json!(IDS), &json!([])),
        "{write_response}"
    );
    assert_eq!(write_response["region"], REGIONS[region]);
    let ids: Vec<i64> = (0..IDS).collect();
    let body = json!({
        "project": "lab", "features": ["state:a"], "rows": { "id": ids }, "token": write_response["token"],
        "deadline": "10s",
    });
    let (status, response) = cluster.post(region, "/v1/lookup", &body);
    assert_eq!(status, 200, "{response}, after {write_response}");
    let expected: Vec<i64> = ids.into_iter().map(value).collect();
    assert_eq!(response["features"][0]["values"], json!(expected), "{response}");
}

/// Returns the number of voters of the global group in each region, as a region's gateway lists
/// them.
fn count_voters(cluster: &MultiRegionCluster, region: usize) -> Vec<usize> {
    let regions = cluster.run_json(region, &["region", "list"]);
    let voters = regions.iter().map(|region| region["voters"].as_array());
    voters.map(|voters| voters.map_or(0, Vec::len)).collect()
}

/// Waits until a region's gateway lists a view that another region defined.
fn wait_for_view(cluster: &MultiRegionCluster, region: usize, name: &str) {
    let arguments = ["registry", "list", "--project", "lab", "--object", "view"];
    wait_for("the definitions to reach the region", || {
        let views = cluster.run_json(region, &arguments);
        let has_name = |view: &Json| {
            view["name"].as_str().is_some_and(|listed_name| listed_name.starts_with(name))
        };
        views.iter().any(has_name).then_some(())
    });
}

fn check_regions_form_one_cluster(cluster: &MultiRegionCluster) {
    // With two, two and one voters, the global group keeps its quorum if a region stops and then
    // one more node.
    for region in 0..REGIONS.len() {
        wait_for("voters in all three regions", || {
            let mut voters = count_voters(cluster, region);
            voters.sort_unstable();
            (voters == [1, 2, 2]).then_some(())
        });
    }
    // Nodes receive the information about other regions with a delay.
    let expected: Vec<Json> =
        (0..REGIONS.len()).map(|region| cluster.grpc_address(region).into()).collect();
    for (region, name) in REGIONS.iter().enumerate() {
        wait_for("all regions to be active and known everywhere", || {
            let region_records = cluster.run_json(region, &["region", "list"]);
            let are_active = region_records.iter().all(|region| {
                region["state"] == "active"
                    && region["shards_with_primary"] == 12
                    && region["nodes"] == 3
            });
            let read_gateway = |listed: &Json| listed["gateways"][0]["grpc_address"].clone();
            let gateways: Vec<Json> = region_records.iter().map(read_gateway).collect();
            (are_active && gateways == expected).then_some(())
        });
        let topology = cluster.get(region, "/v1/topology");
        assert_eq!(topology["region"], *name);
        assert_eq!(topology["gateways"].as_array().unwrap().len(), 3);
        assert_eq!(topology["regions"].as_array().unwrap().len(), 3);
    }
}

/// The alerts that fire if this state of a region lasts for five minutes.
fn firing_alerts_of(scrape: &Scrape) -> BTreeSet<String> {
    firing_alerts(&[Situation { before: scrape, after: scrape, minutes: 5 }])
}

/// Checks the alerts for a region that does not answer, on the nodes of another region.
fn check_alerts_of_lost_region(cluster: &MultiRegionCluster, region: usize) {
    let pages = wait_for("the metrics to show the lost region", || {
        let pages = cluster.metrics_pages(region);
        let text: String = pages.iter().flatten().map(String::as_str).collect();
        let blocked = "atoll_replication_blocked_streams{origin=\"a\",reason=\"disconnected\"}";
        text.contains(blocked).then_some(pages)
    });
    // A link is in this state only for a short time, when the region is back.
    let replaying = "atoll_replication_link_state{origin=\"a\",state=\"replay\"}";
    // A node that restarts now does not know its staleness.
    let staleness = "atoll_replication_staleness_seconds{origin=\"a\"}";
    let scrape = Scrape::new(pages).with(replaying, 1.0);
    let firing = firing_alerts_of(&scrape.with(staleness, f64::NAN));
    for alert in ["AtollReplicationBlocked", "AtollStalenessUnknown", "AtollLinkNotLive"] {
        assert!(firing.contains(alert), "{alert} does not fire, but {firing:?}");
    }
}

/// Returns the warnings of a gateway as one text.
fn read_warnings(cluster: &MultiRegionCluster, region: usize) -> String {
    cluster.get(region, "/v1/status")["warnings"].to_string()
}

fn list_primaries(cluster: &MultiRegionCluster, region: usize) -> BTreeSet<String> {
    let shards = cluster.run_json(region, &["shards"]);
    let read_primary = |shard: &Json| shard["primary"].as_str().unwrap_or_default().to_owned();
    shards.iter().map(read_primary).collect()
}

#[test]
fn regions_share_definitions_and_serve_without_each_other() {
    let mut cluster = MultiRegionCluster::start();
    let a = 0;
    let b = 1;
    let c = 2;
    check_regions_form_one_cluster(&cluster);

    apply(&cluster, b, DEFINITIONS);
    for region in [a, b, c] {
        wait_for_view(&cluster, region, "state");
        write_and_read(&cluster, region, 1);
    }
    let has_promtool = has_promtool();
    if has_promtool {
        wait_for("no alert", || {
            let scrape = Scrape::new(cluster.metrics_pages(b));
            let firing = firing_alerts_of(&scrape);
            println!("firing alerts: {firing:?}");
            firing.is_empty().then_some(())
        });
    }

    cluster.kill_region(a);
    if has_promtool {
        check_alerts_of_lost_region(&cluster, b);
    }
    apply(&cluster, b, &definitions_with_view("second"));
    wait_for_view(&cluster, c, "second");
    for region in [b, c] {
        write_and_read(&cluster, region, 2);
    }

    cluster.kill_region(b);
    let (status, response) = cluster.apply(c, &definitions_with_view("third"));
    assert_eq!(status, 503, "{response}");
    assert_eq!(response["error"]["reason"], "NO_GLOBAL_QUORUM", "{response}");
    write_and_read(&cluster, c, 3);
    let output = wait_for("the gateway to warn about the lost quorum", || {
        let output = read_warnings(&cluster, c);
        output.contains("definitions and regions cannot be changed").then_some(output)
    });
    assert!(output.contains("lookups and writes continue"), "{output}");

    // The region's own group needs no other region. A slow replica may be out of sync at this
    // point.
    let killed_node = "c-0".to_owned();
    wait_for("a primary on the node that is killed", || {
        cluster.wait_until_fully_replicated(c);
        list_primaries(&cluster, c).contains(&killed_node).then_some(())
    });
    cluster.kill(c, 0);
    wait_for("another primary in region c", || {
        (!list_primaries(&cluster, c).contains(&killed_node)).then_some(())
    });
    write_and_read(&cluster, c, 4);

    // A node that restarts needs only the other nodes of its region.
    cluster.restart(c, 0);
    cluster.wait_until_fully_replicated(c);
    write_and_read(&cluster, c, 5);

    // Regions that restart receive the definitions that were applied while they were stopped, and
    // all regions work together again.
    cluster.restart_region(a);
    cluster.restart_region(b);
    wait_for("definitions to be applied again", || {
        let response = cluster.try_apply(c, &definitions_with_view("third"));
        response.filter(|(status, _)| *status == 200)
    });
    for region in [a, b] {
        cluster.wait_until_fully_replicated(region);
        wait_for_view(&cluster, region, "third");
        // If a shard has no primary in its region, another region accepts its writes.
        wait_for("the region to execute all writes itself", || {
            let rows: Json = (0..IDS).map(|id| json!({ "id": id, "a": 0 })).collect();
            let body =
                json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "30s" });
            let response = cluster.post(region, "/v1/write", &body).1;
            let is_local =
                response["region"] == REGIONS[region] && response["forwarded_to"] == json!([]);
            is_local.then_some(())
        });
        write_and_read(&cluster, region, 6);
    }
}

/// Repeats a command at a region's gateway until it succeeds.
fn run_until_success(cluster: &MultiRegionCluster, region: usize, arguments: &[&str]) {
    wait_for(&format!("`atoll {}`", arguments.join(" ")), || {
        let (is_success, output) = cluster.run(region, arguments);
        println!("{output}");
        is_success.then_some(())
    });
}

#[test]
fn removed_node_stays_removed_and_the_last_region_rebuilds_the_global_group() {
    let mut cluster = MultiRegionCluster::start();
    let a = 0;
    let b = 1;
    let c = 2;
    check_regions_form_one_cluster(&cluster);
    apply(&cluster, a, DEFINITIONS);
    wait_for_view(&cluster, c, "state");
    write_and_read(&cluster, c, 1);

    run_until_success(&cluster, a, &["node", "drain", "a-1", "--fewer-copies", "--wait", "1m"]);
    cluster.kill(a, 1);
    run_until_success(&cluster, a, &["node", "remove", "a-1"]);
    wait_for("the other regions to forget the node", || {
        let regions = cluster.run_json(c, &["region", "list"]);
        (regions.first()?["nodes"] == 2).then_some(())
    });
    cluster.restart(a, 1);
    wait_for("the removed node to stop", || cluster.has_ended(a, 1).then_some(()));

    cluster.kill_region(a);
    cluster.kill_region(b);
    wait_for("the global group to lose its majority", || {
        let warnings = read_warnings(&cluster, c);
        warnings.contains("definitions and regions cannot be changed").then_some(())
    });
    let accept = ["--accept-loss", "--cluster", "lab"];
    run_until_success(&cluster, c, &[&["recover", "--group", "global"][..], &accept].concat());
    apply(&cluster, c, &definitions_with_view("second"));
    let first = ["region", "decommission", "a", "--timeout", "1s"];
    let (is_success, output) = cluster.run(c, &[&first[..], &accept].concat());
    let advice = "if another region is lost too, decommission it as well";
    assert!(!is_success && output.contains(advice), "{output}");
    for region in ["b", "a"] {
        run_until_success(
            &cluster,
            c,
            &[&["region", "decommission", region][..], &accept].concat(),
        );
    }
    wait_for("three voters in the last region", || {
        (count_voters(&cluster, c).last() == Some(&3)).then_some(())
    });
    wait_for_view(&cluster, c, "second");
    write_and_read(&cluster, c, 2);
}
