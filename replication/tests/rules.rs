//! Tests the rules of replication within a region one by one: a single replica, with scripted
//! messages of its peers.

mod harness;

mod clock_monitor;
mod closed_timestamps;
mod codec;
mod drain;
mod joining;
mod log_receiver;
mod membership;
mod memory;
mod older_volumes;
mod primary;
mod stream_commands;
mod writes;
