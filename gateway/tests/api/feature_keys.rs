//! Lookups of services in which features supply the join keys of later rounds.

use crate::support::{
    SECOND, START_MICROS,
    news::{articles, check_columns, with_service},
    rows::{encoded_token_of_shards, token_of_shards},
};
use datapath::deadline::MonotonicInstant;
use proto::{conversion::value_text::encode_bytes, id::ShardId, limits::KEY_BYTES};
use serde_json::json;
use std::{collections::BTreeSet, sync::mpsc, time::Duration};

const AUTHOR: &str = r#"inputs: ["content:writer"],
    features: [{ features: "fame:fans", as: author, keys: { writer_id: "content:writer" } }]"#;

const TOPIC: &str = r#"features: [
    { features: "affinity:*", as: liked, keys: { topic: "content:topic" } }, "content:topic"]"#;

const MENTOR: &str = r#"inputs: ["content:writer"], features: [
    { features: "fame:fans", as: mentor, keys: { writer_id: "author:mentor" } },
    { features: "fame:*", as: author, keys: { writer_id: "content:writer" } }],
    computed: [{ name: lead, expression: "author:fans - mentor:fans" }]"#;

#[tokio::test]
async fn key_that_is_null_missing_too_long_or_expired_finds_no_row() {
    let harness = with_service(AUTHOR).await;
    // A null string is staged as an empty one, which must not be mistaken for this key.
    harness.write_rows("fame", json!([{ "writer_id": "", "fans": 3 }])).await;
    let rows = json!([{ "id": 5, "writer": "x".repeat(KEY_BYTES + 1) }, { "id": 6, "writer": "" }]);
    harness.write_rows("content", rows).await;
    let response = harness.look_up_model(articles(&[1, 3, 9, 5, 6, 2])).await;
    check_columns(&response, &["author:fans 50 NOT_FOUND=0 NOT_FOUND=0 NOT_FOUND=0 3 7"]);

    harness.clock.set(START_MICROS + 3_601 * SECOND);
    check_columns(&harness.look_up_model(articles(&[1])).await, &["author:fans NOT_FOUND=0"]);
}

#[tokio::test]
async fn default_is_a_key_unless_the_caller_declines_defaults() {
    let harness = with_service(TOPIC).await;
    let mut fields = articles(&[1, 4, 9]);
    let expected = ["liked:reads 5 NOT_FOUND 9", "content:topic art sport NOT_FOUND=general"];
    check_columns(&harness.look_up_model(fields.clone()).await, &expected);
    fields["defaults"] = false.into();
    let expected = ["liked:reads 5 NOT_FOUND NOT_FOUND", "content:topic art sport NOT_FOUND"];
    check_columns(&harness.look_up_model(fields).await, &expected);
}

#[tokio::test]
async fn view_is_shared_only_if_all_of_its_keys_are() {
    let harness = with_service(TOPIC).await;
    let fields = json!({ "shared": { "id": 1, "user_id": 1 } });
    let response = harness.look_up_model(fields).await;
    check_columns(&response, &["liked:reads 5", "content:topic art"]);
    assert_eq!(response["features"][0]["shared"], true);

    let fields = json!({ "shared": { "id": 1 }, "rows": { "user_id": [2, 1, null, 1] } });
    let expected = ["liked:reads NOT_FOUND 5 NOT_FOUND 5", "content:topic art"];
    check_columns(&harness.look_up_model(fields).await, &expected);
    check_columns(&harness.look_up_model(articles(&[])).await, &["liked:reads", "content:topic"]);

    let response = harness.look_up_model(json!({ "rows": { "id": [3] } })).await;
    assert_eq!(response["error"]["reason"], "MISSING_KEY");
}

