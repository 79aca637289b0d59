//! Fault scenarios with real processes. A cluster of `atoll` processes on loopback is killed,
//! frozen and wiped under load, and the responses to its clients are checked.
//!
//! The harness uses Atoll as users do: through its binary, its configuration files, gRPC and HTTP.
//! The faults, the load, the histories and the consistency checker are those of `sim`. After the run,
//! [`availability_checker`] also checks what only real processes can show: whether every answerable
//! lookup was answered, and how long writes were interrupted.
//!
//! The scenarios are synchronous code on the caller's thread. The load runs in parallel on its own
//! runtime. Every wait has a timeout, and no child process outlives its owner.

pub mod clock;

pub mod atoll_binary;
pub mod namespace;

pub mod cluster;
pub mod faults;
pub mod virtual_network;

mod clients;
pub mod load;

pub mod availability_checker;

pub mod degraded_node;
mod final_checks;
pub mod frozen_replica;
pub mod full_disk;
pub mod one_way;
pub mod operations;
pub mod regions;
pub mod report;
pub mod requests;
pub mod rounds;
pub mod schema_change;
pub mod slow_clients;
pub mod slow_disk;
pub mod volumes;
