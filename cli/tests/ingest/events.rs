//! Three regions count the events of their own topics. Lookups equal a plain count of what was sent.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use serde_json::{Value as Json, json};
use std::ops::Range;
use test_harness::{
    broker::KafkaBroker,
    http,
    multi_region::{CLUSTER, MultiRegionCluster, REGIONS},
    node::NodeProcess,
    process::wait_for,
    single_node::SingleNode,
    topic::UserTopic,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
sources:
  - { name: feed_a, topic: feed-a, brokers: lab, region: a }
  - { name: feed_b, topic: feed-b, brokers: lab, region: b }
  - { name: feed_c, topic: feed-c, brokers: lab, region: c }
views:
  - name: engagement
    entity: thing
    events:
      sources: [feed_a, feed_b, feed_c]
      event_time: { field: ts, unit: ms }
      keys: { id: item.id }
      fields: [{ name: action, type: string }, { name: number, type: int64, field: stats.n }, { name: score, type: float64 }]
    features:
      - { name: views_1d, aggregate: count, window: 1d, where: { action: view } }
      - { name: sum_30d, aggregate: sum, of: number, window: 30d }
      - { name: recent, aggregate: last_n, of: number, n: 3, window: 30d }
      - { name: top_score, aggregate: max, of: score, window: 30d }
";
const PARTITIONS: i64 = 4;
const KEYS: i64 = 40;
const HOUR_MILLIS: i64 = 3_600_000;

/// The topics, and the numbers of the events in them that count.
struct Feed {
    topics: Vec<UserTopic>,
    start_millis: i64,
    sent: Vec<i64>,
}

/// Half of all events have key 0. The events of a key are in all partitions.
const fn key_of(number: i64) -> i64 {
    if number % 2 == 0 { 0 } else { number / 2 % KEYS }
}

/// No event is near the start of a window.
const fn age_in_hours(number: i64) -> i64 {
    [0, 5, 48, 600, 1_000][(number % 5) as usize]
}

const fn is_view(number: i64) -> bool {
    number % 7 != 0
}

impl Feed {
    fn event(&self, number: i64) -> Json {
        let ts = self.start_millis - age_in_hours(number) * HOUR_MILLIS;
        let action = if is_view(number) { "view" } else { "click" };
        json!({ "item": { "id": key_of(number) }, "ts": ts, "action": action, "stats": { "n": number } })
    }

    fn send(&mut self, numbers: Range<i64>) {
        for (topic, region) in self.topics.iter().zip(0..) {
            let own = numbers.clone().filter(|number| number % 3 == region);
            topic.send(own.map(|number| ((number / 11 % PARTITIONS) as i32, self.event(number))));
        }
        self.sent.extend(numbers);
    }

    fn count(&self) -> Json {
        let within = |id, hours| {
            self.sent
                .iter()
                .copied()
                .filter(move |number| key_of(*number) == id && age_in_hours(*number) < hours)
        };
        let recent = |id| {
            let mut numbers: Vec<_> = within(id, 720).collect();
            numbers.sort_by_key(|number| (age_in_hours(*number), -number));
            numbers.into_iter().take(3).collect::<Json>()
        };
        json!([
            (0..KEYS)
                .map(|id| within(id, 24).filter(|number| is_view(*number)).count())
                .collect::<Json>(),
            (0..KEYS).map(|id| within(id, 720).sum::<i64>()).collect::<Json>(),
            (0..KEYS).map(recent).collect::<Json>(),
        ])
    }

    /// The first response that claims to be as fresh as this call must have all events.
    fn check(&self, cluster: &MultiRegionCluster) {
        let sent_at = std::time::Instant::now();
        for (region, name) in REGIONS.iter().enumerate() {
            let response = wait_for(&format!("a fresh response of region {name}"), || {
                let (status, response) = look_up(
                    cluster,
                    region,
                    &format!("{}ms", sent_at.elapsed().as_millis().max(1)),
                )?;
                (status == 200).then_some(response)
            });
            let values = response["features"]
                .as_array()
                .unwrap()
                .iter()
                .map(|feature| feature["values"].clone());
            assert_eq!(values.into_iter().collect::<Json>(), self.count(), "region {name}");
        }
    }
}

fn look_up(
    cluster: &MultiRegionCluster,
    region: usize,
    max_staleness: &str,
) -> Option<(u16, Json)> {
    let body = json!({
        "project": "lab", "features": ["engagement:views_1d", "engagement:sum_30d", "engagement:recent"],
        "rows": { "id": (0..KEYS).collect::<Vec<_>>() },
        "max_staleness": max_staleness, "on_stale": "fail",
    });
    cluster.try_post(region, "/v1/lookup", &body)
}

fn run(cluster: &MultiRegionCluster, region: usize, arguments: &[&str]) {
    let (succeeded, output) = cluster.run(region, arguments);
    assert!(succeeded, "{output}");
}

#[test]
fn events_of_three_topics_count_once_through_kills_freezes_and_replays() {
    let Some(broker) = KafkaBroker::start("events") else {
        return;
    };
    let settings = format!("kafka.lab.brokers = [{:?}]", broker.address());
    let mut cluster = MultiRegionCluster::start_with(CLUSTER, |node| node.configure(&settings));
    let topics = REGIONS
        .map(|region| UserTopic::create(&broker, &format!("feed-{region}"), PARTITIONS as i32));
    let mut feed = Feed {
        topics: topics.into(),
        start_millis: Timestamp::now().as_millisecond(),
        sent: Vec::new(),
    };
    feed.send(0..30_000);
    let (status, response) = cluster.apply(0, DEFINITIONS);
    assert_eq!(status, 200, "{response}");
    feed.check(&cluster);

    // The checkpoints are behind, so the next readers repeat events.
    feed.send(30_000..33_000);
    // On a busy machine, a replica may have dropped out. Nobody could then replace the frozen node.
    cluster.wait_until_fully_replicated(1);
    cluster.kill(0, 0);
    cluster.node_mut(1, 1).pause();
    feed.send(33_000..36_000);
    cluster.restart(0, 0);
    wait_for("region b to replace the frozen node", || {
        let sources = cluster.run_json(1, &["ingest", "status"]);
        sources
            .iter()
            .any(|source| source["name"] == "feed_b" && source["partitions"] == PARTITIONS)
            .then_some(())
    });
    cluster.node_mut(1, 1).resume();
    run(&cluster, 2, &["ingest", "replay", "feed_c", "--from", "2020-01-01T00:00:00Z"]);
    feed.send(36_000..39_000);
    feed.check(&cluster);

    check_transactions_and_bad_records(&cluster, &mut feed);
    check_stalled_source(&cluster, &mut feed);
    check_refused_changes(&cluster);
    check_corrections(&cluster, &broker);
    wait_for("all regions to be equal", || cluster.verify(0).0.then_some(()));
}

/// A partition that ends with the marker of a transaction is not behind.
fn check_transactions_and_bad_records(cluster: &MultiRegionCluster, feed: &mut Feed) {
    let topic = &feed.topics[0];
    let with = |changes: Json| {
        let mut event = feed.event(0);
        event.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        (1, event)
    };
    let tomorrow = feed.start_millis + 24 * HOUR_MILLIS;
    topic.send(
        [json!({ "ts": null }), json!({ "ts": tomorrow }), json!({ "score": "high" })].map(with),
    );
    let letters = topic.dead_letters("feed_a", 3);
    for (letter, words) in letters.iter().zip(["the event time is null", "ahead", "score"]) {
        assert!(letter.headers["atoll-message"].contains(words), "{letter:?}");
    }
    let line =
        |number| json!({ "value": STANDARD.encode(feed.event(number).to_string()), "headers": {} });
    topic
        .begin_transaction([&line(40_000), &json!({ "key": STANDARD.encode("0"), "headers": {} })])
        .commit();
    let open = topic.begin_transaction([&line(40_010)]);
    wait_for_lag_of(cluster, "a");
    open.abort();
    feed.sent.push(40_000);
    feed.check(cluster);
}

fn check_stalled_source(cluster: &MultiRegionCluster, feed: &mut Feed) {
    run(cluster, 1, &["ingest", "pause", "feed_b"]);
    feed.send(41_000..41_300);
    wait_for_lag_of(cluster, "b");
    run(cluster, 1, &["ingest", "resume", "feed_b"]);
    feed.check(cluster);
}

fn wait_for_lag_of(cluster: &MultiRegionCluster, region: &str) {
    wait_for(&format!("region c to report only the lag of {region}'s source"), || {
        let message = look_up(cluster, 2, "8s")?.1.to_string();
        (message.contains(&format!("(staleness: {region} ")) && !message.contains(", c "))
            .then_some(())
    });
}

/// Neither a source that stops at a wrong mapping, nor a topic that is created again, changes a count.
fn check_corrections(cluster: &MultiRegionCluster, broker: &KafkaBroker) {
    let apply = |time: &str| {
        let definitions = format!(
            "project: lab\nsources: [{{ name: taps, topic: taps, brokers: lab, region: a }}]\nviews:
  - name: taps
    entity: thing
    events: {{ sources: [taps], event_time: {{ field: {time}, unit: ms }} }}
    features: [{{ name: all_1d, aggregate: count, window: 1d }}]"
        );
        let (status, response) = cluster.apply(0, &definitions);
        assert_eq!(status, 200, "{response}");
    };
    let wait_for_counts = |counts: [u32; 3]| {
        let body =
            json!({ "project": "lab", "features": ["taps:all_1d"], "rows": { "id": [0, 1, 2] } });
        wait_for(&format!("the counts {counts:?}"), || {
            (cluster.try_post(0, "/v1/lookup", &body)?.1["features"][0]["values"] == json!(counts))
                .then_some(())
        });
    };
    let topic = UserTopic::create(broker, "taps", 2);
    let now = Timestamp::now().as_millisecond();
    let tap = |partition, id: i32| (partition, json!({ "id": id, "t": now }));
    topic.send(
        (0..150)
            .map(|number| tap(1, number % 2))
            .chain([(1, json!({ "id": 0, "t": now, "ts": now }))]),
    );
    apply("ts");
    wait_for("the source to stop", || {
        json!(cluster.run_json(0, &["ingest", "status"]))
            .to_string()
            .contains("successive records")
            .then_some(())
    });
    apply("t");
    run(cluster, 0, &["ingest", "resume", "taps"]);
    wait_for_counts([76, 75, 0]);
    // A source stops for lost records if its topic is deleted before it knows that it has read all.
    wait_for("the committed offset", || {
        (topic.committed_offsets("taps", 2)[1] == Some(151)).then_some(())
    });

    // The old reader of partition 0 waits at offset 0. Only a new one finds the last record.
    topic.delete();
    UserTopic::create(broker, "taps", 2).send((0..15).map(|_| tap(0, 0)).chain([tap(1, 2)]));
    wait_for_counts([91, 75, 1]);
}

fn check_refused_changes(cluster: &MultiRegionCluster) {
    let late_view = "  - { name: late, entity: thing, events: { sources: [feed_a], since: 2020-01-01T00:00:00Z, keys: { id: item.id } }, \
                     features: [{ name: all_1h, aggregate: count, window: 1h }] }";
    for (definitions, words) in [
        (DEFINITIONS.replace("region: c", "region: a"), "evacuate or decommission it"),
        (format!("{DEFINITIONS}{late_view}"), "may have read past `events.since`"),
        (
            format!("{DEFINITIONS}{}", late_view.replace("feed_a", "newest"))
                .replace("\nsources:", "\nsources:\n  - { name: newest, topic: feed-a, brokers: lab, region: a, start: latest }"),
            "starts later than `events.since`",
        ),
    ] {
        let (_, response) = cluster.apply(0, &definitions);
        assert!(response.to_string().contains(words), "{response}");
    }
}

/// The restored source and the source of the next version both read the topic from its start.
#[test]
fn events_count_once_and_stay_erased_after_a_restore_and_in_the_next_version() {
    let Some(broker) = KafkaBroker::start("restored-events") else {
        return;
    };
    let with_brokers = |mut node: NodeProcess| {
        node.environment
            .insert("ATOLL_KAFKA__LAB__BROKERS".into(), json!([broker.address()]).to_string());
        node
    };
    let define = |version: u16| {
        format!(
            "project: lab
entities: [{{ name: thing, keys: [{{ name: id, type: int64 }}] }}]
sources: [{{ name: taps_{version}, topic: taps, brokers: lab }}]
views:
  - name: taps
    version: {version}
    entity: thing
    events: {{ sources: [taps_{version}], event_time: {{ field: ts, unit: ms }} }}
    features: [{{ name: all_30d, aggregate: count, window: 30d }}]"
        )
    };
    let topic = UserTopic::create(&broker, "taps", 3);
    let now = Timestamp::now().as_millisecond();
    let send = |days: i64| {
        topic.send((0..4 * days).map(|number| {
            (
                (number % 3) as i32,
                json!({ "id": number % 4, "ts": now - number / 4 * 24 * HOUR_MILLIS }),
            )
        }));
    };
    // The first response that claims to be as fresh as this call must have all events.
    let check = |node: &NodeProcess, view: &str, counts: [u32; 4]| {
        let sent_at = std::time::Instant::now();
        let response = wait_for(&format!("a fresh response for {view}"), || {
            let body = json!({
                "project": "lab", "features": [format!("{view}:all_30d")], "rows": { "id": [0, 1, 2, 3] },
                "max_staleness": format!("{}ms", sent_at.elapsed().as_millis().max(1)), "on_stale": "fail",
            });
            http::post(node.http_port(), "/v1/lookup", &body.to_string())
                .filter(|response| response.0 == 200)
        });
        assert_eq!(response.1["features"][0]["values"], json!(counts), "{view}");
    };
    let node = SingleNode::start_from(with_brokers(NodeProcess::single().unwrap()));
    node.apply(&define(1));
    for round in 1..=3 {
        send(25);
        check(&node, "taps", [25 * round; 4]);
    }
    node.atoll(&["delete", "--project=lab", "--view=taps", "id=1"]).expect_success();
    let folder = tempfile::tempdir().unwrap();
    let backup = format!("file://{}/lab", folder.path().display());
    node.atoll(&["backup", "--to", &backup]).expect_success();
    drop(node);

    send(5);
    let mut node = with_brokers(NodeProcess::new("one", "local").unwrap());
    node.start().unwrap();
    wait_for("the node to listen", || node.get("/healthz").ok());
    let restore = ["restore", "--from", &backup, "--shards=7", "--skip-old-history"];
    let report = node.run_json(&restore).unwrap();
    check(&node, "taps", [80, 0, 80, 80]);
    // A copy has its own consumer group, and the original's never gets past the records of its time.
    let count_committed = |source: &str| {
        topic
            .committed_offsets(source, 3)
            .into_iter()
            .flatten()
            .map(|offset| offset.max(0))
            .sum::<i64>()
    };
    let of_copy = format!("taps_1.copy-{}", report[0]["cluster_id"].as_str().unwrap());
    wait_for("the offsets of the copy", || (count_committed(&of_copy) == 320).then_some(()));
    assert!(count_committed("taps_1") <= 300);
    node.apply_definitions(&define(2)).unwrap();
    check(&node, "taps@2", [80, 0, 80, 80]);
}
