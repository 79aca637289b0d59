//! What the gateway needs from a node to serve clients: listeners, TLS, access tokens, definitions
//! and readiness.

pub mod access_guard;
pub mod catalog_feed;
pub mod listeners;
pub mod readiness;
pub mod tls;
