//! The client of schema registries, with a registry that answers as Confluent's does.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use axum::{
    Json, Router,
    extract::{Path, RawQuery, State},
    http::StatusCode,
    routing::get,
};
use ingest::record::{
    RecordPart, SchemaId, SchemaReference,
    schema_registry::{SchemaKind, SchemaRegistryClient, SchemaRegistryError},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};
use tokio::net::TcpListener;

const GUID: &str = "12c97f90-d32c-4720-b567-7ff62d95cc2b";

type Responses = Arc<BTreeMap<String, Value>>;

async fn respond(
    State(responses): State<Responses>,
    Path(path): Path<String>,
    RawQuery(query): RawQuery,
) -> (StatusCode, Json<Value>) {
    let target = query.map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    match responses.get(&target) {
        Some(response) => (StatusCode::OK, Json(response.clone())),
        None => {
            let error = json!({ "error_code": 40403, "message": "Schema not found" });
            (StatusCode::NOT_FOUND, Json(error))
        }
    }
}

/// Starts a registry with these responses by path and query, and returns its address.
async fn start(responses: &[(&str, Value)]) -> String {
    let responses = responses.iter().map(|(path, response)| ((*path).to_owned(), response.clone()));
    let router =
        Router::new().route("/api/{*path}", get(respond)).with_state(Arc::new(responses.collect()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, router).await });
    format!("http://{address}")
}

fn connect(url: &str) -> SchemaRegistryClient {
    // This fails if another test has installed it.
    net::tls::install_provider();
    SchemaRegistryClient::new(url, reqwest::Client::new())
}

#[tokio::test]
async fn schemas_are_fetched_with_all_that_they_refer_to() {
    let reference =
        |name: &str, subject: &str| json!({ "name": name, "subject": subject, "version": 1 });
    let click = json!({
        "schema": "click", "schemaType": "PROTOBUF",
        "references": [reference("user.proto", "user"), reference("page.proto", "page")],
    });
    let with_id =
        |schema: &str| json!({ "schema": schema, "references": [reference("id.proto", "a/b")] });
    let newest = json!({ "schema": "{}", "schemaType": "JSON", "id": 7, "version": 3 });
    let by_guid = format!("schemas/guids/{GUID}");
    let responses = [
        ("schemas/ids/7", click),
        ("subjects/user/versions/1?deleted=true", with_id("user")),
        ("subjects/page/versions/1?deleted=true", with_id("page")),
        ("subjects/a/b/versions/1?deleted=true", json!({ "schema": "id" })),
        (&by_guid, json!({ "schema": "\"long\"" })),
        ("subjects/clicks-value/versions/latest", newest),
    ];
    let address = start(&responses);
    let registry = connect(&format!("{}/api/", address.await));
    let schema = registry.fetch(SchemaReference::of_value(7), "clicks").await.unwrap();
    assert_eq!((schema.kind, schema.text.as_str()), (SchemaKind::Protobuf, "click"));
    let imports: Vec<_> = schema.imports.iter().map(|import| import.text.as_str()).collect();
    assert_eq!(imports, ["id", "page", "user"], "each is after those that it needs");

    let guid =
        SchemaReference { id: SchemaId::Guid(GUID.parse().unwrap()), part: RecordPart::Value };
    assert_eq!(registry.fetch(guid, "clicks").await.unwrap().kind, SchemaKind::Avro);
    let newest = registry.newest("clicks").await.unwrap().unwrap();
    assert_eq!(newest.to_string(), "JSON, schema 7, version 3 of clicks-value");
    assert_eq!(registry.newest("views").await, Ok(None));
    let missing = registry.fetch(SchemaReference::of_value(8), "clicks").await.unwrap_err();
    assert!(matches!(missing, SchemaRegistryError::NotFound(..)), "{missing}");
}

#[tokio::test]
async fn schemas_and_their_references_come_from_the_context_of_the_topic() {
    let references = json!([
        { "name": "user", "subject": "user", "version": -1 },
        { "name": "page", "subject": ":.shared:page", "version": 1 },
    ]);
    let click =
        json!({ "schema": "click", "subject": ":.eu:clicks-value", "references": references });
    let responses = [
        ("schemas/ids/7", json!({ "schema": "unrelated" })),
        ("schemas/ids/7?subject=clicks-value", click),
        ("schemas/ids/7?subject=clicks-key", json!({ "schema": "key" })),
        ("subjects/:.eu:user/versions/-1?deleted=true", json!({ "schema": "user" })),
        ("subjects/:.shared:page/versions/1?deleted=true", json!({ "schema": "page" })),
    ];
    let registry = connect(&format!("{}/api", start(&responses).await));
    let value = registry.fetch(SchemaReference::of_value(7), "clicks").await.unwrap();
    let imports: Vec<_> = value.imports.iter().map(|import| import.text.as_str()).collect();
    assert_eq!((value.text.as_str(), imports), ("click", vec!["page", "user"]));
    let key = SchemaReference { id: SchemaId::Number(7), part: RecordPart::Key };
    assert_eq!(registry.fetch(key, "clicks").await.unwrap().text, "key");
}

#[tokio::test]
async fn registry_that_does_not_answer_is_no_missing_schema() {
    let address = start(&[]).await;
    // Nothing listens on this port.
    let unused = "http://127.0.0.1:1";
    for (url, part) in [(address.as_str(), "404"), (unused, "refused"), ("localhost", "URL")] {
        let error = connect(url).fetch(SchemaReference::of_value(1), "clicks").await.unwrap_err();
        assert!(matches!(error, SchemaRegistryError::Unavailable(..)), "{error}");
        assert!(error.to_string().contains(part), "{error}");
    }
}
