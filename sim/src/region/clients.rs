//! The clients of a run: those that load the region, and one that looks up every row through every
//! gateway after each fault.

use super::{faults::NODES, scenario_driver::ScenarioDriver, status::gateway_address};
use crate::{
    client::RecordingClient,
    history::RecordEventError,
    random::Random,
    shared_history::{self, SCHEMA, SharedHistory, StartedHistory},
    workload::{WorkloadConfig, WorkloadGenerator},
};
use proto::time::EventTime;
use std::{error::Error, ops::Range, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The workload has few rows, so that clients write the same ones. They belong to few shards as
/// well.
pub const WORKLOAD: WorkloadConfig = WorkloadConfig {
    key_count: 24,
    write_percent: 50,
    delete_percent: 8,
    token_percent: 60,
    max_rows_per_write: 3,
    max_keys_per_lookup: 4,
};

/// The percentage of operations that use another gateway than the one that the client prefers.
const OTHER_GATEWAY_PERCENT: u64 = 25;

/// Creates a client of all gateways; the gateway of node `preferred` comes first. `number` must
/// differ between clients.
pub fn connect_client(
    history: StartedHistory,
    seed: u64,
    preferred: usize,
    number: u64,
) -> Result<RecordingClient, tonic::transport::Error> {
    let gateway = |index: usize| shared_history::gateway_channel(&gateway_address(index % NODES));
    let other_gateways = (preferred + 1..preferred + NODES).map(gateway);
    let other_gateways: Vec<_> = other_gateways.collect::<Result<_, _>>()?;
    let random = Random::for_purpose(seed, &format!("pauses of client {number}"));
    let client = RecordingClient::new(
        gateway(preferred)?,
        SCHEMA,
        history.recorder,
        shared_history::clock(),
        history.cluster,
        random,
    );
    Ok(client.with_gateways(other_gateways))
}

#[derive(Clone)]
pub struct ClientSchedule {
    /// When the client stops.
    pub until: Duration,
    /// When the client is paused, in chronological order.
    pub pauses: Vec<Range<Duration>>,
    /// The maximum time between two operations.
    pub max_pause_micros: u64,
    /// The driver of the scripted scenario, if there is one. It also pauses clients.
    pub scenario_driver: Option<ScenarioDriver>,
}

/// Loads the region, mostly through the gateway of node `preferred`. A call without a response when
/// the client pauses or stops stays open in the history, because it may have been carried out.
pub async fn run_load(
    seed: u64,
    preferred: usize,
    schedule: ClientSchedule,
    shared: SharedHistory,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let number = preferred as u64;
    let mut client = connect_client(shared.wait_until_started().await, seed, preferred, number)?;
    let mut generator = WorkloadGenerator::new(SCHEMA, WORKLOAD, seed, number);
    let mut random = Random::for_purpose(seed, &format!("ways of client {number}"));
    let end = schedule.until..schedule.until;
    for pause in schedule.pauses.into_iter().chain([end]) {
        let work = async {
            loop {
                let work = execute_operations(
                    &mut client,
                    &mut generator,
                    &mut random,
                    schedule.max_pause_micros,
                );
                let Some(scenario_driver) = &schedule.scenario_driver else {
                    return work.await;
                };
                tokio::select! {
                    error = work => return error,
                    () = scenario_driver.wait_for_pause(preferred) => {}
                }
                scenario_driver.wait_for_resume(preferred).await;
            }
        };
        if let Ok(error) = timeout_at(start + pause.start, work).await {
            return Err(error.into());
        }
        sleep_until(start + pause.end).await;
    }
    Ok(())
}

/// Executes one operation after the other. Returns only if an event cannot be recorded.
async fn execute_operations(
    client: &mut RecordingClient,
    generator: &mut WorkloadGenerator,
    random: &mut Random,
    max_pause_micros: u64,
) -> RecordEventError {
    loop {
        let uses_other_gateway = random.next_chance(OTHER_GATEWAY_PERCENT);
        client.select_gateway(if uses_other_gateway {
            random.next_in(1..NODES as u64) as usize
        } else {
            0
        });
        let operation =
            generator.next_operation(EventTime::saturating(shared_history::wall_micros()));
        if let Err(error) = shared_history::execute_operation(client, operation).await {
            return error;
        }
        sleep(Duration::from_micros(random.next_in(500..max_pause_micros))).await;
    }
}

/// Looks up every row through every gateway at the given times. The token covers everything that
/// earlier lookups returned, so the checker detects a replica that lacks a row which another
/// replica returned.
pub async fn look_up_all_rows(
    seed: u64,
    times: Vec<Duration>,
    shared: SharedHistory,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let mut client = connect_client(shared.wait_until_started().await, seed, 0, NODES as u64)?;
    let every_row = WorkloadGenerator::all_rows(&SCHEMA, &WORKLOAD);
    for at in times {
        sleep_until(start + at).await;
        for gateway in 0..NODES {
            client.select_gateway(gateway);
            let _ = client.look_up(&every_row, true).await?;
        }
    }
    Ok(())
}
