//! The call that reads another node's clock. It also measures the round trip to that node.

use super::{call::Call, encoding::UnversionedPostcard, frame::TrafficClass};
use serde::{Deserialize, Serialize};

/// Reads the callee's clock.
#[derive(Serialize, Deserialize)]
pub struct ReadClock;

#[derive(Serialize, Deserialize)]
pub struct ClockResponse {
    /// The wall clock of the node's machine, in microseconds since 1970.
    pub wall_micros: u64,
    /// Whether the node trusts its clock.
    pub is_trusted: bool,
}

impl Call for ReadClock {
    const NUMBER: u8 = 11;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ClockResponse;
    type Encoding = UnversionedPostcard;
}
