//! Feature services. The columns of a service and their order never change, except that a file with
//! `add_columns` may add columns at the end.
//!
//! A service may switch to another version of a view if that has the same columns. A file with
//! unchanged references changes nothing, even if `*` would select more features by now. Neither
//! does a file whose other references select the same columns. The same rules apply to its inputs.

use super::{
    super::{
        definition::{DefinitionFile, RequestFeature, ServiceDefinition},
        plan::{DefinitionAction, OmittedObjects, shorten_list},
        reference::FeatureReference,
        state::{Service, ServiceColumn},
    },
    computed::refuse_change,
    draft::{ObjectInfoInput, PlanDraft, new_object_info},
    service_columns::ResolvedColumns,
};
use proto::{
    id::{ProjectId, ServiceId},
    reason::{ErrorReason, RequestError},
    types::FeatureType,
};
use std::{collections::BTreeMap, fmt, sync::Arc};

impl PlanDraft {
    pub(super) fn plan_services(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.services {
            let object = format!("service {}", definition.name);
            if !self.register_object(project, &object) {
                continue;
            }
            let is_missing = |reference: &FeatureReference| {
                let name = &reference.view.name;
                let object = format!("view {name}@{}", reference.view.version.unwrap_or(1));
                self.is_defined(project, &object) && self.find_view(project, name, None).is_none()
            };
            if definition.features.iter().chain(&definition.inputs).any(is_missing) {
                // The refusal of that view, or of its stream, says what is wrong.
                continue;
            }
            let present = self.names.service(&self.registry, project, &definition.name).cloned();
            let present =
                present.map(|present| self.update_settings(&present, definition, &object));
            let unchanged = present.as_ref().filter(|present| {
                present.references == definition.features
                    && present.input_references == definition.inputs
                    && definition.columns.is_none()
                    && definition.input_columns.is_none()
                    && !definition.add_columns
            });
            if unchanged.is_some() {
                continue;
            }
            let resolved = self.resolve_columns(project, definition, present.as_deref());
            let planned = match (resolved, present) {
                (Err(error), _) => Err(RequestError { field: object, ..error }),
                (Ok(resolved), None) => self.create_service(project, definition, resolved, object),
                (Ok(resolved), Some(present)) => {
                    self.switch_service(&present, definition, &resolved, &object)
                }
            };
            self.plan.refusals.extend(planned.err());
        }
    }

