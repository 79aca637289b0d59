//! Short forms of the fault scenarios.
//!
//! They are modules of one program, because each further program is compiled and linked separately.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod frozen;
mod full_disk;
mod no_primary;
mod one_cluster;
mod one_way;
mod operations;
mod refusals;
mod region;
mod regions;
mod settings;
mod slow_clients;
mod slow_disk;
mod synced_files;
mod volumes;
