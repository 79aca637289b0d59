//! What nodes use to reach each other and the machine: connections and calls between nodes,
//! certificates, the logs between regions, users' Kafka topics, and the components that the
//! simulator replaces. This crate takes no decisions about data.

pub mod clock;
pub mod components;
pub mod data_dir;
pub mod network;
pub mod peer;
pub mod region_log;
pub mod security;
pub mod source_topic;
pub mod storage;
