//! The peer protocol: messages and calls between the nodes of one cluster over stream connections.
//!
//! Each node connects to every other node once per [`TrafficClass`], so that a heartbeat never
//! waits behind a snapshot. A connection carries one-way messages, and calls with their responses.
//! Messages may be lost when the connection breaks: the protocols above repeat them. This module
//! takes no decisions.

mod call;
mod context;
pub mod datagrams;
pub mod encoding;
pub mod frame;
mod frame_io;
mod keepalive;
pub mod links;
mod mesh;
mod peer_channel;
mod read_clock;
pub mod security;
mod server;
mod single_call;

pub use call::{Call, Dispatcher, Handler};
pub use context::{
    ClusterMembership, ConnectionEvent, FrameHandler, LocalNode, NonMember, PeerCallError,
};
pub use encoding::{Encoding, Json, PeerDecodeError, Postcard, UnversionedPostcard};
pub use frame::{Hello, PeerHandlerError, TrafficClass};
pub use mesh::Mesh;
pub use read_clock::{ClockResponse, ReadClock};
pub use server::{INITIALIZING, serve};
pub use single_call::{ClusterProbeOutcome, SingleCallError, call_address, probe_cluster};

#[cfg(test)]
mod tests;
