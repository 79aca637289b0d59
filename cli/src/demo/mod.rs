//! `atoll demo`: sends a shop's real purchases to up to three regions, looks up their features at
//! the same time, and summarizes the run. The web console shows the cluster meanwhile.
//!
//! - [`data`] reads the transaction lines. Atoll computes the windows over them, and [`shop`] the
//!   features over all time.
//! - [`customer_regions`] assigns each line to a region.
//! - [`history`] loads the older lines, [`event_stream`] writes the newer ones as a live stream,
//!   and [`lookups`] reads features all the time. [`throttle`] fits both rates to the machine.
//! - [`load_meter`] and [`load_monitor`] count the calls, [`summaries`] formats these counts, and
//!   [`next_steps`] suggests commands to try.
//! - [`members`] and [`embedded_cluster`] are the cluster, [`partition`] is the network between its
//!   regions.
//! - [`outage_runner`] stops nodes and isolates regions. [`verification`] checks at the end that
//!   all replicas have the same rows.

pub mod data;
pub mod shop;

pub mod article;
pub mod definitions;
pub mod shop_views;

pub mod members;
pub mod outage;

pub mod embedded_cluster;
pub mod partition;

pub mod customer_regions;
pub mod event_stream;
mod example_model;
pub mod history;
pub mod lookups;
pub mod throttle;

pub mod load_meter;
pub mod load_monitor;
pub mod next_steps;
pub mod summaries;

pub mod outage_runner;
pub mod verification;

pub mod run;
