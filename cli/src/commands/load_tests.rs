//! Tests of `atoll load` with several files, against a gateway over a real connection.

use super::{
    context::CommandContext,
    dispatch::{Cli, Command},
    load::run,
};
use crate::output::{Output, OutputFormat};
use clap::Parser as _;
use client::{
    column::CellInput,
    test_gateway::{InjectedFault, TestGateway},
    time_zone::DeclaredZone,
};
use proto::value::TypedValue;
use std::{fs, path::Path};

const ENTITY: &str = r#"{"name": "thing", "keys": [{"name": "id", "type": "int64"}]}"#;
const VIEW: &str =
    r#"{"name": "things", "entity": "thing", "features": [{"name": "count", "type": "int64"}]}"#;

async fn load(gateway: &TestGateway, folder: &Path) -> anyhow::Result<()> {
    let folder = folder.to_str().expect("temporary folders have plain names");
    let line = ["atoll", "load", "--project", "shop", "--view", "things", "--file", folder];
    let Command::Load(arguments) = Cli::try_parse_from(line)?.command else {
        panic!("expected the command load");
    };
    let context = CommandContext {
        gateways: gateway.connect(),
        token: None,
        time_zone: DeclaredZone::default(),
        output: Output::new(OutputFormat::Json, true),
    };
    run(&context, *arguments).await
}

fn list_files(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap();
    let mut names: Vec<String> =
        names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// The rows have no event times, so the file that began last would win.
#[tokio::test]
async fn later_file_wins_after_an_interrupted_load_of_a_folder() {
    let gateway = TestGateway::start(ENTITY, VIEW).await;
    let folder = tempfile::tempdir().unwrap();
    let files = [("a.csv", 1), ("b.csv", 2), ("c.csv", 3)];
    for (name, count) in files {
        let text = format!("id,count\n1,{count}\n{count}0,{count}\n");
        fs::write(folder.path().join(name), text).unwrap();
    }
    gateway.inject_faults([None, None, Some(InjectedFault::Refused)]);
    let error = load(&gateway, folder.path()).await.unwrap_err();
    assert_eq!(error.to_string(), "stored 4 rows and rejected 0, and then failed");
    let count = |key: &str| gateway.row("things", &[key]).unwrap().cells["count"].clone();
    assert_eq!(count("1"), CellInput::Value(TypedValue::Int64(2)));

    load(&gateway, folder.path()).await.unwrap();
    assert_eq!(count("1"), CellInput::Value(TypedValue::Int64(3)));
    assert_eq!(gateway.count(), 4);
    let requests = gateway.state.lock().unwrap().request_ids.len();
    assert_eq!(requests, 4, "complete files are not sent again");
    assert_eq!(list_files(folder.path()), ["a.csv", "b.csv", "c.csv"]);
}
