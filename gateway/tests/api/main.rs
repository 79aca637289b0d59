//! Tests of a gateway through its gRPC and HTTP interfaces, with rows in memory.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod support;

mod admission;
mod assemble_oracle;
mod computed;
mod damaged_bodies;
mod feast;
mod feature_keys;
mod grpc_lookup;
mod grpc_services;
mod grpc_write;
mod http;
mod matrix;
mod openapi;
mod other_roles;
mod registry;
mod slow_callers;
mod stream_views;
mod switches;
mod time_zones;
