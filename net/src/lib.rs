//! Connections and what all their users share: TCP, the limits of a listener, the setup of TLS, calls
//! over HTTPS, and object stores. This crate knows nothing about clusters or rows.

pub mod connection_limits;
pub mod https;
pub mod network;
pub mod object_location;
pub mod tls;
