//! Every shipped alert fires in the situation that it is for, and none on a healthy cluster.
//!
//! `access/alerts.rs` has the alerts of a secure cluster, and `regions/region_losses.rs` those of
//! several regions.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use test_harness::{
    http,
    process::wait_for,
    prometheus::{Scrape, Situation, alert_names, firing_alerts, has_promtool},
    single_region::SingleRegionCluster,
};

/// Long enough for the alerts of most situations. promtool needs seconds for each hour, so no
/// situation lasts longer than its alerts need.
const MINUTES: usize = 20;
/// Long enough for `AtollValuesExpired`.
const MINUTES_OF_EXPIRY: usize = 40;
/// Long enough for `AtollCatchUpSlow`, and for every alert but `AtollVersionsMixed`.
const MINUTES_OF_CATCH_UP: usize = 70;
/// Long enough for `AtollVersionsMixed`.
const MINUTES_OF_UPGRADE: usize = 130;
/// Alerts about speed. The test does not depend on how busy the machine is.
const SPEED_ALERTS: [&str; 2] = ["AtollLookupsSlow", "AtollWritesSlow"];
/// The alerts whose series this cluster lacks. Other tests or `rules_test.yml` check them.
const COVERED_BY_OTHER_TESTS: [&str; 22] = [
    "AtollModelDrift",
    "AtollValuesMissing",
    "AtollCheckViolations",
    "AtollViewFailsChecks",
    "AtollFilterMatchesNothing",
    "AtollNoBackup",
    "AtollBackupOld",
    "AtollWindowBuildSlow",
    "AtollPodPending",
    "AtollBackupFailed",
    "AtollViewNotFresh",
    "AtollBatchOverdue",
    "AtollStreamBacklog",
    "AtollHistoryBehind",
    "AtollHistoryGap",
    "AtollIngestLag",
    "AtollIngestRefused",
    "AtollRefusedAccess",
    "AtollCertificateExpires",
    "AtollReplicationBlocked",
    "AtollLinkNotLive",
    "AtollStalenessUnknown",
];
const CLOCK_OFFSET: &str = "atoll_clock_offset_seconds{peer=\"eu-2\"}";
const IDS: i64 = 64;
/// Enough for `AtollQuota`, among the lookups that the gateway accepts before it knows the quota.
const REFUSED_LOOKUPS: usize = 10;
/// Less than the space that a store with segments of 8 MiB reserves.
const FULL_STORE_BYTES: u64 = 33 << 20;

struct AlertTest {
    cluster: SingleRegionCluster,
    tested: BTreeSet<String>,
}

impl AlertTest {
    fn scrape(&self) -> Scrape {
        Scrape::new(SingleRegionCluster::nodes().map(|node| {
            let page = http::get(self.cluster[node].http_port(), "/metrics");
            page.and_then(|(status, text)| (status == 200).then_some(text))
        }))
    }

    /// Scrapes the nodes once they know the offset of a clock. They do not know it while responses
    /// take a second or longer.
    fn scrape_with_clock_offset(&self) -> Scrape {
        wait_for("the offset of another clock", || {
            let scrape = self.scrape();
            scrape.contains(CLOCK_OFFSET).then_some(scrape)
        })
    }

    /// Checks that these alerts fire at the end of these situations.
    #[track_caller]
    fn check(&mut self, situations: &[Situation<'_>], alerts: &[&str]) {
        let firing = firing_alerts(situations);
        for alert in alerts {
            assert!(firing.contains(*alert), "{alert} does not fire, but {firing:?}");
            self.tested.insert((*alert).to_owned());
        }
    }
}

/// The cluster goes on for this long as it did between the two scrapes.
fn repeated<'a>(before: &'a Scrape, after: &'a Scrape, minutes: usize) -> Situation<'a> {
    Situation { before, after, minutes }
}

/// The cluster stays for this long as it was in the scrape.
fn unchanged(scrape: &Scrape, minutes: usize) -> Situation<'_> {
    repeated(scrape, scrape, minutes)
}

fn write_body(deadline: &str) -> Json {
    let rows: Json = (0..IDS).map(|id| json!({ "id": id, "a": id })).collect();
    json!({ "project": "lab", "view": "state", "rows": rows, "deadline": deadline })
}

