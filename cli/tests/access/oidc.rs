//! Callers with tokens of an identity provider. `net/oidc` tests the tokens themselves.

use super::secured_node::{SecuredNode, with_token};
use serde_json::json;
use test_harness::{
    issuer::{ISSUER_URL, sign_token, trust_issuer},
    node::NodeProcess,
    process::wait_for,
};
use wire::v1;

const LOOKUP: [&str; 7] = ["get", "--project", "shop", "--features", "state:a", "--rows", "id=1"];

#[tokio::test(flavor = "multi_thread")]
async fn claims_decide_what_a_caller_may_do_and_the_audit_log_names_the_person() {
    let secured = SecuredNode::start_with(|node| {
        trust_issuer(node);
        node.configure("log = { format = 'json', audit = true }");
    })
    .await;
    let node = &secured.node;
    let run = |changes, arguments: &[&str]| {
        let file = node.write_file("token", &sign_token(&changes));
        node.atoll(&[&["--token-file", file.to_str().unwrap()], arguments].concat())
    };
    wait_for("the keys to be read", || run(json!({}), &LOOKUP).into_stdout().ok());
    let set_quota = ["quota", "set", "shop", "--lookups-per-second", "9"];
    run(json!({}), &set_quota).expect_failure(1, &["ada (17 at ", "does not have"]);
    run(json!({ "groups": ["sre"] }), &set_quota).expect_success();
    for (changes, reason) in [
        (json!({ "exp": 1_000 }), "expired at 1970"),
        (json!({ "aud": "mail" }), "for the audience \"mail\""),
        (json!({ "iss": "https://other.example.com" }), "does not trust"),
        (json!({ "groups": ["sales"] }), "ada has no role"),
    ] {
        run(changes, &LOOKUP).expect_failure(1, &[reason]);
    }
    run(json!({}), &["--token", "x", "status"]).expect_failure(2, &["not both"]);

    let request = with_token(v1::AuditLogRequest::default(), &secured.admin_token);
    let entries = secured.admin().audit_log(request).await.unwrap().into_inner().entries;
    let change =
        entries.iter().find(|entry| entry.method.ends_with("SetQuota") && entry.outcome == "done");
    let person = format!("ada (17 at {ISSUER_URL})");
    assert_eq!(change.unwrap().caller, person);
    wait_for("the entry in the log, all of whose lines are JSON", || {
        let log = node.read_log();
        let lines: Vec<serde_json::Value> =
            log.lines().map(serde_json::from_str).collect::<Result<_, _>>().ok()?;
        lines
            .iter()
            .any(|line| line["target"] == "atoll::audit" && line["caller"] == person)
            .then_some(())
    });
}

#[test]
fn open_cluster_refuses_a_node_that_expects_tokens() {
    let mut node = NodeProcess::new("one", "eu").unwrap();
    trust_issuer(&mut node);
    node.start().unwrap();
    let config = "cluster.name = 'lab'\n[[region]]\nname = 'eu'";
    wait_for("the refusal", || {
        node.init(config).unwrap().stderr.contains("have [[oidc]]").then_some(())
    });
}
