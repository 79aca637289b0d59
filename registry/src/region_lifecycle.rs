//! The lifecycle of regions: how they join, drain and rejoin. [`crate::regions`] evaluates the
//! conditions that an operation waits for. This module checks that a state may follow another, and
//! that one region still accepts writes.

use super::{
    command::RegionTransition,
    region::{Region, RegionConfig, RegionState, StartedRegionOperation},
    state::Registry,
};
use proto::{
    id::{RegionId, Revision},
    reason::{ErrorReason, RequestError},
};

fn region_error(reason: ErrorReason, message: impl Into<String>) -> RequestError {
    RequestError::for_field(reason, "region", message)
}

impl Registry {
    /// Adds a region to a running cluster. The region copies the data of the others before it
    /// serves.
    pub(super) fn add_joining_region(
        &mut self,
        settings: RegionConfig,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let id = self.next_ids.region;
        let summary = self.add_region(settings, RegionState::Joining)?;
        self.region_mut(id)?.operation = Some(StartedRegionOperation {
            target_state: RegionState::Active,
            reason: String::new(),
            started_at_millis: at_millis,
        });
        Ok(summary)
    }

    /// Changes the state of a region without an operation.
    pub(super) fn set_region_state(
        &mut self,
        id: RegionId,
        expected_state: RegionState,
        new_state: RegionState,
    ) -> Result<Vec<String>, RequestError> {
        let revision = Revision(self.revision.0 + 1);
        let region = self.region_mut(id)?;
        let name = region.settings.name.clone();
        if region.state == new_state {
            return Ok(Vec::new());
        }
        if region.state != expected_state || !expected_state.can_transition_to(new_state) {
            let message = format!(
                "region {name} is {:?} and cannot change from {expected_state:?} to {new_state:?}",
                region.state
            );
            return Err(region_error(ErrorReason::IncompatibleChange, message.to_lowercase()));
        }
        region.enter_state(new_state, revision);
        if new_state == RegionState::Lost {
            self.cancel_replacements_in(id);
        }
        Ok(vec![format!("region {name}: {expected_state:?} → {new_state:?}").to_lowercase()])
    }

    /// Starts an operation on a region. The region enters the operation's first state at once.
    pub(super) fn start_region_operation(
        &mut self,
        id: RegionId,
        change: RegionTransition,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let revision = Revision(self.revision.0 + 1);
        let RegionTransition { expected_state, new_state, target_state, reason } = change;
        let writes_continue = self.check_writes_continue(id, new_state);
        let region = self.region_mut(id)?;
        let name = region.settings.name.clone();
        if region.state != expected_state {
            let message = format!(
                "region {name} is now {}, not {}; check it with `atoll region list` and try again",
                region.state.name(),
                expected_state.name()
            );
            return Err(region_error(ErrorReason::RevisionChanged, message));
        }
        if expected_state != new_state && !expected_state.can_transition_to(new_state) {
            let message = format!(
                "region {name} is {} and cannot be {}",
                expected_state.name(),
                new_state.name()
            );
            return Err(region_error(ErrorReason::IncompatibleChange, message));
        }
        writes_continue?;
        let is_final = matches!(new_state, RegionState::Active | RegionState::Removed);
        if expected_state == new_state && is_final {
            return Ok(Vec::new());
        }
        let current = region.operation.as_ref();
        if expected_state == new_state
            && current.is_some_and(|operation| {
                (operation.target_state, &operation.reason) == (target_state, &reason)
            })
        {
            return Ok(Vec::new());
        }
        if expected_state != new_state {
            region.enter_state(new_state, revision);
        }
        let from = expected_state.name();
        let to = new_state.name();
        let transition = if target_state == new_state {
            format!("region {name}: {from} → {to}")
        } else {
            format!("region {name}: {from} → {to}, to be {}", target_state.name())
        };
        let separator = if reason.is_empty() { "" } else { ": " };
        let summary = format!("{transition}{separator}{reason}");
        region.operation = (new_state != RegionState::Active).then_some(StartedRegionOperation {
            target_state,
            reason,
            started_at_millis: at_millis,
        });
        if new_state == RegionState::Lost {
            self.cancel_replacements_in(id);
        }
        Ok(vec![summary])
    }

    /// Completes an operation whose conditions are met.
    pub(super) fn complete_region_operation(
        &mut self,
        id: RegionId,
        state_revision: Revision,
        target_state: RegionState,
    ) -> Result<Vec<String>, RequestError> {
        let revision = Revision(self.revision.0 + 1);
        let region = self.region_mut(id)?;
        let operation = region.operation.as_ref();
        let is_target = operation.is_some_and(|operation| operation.target_state == target_state);
        if region.state_revision != state_revision
            || !is_target
            || !region.state.can_transition_to(target_state)
        {
            let message = format!(
                "another operation on region {} has replaced this one",
                region.settings.name
            );
            return Err(region_error(ErrorReason::RevisionChanged, message));
        }
        let previous_state = region.state;
        region.enter_state(target_state, revision);
        let name = &region.settings.name;
        Ok(vec![format!("region {name}: {} → {}", previous_state.name(), target_state.name())])
    }

    /// The proposer has checked that the region's writes have ended, and that its history has them.
    pub(super) fn record_final_archive(
        &mut self,
        id: RegionId,
        state_revision: Revision,
    ) -> Result<Vec<String>, RequestError> {
        let revision = self.next_revision();
        let region = self.region_mut(id)?;
        if region.state != RegionState::Draining || region.state_revision != state_revision {
            let message = "the region may have accepted writes since it archived them";
            return Err(region_error(ErrorReason::RevisionChanged, message));
        }
        region.fully_archived_at = Some(revision);
        Ok(vec![format!("record that region {} has archived all its writes", region.settings.name)])
    }

    /// Refuses to drain or give up the last region that accepts writes.
    pub(crate) fn check_writes_continue(
        &self,
        id: RegionId,
        new_state: RegionState,
    ) -> Result<(), RequestError> {
        if matches!(new_state, RegionState::Draining | RegionState::Lost)
            && !self.has_other_writable_region(id)
            && let Some(region) = self.regions.get(&id)
        {
            let name = &region.settings.name;
            let message =
                format!("only region {name} accepts writes; let another region rejoin first");
            return Err(region_error(ErrorReason::StillNeeded, message));
        }
        Ok(())
    }

    fn has_other_writable_region(&self, id: RegionId) -> bool {
        self.regions
            .values()
            .filter(|region| region.id != id)
            .any(|region| region.state.accepts_writes())
    }
}

impl Region {
    fn enter_state(&mut self, state: RegionState, revision: Revision) {
        self.state = state;
        self.state_revision = revision;
        if state.accepts_writes() {
            self.fully_archived_at = None;
        }
        if state == RegionState::Active {
            self.operation = None;
        }
    }
}
