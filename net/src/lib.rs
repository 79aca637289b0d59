//! Network code that `gateway`, `transport` and `client` share, so that none of them depends on
//! another: the limits of a listener's connections, the setup of TLS, and object stores. This crate
//! knows nothing about clusters or rows.

pub mod connection_limits;
pub mod network;
pub mod object_location;
pub mod tls;
