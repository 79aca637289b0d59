//! A small news site, for tests of services that compute features or take keys from features.

use super::{GatewayHarness, catalog::after_applying};
use serde_json::{Value, json};

const VIEWS: &str = r#"
project: shop
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: article, keys: [{ name: id, type: int64 }] }
  - { name: writer, keys: [{ name: writer_id, type: string }] }
  - name: user_topic
    keys: [{ name: user_id, type: int64 }, { name: topic, type: string }]
    shard_by: [user_id]
views:
  - name: profile
    entity: user
    features:
      - { name: embedding, type: "vector<float32, 2>" }
      - { name: seen, type: "list<int64>" }
  - name: content
    entity: article
    ttl: 1h
    features:
      - { name: writer, type: string }
      - { name: topic, type: string, default: general }
      - { name: embedding, type: "vector<float32, 2>" }
      - { name: clicks, type: int32, default: 1 }
      - { name: weight, type: float32 }
  - name: fame
    entity: writer
    features:
      - { name: fans, type: int64, default: 0 }
      - { name: mentor, type: string }
  - { name: affinity, entity: user_topic, features: [{ name: reads, type: int64 }] }
"#;

/// The definitions, with the service `model`. `service` is its YAML, without name and braces.
pub fn definitions(service: &str) -> String {
    format!("{VIEWS}services: [{{ name: model, {} }}]", service.replace('\n', " "))
}

/// A gateway with the service `model`, user 1, the articles 1 to 4, and the writers ann and bo.
pub async fn with_service(service: &str) -> GatewayHarness {
    let harness = GatewayHarness::with_catalog(after_applying(&[definitions(service)]));
    let articles = json!([
        { "id": 1, "writer": "ann", "topic": "art", "embedding": [3, 4], "clicks": 8, "weight": 0.5 },
        { "id": 2, "writer": "bo", "topic": "art", "embedding": [0, 1], "clicks": 0, "weight": "NaN" },
        { "id": 3, "writer": null, "topic": null, "embedding": null, "clicks": null, "weight": null },
        { "id": 4, "writer": "ann", "topic": "sport", "embedding": [1, 0], "clicks": 2, "weight": 2 },
    ]);
    let writers = json!([
        { "writer_id": "ann", "fans": 50, "mentor": "bo" },
        { "writer_id": "bo", "fans": 7, "mentor": null },
    ]);
    let pairs = json!([
        { "user_id": 1, "topic": "art", "reads": 5 },
        { "user_id": 1, "topic": "general", "reads": 9 },
    ]);
    harness
        .write_rows("profile", json!([{ "user_id": 1, "embedding": [1, 2], "seen": [2, 9] }]))
        .await;
    harness.write_rows("content", articles).await;
    harness.write_rows("fame", writers).await;
    harness.write_rows("affinity", pairs).await;
    harness
}

/// The fields of a lookup of these articles for user 1.
pub fn articles(ids: &[i64]) -> Value {
    json!({ "shared": { "user_id": 1 }, "rows": { "id": ids } })
}

impl GatewayHarness {
    pub async fn write_rows(&self, view: &str, rows: Value) {
        let body = json!({ "project": "shop", "writes": [{ "view": view, "rows": rows }] });
        let (_, response) = self.post("/v1/write", &body.to_string()).await;
        assert_eq!(response["accepted"], rows.as_array().unwrap().len(), "{response}");
    }

    /// Looks up the service `model` over HTTP. Returns the response, or the error.
    pub async fn look_up_model(&self, mut fields: Value) -> Value {
        fields["project"] = "shop".into();
        fields["service"] = "model".into();
        self.post("/v1/lookup", &fields.to_string()).await.1
    }

    /// Checks that the lookup fails with these words, and returns the response that a caller gets
    /// who accepts unavailable values.
    pub async fn look_up_incomplete_model(&self, mut fields: Value, words: &str) -> Value {
        let error = self.look_up_model(fields.clone()).await["error"].take();
        assert_eq!(error["reason"], "VALUE_UNAVAILABLE", "{error}");
        assert!(error["message"].as_str().unwrap().contains(words), "{error}");
        fields["on_unavailable"] = "serve".into();
        self.look_up_model(fields).await
    }
}

/// Checks all columns of a response. A cell is written as its value, its status, or `STATUS=default`.
#[track_caller]
pub fn check_columns(response: &Value, expected: &[&str]) {
    let format_column = |feature: &Value| {
        let mut text = feature["name"].as_str().unwrap().to_owned();
        for (row, value) in feature["values"].as_array().unwrap().iter().enumerate() {
            let value_text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            text += &match feature["statuses"][row].as_str().unwrap() {
                "PRESENT" => format!(" {value_text}"),
                status if value.is_null() => format!(" {status}"),
                status => format!(" {status}={value_text}"),
            };
        }
        text
    };
    let features = response["features"].as_array().unwrap_or_else(|| panic!("{response}"));
    assert_eq!(features.iter().map(format_column).collect::<Vec<_>>(), expected);
}