fn lookup_body(options: &Json) -> Json {
    let ids: Vec<i64> = (0..IDS).collect();
    let mut body = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": ids } });
    let options = options.as_object().unwrap().clone();
    body.as_object_mut().unwrap().extend(options);
    body
}

fn write_with_event_time(cluster: &SingleRegionCluster, view: &str, event_time: &str) -> Json {
    let rows = (0..IDS).map(|id| json!({ "id": id, "a": 1, "event_time": event_time }));
    let rows: Json = rows.collect();
    let body = json!({ "project": "lab", "view": view, "rows": rows });
    let response = cluster.try_post(0, "/v1/write", &body);
    response.expect("the gateway responds").1
}

#[test]
fn alerts_fire_in_their_situation_and_not_on_a_healthy_cluster() {
    if !has_promtool() {
        return;
    }
    let mut test = AlertTest {
        cluster: SingleRegionCluster::start(),
        tested: COVERED_BY_OTHER_TESTS.map(str::to_owned).into(),
    };
    check_healthy_cluster(&test);
    check_calls(&mut test);
    check_values(&mut test);
    check_background_work(&mut test);
    check_processes(&mut test);
    check_lost_nodes(&mut test);
    let untested: Vec<_> = alert_names().difference(&test.tested).cloned().collect();
    assert!(untested.is_empty(), "no test for {untested:?}");
}

fn check_healthy_cluster(test: &AlertTest) {
    let before = test.scrape();
    for node in SingleRegionCluster::nodes() {
        test.cluster.post(node, "/v1/write", &write_body("20s"));
        test.cluster.post(node, "/v1/lookup", &lookup_body(&json!({})));
        wait_for("a status without warnings", || {
            let status = test.cluster.run_command(node, &["status"]);
            (status["warnings"] == json!([])).then_some(())
        });
    }
    let after = test.scrape();
    let mut firing = firing_alerts(&[repeated(&before, &after, MINUTES_OF_CATCH_UP)]);
    firing.retain(|alert| !SPEED_ALERTS.contains(&alert.as_str()));
    assert_eq!(firing, BTreeSet::new());
    // The nodes write ids as `atoll status` does, and one line for many shards.
    let log = test.cluster[0].read_log();
    let changes: Vec<&str> = log.lines().filter(|line| line.contains("replica set")).collect();
    let nodes = test.cluster.run_command(0, &["status"])["nodes"].clone();
    let id = nodes[0]["id"].as_str().unwrap();
    assert!(changes.iter().any(|line| line.contains(id)), "{changes:?}");
    let shard_counts = changes.iter().filter_map(|line| {
        let (_, count) = line.split_once(" shards=")?;
        count.split(' ').next()?.parse::<usize>().ok()
    });
    assert!(shard_counts.max() > Some(1), "{changes:?}");
}

/// Situations that calls to the cluster bring about. Each call is a large part of all calls, or its
/// rows of all rows, so that all alerts fire together.
fn check_calls(test: &mut AlertTest) {
    let before = test.scrape();
    let cluster = &test.cluster;
    let body = lookup_body(&json!({ "max_staleness": "0s", "deadline": "1s" }));
    let (status, response) = cluster.try_post(0, "/v1/lookup", &body).unwrap();
    assert_eq!((status, &response["error"]["reason"]), (409, &json!("STALE")));

    let options = json!({ "max_staleness": "0s", "on_stale": "serve", "deadline": "1s" });
    cluster.post(0, "/v1/lookup", &lookup_body(&options));

    let response = write_with_event_time(cluster, "state", "2200-01-01T00:00:00Z");
    assert_eq!(response["rejected"][0]["reason"], "EVENT_TIME_IN_FUTURE");

    let two_hours_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(2);
    let written = write_with_event_time(cluster, "short_lived", &two_hours_ago.to_string());
    let options = json!({ "features": ["short_lived:a"], "token": written["token"] });
    let response = cluster.post(0, "/v1/lookup", &lookup_body(&options));
    assert_eq!(response["features"][0]["statuses"][0], "OUTSIDE_MAX_AGE", "{response}");

    let after = test.scrape();
    let alerts = ["AtollStale", "AtollLookupsSlow", "AtollRowsRejected", "AtollValuesExpired"];
    test.check(&[repeated(&before, &after, MINUTES_OF_EXPIRY)], &alerts);
}

