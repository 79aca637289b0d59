//! The clients of a run: several that load the node, and one that defines the views at the start
//! and reads all rows back at the end.

use super::{CLIENTS, NODE, client_random, node_address};
use crate::{
    client::RecordingClient,
    shared_history::{self, SCHEMA, SharedHistory, StartedHistory},
    simulation::SimulatedMachine,
    workload::{WorkloadConfig, WorkloadGenerator},
};
use proto::time::EventTime;
use std::{error::Error, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

const WORKLOAD: WorkloadConfig = WorkloadConfig {
    key_count: 40,
    write_percent: 50,
    delete_percent: 8,
    token_percent: 50,
    max_rows_per_write: 4,
    max_keys_per_lookup: 5,
};

/// The largest difference between the clocks of two hosts, in microseconds. It exists because hosts
/// run tick by tick.
const CLOCK_ERROR_MICROS: u64 = 2_000;
/// How long the node may take to answer when no fault is active.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

fn connect_client(
    history: StartedHistory,
    seed: u64,
    client: u64,
) -> Result<RecordingClient, tonic::transport::Error> {
    Ok(RecordingClient::new(
        shared_history::gateway_channel(&node_address())?,
        SCHEMA,
        history.recorder,
        shared_history::clock(),
        history.cluster,
        client_random(seed, client),
    ))
}

/// Loads the node until `until`. A call without a response at that time stays open in the history,
/// because it may have been carried out.
pub async fn run_load(
    seed: u64,
    client: u64,
    until: Duration,
    shared: SharedHistory,
) -> Result<(), Box<dyn Error>> {
    let end = Instant::now() + until;
    let loading = async {
        let mut caller = connect_client(shared.wait_until_started().await, seed, client)?;
        let mut generator = WorkloadGenerator::new(SCHEMA, WORKLOAD, seed, client);
        let mut pause_random = client_random(seed, CLIENTS + client);
        loop {
            let operation =
                generator.next_operation(EventTime::saturating(shared_history::wall_micros()));
            shared_history::execute_operation(&mut caller, operation).await?;
            sleep(Duration::from_micros(pause_random.next_in(500..20_000))).await;
        }
    };
    match timeout_at(end, loading).await {
        Ok(result) => result,
        Err(_) => Ok(()),
    }
}

/// Defines the views, waits until the final restart, and reads all rows back.
pub async fn set_up_and_read_back(
    seed: u64,
    machine: SimulatedMachine,
    last_restart_at: Duration,
    shared: SharedHistory,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    timeout(RESPONSE_TIMEOUT, shared_history::define_views(&node_address(), &SCHEMA)).await??;
    let cluster = machine.cluster().ok_or("a node answered before it created its cluster")?;
    let title = "one simulated node";
    let header = shared_history::build_header(title, seed, cluster, CLOCK_ERROR_MICROS);
    let history = shared.start(header);
    sleep_until(start + last_restart_at).await;
    let every_row = WorkloadGenerator::all_rows(&SCHEMA, &WORKLOAD);
    connect_client(history, seed, 2 * CLIENTS)?
        .read_final_state(&every_row, NODE, RESPONSE_TIMEOUT)
        .await?;
    Ok(())
}
