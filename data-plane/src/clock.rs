//! The time of a node: its wall clock, how far it is from the clocks of other nodes, and the stored
//! bound on its timestamps.

pub mod hlc_bound;
pub mod monitored_clock;
pub mod offsets;
