//! Aggregate views in three regions: each region takes events, and every lookup adds up all of them.

use super::{
    power::{DATA_NODES, zero_log_end},
    streams::{IDS, apply_definitions, build_rows, direct_settings, wait_for_values, write_rows},
};
use jiff::{SignedDuration, Timestamp};
use proto::request::RequestId;
use serde_json::{Value as Json, json};
use std::path::Path;
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
    topic::UserTopic,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - name: engagement
    entity: thing
    events:
      fields: [{ name: action, type: string }, { name: dwell, type: float64 }, { name: item, type: string }]
    features:
      - { name: views_1h, aggregate: count, window: 1h, where: { action: view } }
      - { name: views_30d, aggregate: count, window: 30d, where: { action: view } }
      - { name: clicks_1h, aggregate: count, window: 1h, where: { action: [click, share] } }
      - { name: dwell_30d, aggregate: avg, of: dwell, window: 30d, default: -1.0 }
      - { name: ctr_1h, ratio: [clicks_1h, views_1h] }
      - { name: recent, aggregate: last_n, of: item, n: 3, window: 30d }
";
/// The keys from this one on get no events.
const QUIET: i64 = 50;

fn minutes_ago(minutes: i64) -> String {
    (Timestamp::now() - SignedDuration::from_mins(minutes)).to_string()
}

fn write(cluster: &MultiRegionCluster, region: usize, rows: Vec<Json>) {
    write_rows(cluster, region, "engagement", rows);
}

/// Each region gets a view of each key on each of the last 20 days, which is enough for a key to get overlays.
fn write_past_views(cluster: &MultiRegionCluster) {
    for region in 0..REGIONS.len() {
        let views_of = |day: i64| {
            build_rows(
                0..QUIET,
                move |id| json!({ "action": "view", "dwell": id, "event_time": minutes_ago(day * 1_440) }),
            )
        };
        write(cluster, region, (1..=20).flat_map(views_of).collect());
    }
}

fn write_present_views(cluster: &MultiRegionCluster, region: usize) {
    write(
        cluster,
        region,
        build_rows(0..QUIET, |_| json!({ "action": "view", "event_time": minutes_ago(0) })),
    );
}

fn wait_for_count(cluster: &MultiRegionCluster, feature: &str, count: i64) {
    wait_for_values(cluster, &format!("engagement:{feature}"), |id| {
        json!(if id < QUIET { count } else { 0 })
    });
}

fn wait_until_equal(cluster: &MultiRegionCluster) {
    wait_for("all regions to be equal", || cluster.verify(0).0.then_some(()));
}

#[test]
fn events_of_all_regions_count_once_through_repeats_restarts_and_deletions() {
    let mut cluster = MultiRegionCluster::start_with_settings(&direct_settings());
    apply_definitions(&cluster, DEFINITIONS, "engagement:ctr_1h");
    wait_for_count(&cluster, "views_30d", 0);
    write_past_views(&cluster);
    for round in 0..12 {
        write_present_views(&cluster, round % REGIONS.len());
    }
    check_overlays(&cluster, 3 + 12);

    let click = |item: i64| json!({ "action": "click", "item": format!("item {item}"), "event_time": minutes_ago(10 - item) });
    let clicks: Vec<Json> = [3, 1, 4, 2, 0, 5]
        .into_iter()
        .flat_map(|item| build_rows(0..QUIET, |_| click(item)))
        .collect();
    let mut body =
        json!({ "project": "lab", "view": "engagement", "rows": clicks, "deadline": "30s" });
    body["request_id"] = cluster.post(1, "/v1/write", &body).1["request_id"].take();
    cluster.kill_region(1);
    cluster.restart_region(1);
    wait_for("the repeated request", || {
        (cluster.try_post(1, "/v1/write", &body)?.1["accepted"] == 6 * QUIET).then_some(())
    });

    wait_for_count(&cluster, "views_1h", 12);
    wait_for_count(&cluster, "views_30d", 3 * 20 + 12);
    wait_for_count(&cluster, "clicks_1h", 6);
    let unless_quiet =
        |id, value: Json, otherwise: Json| if id < QUIET { value } else { otherwise };
    wait_for_values(&cluster, "engagement:dwell_30d", |id| {
        unless_quiet(id, json!(id as f64), json!(-1.0))
    });
    wait_for_values(&cluster, "engagement:ctr_1h", |id| unless_quiet(id, json!(0.5), Json::Null));
    wait_for_values(&cluster, "engagement:recent", |id| {
        unless_quiet(id, json!(["item 5", "item 4", "item 3"]), json!([]))
    });

    check_inspection(&cluster);
    check_hot_key_and_bad_events(&cluster);
    let keys = build_rows(0..IDS, |_| json!({}));
    let (status, response) = cluster.post(
        2,
        "/v1/delete",
        &json!({ "project": "lab", "view": "engagement", "keys": keys }),
    );
    assert_eq!((status, &response["accepted"]), (200, &json!(IDS)), "{response}");
    wait_for_count(&cluster, "views_30d", 0);
    let again = build_rows(0..QUIET, |_| json!({ "action": "view", "event_time": minutes_ago(1) }));
    let (_, response) = cluster.post(
        0,
        "/v1/write",
        &json!({ "project": "lab", "view": "engagement", "rows": again }),
    );
    assert_eq!(response["superseded"], QUIET, "{response}");
    wait_for_count(&cluster, "views_30d", 0);
    wait_until_equal(&cluster);
}