    /// Updates all of a service except its columns, and returns the service.
    fn update_settings(
        &mut self,
        present: &Arc<Service>,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Arc<Service> {
        let info = self.merge_object_info(
            present.project,
            object,
            &present.info,
            object_info_input(definition),
        );
        let log = self.resolve_setting(definition.log.as_ref(), &present.log, Default::default());
        self.add_setting_change(
            present.project,
            object,
            "log",
            present.log.to_string(),
            log.to_string(),
        );
        let request = self.rules.alter_request_features(self, present, definition, object);
        let computed = self.merge_computed_features(present, definition, object);
        if (&info, log, &request) == (&present.info, present.log, &present.request)
            && computed == present.computed
        {
            return Arc::clone(present);
        }
        let service = Arc::new(Service { info, log, request, computed, ..Service::clone(present) });
        self.registry.services.insert(present.id, Arc::clone(&service));
        service
    }

    /// Request features are columns too, so they never change.
    pub fn keep_request_features(
        &mut self,
        present: &Service,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Vec<RequestFeature> {
        let old = &present.request;
        let new = &definition.request;
        if old == new {
            return old.clone();
        }
        // A rollback keeps the categories that were added since.
        let is_earlier = RequestFeature::all_continue(new, old);
        if !is_earlier || self.omitted_objects != OmittedObjects::Deprecate {
            let message = format!(
                "the request features of {object} are [{}] and never change (nor do their \
                 categories), because a model must get the inputs that it was trained on; define \
                 a service with another name",
                RequestFeature::describe_all(old)
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        old.clone()
    }

    fn create_service(
        &mut self,
        project: ProjectId,
        definition: &ServiceDefinition,
        resolved: ResolvedColumns,
        object: String,
    ) -> Result<(), RequestError> {
        let ResolvedColumns { columns, inputs } = resolved;
        let read_columns = [columns.as_slice(), inputs.as_slice()].concat();
        let mut types = self.resolve_column_types(definition, &read_columns, &object);
        let input_types = types.split_off(columns.len());
        let column_names = self.column_names(&read_columns);
        for name in definition.category_counts.keys().filter(|name| !column_names.contains(name)) {
            let message = format!("{object} has no column {name}; remove it from category_counts");
            self.refuse(ErrorReason::InvalidDefinition, &object, message);
        }
        let id = self.registry.next_ids.service;
        self.registry.next_ids.service = ServiceId(id.0 + 1);
        let references = definition.features.clone();
        let service = Service {
            id,
            project,
            name: definition.name.clone(),
            references,
            columns,
            types,
            category_counts: definition.category_counts.clone(),
            request: definition.request.clone(),
            input_references: definition.inputs.clone(),
            inputs,
            input_types,
            computed: definition.computed.clone(),
            log: definition.log.unwrap_or_default(),
            info: new_object_info(object_info_input(definition)),
            revisions: Default::default(),
        };
        let program = self.registry.check_service(&service)?;
        let mut names = self.describe_columns(project, &service.columns);
        names.extend(service.trailing_labels());
        self.add_change(project, DefinitionAction::Create, object).to = Some(names.join(", "));
        if service.extension().is_some() {
            self.show_computation(&service, program.as_ref());
        }
        self.names.add_service(&service);
        self.registry.services.insert(id, Arc::new(service));
        Ok(())
    }

    /// The types of a new service's columns: those of their features, unless an export names narrower ones.
    fn resolve_column_types(
        &mut self,
        definition: &ServiceDefinition,
        columns: &[ServiceColumn],
        object: &str,
    ) -> Vec<FeatureType> {
        let mut named = definition.types.clone();
        let types = columns.iter().map(|column| {
            let name = self.registry.column_name(column);
            let ty = self.registry.type_of_column(column);
            match named.get(&name) {
                Some(narrower) if *narrower == ty || narrower.widens_to(ty) => {
                    named.remove(&name).unwrap_or(ty)
                }
                _ => ty,
            }
        });
        let types = types.collect();
        if let Some((name, ty)) = named.first_key_value() {
            let message = format!(
                "{object} has no column {name} that can be served as {ty}; remove it from types"
            );
            self.refuse(ErrorReason::InvalidDefinition, object, message);
        }
        types
    }

    fn switch_service(
        &mut self,
        present: &Service,
        definition: &ServiceDefinition,
        requested: &ResolvedColumns,
        object: &str,
    ) -> Result<(), RequestError> {
        let (inputs, input_difference) = self.merge_columns(&present.inputs, &requested.inputs);
        let (columns, mut difference) = self.merge_columns(&present.columns, &requested.columns);
        // New columns would move the request features and the computed features.
        if definition.add_columns && present.request.is_empty() && present.computed.is_empty() {
            difference.added.clear();
        } else {
            difference.is_reordered = difference.is_empty() && columns != requested.columns;
        }
        // A rollback keeps the columns that were added since, because readers may use them.
        if self.omitted_objects == OmittedObjects::Deprecate
            && difference.only_leaves_out()
            && !difference.is_empty()
        {
            return Ok(());
        }
        difference.check_is_empty("columns", object)?;
        input_difference.check_is_empty("inputs", object)?;
        let mut switched = Service {
            references: definition.features.clone(),
            columns,
            input_references: definition.inputs.clone(),
            inputs,
            ..present.clone()
        };
        if switched.hidden_request_labels().ne(present.hidden_request_labels()) {
            return Err(refuse_change("list of request features in the inputs", object));
        }
        // Other references to the same columns change nothing for readers.
        if switched.read_columns().eq(present.read_columns()) {
            return Ok(());
        }
        let added = &switched.columns[present.columns.len()..];
        switched.types.extend(added.iter().map(|column| self.registry.type_of_column(column)));
        self.check_switched_service(present, &switched, object)?;
        self.show_switch(present, &switched, object);
        self.registry.services.insert(present.id, Arc::new(switched));
        Ok(())
    }

    fn show_switch(&mut self, present: &Service, switched: &Service, object: &str) {
        let project = present.project;
        let added = self.column_names(&switched.columns[present.columns.len()..]);
        if added.is_empty() {
            let [from, to] = [present, switched].map(|service| join(&service.references));
            self.add_setting_change(project, object, "features", from, to);
        } else {
            let change = self.add_change(project, DefinitionAction::Alter, object.to_owned());
            change.field = "new columns".to_owned();
            change.to = Some(added.join(", "));
        }
        // An unchanged reference without a version moves to the newest version too, so the plan
        // lists the columns that move. The plans of other services are stored without that.
        if present.extension().is_some() {
            let columns = present.columns.iter().zip(&switched.columns);
            let (old, new): (Vec<_>, Vec<_>) = columns
                .chain(present.inputs.iter().zip(&switched.inputs))
                .filter(|(old, new)| old != new)
                .map(|(old, new)| (old.clone(), new.clone()))
                .unzip();
            let [from, to] = [old, new].map(|moved| join(&self.registry.column_references(&moved)));
            self.add_setting_change(project, object, "reads", from, to);
        }
    }

    /// Returns the columns or inputs of a service after a change of its references. They keep their
    /// places, and can come from another version of their view. New ones stand at the end.
    fn merge_columns(
        &self,
        present: &[ServiceColumn],
        requested: &[ServiceColumn],
    ) -> (Vec<ServiceColumn>, ColumnDifference) {
        let names = self.column_names(requested);
        let mut requested_by_name: BTreeMap<&str, &ServiceColumn> =
            names.iter().map(String::as_str).zip(requested).collect();
        let mut difference = ColumnDifference::default();
        let mut columns = Vec::with_capacity(requested.len());
        for column in present {
            let name = self.registry.column_name(column);
            let Some(new) = requested_by_name.remove(name.as_str()) else {
                difference.left_out.push(name);
                continue;
            };
            let old_type = self.registry.type_of_column(column);
            let new_type = self.registry.type_of_column(new);
            if old_type != new_type && !old_type.widens_to(new_type) {
                let text = format!("{name} from {old_type} to {new_type}");
                difference.retyped.push(text);
            }
            let [old_rows, new_rows] =
                [column, new].map(|column| self.registry.describe_rows_of(column));
            if old_rows != new_rows {
                difference.retyped.push(format!("{name} from {old_rows} to {new_rows}"));
            }
            let [old_categories, new_categories] =
                [column, new].map(|column| &self.registry.feature_of(column).categories);
            let is_rollback = self.omitted_objects == OmittedObjects::Deprecate
                && old_categories.starts_with(new_categories);
            if !new_categories.starts_with(old_categories) && !is_rollback {
                difference.retyped.push(format!("the categories of {name}"));
            }
            columns.push(new.clone());
        }
        for (name, column) in names.iter().zip(requested) {
            if requested_by_name.contains_key(name.as_str()) {
                difference.added.push(name.clone());
                columns.push(column.clone());
            }
        }
        (columns, difference)
    }

    fn column_names(&self, columns: &[ServiceColumn]) -> Vec<String> {
        columns.iter().map(|column| self.registry.column_name(column)).collect()
    }
}

/// How the columns that a file asks for differ from those of the service.
#[derive(Default)]
struct ColumnDifference {
    added: Vec<String>,
    left_out: Vec<String>,
    /// Columns whose type or rows cannot change in this way, with both.
    retyped: Vec<String>,
    is_reordered: bool,
}

impl ColumnDifference {
    fn is_empty(&self) -> bool {
        self.only_leaves_out() && self.left_out.is_empty()
    }

    fn check_is_empty(&self, list: &str, object: &str) -> Result<(), RequestError> {
        if self.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the {list} of {object} never change, because a model must get the inputs that it was \
             trained on, but the requested definition {self}; define a service with another name"
        );
        Err(RequestError::for_field(ErrorReason::IncompatibleChange, object, message))
    }

    fn only_leaves_out(&self) -> bool {
        self.added.is_empty() && self.retyped.is_empty() && !self.is_reordered
    }
}

impl fmt::Display for ColumnDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts =
            [("adds", &self.added), ("leaves out", &self.left_out), ("changes", &self.retyped)];
        let mut parts: Vec<String> = parts
            .into_iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(verb, names)| format!("{verb} {}", shorten_list(&names.join(", "))))
            .collect();
        if self.is_reordered {
            parts.push("lists them in a different order".to_owned());
        }
        f.write_str(&parts.join(" and "))
    }
}

fn join(references: &[FeatureReference]) -> String {
    references.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn object_info_input(definition: &ServiceDefinition) -> ObjectInfoInput<'_> {
    let ServiceDefinition { owner, description, tags, .. } = definition;
    ObjectInfoInput { owner, description, tags }
}

impl RequestFeature {
    /// Whether `later` has the same features as `earlier`, with at most further categories.
    pub fn all_continue(earlier: &[Self], later: &[Self]) -> bool {
        earlier.len() == later.len()
            && earlier.iter().zip(later).all(|(old, new)| {
                (&old.name, old.ty) == (&new.name, new.ty)
                    && new.categories().starts_with(old.categories())
            })
    }

    /// Lists features in a plan or a message.
    pub fn describe_all(features: &[Self]) -> String {
        let describe = |feature: &Self| match feature.categories().len() {
            0 => format!("{} {}", feature.name, feature.ty),
            count => format!("{} with {count} categories", feature.name),
        };
        features.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}