#[tokio::test]
async fn caller_cannot_give_a_key_that_a_feature_supplies() {
    let harness = with_service(AUTHOR).await;
    for name in ["writer_id", "writer"] {
        let response = harness.look_up_model(json!({ "rows": { "id": [1], name: ["bo"] } })).await;
        let message = response["error"]["message"].as_str().unwrap();
        assert!(message.contains("from the feature content:writer"), "{message}");
    }

    // Here the caller's `writer_id` is the key of another column.
    let harness = with_service(&AUTHOR.replace("features: [", r#"features: ["fame:fans", "#)).await;
    let fields = json!({ "rows": { "id": [1], "writer_id": ["bo"] } });
    check_columns(&harness.look_up_model(fields).await, &["fame:fans 7", "author:fans 50"]);
}

#[tokio::test]
async fn three_rounds_read_each_key_once_and_share_the_deadline() {
    let harness = with_service(MENTOR).await;
    let (sender, reads) = mpsc::channel();
    for _ in 0..3 {
        let sender = sender.clone();
        harness.rows.on_next_read(move |request, _| {
            let key_count: usize = request.groups.iter().map(|group| group.keys.len()).sum();
            sender.send((key_count, request.deadline.0 - START_MICROS)).unwrap();
        });
    }
    let expected = [
        "mentor:fans 7 NOT_FOUND=0 NOT_FOUND=0 7 NOT_FOUND=0",
        "author:fans 50 7 NOT_FOUND=0 50 7",
        "author:mentor bo NULL_VALUE NOT_FOUND bo NULL_VALUE",
        "computed:lead 43.0 7.0 0.0 43.0 7.0",
    ];
    check_columns(&harness.look_up_model(articles(&[1, 2, 3, 4, 2])).await, &expected);
    let (key_counts, micros): (Vec<usize>, Vec<u64>) = reads.try_iter().unzip();
    assert_eq!(key_counts, [4, 2, 1]);
    // The clock stands still, so each round divides the whole time among the remaining rounds.
    assert!(micros[0].abs_diff(micros[2] / 3) < 3, "{micros:?}");
    assert!(micros[1].abs_diff(micros[2] / 2) < 3, "{micros:?}");
}

#[tokio::test]
async fn unavailable_key_makes_all_that_depends_on_it_unavailable() {
    let harness = with_service(MENTOR).await;
    harness.rows.on_next_read(|_, response| response.node_rows.clear());
    let expected = [
        "mentor:fans UNAVAILABLE",
        "author:fans UNAVAILABLE",
        "author:mentor UNAVAILABLE",
        "computed:lead UNAVAILABLE",
    ];
    let mut fields = articles(&[1]);
    fields["on_unavailable"] = "serve".into();
    check_columns(&harness.look_up_model(fields).await, &expected);
}

#[tokio::test]
async fn result_equals_two_lookups_by_hand_whichever_shard_fails() {
    let harness = with_service(AUTHOR).await;
    let writers = [json!("ann"), json!("bo"), json!("unknown"), json!(null)];
    let ids: Vec<i64> = (10..42).collect();
    let rows = ids.iter().zip(writers.iter().cycle());
    let rows = rows.map(|(id, writer)| json!({ "id": id, "writer": writer }));
    harness.write_rows("content", rows.collect()).await;
    let look_up = async |feature: &str, rows: serde_json::Value| {
        let body = json!({ "project": "shop", "features": [feature], "rows": rows, "on_unavailable": "serve" });
        harness.post("/v1/lookup", &body.to_string()).await.1["features"][0].take()
    };
    let mut failed_rounds = BTreeSet::new();
    for shard in 0..8 {
        harness.rows.fail([ShardId(shard)]);
        let first = look_up("content:writer", json!({ "id": ids })).await;
        let second = look_up("fame:fans", json!({ "writer_id": first["values"] })).await;
        let mut fields = articles(&ids);
        fields["on_unavailable"] = "serve".into();
        let response = harness.look_up_model(fields).await;
        for (row, id) in ids.iter().enumerate() {
            let failed_round = [&first, &second]
                .iter()
                .position(|column| column["statuses"][row] == "UNAVAILABLE");
            failed_rounds.extend(failed_round);
            let expected = if failed_round == Some(0) { &first } else { &second };
            for field in ["values", "statuses"] {
                let found = &response["features"][0][field][row];
                assert_eq!(*found, expected[field][row], "article {id} without shard {shard}");
            }
        }
    }
    assert_eq!(failed_rounds.len(), 2);
}

#[tokio::test]
async fn staleness_and_token_cover_both_rounds() {
    let harness = with_service(AUTHOR).await;
    let age = |origin: &str, seconds: u64| {
        (origin.to_owned(), Some(MonotonicInstant(START_MICROS - seconds * SECOND)))
    };
    let rounds = [vec![age("eu", 3), age("us", 1)], vec![age("ap", 4), age("eu", 1), age("us", 2)]];
    for (shard, complete_as_of) in (1..).zip(rounds) {
        harness.rows.on_next_read(move |request, response| {
            assert_eq!(request.token, encoded_token_of_shards(&[1]));
            assert_eq!(request.max_staleness, Some(Duration::from_secs(9)));
            response.complete_as_of = complete_as_of;
            response.token = token_of_shards(&[shard]);
        });
    }
    let mut fields = articles(&[1]);
    fields["token"] = encode_bytes(&encoded_token_of_shards(&[1])).into();
    fields["max_staleness"] = "9s".into();
    let response = harness.look_up_model(fields).await;
    assert_eq!(response["staleness"]["origins"], json!({ "ap": "4s", "eu": "3s", "us": "2s" }));
    assert_eq!(response["token"], encode_bytes(&encoded_token_of_shards(&[1, 2])));
}

#[tokio::test]
async fn lookup_is_stale_if_either_round_is() {
    let harness = with_service(AUTHOR).await;
    for stale_round in 0..2 {
        for round in 0..2 {
            harness.rows.on_next_read(move |_, response| response.is_stale = round == stale_round);
        }
        assert_eq!(harness.look_up_model(articles(&[1])).await["error"]["reason"], "STALE");
    }
}

#[tokio::test]
async fn feast_endpoint_needs_only_the_keys_that_the_caller_gives() {
    let harness = with_service(AUTHOR).await;
    let body = json!({ "feature_service": "model", "entities": { "id": [1, 2] } });
    let (_, response) = harness.post("/get-online-features", &body.to_string()).await;
    assert_eq!(response["metadata"]["feature_names"], json!(["id", "fans"]), "{response}");
    assert_eq!(response["results"][1]["values"], json!([50, 7]));
}

#[tokio::test]
async fn feast_endpoint_refuses_a_key_that_a_feature_supplies() {
    let harness = with_service(AUTHOR).await;
    for name in ["writer_id", "writer"] {
        let body = json!({ "feature_service": "model", "entities": { "id": [1], name: ["bo"] } });
        let (status, response) = harness.post("/get-online-features", &body.to_string()).await;
        assert_eq!(status, 400, "{response}");
        assert!(response.to_string().contains("from the feature content:writer"), "{response}");
    }
}
