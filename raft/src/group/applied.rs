//! The applied state on disk. With it, a start after a clean stop need not replay the log.
//!
//! The snapshot file and the log are authoritative. If the applied state is invalid, it is
//! discarded and rebuilt from them, and nothing waits until it is durable.

mod sled_state;

pub use sled_state::SledState;
#[cfg(test)]
pub(in crate::group) use sled_state::write_inventory;

use super::types::{LogId, Membership};
use proto::state_machine::{StateEntryChanges, StateEntryMap};
use serde::{Deserialize, Serialize};

/// Identifies the log entry up to which the stored state entries are applied.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct AppliedMarker {
    /// The last applied entry.
    pub last_applied: Option<LogId>,
    /// The group's members as of that entry.
    pub membership: Membership,
}

/// Stores the state entries of a state machine between process runs.
pub trait AppliedState: Send + Sync + 'static {
    /// Loads the stored state, if all of it is valid. It is called once, before the other methods.
    fn load(&mut self) -> Option<(StateEntryMap, AppliedMarker)>;
    /// Writes the changed entries and the new marker together.
    fn write(&mut self, changes: &StateEntryChanges, marker: &AppliedMarker);
    /// Replaces the complete stored state.
    fn replace(&mut self, entries: &StateEntryMap, marker: &AppliedMarker);
}

/// Stores nothing, so every start rebuilds the state from snapshot and log. For tests, and for the
/// simulator, which cannot control sled's own threads and files.
#[derive(Debug, Default)]
pub struct MemoryState;

impl AppliedState for MemoryState {
    fn load(&mut self) -> Option<(StateEntryMap, AppliedMarker)> {
        None
    }

    fn write(&mut self, _: &StateEntryChanges, _: &AppliedMarker) {}

    fn replace(&mut self, _: &StateEntryMap, _: &AppliedMarker) {}
}
