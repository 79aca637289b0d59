//! Applies the commands of the global Raft group, whichever release wrote them.
//!
//! A node that has crashed replays its log, and a new voter receives the log of the others. Both must
//! reach exactly the state that the old release reached, because the ids in that state name the
//! stored rows. So the rules in this module are frozen: never improve them.

pub mod conversion;
mod deletions;
mod loads;
mod planner;
#[cfg(test)]
mod tests;

pub(crate) use deletions::{InheritedDeletions, regions_with_unlisted_deletions};

use crate::format::REPRODUCIBLE_TRAINING;
use conversion::{ConversionPhase, ConversionStep, ConvertView, conversion_phase};
use proto::{
    format::ClusterFormat,
    reason::{ErrorReason, RequestError},
};
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;

/// The rules of all earlier releases. For data without a trace of them, they are the present rules.
struct EarlierRules;

/// Takes the place of [`Registry::apply`] in the state machine.
///
/// From format 7 on, all nodes run this code. A view without a stream is then converted by the
/// command that brings it up: the end of an upgrade, the end of a restore, or a rollback.
pub fn apply(registry: &mut Registry, command: RegistryCommand) -> RegistryOutcome {
    let at_millis = command.at_millis;
    let follows_restore = registry.restore_progress.is_some()
        || matches!(command.request, RegistryRequest::Restore { .. });
    let outcome = replay(registry, command);
    if registry.has_safe_defaults() && registry.restore_progress.is_none() {
        convert_views(registry, follows_restore, at_millis);
    }
    outcome
}

/// Applies a command as the release did that worked in the registry's format.
fn replay(registry: &mut Registry, command: RegistryCommand) -> RegistryOutcome {
    let is_announcement = conversion::is_announcement(&command.request);
    if registry.format >= ClusterFormat::EVENT_STREAMS && !is_announcement {
        return registry.apply_by(&EarlierRules, command);
    }
    let before = registry.clone();
    let raises_format = matches!(command.request, RegistryRequest::RaiseFormat { .. });
    let outcome = registry.apply_by(&EarlierRules, command);
    if is_announcement {
        registry.history = before.history;
    } else if registry.format < ClusterFormat::EVENT_STREAMS {
        if raises_format {
            registry.definitions_revision = before.definitions_revision;
        }
        remove_later_records(registry, &before);
    }
    outcome
}

/// Takes back what the present rules have recorded during a command, and format 4 did not.
fn remove_later_records(registry: &mut Registry, before: &Registry) {
    registry.erasure_lists.clear();
    registry.earlier_history = None;
    if before.cluster_settings.is_some() {
        // A restore did not adopt the seed of the backup's cluster.
        registry.cluster_settings.clone_from(&before.cluster_settings);
    }
    for (id, view) in &mut registry.views {
        if view.earlier_settings.is_empty() && view.purges.is_empty() {
            continue;
        }
        let view = Arc::make_mut(view);
        view.earlier_settings.clear();
        view.purges.clear();
        if let Some(earlier) = before.stored_view(*id) {
            view.expiry_watermark = earlier.expiry_watermark;
        }
    }
    for generations in registry.generations.values_mut() {
        if generations.replacement.is_some_and(|running| running.began_at_millis.is_some())
            && let Some(replacement) = &mut Arc::make_mut(generations).replacement
        {
            replacement.began_at_millis = None;
        }
    }
    if registry.format < REPRODUCIBLE_TRAINING {
        planner::remove_category_counts(registry, before);
    }
}

fn convert_views(registry: &mut Registry, follows_restore: bool, at_millis: u64) {
    let mut steps = Vec::new();
    for view in registry.views.values() {
        let step = match conversion_phase(registry, view) {
            Some(ConversionPhase::Unconverted) => ConversionStep::ConvertAtOnce { follows_restore },
            Some(ConversionPhase::Closing) => ConversionStep::Close,
            Some(ConversionPhase::Importing { .. }) | None => continue,
        };
        steps.push(ConvertView { view: view.id, step });
    }
    for step in steps {
        let request = step.into();
        let command =
            RegistryCommand { author: "atoll".into(), at_millis, idempotency_key: None, request };
        registry.apply_by(&EarlierRules, command);
    }
}

fn execute_migration(
    registry: &mut Registry,
    request: RegistryRequest,
    at_millis: u64,
) -> Result<Vec<String>, RequestError> {
    match request {
        RegistryRequest::ConvertView(json) => {
            conversion::take_step(registry, decode(json)?, at_millis)
        }
        RegistryRequest::RecordEventLoad(json) => {
            loads::record_event_load(registry, decode(json)?, at_millis)
        }
        RegistryRequest::RecordWindowBuild(json) => {
            Ok(loads::record_window_build(registry, decode(json)?).into_iter().collect())
        }
        RegistryRequest::RecordInheritedErasures => Ok(deletions::record_erasures(registry)),
        RegistryRequest::RecordInheritedDeletions(json) => {
            Ok(deletions::record_deletions(registry, decode(json)?))
        }
        _ => Err(RequestError::new(ErrorReason::InvalidRequest, "this is no migration")),
    }
}

fn decode<T: DeserializeOwned>(json: Value) -> Result<T, RequestError> {
    serde_json::from_value(json).map_err(|error| {
        let message = format!("a step of the migration cannot be read: {error}");
        RequestError::new(ErrorReason::InvalidRequest, message)
    })
}
