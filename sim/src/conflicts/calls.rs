//! Sends requests to the gateways of the regions, and builds and decodes messages.

use super::{ConflictWorkload, PROJECT, REGIONS};
use anyhow::{Result, anyhow};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status, transport::Channel};
use wire::v1::{self, feature_service_client::FeatureServiceClient, lookup_request::Select};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of attempts for a final read.
const READ_ATTEMPTS: usize = 20;

/// The client of each region's gateway, by the index of the region.
pub struct RegionGateways(Vec<FeatureServiceClient<Channel>>);

impl RegionGateways {
    /// Creates the channels. The first call connects, and a channel reconnects when its connection
    /// breaks.
    pub fn connect(workload: &ConflictWorkload) -> Result<Self> {
        let clients = (0..REGIONS.len()).map(|region| {
            let channel = (workload.environment.connect)(region)?;
            Ok(FeatureServiceClient::new(channel))
        });
        Ok(Self(clients.collect::<Result<_>>()?))
    }

    /// Sends a write to the gateway of a region.
    pub async fn write(
        &mut self,
        region: usize,
        message: &v1::WriteRequest,
    ) -> Result<v1::WriteResponse, Status> {
        with_timeout(self.0[region].write(with_deadline(message.clone()))).await
    }

    /// Sends a deletion to the gateway of a region.
    pub async fn delete(
        &mut self,
        region: usize,
        message: &v1::DeleteRequest,
    ) -> Result<v1::WriteResponse, Status> {
        with_timeout(self.0[region].delete(with_deadline(message.clone()))).await
    }

    /// Looks up features through the gateway of a region.
    pub async fn look_up(
        &mut self,
        region: usize,
        features: &[String],
        keys: &[i64],
        token: &[u8],
    ) -> Result<v1::LookupResponse, Status> {
        let names = features.to_vec();
        let message = v1::LookupRequest {
            project: PROJECT.into(),
            select: Some(Select::Features(v1::Features { names })),
            rows: vec![build_key_column(keys.to_vec())],
            token: token.to_vec().into(),
            ..v1::LookupRequest::default()
        };
        with_timeout(self.0[region].lookup(with_deadline(message))).await
    }

    /// Looks up features and returns the values of each row. Retries if the lookup fails or a value
    /// is unavailable, because a busy machine may need several attempts.
    pub async fn read_with_retries(
        &mut self,
        region: usize,
        features: &[String],
        keys: &[i64],
    ) -> Result<Vec<Vec<Option<i64>>>> {
        let mut last_error = None;
        for _ in 0..READ_ATTEMPTS {
            match self.look_up(region, features, keys, &[]).await {
                Ok(response) => match decode_values(&response) {
                    Some(values) => return Ok(values),
                    None => last_error = Some("some values are unavailable".to_owned()),
                },
                Err(status) => last_error = Some(status.to_string()),
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(anyhow!("a lookup of {} rows failed in every attempt: {last_error:?}", keys.len()))
    }
}

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match timeout(2 * CALL_TIMEOUT, call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(
            "the client's timeout expired before the response was complete",
        )),
    }
}

/// Whether an error says that the request is invalid. Faults of the cluster never cause such
/// errors.
pub fn is_invalid_request(status: &Status) -> bool {
    matches!(status.code(), Code::InvalidArgument | Code::Unimplemented)
}

/// The key column for these ids.
pub fn build_key_column(ints: Vec<i64>) -> v1::KeyColumn {
    v1::KeyColumn { name: "id".into(), ints, ..v1::KeyColumn::default() }
}

/// Builds rows of a view, given as `(key, value, event time)`. All listed features get the same
/// value.
pub fn build_view_rows(view: &str, features: &[&str], rows: &[(i64, i64, i64)]) -> v1::ViewRows {
    let column = |feature: &&str| v1::Column {
        feature: (*feature).to_owned(),
        r#type: v1::Type::Int64.into(),
        i64: rows.iter().map(|(_, value, _)| *value).collect(),
        ..v1::Column::default()
    };
    v1::ViewRows {
        view: view.into(),
        keys: vec![build_key_column(rows.iter().map(|(key, ..)| *key).collect())],
        features: features.iter().map(column).collect(),
        event_times_us: rows.iter().map(|(_, _, at)| *at).collect(),
    }
}

/// For each region, the time before which a response claims to contain its writes, or else 0.
pub fn find_complete_times(response: &v1::LookupResponse, sent_at: u64) -> [u64; REGIONS.len()] {
    REGIONS.map(|name| {
        let claim = response.staleness.iter().find(|claim| claim.origin == name);
        claim.and_then(|claim| sent_at.checked_sub(claim.micros?)).unwrap_or(0)
    })
}

/// Decodes the values of each row. `None` for a row's value means that it was not found; the result
/// is `None` if any value is unavailable.
pub fn decode_values(response: &v1::LookupResponse) -> Option<Vec<Vec<Option<i64>>>> {
    let decode_row = |row: usize| {
        (0..response.columns.len()).map(|column| decode_value(response, column, row)).collect()
    };
    (0..response.row_count as usize).map(decode_row).collect()
}

/// Returns `None` if the value is unavailable, and `Some(None)` if its row does not exist.
pub fn decode_value(
    response: &v1::LookupResponse,
    column: usize,
    row: usize,
) -> Option<Option<i64>> {
    let column = response.columns.get(column)?;
    let status = match (column.statuses as usize).checked_sub(1) {
        None => v1::ValueStatus::Present as i32,
        Some(index) => i32::from(*response.statuses.get(index)?.get(row)?),
    };
    match v1::ValueStatus::try_from(status).ok()? {
        v1::ValueStatus::Present => Some(Some(*column.i64.get(row)?)),
        v1::ValueStatus::NotFound => Some(None),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_by_row_unless_one_is_unavailable() {
        let column = |statuses| v1::Column { i64: vec![5, 0], statuses, ..v1::Column::default() };
        let response = |second: u8| v1::LookupResponse {
            columns: vec![column(0), column(1)],
            statuses: vec![vec![1, second].into()],
            row_count: 2,
            ..v1::LookupResponse::default()
        };
        let expected = vec![vec![Some(5), Some(5)], vec![Some(0), None]];
        assert_eq!(decode_values(&response(3)), Some(expected));
        assert_eq!(decode_values(&response(5)), None);
    }
}