/// Makes a gateway refuse lookups because of a quota.
fn exceed_quota(cluster: &SingleRegionCluster) {
    cluster.run_command(0, &["quota", "set", "lab", "--lookups-per-second", "1"]);
    let mut refused = 0;
    wait_for("lookups above the quota", || {
        let (status, _) = cluster.try_post(0, "/v1/lookup", &lookup_body(&json!({})))?;
        refused += usize::from(status == 429);
        (refused == REFUSED_LOOKUPS).then_some(())
    });
    cluster.run_command(0, &["quota", "set", "lab", "--lookups-per-second", "none"]);
}

/// A quota, and situations that cannot be brought about quickly: each series gets this value on all
/// nodes, or rises by it every 15 s if it is a counter.
fn check_values(test: &mut AlertTest) {
    let mut before = test.scrape_with_clock_offset();
    exceed_quota(&test.cluster);
    let mut after = test.scrape_with_clock_offset();
    let [internal_errors, overloads] = ["INTERNAL", "OVERLOADED"]
        .map(|code| format!("atoll_requests_total{{method=\"lookup\",code=\"{code}\"}}"));
    let gib = f64::from(1 << 30);
    let open_files = after.value(0, "process_max_fds") * 0.9;
    let index_bytes = after.value(0, "atoll_store_limit_bytes{kind=\"index\"}") * 0.7;
    let values = [
        ("AtollInternalErrors", internal_errors.as_str(), 1.0),
        ("AtollOverloaded", overloads.as_str(), 9.0),
        ("AtollBelowMinInSync", "atoll_write_rejections_total{reason=\"UNDER_REPLICATED\"}", 1.0),
        ("AtollCatchUpSlow", "atoll_catch_up_bytes_total{way=\"snapshot\"}", gib),
        ("AtollResponsesUnread", "atoll_pending_response_bytes", gib),
        ("AtollDescriptorsLow", "process_open_fds", open_files),
        ("AtollDiskFilling", "atoll_store_free_bytes", 0.0),
        ("AtollIndexFilling", "atoll_store_index_bytes", index_bytes),
        ("AtollStoreCorruption", "atoll_store_corrupt_rows_total", 1.0),
        ("AtollRepairsFail", "atoll_store_repairs_total{result=\"failed\"}", 1.0),
        ("AtollReplicasDiffered", "atoll_divergent_rows_total", 1.0),
        ("AtollClockOffset", CLOCK_OFFSET, 0.3),
        ("AtollClockWrong", "atoll_clock_wrong", 1.0),
    ];
    for (_, series, value) in values {
        let is_counter = series.contains("_total");
        let base = if is_counter { before.value(0, series) } else { 0.0 };
        before = before.with(series, base);
        after = after.with(series, base + value);
    }
    let alerts = values.map(|(alert, ..)| alert);
    let alerts = [&alerts[..], &["AtollQuota"]].concat();
    test.check(&[repeated(&before, &after, MINUTES_OF_CATCH_UP)], &alerts);

    let version = |version: &str| format!("atoll_build_info{{version=\"{version}\"}}");
    let mixed = test.scrape().with_only("atoll_build_info");
    let mixed = mixed.rename(1, &version(env!("CARGO_PKG_VERSION")), &version("9.9.9"));
    let mixed = unchanged(&mixed, MINUTES_OF_UPGRADE);
    test.check(&[mixed], &["AtollVersionsMixed"]);
    let none = Scrape::new([]);
    test.check(&[unchanged(&none, MINUTES)], &["AtollNoTargets"]);
}

/// Situations of a single process, which restarts three times.
fn check_background_work(test: &mut AlertTest) {
    let healthy = test.scrape();
    let failing = test
        .scrape()
        .with("atoll_worker_errors_total{worker=\"compaction\"}", 1.0)
        .with("atoll_worker_failed{worker=\"gossip\"}", 1.0);
    test.check(
        &[repeated(&healthy, &failing, MINUTES)],
        &["AtollWorkerErrors", "AtollWorkerFailed"],
    );

    let overdue = healthy
        .with_only("atoll_erasure_overdue_seconds")
        .with("atoll_erasure_overdue_seconds{place=\"disk\"}", 1.0);
    test.check(&[unchanged(&overdue, MINUTES_OF_CATCH_UP)], &["AtollErasureOverdue"]);
}

