//! The rows that are written in one region and read in the other. Each row has a number and a
//! vector with 16 elements.

use anyhow::{Context as _, ensure};
use client::{
    calls::CHANGE_DEADLINE,
    gateway_client::GatewayClient,
    load::send::{RetryLimits, send},
    request_id,
};
use prost::Message as _;
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, sleep};
use wire::{
    packed,
    v1::{self, lookup_request::Select},
};

const PROJECT: &str = "benches";
/// The view that both regions store.
pub const SHARED_VIEW: &str = "shared";
/// The view with the same features that only the first region stores.
pub const LOCAL_VIEW: &str = "local";
const DEFINITIONS: &str = r#"
project: benches
entities:
  - { name: item, keys: [{ name: id, type: int64 }] }
views:
  - name: shared
    entity: item
    features: [{ name: number, type: int64 }, { name: embedding, type: "vector<float32, 16>" }]
  - name: local
    entity: item
    regions: [a]
    features: [{ name: number, type: int64 }, { name: embedding, type: "vector<float32, 16>" }]
"#;
const DIMENSION: u32 = 16;
/// How long the definition is retried. When the cluster is new, voters are still being added and
/// the leader may change.
const DEFINE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub async fn apply_definitions(gateway: &GatewayClient) -> anyhow::Result<()> {
    let deadline = Instant::now() + DEFINE_TIMEOUT;
    loop {
        let file =
            v1::DefinitionFile { name: "benches.yaml".to_owned(), text: DEFINITIONS.to_owned() };
        let request = v1::ApplyRequest { files: vec![file], ..Default::default() };
        match gateway.apply(request, CHANGE_DEADLINE).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= deadline => {
                return Err(error).context("define the views");
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Writes one row for each key, all with the same number. Waits until the rows are durable.
pub async fn write_rows(
    gateway: &GatewayClient,
    view: &str,
    ids: Range<i64>,
    number: i64,
) -> anyhow::Result<()> {
    let row_count = ids.clone().count();
    let request = build_write_request(view, ids, number);
    // Both types have the same encoding.
    let request = packed::WriteRequest::decode(&*request.encode_to_vec())?;
    let response = send(gateway, request, RetryLimits::default()).await?;
    ensure!(
        response.accepted == row_count as u64,
        "{row_count} rows were written, but only {} were accepted: {:?}",
        response.accepted,
        response.rejected.first()
    );
    Ok(())
}

fn build_write_request(view: &str, ids: Range<i64>, number: i64) -> v1::WriteRequest {
    let row_count = ids.clone().count();
    let numbers = v1::Column {
        feature: "number".to_owned(),
        i64: vec![number; row_count],
        ..Default::default()
    };
    let embedding = v1::Column {
        feature: "embedding".to_owned(),
        f32: vec![0.5; row_count * DIMENSION as usize],
        ..Default::default()
    };
    let view_rows = v1::ViewRows {
        view: view.to_owned(),
        keys: vec![build_key_column(ids)],
        features: vec![numbers, embedding],
        event_times_us: vec![],
    };
    v1::WriteRequest {
        project: PROJECT.to_owned(),
        request_id: request_id::to_bytes(request_id::new_request_id()),
        writes: vec![view_rows],
        ..Default::default()
    }
}

fn build_key_column(ids: Range<i64>) -> v1::KeyColumn {
    v1::KeyColumn { name: "id".to_owned(), ints: ids.collect(), ..Default::default() }
}

/// Builds a lookup of the numbers of these keys.
pub fn build_lookup(view: &str, ids: Range<i64>) -> v1::LookupRequest {
    let features = v1::Features { names: vec![format!("{view}:number")] };
    v1::LookupRequest {
        project: PROJECT.to_owned(),
        select: Some(Select::Features(features)),
        rows: vec![build_key_column(ids)],
        omit_names: true,
        ..Default::default()
    }
}

/// Returns the numbers if all of them are present, and the region read them from its own replicas.
pub fn parse_numbers(response: &v1::LookupResponse) -> Option<&[i64]> {
    let column = response.columns.first()?;
    let is_local = response.fetched_from.is_empty();
    (is_local && column.statuses == 0).then_some(&column.i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_has_its_key_the_number_and_a_vector() {
        let request = build_write_request(SHARED_VIEW, 10..13, 7);
        let rows = &request.writes[0];
        assert_eq!(rows.keys[0].ints, [10, 11, 12]);
        assert_eq!(rows.features[0].i64, [7, 7, 7]);
        assert_eq!(rows.features[1].f32.len(), 48);
    }

    #[test]
    fn numbers_are_only_parsed_if_complete_and_local() {
        let response = |statuses, from: &[&str]| v1::LookupResponse {
            columns: vec![v1::Column { i64: vec![3, 4], statuses, ..Default::default() }],
            fetched_from: from.iter().map(|from| (*from).to_owned()).collect(),
            ..Default::default()
        };
        assert_eq!(parse_numbers(&response(0, &[])), Some(&[3, 4][..]));
        assert_eq!(parse_numbers(&response(1, &[])), None);
        assert_eq!(parse_numbers(&response(0, &["a"])), None);
    }
}
