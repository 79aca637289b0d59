//! The steps of a command that the crate `migrate` replaces.
//!
//! A node that has crashed replays its Raft log, and must reach the state that it had before. Some
//! of those commands ran under rules that no longer apply. `migrate` keeps these rules, and this
//! crate has only the present ones, which are the defaults below.

pub use crate::planner::draft::PlanDraft;
use crate::{
    Registry, RegistryRequest,
    definition::{RequestFeature, ServiceDefinition, ViewDefinition},
    state::{Service, View},
};
use proto::reason::{ErrorReason, RequestError};

/// `object` is the name of the view or the service in messages.
pub trait Rules: Sync {
    /// Executes a [request about old data](RegistryRequest::ConvertView), and describes its changes.
    fn execute_migration(
        &self,
        _registry: &mut Registry,
        _request: RegistryRequest,
        _at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        Err(RequestError::new(ErrorReason::InvalidRequest, "this request needs a migration"))
    }

    /// Completes a new aggregate view.
    fn complete_aggregate_view(&self, draft: &mut PlanDraft, view: &mut View, _object: &str) {
        if view.is_unconverted() {
            draft.registry.add_private_stream(view);
        }
        draft.fit_retention(view);
    }

    /// Returns whether an [unconverted](View::is_unconverted) view can take a definition, and refuses
    /// the definition otherwise.
    fn check_unconverted_view(
        &self,
        draft: &mut PlanDraft,
        _present: &View,
        _definition: &ViewDefinition,
        object: &str,
    ) -> bool {
        let message = format!("{object} waits for its upgrade; run `atoll upgrade finalize` first");
        draft.refuse(ErrorReason::IncompatibleChange, object, message);
        false
    }

    /// Runs before the features of a view that has passed [`Self::check_unconverted_view`] change.
    fn alter_unconverted_events(
        &self,
        _draft: &mut PlanDraft,
        _view: &mut View,
        _definition: &ViewDefinition,
        _object: &str,
    ) {
    }

    /// Runs after the features of such a view have changed.
    fn alter_unconverted_windows(
        &self,
        _draft: &mut PlanDraft,
        _present: &View,
        _view: &mut View,
        _object: &str,
    ) {
    }

    /// Returns the request features that a service has after the plan.
    fn alter_request_features(
        &self,
        draft: &mut PlanDraft,
        present: &Service,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Vec<RequestFeature> {
        draft.keep_request_features(present, definition, object)
    }

    /// Has the last word on a plan.
    fn finish_plan(&self, _draft: &mut PlanDraft) {}
}

/// The rules of this release.
pub struct PresentRules;

impl Rules for PresentRules {}
