//! A gateway for tests of clients. It answers over real connections, stores the newest row by event
//! time in memory, remembers request ids, and injects the faults that a test chooses.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use super::{
    column::{self, CellInput},
    gateway_address::GatewayAddress,
    gateway_client::GatewayClient,
    key_column,
};
use bytes::Bytes;
use futures::stream::BoxStream;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, task::JoinHandle};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};
use tonic_types::{ErrorDetails, StatusExt};
use wire::v1::{
    self,
    feature_service_server::{FeatureService, FeatureServiceServer},
    registry_service_server::{RegistryService, RegistryServiceServer},
};

/// A fault that a test injects into a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InjectedFault {
    /// The write is refused before it has any effect, and can be retried.
    Overloaded,
    /// The write takes effect, but its response is lost.
    ResponseLost,
    /// The write takes effect, but in the response the outcome of its first row is unknown.
    FirstRowUnknown,
    /// The write takes effect, except that the shard of its first row has no primary.
    FirstRowWithoutPrimary,
    /// The request id has expired.
    IdExpired,
    /// The write is refused permanently.
    Refused,
}

/// A row as it was written last.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredRow {
    pub event_time: i64,
    /// The cells by feature.
    pub cells: BTreeMap<String, CellInput>,
}

/// The rows that were written, and the faults to inject.
#[derive(Debug, Default)]
pub struct TestState {
    /// The rows by view and keys.
    pub rows: BTreeMap<(String, Vec<String>), StoredRow>,
    /// The ids of all write requests in order, including repeats.
    pub request_ids: Vec<Bytes>,
    /// The faults of the next requests, one for each. `None` lets a request succeed.
    pub injected_faults: VecDeque<Option<InjectedFault>>,
    /// Keys whose rows are rejected.
    pub rejected_keys: Vec<String>,
    /// The definitions by kind of object and name.
    pub definitions: BTreeMap<(String, String), String>,
    responses: BTreeMap<Bytes, v1::WriteResponse>,
}

/// A running test gateway.
#[derive(Debug)]
pub struct TestGateway {
    pub address: GatewayAddress,
    pub state: Arc<Mutex<TestState>>,
    server: JoinHandle<()>,
}

impl TestGateway {
    /// Starts a gateway with the definitions of an entity and a view.
    pub async fn start(entity: &str, view: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let mut state = TestState::default();
        for (object, definition) in [("entity", entity), ("view", view)] {
            let parsed: serde_json::Value = serde_json::from_str(definition).unwrap();
            let name = parsed["name"].as_str().unwrap().to_owned();
            state.definitions.insert((object.to_owned(), name), definition.to_owned());
        }
        let state = Arc::new(Mutex::new(state));
        let service = Service(Arc::clone(&state));
        let server = Server::builder()
            .add_service(
                FeatureServiceServer::new(service.clone()).max_decoding_message_size(64 << 20),
            )
            .add_service(RegistryServiceServer::new(service))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        let server = tokio::spawn(async move { server.await.unwrap() });
        Self { address, state, server }
    }

    /// Returns a client of this gateway.
    pub fn connect(&self) -> Arc<GatewayClient> {
        Arc::new(GatewayClient::new(std::slice::from_ref(&self.address), None).unwrap())
    }

    /// Sets the faults of the next requests.
    pub fn inject_faults(&self, faults: impl IntoIterator<Item = Option<InjectedFault>>) {
        self.state.lock().unwrap().injected_faults = faults.into_iter().collect();
    }

    /// Returns the row of a view with these keys.
    pub fn row(&self, view: &str, keys: &[&str]) -> Option<StoredRow> {
        let keys = keys.iter().map(|&key| key.to_owned()).collect();
        self.state.lock().unwrap().rows.get(&(view.to_owned(), keys)).cloned()
    }

    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.state.lock().unwrap().rows.len()
    }
}

impl Drop for TestGateway {
    fn drop(&mut self) {
        self.server.abort();
    }
}

#[derive(Debug, Clone)]
struct Service(Arc<Mutex<TestState>>);

impl TestState {
    fn write(&mut self, request: &v1::WriteRequest) -> v1::WriteResponse {
        if let Some(response) = self.responses.get(&request.request_id) {
            return response.clone();
        }
        let mut response = v1::WriteResponse {
            request_id: request.request_id.clone(),
            region: "local".to_owned(),
            copies: 1,
            ..Default::default()
        };
        for (write, rows) in request.writes.iter().enumerate() {
            for row in 0..rows.event_times_us.len() {
                self.write_row(rows, write, row, &mut response);
            }
        }
        self.responses.insert(request.request_id.clone(), response.clone());
        response
    }

