//! The registry: the state machine of the global Raft group.
//!
//! A definition file is parsed (`yaml`), validated (`validate`), compared with the state (`planner`),
//! and applied by one command that has the same effect on every replica (`command`, `apply`).
//! Gateways and nodes read the registry as a `catalog`. There is no IO, clock or async code here:
//! each command contains its author and time.

pub mod duration;
pub mod literal;
pub mod percentage;
pub mod reference;
pub mod regions;

pub mod aggregation;
pub mod batch;
pub mod checks;
pub mod computed;
pub mod definition;
pub mod deletion_list;
pub mod event_condition;
mod schema;
pub mod validate;
pub mod yaml;

pub mod access;
pub mod backfill;
pub mod earlier_history;
pub mod erasure_list;
pub mod expiry;
pub mod generation;
pub mod history;
pub mod model;
pub mod object;
pub mod plan;
pub mod proposal;
pub mod quota;
pub mod region;
pub mod removed_view;
pub mod restore;
pub mod search;
pub mod source;
pub mod state;
pub mod store_change;
pub mod stream;

mod columns;
mod expected_revision;
mod likely_mistakes;
mod name_index;
mod partial_windows;
mod service_keys;
mod wildcards;

mod apply;
mod backup;
pub mod command;
mod define;
mod export;
mod planner;
mod region_lifecycle;
pub mod rules;
mod state_entries;

pub mod catalog;
#[doc(hidden)]
pub mod testing;

pub use catalog::Catalog;
pub use command::{
    BreakingChanges, RegionTransition, RegistryCommand, RegistryOutcome, RegistryRequest,
};
pub use definition::DefinitionFile;
pub use plan::{OmittedObjects, RegistryChange, RegistryPlan};
pub use state::Registry;
pub use yaml::{DefinitionError, ObjectPositions, parse_yaml, parse_yaml_for};

#[cfg(test)]
mod tests;
