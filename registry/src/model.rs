//! What the registry knows about the use of a service: the models that were trained on it, with
//! summaries of their training data, and its latest skew report.

use crate::state::{Registry, Service};
use proto::{
    id::ServiceId,
    reason::{ErrorReason, RequestError},
    suggestion::suggest_names,
};
use serde::{Deserialize, Serialize};
use statistics::Summary;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub const MODELS_PER_SERVICE: usize = 20;
/// Each node keeps the registry in memory, and a column's summary takes about 600 bytes in it.
pub const BASELINE_COLUMNS: usize = 50_000;

/// One version of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Model {
    pub service: ServiceId,
    pub name: String,
    pub version: String,
    /// The summary of the training data, by the name of each column.
    pub baseline: BTreeMap<String, Summary>,
    pub author: String,
    pub registered_at_millis: u64,
}

/// The counts of a skew report. They contain neither keys nor values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SkewReport {
    pub author: String,
    /// The period of the compared lookups, in microseconds since 1970.
    pub start_micros: i64,
    pub end_micros: i64,
    pub values: u64,
    pub differences: u64,
    pub unexplained: u64,
    /// The features with most differences.
    pub features: Vec<FeatureSkew>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeatureSkew {
    pub name: String,
    pub values: u64,
    /// The number of differences with each cause.
    pub causes: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ModelChange {
    Register(Model),
    Unregister { service: ServiceId, name: String, version: String },
    RecordSkewReport { service: ServiceId, report: SkewReport },
}

impl Model {
    /// Such as "ranker 7".
    pub fn label(&self) -> String {
        format!("{} {}", self.name, self.version)
    }
}

impl Registry {
    /// The most recently registered version of each of a service's models.
    pub fn newest_models_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Model>> {
        let mut names = BTreeSet::new();
        self.models_of(service).filter(move |model| names.insert(&model.name))
    }

    /// The models of a service, the most recently registered first.
    pub fn models_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Model>> {
        self.models.values().rev().filter(move |model| model.service == service)
    }

    /// Finds the most recently registered model with this name and version. Both may be left open,
    /// but the name only if the service's models all have the same.
    pub fn find_model(
        &self,
        service: &Service,
        name: Option<&str>,
        version: Option<&str>,
    ) -> Result<&Arc<Model>, RequestError> {
        let models = || self.models_of(service.id);
        let unknown = |field, problem: String| {
            let message = format!("service {} {problem}", service.name);
            RequestError::for_field(ErrorReason::UnknownModel, field, message)
        };
        let Some(newest) = models().next() else {
            let problem = "has no registered model; add one with `client.register_model`";
            return Err(unknown("model", problem.to_owned()));
        };
        if name.is_none()
            && let Some(other) = models().find(|model| model.name != newest.name)
        {
            let message = format!(
                "service {} has several models, such as {} and {}; name one",
                service.name, newest.name, other.name
            );
            return Err(RequestError::for_field(ErrorReason::InvalidRequest, "model", message));
        }
        let name = name.unwrap_or(&newest.name);
        let versions = || models().filter(|model| model.name == name);
        if versions().next().is_none() {
            let hint = suggest_names(name, models().map(|model| model.name.as_str()), "models");
            return Err(unknown("model", format!("has no model {name:?}; {hint}")));
        }
        let found = versions().find(|model| version.is_none_or(|version| model.version == version));
        found.ok_or_else(|| {
            let known: Vec<_> = versions().map(|model| model.version.as_str()).collect();
            let version = version.unwrap_or_default();
            let known = known.join(", ");
            unknown("version", format!("has no version {version:?} of model {name}, only {known}"))
        })
    }

    pub(super) fn change_model(
        &mut self,
        change: ModelChange,
    ) -> Result<Vec<String>, RequestError> {
        let (ModelChange::Register(Model { service, .. })
        | ModelChange::Unregister { service, .. }
        | ModelChange::RecordSkewReport { service, .. }) = change;
        let service = self.services.get(&service).cloned();
        let service = service.ok_or_else(|| {
            RequestError::new(ErrorReason::UnknownService, "the service was removed")
        })?;
        let object = format!("service {}/{}", self.projects[&service.project], service.name);
        let action = match change {
            ModelChange::Register(model) => {
                let action = format!("register model {} with", model.label());
                if !self.add_model(&service, model)? {
                    return Ok(Vec::new());
                }
                action
            }
            ModelChange::Unregister { name, version, .. } => {
                let removed = Arc::clone(self.find_model(&service, Some(&name), Some(&version))?);
                self.models.retain(|_, model| !Arc::ptr_eq(model, &removed));
                format!("unregister model {} from", removed.label())
            }
            ModelChange::RecordSkewReport { report, .. } => {
                self.skew_reports.insert(service.id, Arc::new(report));
                "record a skew report of".to_owned()
            }
        };
        Ok(vec![format!("{action} {object}")])
    }

    /// Returns `false` if the same model was registered before.
    fn add_model(&mut self, service: &Service, model: Model) -> Result<bool, RequestError> {
        let refuse = |reason, message| Err(RequestError::for_field(reason, "version", message));
        if let Ok(present) = self.find_model(service, Some(&model.name), Some(&model.version)) {
            if present.baseline == model.baseline {
                return Ok(false);
            }
            let message = format!(
                "model {} is registered with other training data; choose a new version, or \
                 unregister this one first",
                model.label()
            );
            return refuse(ErrorReason::InvalidRequest, message);
        }
        if self.models_of(service.id).count() >= MODELS_PER_SERVICE {
            let message = format!(
                "service {} has {MODELS_PER_SERVICE} registered models, which is the limit; remove \
                 old versions with `client.unregister_model`",
                service.name
            );
            return refuse(ErrorReason::TooLarge, message);
        }
        let columns: usize = self.models.values().map(|model| model.baseline.len()).sum();
        if columns + model.baseline.len() > BASELINE_COLUMNS {
            let message = format!(
                "the models of a cluster can have {BASELINE_COLUMNS} columns in total; remove old \
                 versions with `client.unregister_model`"
            );
            return refuse(ErrorReason::TooLarge, message);
        }
        self.models.insert(self.next_revision(), Arc::new(model));
        Ok(true)
    }

    /// Drops the models and skew reports of services that no longer exist.
    pub(super) fn forget_removed_services(&mut self) {
        self.models.retain(|_, model| self.services.contains_key(&model.service));
        self.skew_reports.retain(|service, _| self.services.contains_key(service));
    }
}