/// Each key has a base and an overlay. Each write may also have left three rows in the view's
/// stream: a chunk, a head and a checkpoint.
fn check_overlays(cluster: &MultiRegionCluster, write_count: i64) {
    let shards = wait_for("all regions to be equal", || {
        let shards = cluster.run_json(0, &["verify"]);
        let are_equal = shards.iter().all(|shard| shard["result"] == "equal");
        (are_equal && !shards.is_empty()).then_some(shards)
    });
    let rows: i64 = shards.iter().map(|shard| shard["replicas"][0]["rows"].as_i64().unwrap()).sum();
    assert!((0..=3 * write_count).contains(&(rows - 2 * QUIET)), "{shards:?}");
}

/// The commands that read rows compute them, from the bases and the overlays on other nodes.
fn check_inspection(cluster: &MultiRegionCluster) {
    let run = |arguments: &[&str]| cluster.run_json(2, &[arguments, &["--project=lab"]].concat());
    let stats = &run(&["view", "stats", "engagement"])[0];
    assert_eq!(stats["rows"], QUIET, "{stats}");
    let sample = run(&["view", "sample", "engagement"]);
    assert!(!sample.is_empty() && sample.iter().all(|row| row["views_30d"] == 72), "{sample:?}");

    for command in [&["view", "stats", "engagement"][..], &["explain", "--view=engagement", "id=7"]]
    {
        let (_, text) = cluster.run(2, &[command, &["--project=lab"]].concat());
        assert!(text.contains("last update") && !text.contains("event time"), "{text}");
    }

    let explained = &run(&["explain", "--view=engagement", "id=7"])[0];
    let cells = explained["replicas"][0]["cells"].as_array().unwrap().iter();
    let clicks = cells.filter(|cell| cell["feature"] == "clicks_1h");
    let clicks: Json = clicks.map(|cell| json!([cell["writer"], cell["value"]])).collect();
    assert_eq!(
        clicks,
        json!([[null, 6], ["region a", 0], ["region b", 6], ["region c", 0]]),
        "{explained}"
    );
    let days = explained["tiles"][1]["values"].as_array().unwrap();
    assert_eq!(days.iter().filter(|views| **views == 3.0).count(), 20, "{explained}");
    assert_eq!(days.iter().filter_map(Json::as_f64).sum::<f64>(), 72.0, "{explained}");
}

