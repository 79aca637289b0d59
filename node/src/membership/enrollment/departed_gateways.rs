//! Locks out the gateways that have left a region and do not return, on the leader of that region.
//!
//! An absence is counted in checks and not by a clock. It thus includes no time in which the region
//! had no quorum or was paused, when the gateway could not have registered again.

use super::{CertificateIssuer, PROPOSE_TIMEOUT};
use crate::membership::departures;
use proto::id::{NodeId, Revision};
use raft::placement::PlacementCommand;
use registry::{RegistryCommand, RegistryRequest};
use runtime::{wait_for_next_period, workers::record_error};
use std::{collections::BTreeMap, time::Duration};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// For how long this node, as the leader, has seen each departure.
#[derive(Default)]
struct Absences(BTreeMap<(NodeId, Revision), Duration>);

impl Absences {
    /// Counts one check, and forgets the gateways that have returned.
    fn count(&mut self, departed: &BTreeMap<NodeId, Revision>) {
        let count = |(node, revision): (&NodeId, &Revision)| {
            let departure = (*node, *revision);
            (
                departure,
                self.0.get(&departure).map_or(Duration::ZERO, |span| *span + CHECK_INTERVAL),
            )
        };
        self.0 = departed.iter().map(count).collect();
    }

    fn find_overdue(&self, limit: Duration) -> Option<NodeId> {
        self.0.iter().find(|(_, span)| **span >= limit).map(|((node, _), _)| *node)
    }
}

impl CertificateIssuer {
    /// Runs for as long as the node does. `limit` is how long a gateway may stay away.
    pub async fn lock_out_departed_gateways(self, limit: Duration) {
        let mut absences = Absences::default();
        loop {
            wait_for_next_period(CHECK_INTERVAL).await;
            self.regional.wait_until_leader().await;
            if !self.regional.status().has_quorum {
                continue;
            }
            absences.count(&self.regional.latest().departed_gateways);
            if let Some(node) = absences.find_overdue(limit) {
                self.retire(node).await.unwrap_or_else(record_error);
            }
            self.forget_refused_gateways().await.unwrap_or_else(record_error);
        }
    }

    async fn retire(&self, node: NodeId) -> anyhow::Result<()> {
        let command = RegistryCommand {
            idempotency_key: None,
            author: "atoll".into(),
            at_millis: self.clock.now().wall_millis(),
            request: RegistryRequest::RetireGateway { node },
        };
        self.global.propose(&command, PROPOSE_TIMEOUT).await?;
        tracing::info!(id = %node, "a gateway has not returned, so all regions refuse its certificate");
        Ok(())
    }

    /// This includes the gateways that gave up their certificates themselves.
    async fn forget_refused_gateways(&self) -> anyhow::Result<()> {
        let placement = self.regional.latest();
        for &node in placement.departed_gateways.keys() {
            if self.has_removal_record(node) {
                departures::propose(&self.regional, &PlacementCommand::ForgetDeparture { node })
                    .await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absence_begins_anew_if_the_gateway_has_returned_between_two_checks() {
        let mut absences = Absences::default();
        let overdue = [5, 5, 8, 8, 8].map(|revision| {
            absences.count(&[(NodeId(1), Revision(revision))].into());
            absences.find_overdue(2 * CHECK_INTERVAL)
        });
        assert_eq!(overdue, [None, None, None, None, Some(NodeId(1))]);
        absences.count(&BTreeMap::new());
        assert_eq!(absences.find_overdue(Duration::ZERO), None);
    }
}
