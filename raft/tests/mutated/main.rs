//! Commands, definitions and messages with random changes must never cause a panic.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[path = "../../../proto/tests/mutations/mod.rs"]
mod mutations;

mod commands;
mod definitions;
mod group;
