//! The settings and the faults of a run whose regions replicate through Kafka.

use crate::{
    conflicts::REGIONS,
    random::Random,
    simulation::brokers::{BrokerFault, ScheduledBrokerFault},
};
use node::config::{ClusterConfig, LinkTransport};
use serde_json::json;
use shards::region_log::LogPartition;
use std::{ops::Range, time::Duration};

/// Fewer than the shards, so that shards share partitions.
const PARTITIONS: u16 = 3;

fn broker_address(region: &str) -> String {
    format!("kafka-{region}:9092")
}

pub(super) fn configure(config: &mut ClusterConfig) {
    config.cluster.transport = LinkTransport::Kafka;
    for region in &mut config.regions {
        let brokers = [broker_address(region.name.as_str())];
        let kafka = json!({ "brokers": brokers, "partitions": PARTITIONS });
        region.kafka = Some(serde_json::from_value(kafka).expect("the settings are valid"));
    }
}

/// Generates each kind of fault once, in a random region and at a random time of `period`.
pub(super) fn generate_faults(seed: u64, period: &Range<Duration>) -> Vec<ScheduledBrokerFault> {
    let mut random = Random::for_purpose(seed, "faults of brokers");
    let seconds = Duration::from_secs;
    let partition = random.next_below(u64::from(PARTITIONS)) as u16;
    // The faults of each incident, with the seconds after its start.
    let incidents = [
        vec![(0, BrokerFault::Outage(0..PARTITIONS, seconds(3)))],
        // Long enough for the status to report it.
        vec![(0, BrokerFault::Outage(partition..partition + 1, seconds(12)))],
        vec![(0, BrokerFault::Stall(LogPartition(partition)))],
        vec![(0, BrokerFault::Deletion), (0, BrokerFault::Outage(1..PARTITIONS, seconds(2)))],
        vec![
            (0, BrokerFault::ReadersCutOff(seconds(3))),
            (2, BrokerFault::Expiry),
            (2, BrokerFault::Outage(partition..partition + 1, seconds(3))),
        ],
    ];
    let mut faults = Vec::new();
    for incident in incidents {
        let address = broker_address(REGIONS[random.next_below(REGIONS.len() as u64) as usize]);
        let start = random.next_in(period.start.as_millis() as u64..period.end.as_millis() as u64);
        faults.extend(incident.into_iter().map(|(delay, fault)| ScheduledBrokerFault {
            at: Duration::from_millis(start) + seconds(delay),
            address: address.clone(),
            fault,
        }));
    }
    faults
}
