//! Decodes records of Kafka topics, and maps them to rows.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod mapping;
mod meanings;
mod recording;
mod records;
mod schemas;
