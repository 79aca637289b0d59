//! gRPC clients of a gateway that record every call and its outcome.
//!
//! They use the public schema over any [`Network`](net::network::Network), so the same client
//! runs in the simulation and against real processes. [`crate::workload`] generates the operations,
//! and [`crate::checker`] checks the recorded history afterwards.

mod lookup;
mod recording_client;
mod write;

pub use recording_client::{
    HistoryClock, LookupCompletion, RecordingClient, WriteCompletion, create_channel,
};
