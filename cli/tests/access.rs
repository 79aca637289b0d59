//! Tests that no caller reads or changes anything without permission. They run secured nodes with
//! real sockets.
//!
//! The list of endpoints comes from the protobuf schema and the HTTP router. The tests fail if they
//! have no request for an endpoint.

mod endpoints;
mod join;
mod lost_responses;
mod raw_calls;
mod secured_node;
mod tokens;

mod alerts;
mod bundle;
mod certificates;
mod checked_writer;
mod clients;
mod oidc;
mod restore;
mod rotation;
mod secured_test_nodes;
mod starts;
mod upgrade;
