//! Tests that run the real `atoll` program.
//!
//! They are modules of one program, because each further program is compiled and linked separately.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod access;
mod how_to;
mod ingest;
mod kafka;
mod links;
mod region;
mod regions;
mod single_node;