/// One request has more events of one key than an entry takes, and bad ones among them.
fn check_hot_key_and_bad_events(cluster: &MultiRegionCluster) {
    let event = |changes: Json| {
        let mut event = json!({ "id": 1_000, "action": "view", "event_time": minutes_ago(1) });
        event.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        event
    };
    let bad_events = [
        (json!({ "event_time": null }), "needs an event_time"),
        (json!({ "event_time": minutes_ago(-60) }), "ahead"),
        (json!({ "item": "x".repeat(70_000) }), "an event may take at most"),
        (json!({ "views_1h": 3 }), "no event field \"views_1h\""),
    ];
    let mut rows: Vec<_> = bad_events.iter().map(|(changes, _)| event(changes.clone())).collect();
    rows.push(event(json!({ "event_time": minutes_ago(40 * 1_440) })));
    rows.resize(rows.len() + 9_000, event(json!({})));
    let body = json!({ "project": "lab", "view": "engagement", "rows": rows, "deadline": "30s" });
    let (_, response) = cluster.post(0, "/v1/write", &body);
    assert_eq!(
        (&response["accepted"], &response["expired"]),
        (&json!(9_001), &json!(1)),
        "{response}"
    );
    for (index, (_, words)) in bad_events.iter().enumerate() {
        assert!(
            response["rejected"][index]["message"].as_str().unwrap().contains(words),
            "{response}"
        );
    }
    let lookup = json!({
        "project": "lab", "features": ["engagement:views_30d", "engagement:dwell_30d"], "rows": { "id": [1_000] },
        "token": response["token"], "deadline": "30s",
    });
    let (_, found) = cluster.post(2, "/v1/lookup", &lookup);
    assert_eq!(found["features"][0]["values"], json!([9_000]), "{found}");
    assert_eq!(found["features"][1]["statuses"], json!(["NOT_FOUND"]), "{found}");
}

fn start_with_store(store: &Path) -> MultiRegionCluster {
    let object_store = format!("object_store.url = \"file://{}\"\n", store.display());
    let settings = REGIONS.iter().fold(direct_settings(), |settings, name| {
        let name = format!("name = \"{name}\"\n");
        settings.replace(&name, &(name.clone() + &object_store))
    });
    MultiRegionCluster::start_with_settings(&settings)
}

/// Region c is down during the deletion, and takes the next events while region a is down.
#[test]
fn events_after_a_deletion_count_although_their_region_had_not_heard_of_it() {
    let store = tempfile::tempdir().unwrap();
    let mut cluster = start_with_store(store.path());
    apply_definitions(&cluster, DEFINITIONS, "engagement:ctr_1h");
    write_present_views(&cluster, 2);
    wait_for_count(&cluster, "views_1h", 1);

    cluster.kill_region(2);
    let keys = build_rows(0..QUIET, |_| json!({}));
    let body = json!({ "project": "lab", "view": "engagement", "keys": keys, "deadline": "30s" });
    assert_eq!(cluster.post(0, "/v1/delete", &body).1["accepted"], QUIET);
    cluster.kill_region(0);
    cluster.restart_region(2);
    cluster.wait_until_fully_replicated(2);
    write_present_views(&cluster, 2);
    write_present_views(&cluster, 2);

    cluster.restart_region(0);
    cluster.wait_until_fully_replicated(0);
    wait_for("a build", || {
        cluster.run(1, &["registry", "history"]).1.contains("serve the new build").then_some(())
    });
    wait_for_count(&cluster, "views_1h", 2);
    wait_until_equal(&cluster);
}

