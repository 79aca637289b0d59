//! Tests aggregates through the real records and the real merge rule, against brute force over the events.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod features;
mod model;
mod patches;
mod retractions;
mod rules;
mod statistics;
mod support;
mod window_build;
