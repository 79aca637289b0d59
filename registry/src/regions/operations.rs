//! The operations that an operator can request for a region, and the steps and effects of each.

use crate::{
    RegionTransition, Registry,
    region::{Region, RegionState},
};
use proto::{
    id::RegionId,
    reason::{ErrorReason, RequestError},
};

/// An operation on a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionOperation {
    /// The region stops accepting writes and continues to answer lookups.
    Drain,
    /// Like a drain. Once all other regions have received its writes, the region also stops
    /// answering lookups.
    Evacuate,
    /// The region accepts lookups and writes again.
    Rejoin,
    /// The region is removed permanently. It must be evacuated, or have never been active.
    Remove,
    /// The region is removed permanently, and writes that no other region has received are lost.
    DeclareLost,
}

/// A planned operation, with a description of its steps and effects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionOperationPlan {
    /// The change for the registry.
    pub change: RegionTransition,
    /// The steps that follow, in order.
    pub steps: Vec<String>,
    /// Effects that the operator should know.
    pub notes: Vec<String>,
}

impl RegionOperation {
    /// Finds the operation that the command line calls `name`.
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "drain" => Self::Drain,
            "evacuate" => Self::Evacuate,
            "rejoin" => Self::Rejoin,
            "decommission" => Self::Remove,
            _ => return None,
        })
    }

    /// Plans the operation for a region in its present state. The error says why it is not
    /// possible.
    pub fn plan(
        self,
        registry: &Registry,
        region: &Region,
        reason: &str,
    ) -> Result<RegionOperationPlan, RequestError> {
        let (new_state, target_state) = self.target_states(region)?;
        registry.check_writes_continue(region.id, new_state)?;
        let name = &region.settings.name;
        let steps = describe_steps(name.as_str(), region.state, new_state, target_state);
        let mut notes = Vec::new();
        let stops_serving = matches!(target_state, RegionState::Evacuated | RegionState::Removed);
        let views = views_only_in(registry, region.id);
        if stops_serving && !views.is_empty() {
            let views = views.join(", ");
            if self == Self::Remove {
                let message = format!(
                    "only region {name} holds {views}; remove these views, or move their data to views that other regions hold"
                );
                return Err(RequestError::for_field(ErrorReason::StillNeeded, "region", message));
            }
            notes.push(format!(
                "no other region holds {views}: clients cannot read or write these views without region {name}"
            ));
        }
        if self == Self::DeclareLost {
            notes.push(format!(
                "writes that only {name} has are lost; evacuate it instead if its nodes can be started again"
            ));
        }
        Ok(RegionOperationPlan {
            change: RegionTransition {
                expected_state: region.state,
                new_state,
                target_state,
                reason: reason.to_owned(),
            },
            steps,
            notes,
        })
    }

    /// The state that the region enters at once, and the target state of the operation.
    fn target_states(self, region: &Region) -> Result<(RegionState, RegionState), RequestError> {
        use RegionState::{Active, Draining, Evacuated, Joining, Lost, Recovering, Removed};
        let name = &region.settings.name;
        let refuse = |advice: &str| {
            let message = format!("region {name} is {}: {advice}", region.state.name());
            Err(RequestError::for_field(ErrorReason::IncompatibleChange, "region", message))
        };
        match (self, region.state) {
            (Self::Drain, Active | Draining) => Ok((Draining, Draining)),
            (Self::Evacuate, Active | Draining) => Ok((Draining, Evacuated)),
            (Self::Evacuate, Evacuated) => Ok((Evacuated, Evacuated)),
            (Self::Rejoin, Draining) => Ok((Active, Active)),
            (Self::Rejoin, Evacuated | Joining) => Ok((Joining, Active)),
            (Self::Remove, Evacuated | Joining) => Ok((Removed, Removed)),
            (Self::DeclareLost, Joining | Active | Draining | Evacuated | Recovering | Lost) => {
                Ok((Lost, Removed))
            }
            (Self::Drain | Self::Evacuate, Joining | Evacuated | Recovering) => {
                refuse("it accepts no writes now; wait until it is active, or decommission it")
            }
            // The operator repeats the command because no response arrived. The operation is
            // complete already.
            (Self::Rejoin, Active) => Ok((Active, Active)),
            (Self::Remove | Self::DeclareLost, Removed) => Ok((Removed, Removed)),
            (Self::Rejoin, Recovering) => refuse("it becomes active by itself"),
            (Self::Remove, Active | Draining | Recovering) => refuse(
                "evacuate it first, so that no writes are lost; if its nodes cannot be started again, use --accept-loss",
            ),
            (Self::Remove, Lost) => refuse(
                "it is decommissioned automatically once all other regions have the same writes from it",
            ),
            (_, Lost | Removed) => refuse(
                "it is removed permanently; add a new region with `atoll region add`, and start its nodes there with empty directories",
            ),
        }
    }
}

fn describe_steps(
    name: &str,
    current_state: RegionState,
    new_state: RegionState,
    target_state: RegionState,
) -> Vec<String> {
    use RegionState::{Active, Draining, Evacuated, Joining, Lost, Recovering, Removed};
    let stop_writes = format!(
        "{name} stops accepting writes: each of its shards ends its replication streams; lookups continue there"
    );
    let ship_writes = format!("the other regions receive the remaining writes of {name}");
    let steps = match (new_state, target_state) {
        (Draining, Evacuated) => vec![
            stop_writes,
            ship_writes,
            format!(
                "{name} is evacuated: its gateways are not ready, and no other region waits for it; its nodes may be stopped"
            ),
        ],
        (Draining, _) => vec![stop_writes, ship_writes],
        (Active, _) => vec![format!("{name} accepts writes again")],
        (Joining, _) => vec![
            format!(
                "{name} receives the writes that it missed from the other regions; its nodes must run"
            ),
            format!("{name} is active: it accepts lookups and writes again"),
        ],
        (Lost, _) => vec![
            format!(
                "the other regions stop reading the replication streams of {name}, and determine which region has most of its writes"
            ),
            "the regions that have fewer of its writes copy the rest from that region".to_owned(),
            format!("{name} is decommissioned: its nodes are refused"),
        ],
        (Removed, _) => vec![format!(
            "{name} is removed permanently: its nodes are refused, and may join a new region with empty directories"
        )],
        (Evacuated | Recovering, _) => Vec::new(),
    };
    if current_state == new_state && current_state == target_state {
        vec![format!("{name} is {} already", current_state.name())]
    } else {
        steps
    }
}

/// The views that only this region holds.
fn views_only_in(registry: &Registry, own_region_id: RegionId) -> Vec<String> {
    let is_only_region = |residency| {
        let regions = registry.residency_regions(residency);
        let mut others = regions.iter().filter(|region| **region != own_region_id);
        regions.contains(&own_region_id)
            && !others.any(|region| registry.regions[region].state.is_required_for_operations())
    };
    registry
        .declared_views()
        .filter(|view| is_only_region(view.residency))
        .map(|view| view.label())
        .collect()
}
