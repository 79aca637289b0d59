//! Tests of `atoll write` against a gateway over a real connection.

use super::{
    arguments::{AccessArguments, OnRejected},
    context::CommandContext,
    write::{AckArgument, WriteArguments, run},
};
use crate::output::{Output, OutputFormat};
use client::{column::CellInput, test_gateway::TestGateway, time_zone::DeclaredZone};
use proto::value::TypedValue;
use std::{fs, io::Write as _};
use tempfile::NamedTempFile;

const ENTITY: &str = r#"{"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}]}"#;
const VIEW: &str = r#"{"name": "activity", "entity": "customer", "features": [
    {"name": "orders", "type": "int64"}, {"name": "spend", "type": "float64"}]}"#;

async fn write(gateway: &TestGateway, rows: &str) -> anyhow::Result<()> {
    let mut file = NamedTempFile::new()?;
    file.write_all(rows.as_bytes())?;
    let context = CommandContext {
        gateways: gateway.connect(),
        token: None,
        time_zone: DeclaredZone::default(),
        output: Output::new(OutputFormat::Json, true),
    };
    let arguments = WriteArguments {
        resume: None,
        on_rejected: OnRejected::Fail,
        project: "shop".to_owned(),
        view: "activity".to_owned(),
        file: Some(file.path().to_owned()),
        input: None,
        ack: AckArgument::Region,
        access: AccessArguments::default(),
    };
    run(&context, arguments).await
}

fn cell(gateway: &TestGateway, key: &str, feature: &str) -> Option<CellInput> {
    gateway.row("activity", &[key])?.cells.get(feature).cloned()
}

#[tokio::test]
async fn row_sets_only_its_own_features_and_can_set_null() {
    let gateway = TestGateway::start(ENTITY, VIEW).await;
    let rows = "{\"customer_id\": 7, \"orders\": 5, \"spend\": 1.5, \"event_time\": \"2026-11-20T10:00:00Z\"}\n";
    write(&gateway, rows).await.unwrap();
    let rows = "{\"customer_id\": 7, \"spend\": null, \"event_time\": \"2026-11-20T10:00:01Z\"}\n";
    write(&gateway, rows).await.unwrap();
    assert_eq!(cell(&gateway, "7", "orders"), Some(CellInput::Value(TypedValue::Int64(5))));
    assert_eq!(cell(&gateway, "7", "spend"), Some(CellInput::Null));
}

#[tokio::test]
async fn rejected_row_fails_the_command_but_not_the_other_rows() {
    let gateway = TestGateway::start(ENTITY, VIEW).await;
    let rows = "{\"customer_id\": 1, \"orders\": 1.5, \"event_time\": \"2026-11-20T10:00:00Z\"}\n\
                not json\n\
                {\"customer_id\": 2, \"orders\": 2, \"event_time\": \"2026-11-20T10:00:00Z\"}\n";
    let error = write(&gateway, rows).await.unwrap_err();
    assert!(
        error.to_string().starts_with("stored 1 row and rejected 2 (row 1, orders: 1.5"),
        "{error}"
    );
    assert_eq!(gateway.count(), 1);
    assert!(cell(&gateway, "2", "orders").is_some());
}

#[tokio::test]
async fn unknown_view_is_refused_before_rows_are_sent() {
    let gateway = TestGateway::start(ENTITY, &VIEW.replace("activity", "other")).await;
    let error = write(&gateway, "{}\n").await.unwrap_err();
    assert!(error.to_string().contains("[UNKNOWN_VIEW]"), "{error}");
    assert!(gateway.state.lock().unwrap().request_ids.is_empty());
}

#[tokio::test]
async fn missing_file_is_named_in_the_error() {
    let gateway = TestGateway::start(ENTITY, VIEW).await;
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("rows.jsonl");
    assert!(fs::metadata(&missing).is_err());
    let context = CommandContext {
        gateways: gateway.connect(),
        token: None,
        time_zone: DeclaredZone::default(),
        output: Output::new(OutputFormat::Table, true),
    };
    let arguments = WriteArguments {
        resume: None,
        on_rejected: OnRejected::Fail,
        project: "shop".to_owned(),
        view: "activity".to_owned(),
        file: Some(missing.clone()),
        input: None,
        ack: AckArgument::Region,
        access: AccessArguments::default(),
    };
    let error = run(&context, arguments).await.unwrap_err();
    assert_eq!(error.to_string(), format!("cannot read {}", missing.display()));
}
