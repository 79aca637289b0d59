//! What the gateway needs from a node to serve clients: TLS, access tokens, the audit log,
//! definitions and readiness. The servers run in `gateway::listeners`.

pub mod access_guard;
pub mod audit_log;
pub mod catalog_feed;
pub mod readiness;
pub mod tls;
