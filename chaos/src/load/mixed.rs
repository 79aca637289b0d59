//! A client that writes, deletes and looks up rows, mostly through its preferred gateway and
//! sometimes through another one. Its token covers the calls through all gateways.

use super::{
    WORKLOAD_SCHEMA,
    load_context::{LoadContext, to_lookup_result},
};
use crate::availability_checker::LookupResult;
use anyhow::Result;
use proto::time::EventTime;
use sim::{
    client::RecordingClient,
    random::Random,
    workload::{TokenUse, WorkloadGenerator, WorkloadOperation},
};
use std::{sync::Arc, time::Duration};

/// The percentage of calls that use another gateway than the preferred one.
const OTHER_GATEWAY_PERCENT: u64 = 25;
/// The number of calls for which a client does not use another gateway again that failed.
const SKIPPED_CALLS_AFTER_FAILURE: u64 = 100;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

/// Selects the gateway for each call.
struct GatewaySelector {
    preferred: usize,
    call_count: u64,
    /// The number of the call up to which each gateway is skipped.
    skipped_until: Vec<u64>,
    random: Random,
}

impl GatewaySelector {
    fn select_next(&mut self) -> usize {
        self.call_count += 1;
        let other_gateway = self.random.next_below(self.skipped_until.len() as u64) as usize;
        let use_other = self.random.next_chance(OTHER_GATEWAY_PERCENT)
            && self.skipped_until[other_gateway] < self.call_count;
        if use_other { other_gateway } else { self.preferred }
    }

    fn record_failure(&mut self, gateway: usize) {
        self.skipped_until[gateway] = self.call_count + SKIPPED_CALLS_AFTER_FAILURE;
    }
}

/// Runs until the load ends.
pub async fn run(context: Arc<LoadContext>, preferred: usize, number: u64) -> Result<()> {
    let name = format!("mixed {preferred} {number}");
    let mut client = context.create_multi_gateway_client(&name)?;
    let mut pause_random = context.random_for(&format!("pace of {name}"));
    let client_id = context.workload_client_number(preferred, number);
    let mut generator = WorkloadGenerator::new(
        WORKLOAD_SCHEMA,
        context.config.workload_config(),
        context.config.seed,
        client_id,
    );
    let mut gateway_selector = GatewaySelector {
        preferred,
        call_count: 0,
        skipped_until: vec![0; context.gateway_count()],
        random: context.random_for(&format!("route of {name}")),
    };
    let max_pause_micros = u64::try_from(context.config.max_pause.as_micros())?;
    while !context.is_load_over() {
        let gateway = gateway_selector.select_next();
        client.select_gateway(gateway);
        if execute_operation(&context, &mut client, &mut generator).await? {
            context.pause(Duration::from_micros(pause_random.next_below(max_pause_micros))).await;
        } else {
            gateway_selector.record_failure(gateway);
            context.pause(PAUSE_AFTER_FAILURE).await;
        }
    }
    Ok(())
}

/// Executes one operation. Returns whether its gateway responded.
async fn execute_operation(
    context: &LoadContext,
    client: &mut RecordingClient,
    generator: &mut WorkloadGenerator,
) -> Result<bool> {
    let wall_micros = context.clock.wall_micros();
    let gateway = client.gateway();
    match generator.next_operation(EventTime::saturating(wall_micros)) {
        WorkloadOperation::Write { request_id_seed: id, rows } => {
            client.write(id, rows, wall_micros / 1_000).await?;
            // If the outcome of a write was unknown, the client retried it through the next
            // gateway.
            Ok(client.gateway() == gateway)
        }
        WorkloadOperation::Lookup { requested_cells, token } => {
            let sent_at = context.clock.now();
            let completion = client.look_up(&requested_cells, token == TokenUse::Client).await?;
            let outcome = to_lookup_result(completion);
            let has_response = !matches!(outcome, LookupResult::Failed(_));
            context.record_lookup(gateway, sent_at, outcome);
            Ok(has_response)
        }
    }
}