    fn write_row(
        &mut self,
        rows: &v1::ViewRows,
        write: usize,
        row: usize,
        response: &mut v1::WriteResponse,
    ) {
        let keys: Vec<String> =
            rows.keys.iter().map(|column| key_column::column_texts(column)[row].clone()).collect();
        if self.rejected_keys.contains(&keys[0]) {
            response.rejected.push(v1::RejectedRow {
                write: u32::try_from(write).unwrap(),
                row: u32::try_from(row).unwrap(),
                reason: "TOO_LARGE".to_owned(),
                field: "note".to_owned(),
                message: "the cell is above its limit".to_owned(),
            });
            return;
        }
        response.accepted += 1;
        let event_time = rows.event_times_us[row];
        let stored = self
            .rows
            .entry((rows.view.clone(), keys))
            .or_insert_with(|| StoredRow { event_time, cells: BTreeMap::new() });
        if stored.event_time > event_time {
            response.superseded += 1;
            return;
        }
        stored.event_time = event_time;
        for feature in &rows.features {
            let state = feature.cells.get(row).copied().unwrap_or(1);
            let cell = match state {
                0 => continue,
                1 => CellInput::Value(column::value_at(feature, row).unwrap()),
                _ => CellInput::Null,
            };
            stored.cells.insert(feature.feature.clone(), cell);
        }
    }
}

fn refusal_status(code: tonic::Code, reason: &str) -> Status {
    let mut details = ErrorDetails::new();
    details.set_error_info(reason, "atoll", std::collections::HashMap::new());
    Status::with_error_details(code, format!("refused for {reason}"), details)
}

#[tonic::async_trait]
impl FeatureService for Service {
    type WriteStreamStream = BoxStream<'static, Result<v1::WriteAck, Status>>;

    async fn write(
        &self,
        request: Request<v1::WriteRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.0.lock().unwrap();
        state.request_ids.push(request.request_id.clone());
        match state.injected_faults.pop_front().flatten() {
            None => Ok(Response::new(state.write(&request))),
            Some(InjectedFault::Overloaded) => {
                Err(refusal_status(tonic::Code::ResourceExhausted, "OVERLOADED"))
            }
            Some(InjectedFault::IdExpired) => {
                Err(refusal_status(tonic::Code::FailedPrecondition, "REQUEST_ID_EXPIRED"))
            }
            Some(InjectedFault::Refused) => {
                Err(refusal_status(tonic::Code::InvalidArgument, "WRONG_TYPE"))
            }
            Some(InjectedFault::ResponseLost) => {
                state.write(&request);
                Err(refusal_status(tonic::Code::DeadlineExceeded, "DEADLINE"))
            }
            Some(InjectedFault::FirstRowUnknown) => {
                let mut response = state.write(&request);
                response.accepted -= 1;
                response.unknown = vec![0];
                Ok(Response::new(response))
            }
            Some(InjectedFault::FirstRowWithoutPrimary) => {
                let mut response = state.write(&request);
                response.accepted -= 1;
                response.rejected.push(v1::RejectedRow {
                    reason: "NO_PRIMARY".to_owned(),
                    ..Default::default()
                });
                Ok(Response::new(response))
            }
        }
    }

    async fn lookup(
        &self,
        _: Request<v1::LookupRequest>,
    ) -> Result<Response<v1::LookupResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn write_stream(
        &self,
        _: Request<tonic::Streaming<v1::WriteRequest>>,
    ) -> Result<Response<Self::WriteStreamStream>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn delete(
        &self,
        _: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn erase(
        &self,
        _: Request<v1::EraseRequest>,
    ) -> Result<Response<v1::EraseResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    type ScanStream = BoxStream<'static, Result<v1::ScanPage, Status>>;

    async fn scan(
        &self,
        _: Request<v1::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }
}

#[tonic::async_trait]
impl RegistryService for Service {
    type WatchStream = BoxStream<'static, Result<v1::RevisionNotice, Status>>;

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::RegistryObject>, Status> {
        let request = request.into_inner();
        let state = self.0.lock().unwrap();
        let definition = state.definitions.get(&(request.object.clone(), request.name.clone()));
        let definition =
            definition.ok_or_else(|| refusal_status(tonic::Code::NotFound, "UNKNOWN_VIEW"))?;
        Ok(Response::new(v1::RegistryObject {
            object: request.object,
            project: request.project,
            name: request.name,
            definition: definition.clone(),
            ..Default::default()
        }))
    }

    async fn get_cluster(
        &self,
        _: Request<v1::GetClusterRequest>,
    ) -> Result<Response<v1::ClusterIdentity>, Status> {
        Ok(Response::new(v1::ClusterIdentity { id: "test".to_owned(), ..Default::default() }))
    }

    async fn plan(
        &self,
        _: Request<v1::PlanRequest>,
    ) -> Result<Response<v1::PlanResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn apply(
        &self,
        _: Request<v1::ApplyRequest>,
    ) -> Result<Response<v1::ApplyResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn list(
        &self,
        _: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn watch(
        &self,
        _: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn history(
        &self,
        _: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn rollback(
        &self,
        _: Request<v1::RollbackRequest>,
    ) -> Result<Response<v1::ApplyResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn plan_rollback(
        &self,
        _: Request<v1::RollbackRequest>,
    ) -> Result<Response<v1::PlanResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }
}
