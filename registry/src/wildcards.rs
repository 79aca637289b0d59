//! Compares the columns of a service with what its references, above all `view:*`, would select today.
//!
//! A service keeps its columns. So after a view has changed, the same file would give the service other
//! columns in another cluster. An export pins the columns then, and a plan warns.

use super::{
    definition::{DefinitionFile, ServiceDefinition},
    name_index::NameIndex,
    plan::shorten_list,
    reference::FeatureReference,
    state::{Registry, Service, ServiceColumn, View},
};
use proto::id::{FeatureId, ViewId};
use std::collections::{BTreeMap, BTreeSet};

impl Registry {
    /// Whether a service's references would select the same columns if it were created now.
    pub(super) fn is_expansion_current(&self, service: &Service) -> bool {
        let select = |reference: &FeatureReference| {
            let view =
                self.view(service.project, reference.view.name.as_str(), reference.view.version)?;
            self.select_columns(view, reference).ok()
        };
        let mut columns = Vec::with_capacity(service.columns.len());
        for reference in &service.references {
            let Some(selected) = select(reference) else { return false };
            columns.extend(selected);
        }
        if columns != service.columns {
            return false;
        }
        let inputs = service.input_references.iter();
        for reference in inputs.filter(|input| !input.is_of_request(&service.request)) {
            let Some(mut selected) = select(reference) else { return false };
            selected.retain(|column| !columns.contains(column));
            columns.extend(selected);
        }
        columns.iter().eq(service.read_columns())
    }

    /// Warns of each service that lacks features of its `view:*`, or has them in another order, if
    /// `files` contain the service or the view. This registry must be the result of planning `files`.
    pub fn warn_of_outdated_wildcards(&self, files: &[DefinitionFile]) -> Vec<String> {
        let names = NameIndex::new(self);
        let mut listed_services = BTreeSet::new();
        let mut listed_views = BTreeSet::new();
        let mut pinned = BTreeSet::new();
        let mut omitted = BTreeSet::new();
        for file in files {
            let Some(project) = self.project(file.project.as_str()) else { continue };
            listed_services.extend(file.services.iter().map(|service| (project, &service.name)));
            listed_views.extend(file.views.iter().map(|view| (project, &view.name)));
            let pins_columns = |service: &&ServiceDefinition| service.columns.is_some();
            pinned.extend(
                file.services.iter().filter(pins_columns).map(|service| (project, &service.name)),
            );
            for definition in &file.views {
                let view = names.view(self, project, &definition.name, Some(definition.version));
                let Some(view) = view else { continue };
                let listed: BTreeSet<_> =
                    definition.features.iter().map(|feature| &feature.name).collect();
                let others =
                    view.listed_features().filter(|(_, feature)| !listed.contains(&feature.name));
                omitted.extend(others.map(|(id, _)| (view.id, id)));
            }
        }
        let mut warnings = Vec::new();
        for service in self.services.values() {
            let key = (service.project, &service.name);
            if pinned.contains(&key) {
                continue;
            }
            let is_listed = |reference: &FeatureReference| {
                listed_services.contains(&key)
                    || listed_views.contains(&(service.project, &reference.view.name))
            };
            let wildcards =
                service.references.iter().filter(|reference| reference.feature.is_none());
            for reference in wildcards.filter(|reference| is_listed(reference)) {
                let view =
                    names.view(self, service.project, &reference.view.name, reference.view.version);
                warnings.extend(view.and_then(|view| {
                    self.describe_outdated_wildcard(service, reference, view, &omitted)
                }));
            }
        }
        warnings
    }

    /// `omitted` has the features that `*` leaves out because the files no longer list them.
    fn describe_outdated_wildcard(
        &self,
        service: &Service,
        reference: &FeatureReference,
        view: &View,
        omitted: &BTreeSet<(ViewId, FeatureId)>,
    ) -> Option<String> {
        // A column keeps its name if its feature is renamed, so the present names are compared.
        let present_name = |column: &ServiceColumn| &self.feature_of(column).name;
        let is_of_reference = |column: &&ServiceColumn| {
            column.role == reference.role && self.views[&column.view].name == view.name
        };
        let places: BTreeMap<_, usize> =
            service.columns.iter().filter(is_of_reference).map(present_name).zip(0..).collect();
        let mut selected = self.select_columns(view, reference).ok()?;
        selected.retain(|column| !omitted.contains(&(column.view, column.feature)));
        let lacking: Vec<_> = selected
            .iter()
            .filter(|column| !places.contains_key(present_name(column)))
            .map(|column| self.column_name(column))
            .collect();
        let wildcard = reference.without_role();
        let difference = if !lacking.is_empty() {
            format!(
                "lacks {}, which {wildcard} would now include",
                shorten_list(&lacking.join(", "))
            )
        } else if !selected.iter().map(|column| places[present_name(column)]).is_sorted() {
            format!("has the features of {wildcard} in another order than the view lists them")
        } else {
            return None;
        };
        Some(format!(
            "service {} {difference}. It keeps its columns, but a new cluster would get other columns \
             from these files; list its features by name, or define a service with another name",
            service.name
        ))
    }
}
