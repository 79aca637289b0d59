//! State that the clients of a simulated run share: the schema of the workload, one clock, and the
//! history, which starts once the views are defined.

use crate::{
    client::{self, RecordingClient, create_channel},
    history::{
        FORMAT, History, HistoryHeader, HistoryLimits, HistoryTime, RecordEventError, Recorder,
    },
    run::EPOCH,
    simulation::SimNetwork,
    workload::{TokenUse, WorkloadOperation, WorkloadSchema},
};
use proto::id::{ClusterId, EntityId, ViewId};
use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};
use tokio::time::sleep;
use tonic::transport::{Channel, Error};
use wire::v1::{self, registry_service_client::RegistryServiceClient};

/// The schema of the workload. Its ids exist only in the history and are never compared with those
/// of the cluster.
pub const SCHEMA: WorkloadSchema = WorkloadSchema {
    entity: EntityId(1),
    state: ViewId(1),
    notes: ViewId(2),
    ttl: Duration::from_mins(1),
    notes_max_late: Some(Duration::from_secs(20)),
};

/// A started history, to which clients add their calls.
#[derive(Clone)]
pub struct StartedHistory {
    pub recorder: Recorder,
    /// The cluster that the clients call.
    pub cluster: ClusterId,
}

/// The history; empty until the views are defined.
#[derive(Clone, Default)]
pub struct SharedHistory(Rc<RefCell<Option<StartedHistory>>>);

impl SharedHistory {
    /// Starts the history.
    pub fn start(&self, header: HistoryHeader) -> StartedHistory {
        let started = StartedHistory {
            cluster: header.cluster,
            recorder: Recorder::new(header, HistoryLimits::default()),
        };
        *self.0.borrow_mut() = Some(started.clone());
        started
    }

    /// Waits until the history has started.
    pub async fn wait_until_started(&self) -> StartedHistory {
        loop {
            if let Some(started) = &*self.0.borrow() {
                return started.clone();
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the recorded history, if it was started. A run that finished has always defined its
    /// views.
    pub fn history(&self) -> Option<History> {
        let shared = self.0.borrow();
        shared.as_ref().map(|started| started.recorder.snapshot())
    }
}

fn elapsed() -> Duration {
    turmoil::sim_elapsed().expect("only running clients read the time")
}

/// The clock of the history.
pub fn clock() -> client::HistoryClock {
    Arc::new(|| HistoryTime(u64::try_from(elapsed().as_micros()).unwrap_or(u64::MAX)))
}

/// The true time in microseconds since 1970, without the errors of the nodes' clocks.
pub fn wall_micros() -> u64 {
    u64::try_from((EPOCH + elapsed()).as_micros()).unwrap_or(u64::MAX)
}

/// Creates a channel to the gateway at `address`.
pub fn gateway_channel(address: &str) -> Result<Channel, Error> {
    create_channel(Arc::new(SimNetwork), address)
}

/// Defines the views of `schema` through the gateway at `address`. Retries until it succeeds.
pub async fn define_views(address: &str, schema: &WorkloadSchema) -> Result<(), Error> {
    apply_definitions(address, schema.definition()).await
}

/// Applies a definition file through the gateway at `address`. Retries until it succeeds.
pub async fn apply_definitions(address: &str, definitions: String) -> Result<(), Error> {
    let mut registry = RegistryServiceClient::new(gateway_channel(address)?);
    let file = v1::DefinitionFile { name: "definitions.yaml".into(), text: definitions };
    let request = v1::ApplyRequest { files: vec![file], ..v1::ApplyRequest::default() };
    // The node may still be starting. The request is idempotent.
    while registry.apply(request.clone()).await.is_err() {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Executes one operation of the workload.
pub async fn execute_operation(
    client: &mut RecordingClient,
    operation: WorkloadOperation,
) -> Result<(), RecordEventError> {
    match operation {
        WorkloadOperation::Write { request_id_seed: id, rows } => {
            let _ = client.write(id, rows, wall_micros() / 1_000).await?;
        }
        WorkloadOperation::Lookup { requested_cells, token } => {
            let _ = client.look_up(&requested_cells, token == TokenUse::Client).await?;
        }
    }
    Ok(())
}

/// Creates the header of a history. Clocks differ by at most `clock_error_micros` microseconds.
pub fn build_header(
    title: &str,
    seed: u64,
    cluster: ClusterId,
    clock_error_micros: u64,
) -> HistoryHeader {
    HistoryHeader {
        format: FORMAT,
        title: title.into(),
        seed,
        cluster,
        regions: 1,
        wall_at_start: u64::try_from(EPOCH.as_micros()).unwrap_or(u64::MAX),
        clock_error: clock_error_micros,
        views: SCHEMA.view_rules(),
    }
}
