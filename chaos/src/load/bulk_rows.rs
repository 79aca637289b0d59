//! Rows that `atoll load` loads before the faults. Their values are computed from their keys. So
//! every row can be checked at any time, and there can be many more rows than a history can record.

use super::load_context::LoadContext;
use crate::{availability_checker::LookupResult, cluster::Cluster};
use anyhow::{Result, bail, ensure};
use std::{
    fs::File,
    io::{BufWriter, Write as _},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tonic::{Request, Status, transport::Channel};
use wire::v1::{self, feature_service_client::FeatureServiceClient, lookup_request::Select};

const PROJECT: &str = "bulk";
const DEFINITIONS: &str = "
project: bulk
entities:
  - name: item
    keys: [{ name: item_id, type: int64 }]
views:
  - name: items
    version: 1
    entity: item
    features:
      - { name: number, type: int64 }
      - { name: share, type: float64 }
      - { name: label, type: string }
";
const FEATURES: [&str; 3] = ["items:number", "items:share", "items:label"];
/// Number of rows in one lookup under load. A recommendation for one user looks up about as many
/// candidates.
const ROWS_PER_LOOKUP: u64 = 50;
/// Number of rows in one lookup when all rows are read back.
const ROWS_PER_READ: u64 = 2_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of attempts for each lookup when all rows are read back.
const READ_ATTEMPTS: usize = 10;
/// The load must be at least this fast, or the command times out.
const MIN_ROWS_PER_SECOND: u64 = 200;
/// The maximum number of errors that a check of all rows reports.
const MAX_ERRORS: usize = 5;

/// Defines the view, writes a CSV file and loads it. The keys are the numbers below `rows`.
pub fn load(cluster: &Cluster, rows: u64) -> Result<()> {
    if rows == 0 {
        return Ok(());
    }
    cluster[0].apply_definitions(DEFINITIONS)?;
    let file = cluster[0].file("items.csv");
    write_csv(File::create(&file)?, rows)?;
    let path = file.display().to_string();
    let arguments = [
        "load",
        "--project",
        PROJECT,
        "--view",
        "items",
        "--file",
        &path,
        "--output",
        "json",
        "--quiet",
    ];
    let timeout = Duration::from_secs(60 + rows / MIN_ROWS_PER_SECOND);
    let output = cluster[0].run(&arguments, timeout)?.parse_json_lines()?;
    let accepted = output.first().and_then(|summary| summary["accepted"].as_u64());
    ensure!(accepted == Some(rows), "atoll load did not accept all {rows} rows: {output:?}");
    Ok(())
}

fn write_csv(file: File, row_count: u64) -> Result<()> {
    let mut out = BufWriter::new(file);
    writeln!(out, "item_id,number,share,label")?;
    for id in 0..row_count {
        writeln!(out, "{id},{},{},{}", number_of(id), share_of(id), label_of(id))?;
    }
    Ok(out.flush()?)
}

const fn number_of(id: u64) -> i64 {
    (id * 31 + 7).cast_signed()
}

/// The result is a multiple of 1/8, which is exact as text too.
fn share_of(id: u64) -> f64 {
    id as f64 / 8.0
}

fn label_of(id: u64) -> String {
    format!("item {id}")
}

/// Looks up random rows until the load ends.
pub async fn run(context: Arc<LoadContext>, gateway: usize, reader: u64) -> Result<()> {
    let mut client = FeatureServiceClient::new(context.create_channel(gateway)?);
    let mut random = context.random_for(&format!("items through {gateway} by {reader}"));
    let rows = context.config.bulk_row_count;
    while !context.is_load_over() {
        let ids: Vec<u64> = (0..ROWS_PER_LOOKUP).map(|_| random.next_below(rows)).collect();
        let sent_at = context.clock.now();
        let outcome = match look_up(&mut client, &ids).await {
            Ok(response) => check_response(&response, &ids),
            Err(status) => LookupResult::Failed(status.to_string()),
        };
        context.record_lookup(gateway, sent_at, outcome);
        context.pause(PAUSE).await;
    }
    Ok(())
}

/// Reads all rows once, and returns the errors in them.
pub async fn check_all_rows(context: &LoadContext, gateway: usize) -> Result<Vec<String>> {
    let mut client = FeatureServiceClient::new(context.create_channel(gateway)?);
    let mut errors = Vec::new();
    let mut first_id = 0;
    while first_id < context.config.bulk_row_count && errors.len() < MAX_ERRORS {
        let ids: Vec<u64> =
            (first_id..context.config.bulk_row_count).take(ROWS_PER_READ as usize).collect();
        first_id += ROWS_PER_READ;
        match look_up_with_retries(&mut client, &ids).await? {
            LookupResult::Complete => {}
            result => errors.push(format!(
                "rows from key {} on, read through node {gateway}: {result:?}",
                ids[0]
            )),
        }
    }
    Ok(errors)
}

/// Looks up rows. Retries after an error, because calls may fail while the machine is busy.
async fn look_up_with_retries(
    client: &mut FeatureServiceClient<Channel>,
    ids: &[u64],
) -> Result<LookupResult> {
    let mut last_error = None;
    for _ in 0..READ_ATTEMPTS {
        match look_up(client, ids).await {
            Ok(response) => return Ok(check_response(&response, ids)),
            Err(status) => last_error = Some(status),
        }
        sleep(PAUSE).await;
    }
    bail!("a lookup of {} rows failed {READ_ATTEMPTS} times: {last_error:?}", ids.len())
}

async fn look_up(
    client: &mut FeatureServiceClient<Channel>,
    ids: &[u64],
) -> Result<v1::LookupResponse, Status> {
    let key = v1::KeyColumn {
        name: "item_id".into(),
        ints: ids.iter().map(|id| id.cast_signed()).collect(),
        ..v1::KeyColumn::default()
    };
    let names = FEATURES.map(str::to_owned).into();
    let mut request = Request::new(v1::LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(v1::Features { names })),
        rows: vec![key],
        on_unavailable: v1::OnUnavailable::Serve.into(),
        ..v1::LookupRequest::default()
    });
    request.set_timeout(CALL_TIMEOUT);
    match timeout(2 * CALL_TIMEOUT, client.lookup(request)).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("the client timed out")),
    }
}

