//! The `atoll` command: one file for each command, the demo, and the readers of stored files.

pub mod backup;
pub mod build_profile;
pub mod commands;
pub mod demo;
pub mod feast_import;
pub mod inspect;
pub mod logging;
pub mod output;
pub mod panic_hook;
pub mod sizing;