/// Region b is down when the features are added, and gets further events before it has built them.
#[test]
fn new_windows_get_the_earlier_events_of_all_regions_once() {
    let store = tempfile::tempdir().unwrap();
    let mut cluster = start_with_store(store.path());
    apply_definitions(&cluster, DEFINITIONS, "engagement:ctr_1h");
    write_past_views(&cluster);
    (0..6).for_each(|round| write_present_views(&cluster, round % REGIONS.len()));
    let erased = json!({ "project": "lab", "view": "engagement", "keys": [{ "id": 0 }] });
    assert_eq!(cluster.post(2, "/v1/delete", &erased).1["accepted"], 1);
    wait_until_equal(&cluster);

    cluster.kill_region(1);
    let definitions = format!(
        "{DEFINITIONS}      - {{ name: views_90d, aggregate: count, window: 90d, where: {{ action: view }} }}
      - {{ name: views_6h, aggregate: count, window: 6h, where: {{ action: view }} }}"
    );
    wait_for("the new features", || (cluster.apply(0, &definitions).0 == 200).then_some(()));
    write_present_views(&cluster, 0);
    wait_for("the totals of a and c", || {
        let builds = cluster.run_json(0, &["view", "builds", "engagement"]);
        (builds.first()?["views"][0]["waiting_for"] == json!(["b"])).then_some(())
    });
    let features = ["engagement:views_90d", "engagement:views_30d"];
    let lookup = json!({ "project": "lab", "features": features, "rows": { "id": [1] }, "deadline": "30s", "on_unavailable": "serve" });
    let (_, found) = cluster.post(0, "/v1/lookup", &lookup);
    assert_eq!(found["features"][0]["statuses"], json!(["UNAVAILABLE"]), "{found}");
    assert_eq!(found["features"][1]["values"], json!([67]), "{found}");

    cluster.restart_region(1);
    cluster.wait_until_fully_replicated(1);
    write_present_views(&cluster, 1);
    for region in 0..REGIONS.len() {
        cluster.gateway(region).atoll(&["view", "builds", "engagement", "--wait"]).expect_success();
    }
    for (feature, count) in [("views_90d", 68), ("views_6h", 8), ("views_30d", 68)] {
        wait_for_values(&cluster, &format!("engagement:{feature}"), |id| {
            json!(match id {
                // Two events have followed its deletion.
                0 => 2,
                1..QUIET => count,
                _ => 0,
            })
        });
    }
    wait_until_equal(&cluster);
}

/// New events must be added to the partial aggregates that the other regions still have.
#[test]
fn region_that_lost_data_adds_events_only_to_what_it_has_recovered() {
    let mut cluster = MultiRegionCluster::start_with(&direct_settings(), |node| {
        node.configure("store.durability = 'replicated'");
    });
    apply_definitions(&cluster, DEFINITIONS, "engagement:ctr_1h");
    write_past_views(&cluster);
    (0..10).for_each(|_| write_present_views(&cluster, 1));
    wait_for_count(&cluster, "views_1h", 10);

    cluster.kill_region(1);
    (0..DATA_NODES).for_each(|node| assert!(zero_log_end(&cluster, node) > 0));
    // Region b cannot complete its recovery without this one.
    (0..cluster.region(2).len()).for_each(|node| cluster.node_mut(2, node).pause());
    cluster.restart_region(1);
    cluster.accept_loss(1);
    cluster.wait_until_fully_replicated(1);
    let rows = build_rows(0..QUIET, |_| json!({ "action": "view", "event_time": minutes_ago(0) }));
    let (_, refusal) = cluster.post(
        1,
        "/v1/write",
        &json!({ "project": "lab", "view": "engagement", "rows": rows }),
    );
    assert!(refusal.to_string().contains("the shard has lost data"), "{refusal}");
    let accepted = refusal["accepted"].as_i64().unwrap_or(0);
    assert_eq!(accepted, 0, "{refusal}");

    (0..cluster.region(2).len()).for_each(|node| cluster.node_mut(2, node).resume());
    // A recovery can outlast the deadline of a write, so the request is repeated with its id.
    let id = RequestId::from_parts(Timestamp::now().as_millisecond().cast_unsigned(), 1);
    let mut body =
        json!({ "project": "lab", "view": "engagement", "rows": rows, "deadline": "30s" });
    body["request_id"] = id.to_string().into();
    wait_for("each shard to take events", || {
        (cluster.try_post(1, "/v1/write", &body)?.1["accepted"] == QUIET).then_some(())
    });
    wait_for_count(&cluster, "views_1h", 11);
    wait_for_count(&cluster, "views_30d", 3 * 20 + 11);
    wait_until_equal(&cluster);
}

