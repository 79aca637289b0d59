//! Tests that no caller reads or changes anything without permission. They run secured nodes with
//! real sockets.
//!
//! The list of endpoints comes from the protobuf schema and the HTTP router. The tests fail if they
//! have no request for an endpoint.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[path = "access/endpoints.rs"]
mod endpoints;
#[path = "access/join.rs"]
mod join;
#[path = "access/lost_responses.rs"]
mod lost_responses;
#[path = "access/raw_calls.rs"]
mod raw_calls;
#[path = "access/secured_node.rs"]
mod secured_node;
#[path = "access/tokens.rs"]
mod tokens;

#[path = "access/alerts.rs"]
mod alerts;
#[path = "access/bundle.rs"]
mod bundle;
#[path = "access/certificates.rs"]
mod certificates;
#[path = "access/checked_writer.rs"]
mod checked_writer;
#[path = "access/clients.rs"]
mod clients;
#[path = "access/oidc.rs"]
mod oidc;
#[path = "access/restore.rs"]
mod restore;
#[path = "access/rotation.rs"]
mod rotation;
#[path = "access/secured_test_nodes.rs"]
mod secured_test_nodes;
#[path = "access/starts.rs"]
mod starts;
#[path = "access/upgrade.rs"]
mod upgrade;
