//! Real processes for the tests in `cli/tests`, for `chaos` and for `benches`: nodes and clusters,
//! Kafka brokers and object stores. No process outlives its owner. Tests of `cli` and `node` also
//! check the generated reference pages with this crate.
//!
//! [`node::NodeProcess`] and [`cluster::ClusterBuilder`] start all nodes. [`single_node`],
//! [`single_region`] and [`multi_region`] add the requests that many tests send to the same cluster.
//!
//! Functions that `chaos` and `benches` call return errors, so that these programs can clean up.
//! Those that only tests call panic instead.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

pub mod http;
pub mod ports;
pub mod preload;
pub mod process;
pub mod reference_page;
pub mod small_file_system;

pub mod broker;
pub mod issuer;
pub mod link_relay;
pub mod object_store_proxy;
pub mod object_store_server;
pub mod prometheus;
pub mod topic;

pub mod cluster;
pub mod node;

pub mod multi_region;
pub mod single_node;
pub mod single_region;

/// Reports that the calling test lacks a prerequisite, and returns without having run. `cargo xtask test` lists it as
/// skipped. Other runners would count it as passed, so it fails there.
pub fn skip(reason: &str) {
    use std::io::Write as _;
    let file = std::env::var_os("ATOLL_SKIPPED_TESTS").unwrap_or_else(|| panic!("{reason}"));
    let line = format!("{}\t{reason}\n", std::thread::current().name().unwrap_or("a test"));
    let file = std::fs::OpenOptions::new().append(true).open(file);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .expect("the runner has created the file");
}