const EVENTS_PER_KEY: i64 = 20;
const FEED: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
sources: [{ name: feed, topic: feed, brokers: lab, region: b }]";
const INLINE_VIEW: &str = "
views:
  - name: engagement
    entity: thing
    regions: [b]
    remote_reads: fetch
    events: { sources: [feed], fields: [{ name: action, type: string }] }
    features: [{ name: views_30d, aggregate: count, window: 30d, where: { action: view } }]";
const VIEW_OF_STREAM: &str = "
streams:
  - name: activity
    regions: [b]
    sources: [feed]
    fields: [{ name: id, type: int64 }, { name: action, type: string }]
views:
  - name: engagement
    entity: thing
    remote_reads: fetch
    stream: activity
    features: [{ name: views_30d, aggregate: count, window: 30d, where: { action: view } }]";

/// Region b loses the end of its logs, and waits for `atoll recover`. No other region has the lost events, and the
/// checkpoint is behind them. One more event of each key waits in the topic.
fn lose_events(broker: &KafkaBroker, views: &str) -> MultiRegionCluster {
    const EVENTS: i64 = EVENTS_PER_KEY * IDS;
    let settings =
        format!("store.durability = 'replicated'\nkafka.lab.brokers = [{:?}]", broker.address());
    let mut cluster =
        MultiRegionCluster::start_with(&direct_settings(), |node| node.configure(&settings));
    let topic = UserTopic::create(broker, "feed", 1);
    apply_definitions(&cluster, &format!("{FEED}{views}"), "engagement:views_30d");
    let send = |count| {
        topic.send((0..count).map(|number| (0, json!({ "id": number % IDS, "action": "view" }))));
    };
    send(EVENTS);
    wait_for("the checkpoint", || {
        // This is the record at the checkpoint, or the newest one.
        let records = cluster.run_json(1, &["ingest", "peek", "feed", "--limit=1"]);
        (records.first()?["offset"] == EVENTS - 1).then_some(())
    });

    cluster.kill_region(1);
    (0..DATA_NODES).for_each(|node| assert!(zero_log_end(&cluster, node) > 0));
    // Without a replay, these would hide the lost ones for ever.
    send(IDS);
    cluster.restart_region(1);
    cluster
}

#[test]
fn region_that_lost_data_reads_its_events_again() {
    let Some(broker) = KafkaBroker::start("lost-events") else {
        return;
    };
    let cluster = lose_events(&broker, INLINE_VIEW);
    cluster.accept_loss(1);
    wait_for_values(&cluster, "engagement:views_30d", |_| json!(EVENTS_PER_KEY + 1));
}

/// Nothing can be built without an object store, so the topic has to repair the totals.
#[test]
fn region_that_lost_data_replays_kafka_into_the_views_of_a_stream() {
    let Some(broker) = KafkaBroker::start("lost-stream") else {
        return;
    };
    let cluster = lose_events(&broker, VIEW_OF_STREAM);
    cluster.accept_loss(1);
    wait_for_values(&cluster, "engagement:views_30d", |_| json!(EVENTS_PER_KEY + 1));
}

/// Follows the advice of `atoll recover`.
#[test]
fn region_that_lost_data_can_repeat_erasures_before_it_reads_its_events_again() {
    let Some(broker) = KafkaBroker::start("lost-erasures") else {
        return;
    };
    let cluster = lose_events(&broker, INLINE_VIEW);
    let run = |command: &str| cluster.gateway(1).atoll(&command.split(' ').collect::<Vec<_>>());
    wait_for("the advice", || {
        run("recover --region b --dry-run").stderr.contains("pauses source feed").then_some(())
    });
    assert_ne!(cluster.run_json(1, &["ingest", "status", "feed"])[0]["state"], "paused");
    cluster.accept_loss_with(1, &[]);
    cluster.wait_until_fully_replicated(1);
    run("delete --project lab --view engagement id=0").expect_success();
    assert_eq!(cluster.run_json(1, &["ingest", "status", "feed"])[0]["state"], "paused");
    run("ingest resume feed").expect_success();
    wait_for_values(&cluster, "engagement:views_30d", |id| {
        json!(if id == 0 { 0 } else { EVENTS_PER_KEY + 1 })
    });
}
