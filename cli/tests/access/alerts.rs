//! The alerts that only a secure cluster can raise.

use super::secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes};
use test_harness::{
    process::wait_for,
    prometheus::{Scrape, Situation, firing_alerts, has_promtool},
};

const EXPIRY: &str = "atoll_certificate_expiry_timestamp_seconds";
const DAY_SECONDS: f64 = 86_400.0;

#[test]
fn refused_callers_and_an_old_certificate_raise_alerts() {
    if !has_promtool() {
        return;
    }
    let mut nodes = SecuredTestNodes::new();
    let options = SecuredNodeOptions { is_voter: true, ..SecuredNodeOptions::default() };
    let node = nodes.add_node("eu-1", &options);
    let token = nodes.init_cluster(node);
    let scrape = || {
        let page = wait_for("the metrics", || nodes.get(node, "/metrics", &token));
        Scrape::new([Some(page)])
    };
    let before = scrape();
    // A wrong token, and a token without permission for the project.
    let reader = ["token", "create", "--role", "reader", "--project", "bank", "-q"];
    let reader = nodes.atoll(node, node, &token, &reader).expect_success();
    for (token, reason) in [("forged", "UNAUTHENTICATED"), (reader.trim(), "FORBIDDEN")] {
        let body = r#"{ "project": "shop", "features": ["state:a"], "rows": { "id": [1] } }"#;
        let response = nodes.post(node, "/v1/lookup", token, body);
        assert!(response.contains(reason), "{response}");
        let line = wait_for("the refused call in the log", || {
            let log = nodes[node].read_log();
            log.lines()
                .filter(|line| line.contains("a call was refused"))
                .find(|line| line.contains(reason))
                .map(str::to_owned)
        });
        assert!(line.contains("method=\"lookup\""), "{line}");
        assert!(!line.contains(token), "{line}");
    }
    let after = scrape();
    let refusals = Situation { before: &before, after: &after, minutes: 20 };
    let firing = firing_alerts(&[refusals]);
    assert!(firing.contains("AtollRefusedAccess"), "{firing:?}");
    // The certificate is valid for 30 days. The alert fires after 24 days without a renewal.
    let remaining_days = after.value(0, EXPIRY) / DAY_SECONDS;
    assert!((29.0..=30.0).contains(&remaining_days), "{remaining_days}");
    let new = after.with_only(EXPIRY);
    let old_expiry = (remaining_days - 24.0) * DAY_SECONDS;
    let old = new.clone().with(EXPIRY, old_expiry);
    for (certificate, is_alert_expected) in [(&new, false), (&old, true)] {
        let idle = Situation { before: certificate, after: certificate, minutes: 90 };
        let firing = firing_alerts(&[idle]);
        let is_firing = firing.contains("AtollCertificateExpires");
        assert_eq!(is_firing, is_alert_expected, "{firing:?}");
    }
}
