//! Resolves the references in the definition of a service to columns, and checks that each name
//! has only one meaning.

use super::{
    super::{
        computed::ComputedFeature,
        definition::{RequestFeature, ServiceDefinition},
        reference::{FeatureReference, ViewReference},
        state::{Service, ServiceColumn},
    },
    draft::PlanDraft,
};
use proto::{
    id::ProjectId,
    limits::FEATURES_PER_LOOKUP,
    reason::{ErrorReason, RequestError},
    types::FeatureType,
};
use std::collections::BTreeMap;

/// The stored features that a service reads.
pub(super) struct ResolvedColumns {
    pub(super) columns: Vec<ServiceColumn>,
    /// The inputs that are not among `columns`.
    pub(super) inputs: Vec<ServiceColumn>,
}

impl PlanDraft {
    /// The columns that a service's references select now. `present` is the service, if it exists.
    pub(super) fn resolve_columns(
        &self,
        project: ProjectId,
        definition: &ServiceDefinition,
        present: Option<&Service>,
    ) -> Result<ResolvedColumns, RequestError> {
        let present_places = self.find_places(present);
        let returned = definition.columns.as_ref().unwrap_or(&definition.features);
        let hidden = definition.input_columns.as_ref().unwrap_or(&definition.inputs);
        let hidden = hidden.iter().filter(|input| !input.is_of_request(&definition.request));
        let mut columns = Vec::new();
        let mut inputs = Vec::new();
        let mut selected = BTreeMap::<String, (&FeatureReference, ServiceColumn)>::new();
        let mut rows_by_prefix = BTreeMap::new();
        for (index, reference) in returned.iter().chain(hidden).enumerate() {
            let is_input = index >= returned.len();
            let mut expansion = self.select_columns(project, reference)?;
            expansion.sort_by_cached_key(|column| {
                present_places.get(&self.registry.column_name(column)).unwrap_or(&usize::MAX)
            });
            for column in expansion {
                if reference.feature.is_none()
                    && self.omitted_features.contains(&(column.view, column.feature))
                {
                    continue;
                }
                // One name must not stand for the rows of two keys.
                let prefix = self.registry.column_prefix(&column).clone();
                let rows = self.registry.describe_rows_of(&column);
                let first = rows_by_prefix.entry(prefix).or_insert_with(|| rows.clone());
                if *first != rows {
                    return refuse(format!(
                        "{reference} reads {rows}, but that name already stands for {first}; \
                         choose another name"
                    ));
                }
                let name = self.registry.column_name(&column);
                match selected.insert(name.clone(), (reference, column.clone())) {
                    Some((_, earlier)) if is_input && earlier == column => {}
                    Some((earlier, _)) => {
                        return refuse(format!(
                            "{earlier} and {reference} both give the column {name}; remove one"
                        ));
                    }
                    None if is_input => inputs.push(column),
                    None => columns.push(column),
                }
            }
        }
        for column in columns.iter().chain(&inputs) {
            self.check_names(definition, column)?;
        }
        let count = selected.len() + definition.request.len() + definition.computed.len();
        if count > FEATURES_PER_LOOKUP {
            let noun = if inputs.is_empty() { "columns" } else { "columns and inputs" };
            return refuse(format!(
                "service {} has {count} {noun}, but a lookup returns at most \
                 {FEATURES_PER_LOOKUP}; split it",
                definition.name
            ));
        }
        Ok(ResolvedColumns { columns, inputs })
    }

    /// The place of each column of an existing service, by its name. Its `*` keeps this order, in
    /// whichever order the view's file lists the features by now.
    fn find_places(&self, present: Option<&Service>) -> BTreeMap<String, usize> {
        let Some(service) = present.filter(|_| self.registry.has_safe_defaults()) else {
            return BTreeMap::new();
        };
        service.read_columns().map(|column| self.registry.column_name(column)).zip(0..).collect()
    }

    /// A view without a version means the newest one.
    fn select_columns(
        &self,
        project: ProjectId,
        reference: &FeatureReference,
    ) -> Result<Vec<ServiceColumn>, RequestError> {
        let ViewReference { name, version } = &reference.view;
        let view = self.find_view(project, name, *version).ok_or_else(|| {
            let hint = self.suggest(|| self.registry.suggest_view(project, name));
            let message = format!("{reference}: there is no view {}; {hint}", reference.view);
            RequestError::new(ErrorReason::UnknownView, message)
        })?;
        self.registry.select_columns(view, reference)
    }

    /// Checks a stored column against the names of request features and computed features. A
    /// request feature may be a join key too, if it has the key's type.
    fn check_names(
        &self,
        definition: &ServiceDefinition,
        column: &ServiceColumn,
    ) -> Result<(), RequestError> {
        let prefix = self.registry.column_prefix(column).as_str();
        if prefix == RequestFeature::PREFIX && !definition.request.is_empty()
            || prefix == ComputedFeature::PREFIX && !definition.computed.is_empty()
        {
            return refuse(format!(
                "{} would look like a {prefix} feature; read its view under another name, with \
                 `as`",
                self.registry.column_name(column)
            ));
        }
        for key in self.registry.given_keys_of(column) {
            let ty = FeatureType::Scalar(key.ty);
            if definition.request.iter().any(|feature| feature.name == key.name && feature.ty != ty)
            {
                return refuse(format!(
                    "{} is a join key of type {ty}; give the request feature that type, or another \
                     name",
                    key.name
                ));
            }
        }
        Ok(())
    }

    /// The names of columns in a plan. If a view has several versions, they say which one is read.
    pub(super) fn describe_columns(
        &self,
        project: ProjectId,
        columns: &[ServiceColumn],
    ) -> Vec<String> {
        let describe = |mut column: FeatureReference| {
            if self.names.versions(&self.registry, project, &column.view.name).count() == 1 {
                column.view.version = None;
            }
            column.to_string()
        };
        self.registry.column_references(columns).into_iter().map(describe).collect()
    }
}

fn refuse<T>(message: String) -> Result<T, RequestError> {
    Err(RequestError::new(ErrorReason::InvalidDefinition, message))
}
