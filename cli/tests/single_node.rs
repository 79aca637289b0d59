//! Tests of a single node through its public interfaces. The real `atoll` binary runs as a process,
//! and the tests call it over gRPC, over HTTP and by its own commands. They do not link the
//! product's code.

mod admin_calls;
mod alerts;
mod articles;
mod backup;
mod bad_files;
mod bad_json;
mod bad_requests;
mod consistency;
mod definitions;
mod dynamic_messages;
mod event_ids;
mod exact_values;
mod export;
mod inspect;
mod json_output;
mod limited_resources;
mod memory_bound;
mod merge;
mod metrics;
mod metrics_reference;
mod object_stores;
mod oversized_merges;
mod process_kills;
mod quota;
mod reflection;
mod refused_starts;
mod registry;
mod roles;
mod routine_changes;
mod slow_grpc;
mod stored_rows;
mod stream_commands;
mod stream_freshness;
mod ttl;