fn check_processes(test: &mut AlertTest) {
    let initial = test.scrape();
    test.cluster.restart(2);
    test.cluster.wait_until_balanced();
    let restarted = test.scrape();

    test.cluster.restart_with_max_bytes(2, FULL_STORE_BYTES);
    test.cluster.wait_until_fully_replicated();
    let name = wait_for("the warning about the full node", || {
        let status = test.cluster.run_command(0, &["status"]);
        status["warnings"]
            .as_array()?
            .iter()
            .map(Json::to_string)
            .find(|warning| warning.contains("nearly full"))
    });
    assert!(name.contains("eu-2 is nearly full"), "{name}");
    let full = test.scrape();
    // Primaries learn by gossip which disks are full, so they may know it later than `status`.
    wait_for("a write that is refused for lack of space", || {
        let (_, response) = test.cluster.try_post(0, "/v1/write", &write_body("5s"))?;
        (response["rejected"][0]["reason"] == "NEARLY_FULL").then_some(())
    });
    let refused = test.scrape();
    test.check(&[repeated(&full, &refused, 5)], &["AtollNearlyFull"]);

    test.cluster.restart(2);
    test.cluster.wait_until_balanced();
    wait_for("a write to all shards", || {
        let (_, response) = test.cluster.try_post(0, "/v1/write", &write_body("5s"))?;
        (response["accepted"] == IDS).then_some(())
    });
    let ready = test.scrape();
    test.cluster[2].signal(Signal::STOP);
    let response = test.cluster.try_post(0, "/v1/write", &write_body("800ms"));
    test.cluster[2].signal(Signal::CONT);
    let (_, response) = response.expect("the gateway responds");
    assert_ne!(response["unknown"], json!([]), "{response}");
    let slow = test.scrape();
    let situations = [
        unchanged(&initial, 1),
        unchanged(&restarted, 1),
        unchanged(&full, 1),
        repeated(&ready, &slow, MINUTES),
    ];
    let alerts = ["AtollNodeRestarts", "AtollWritesSlow", "AtollRowsUnknown"];
    test.check(&situations, &alerts);
    test.cluster.wait_until_fully_replicated();
}

/// Only one of three nodes is left.
fn check_lost_nodes(test: &mut AlertTest) {
    test.cluster[1].kill();
    test.cluster[2].kill();
    let is_zero = |scrape: &Scrape, series: &str| scrape.value(0, series) == 0.0;
    let before = wait_for("the metrics to show the loss", || {
        let scrape = test.scrape();
        let series = [
            "atoll_raft_has_leader{group=\"global\"}",
            "atoll_raft_has_leader{group=\"region eu\"}",
            "atoll_in_sync_replicas",
        ];
        let shows_loss = series.iter().all(|series| is_zero(&scrape, series));
        shows_loss.then_some(scrape)
    });
    let cluster = &test.cluster;
    let write = cluster.try_post(0, "/v1/write", &write_body("1s")).unwrap();
    let options = json!({ "deadline": "1s" });
    let (_, lookup) = cluster.try_post(0, "/v1/lookup", &lookup_body(&options)).unwrap();
    assert_eq!(lookup["error"]["reason"], "VALUE_UNAVAILABLE", "the write returned {write:?}");
    let id = (0..IDS).find(|id| {
        let rows = json!([{ "id": id, "a": 1 }]);
        let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "500ms" });
        let (status, _) = cluster.try_post(0, "/v1/write", &body).unwrap();
        status == 503
    });
    assert!(id.is_some(), "no shard without a primary");
    let after = test.scrape();
    let alerts = [
        "AtollNodeDown",
        "AtollNodesDown",
        "AtollNoLeader",
        "AtollNoInSyncReplica",
        "AtollUnderReplicated",
        "AtollValuesUnavailable",
        "AtollNoPrimary",
        "AtollErrors",
    ];
    test.check(&[repeated(&before, &after, MINUTES)], &alerts);
}
