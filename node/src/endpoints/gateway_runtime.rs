//! Implements the gateway's clock and randomness with those of the node.

use std::sync::Arc;
use transport::components::{Clock, Entropy};

pub struct NodeGatewayClock(pub Arc<dyn Clock>);

impl gateway::environment::GatewayClock for NodeGatewayClock {
    fn monotonic_micros(&self) -> u64 {
        self.0.now().monotonic_micros()
    }

    fn wall_micros(&self) -> u64 {
        self.0.now().wall_micros
    }

    fn worker_busy_micros(&self) -> Option<u64> {
        self.0.worker_busy_micros()
    }
}

pub struct GatewayEntropy(pub Arc<dyn Entropy>);

impl gateway::environment::Randomness for GatewayEntropy {
    fn random_u128(&self) -> u128 {
        self.0.bits()
    }
}