/// Compares a response with the values that were loaded.
fn check_response(response: &v1::LookupResponse, ids: &[u64]) -> LookupResult {
    if response.columns.len() != FEATURES.len() || response.row_count as usize != ids.len() {
        return LookupResult::Wrong(
            "the response has another number of rows or columns than requested".into(),
        );
    }
    let mut unavailable = 0;
    let mut mismatch = None;
    for (index, column) in response.columns.iter().enumerate() {
        for (row, id) in ids.iter().enumerate() {
            match decode_status(response, column, row) {
                Some(v1::ValueStatus::Unavailable) => unavailable += 1,
                Some(v1::ValueStatus::Present) if is_expected(column, index, row, *id) => {}
                status => {
                    mismatch = Some(format!("row {id}: {} is {status:?}", FEATURES[index]));
                }
            }
        }
    }
    match (mismatch, unavailable) {
        (Some(wrong), _) => LookupResult::Wrong(wrong),
        (None, 0) => LookupResult::Complete,
        (None, unavailable) => LookupResult::Unavailable(unavailable),
    }
}

fn decode_status(
    response: &v1::LookupResponse,
    column: &v1::Column,
    row: usize,
) -> Option<v1::ValueStatus> {
    match (column.statuses as usize).checked_sub(1) {
        None => Some(v1::ValueStatus::Present),
        Some(index) => {
            let byte = *response.statuses.get(index)?.get(row)?;
            v1::ValueStatus::try_from(i32::from(byte)).ok()
        }
    }
}

fn is_expected(column: &v1::Column, index: usize, row: usize, id: u64) -> bool {
    match index {
        0 => column.i64.get(row) == Some(&number_of(id)),
        1 => column.f64.get(row) == Some(&share_of(id)),
        _ => column.strings.get(row) == Some(&label_of(id)),
    }
}

/// The correct response to a lookup.
#[cfg(test)]
fn expected_response(ids: &[u64]) -> v1::LookupResponse {
    let column = v1::Column::default;
    v1::LookupResponse {
        columns: vec![
            v1::Column { i64: ids.iter().map(|id| number_of(*id)).collect(), ..column() },
            v1::Column { f64: ids.iter().map(|id| share_of(*id)).collect(), ..column() },
            v1::Column { strings: ids.iter().map(|id| label_of(*id)).collect(), ..column() },
        ],
        row_count: ids.len() as u32,
        ..v1::LookupResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [u64; 3] = [5, 0, 9];

    fn check_modified_response(change: impl FnOnce(&mut v1::LookupResponse)) -> LookupResult {
        let mut response = expected_response(&IDS);
        change(&mut response);
        check_response(&response, &IDS)
    }

    fn check_with_status(byte: u8) -> LookupResult {
        check_modified_response(|response| {
            response.statuses = vec![vec![1, byte, 1].into()];
            response.columns[2].statuses = 1;
        })
    }

    #[test]
    fn response_is_compared_with_loaded_values() {
        assert_eq!(check_modified_response(|_| {}), LookupResult::Complete);
        assert_eq!(check_with_status(5), LookupResult::Unavailable(1));
        assert!(
            matches!(check_with_status(3), LookupResult::Wrong(_)),
            "every loaded row must be present"
        );
        assert!(matches!(
            check_modified_response(|response| response.columns[0].i64[1] += 1),
            LookupResult::Wrong(_)
        ));
        assert!(matches!(
            check_modified_response(|response| response.row_count = 2),
            LookupResult::Wrong(_)
        ));
    }

    #[test]
    fn csv_file_has_a_line_for_each_row() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("items.csv");
        write_csv(File::create(&path).unwrap(), 3).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(
            text,
            "item_id,number,share,label\n0,7,0,item 0\n1,38,0.125,item 1\n2,69,0.25,item 2\n"
        );
    }
}
