//! The work in the background reaches no caller when it fails, so it must raise an alert.

use std::{fs, process::Command};
use test_harness::{
    process::wait_for,
    prometheus::{Scrape, Situation, firing_alerts, has_promtool},
    single_node::SingleNode,
};

const MINUTES: usize = 17;
const TWO_DAYS_SECONDS: f64 = 2.0 * 86_400.0;

fn scrape(node: &SingleNode) -> Scrape {
    Scrape::new([node.get("/metrics").ok()])
}

#[test]
fn each_broken_worker_raises_an_alert() {
    if !has_promtool() {
        return;
    }
    let failpoints = tempfile::tempdir().unwrap();
    let with_failpoints = |mut command: Command| {
        command.env("ATOLL_FAILPOINT_WORKERS", failpoints.path());
        command
    };
    let mut node = SingleNode::start_with(with_failpoints);
    let page = node.get("/metrics").unwrap();
    let mut workers: Vec<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix("atoll_worker_failed{worker=\"")?.split('"').next())
        .collect();
    // These jobs may end. If they find a problem, they stop the node.
    workers.retain(|name| {
        !["registration", "second-process-check"].contains(name) && !name.ends_with("only-voter")
    });
    assert!(workers.contains(&"history-archiver") && workers.contains(&"gossip"), "{workers:?}");

    for worker in workers {
        let errors = format!("atoll_worker_errors_total{{worker=\"{worker}\"}}");
        let failed = format!("atoll_worker_failed{{worker=\"{worker}\"}}");
        let before = scrape(&node);
        fs::write(failpoints.path().join(worker), "").unwrap();
        let (after, alert) = wait_for(&format!("the failure of {worker}"), || {
            let after = scrape(&node);
            if !after.contains(&errors) {
                Some((after, "AtollNodeDown"))
            } else if after.value(0, &failed) > 0.0 {
                Some((after.with_only("atoll_worker_failed"), "AtollWorkerFailed"))
            } else {
                let keeps_failing = after.value(0, &errors) > before.value(0, &errors) + 1.0;
                keeps_failing
                    .then(|| (after.with_only("atoll_worker_errors_total"), "AtollWorkerErrors"))
            }
        });
        fs::remove_file(failpoints.path().join(worker)).unwrap();
        let firing =
            firing_alerts(&[Situation { before: &before, after: &after, minutes: MINUTES }]);
        assert!(firing.contains(alert), "{worker} raises only {firing:?}");
        eprintln!("{worker}: {alert}");
        if alert != "AtollWorkerErrors" {
            node.kill();
            node.restart_with(with_failpoints);
        }
    }
}

#[test]
fn cluster_remembers_its_last_complete_and_its_last_verified_backup() {
    let [complete, verified] = ["complete", "verified"]
        .map(|state| format!("atoll_backup_age_seconds{{state=\"{state}\"}}"));
    let mut node = SingleNode::start();
    let [first, second, unwritable] = ["first", "second", "first/manifest.json/below"]
        .map(|name| node.file(name).display().to_string());
    // promtool's time begins at 0.
    let after_two_days =
        |scrape: Scrape| scrape.with("process_start_time_seconds", -TWO_DAYS_SECONDS);
    let without_backup = after_two_days(scrape(&node));

    node.atoll(&["backup", "--to", &first]).expect_success();
    node.atoll(&["backup", "--to", &unwritable, "--verify"]).expect_failure(1, &[]);
    assert!(scrape(&node).contains(&complete));
    assert!(!scrape(&node).contains(&verified));

    node.atoll(&["backup", "--to", &second, "--verify"]).expect_success();
    node.kill_and_restart();
    let recent = after_two_days(scrape(&node));
    let outdated = recent.clone().with(&verified, TWO_DAYS_SECONDS);
    if has_promtool() {
        for (state, expected) in [
            (without_backup, &["AtollNoBackup"][..]),
            (recent, &[]),
            (outdated, &["AtollBackupOld"]),
        ] {
            let firing = firing_alerts(&[Situation { before: &state, after: &state, minutes: 1 }]);
            let about_backups: Vec<_> =
                firing.iter().filter(|alert| alert.contains("Backup")).collect();
            assert_eq!(about_backups, expected);
        }
    }
}
