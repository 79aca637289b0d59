//! The `atoll` command line: the arguments, and one file for each command.
//!
//! Commands are thin: they parse arguments, print tables or JSON and choose the exit status. The
//! work is done in [`client`], [`client::load`], [`crate::demo`] or in the node itself.

pub mod arguments;
pub mod context;
pub mod dispatch;
pub mod help;

pub mod exit_status;

pub mod key_values;

pub mod delete;
pub mod erase;
pub mod get;
pub mod write;

pub mod apply;
pub mod debug;
mod definition_files;
pub mod history;
mod import;
pub mod plan;
pub mod proposal;
pub mod registry;
pub mod registry_export;
pub mod view;

pub mod export;
pub mod ingest;
pub mod load;

pub mod backup;
pub mod restore;

pub mod inspect;
pub mod size;

pub mod explain;
pub mod lag;
pub mod node;
mod object_store;
pub mod recover;
pub mod region;
mod region_config;
pub mod shards;
pub mod status;

mod audit_log;
pub mod authority;
pub mod login;
pub mod quota;
pub mod token;
pub mod upgrade;
pub mod verify;

pub mod demo;
pub mod health;
pub mod init;
pub mod serve;

#[cfg(test)]
mod documentation_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod tests;

#[cfg(test)]
mod write_tests;
