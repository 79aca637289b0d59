//! The `one-way` scenario: the network of a node works in one direction only. First the other nodes
//! do not receive its packets, then it does not receive theirs. Each direction fails once for a
//! voter and once for the leader of the region's Raft group.
//!
//! Clients can reach the node all the time, so an isolated primary receives writes that it must not
//! acknowledge. Lookups through the other gateways are checked as if the node were stopped.

use crate::{
    clock::RunClock,
    cluster::Cluster,
    degraded_node::{self, DegradedNodeOptions, DegradedNodeRun, NodeFault},
    report::RunReport,
    virtual_network::{PacketLoss, VirtualNetwork},
};
use anyhow::Result;

/// Runs and checks the scenario. The process must run in its own network namespaces; see
/// [`crate::virtual_network::enter_network_namespaces`]. An error means that the run could not be
/// checked.
pub fn run(options: &DegradedNodeOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let network = VirtualNetwork::build(options.shape.node_count)?;
    let cluster = Cluster::create_with(options.shape, clock, |index, node| {
        network.place_node(index, node);
        Ok(())
    })?;
    degraded_node::run(options, cluster, clock, |run| {
        for (loss, description) in [
            (PacketLoss::Sent, "cannot send to other nodes"),
            (PacketLoss::Received, "cannot receive from other nodes"),
        ] {
            for target in options.targets.iter().copied() {
                let victim = run.cluster().select_node(target)?;
                let mut fault = OneWayFault { network: &network, loss };
                run.run_fault(&format!("{target} {description}"), victim, &mut fault)?;
            }
        }
        Ok(())
    })
}

struct OneWayFault<'a> {
    network: &'a VirtualNetwork,
    loss: PacketLoss,
}

impl NodeFault for OneWayFault<'_> {
    fn begin(&mut self, run: &mut DegradedNodeRun, victim: usize) -> Result<()> {
        run.mark_isolated(victim);
        self.network.drop_packets(victim, self.loss)
    }

    fn end(&mut self, _: &mut DegradedNodeRun, _: usize) -> Result<()> {
        self.network.stop_dropping_packets()
    }
}
