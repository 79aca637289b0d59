//! Feature services. The columns of a service and their order never change, except that a file with
//! `add_columns` may add columns at the end.
//!
//! A service may switch to another version of a view if that has the same columns. A file with
//! unchanged references changes nothing, even if `*` would select more features by now. Neither
//! does a file whose other references select the same columns.

use super::{
    super::{
        definition::{DefinitionFile, RequestFeature, ServiceDefinition},
        plan::{DefinitionAction, OmittedObjects, shorten_list},
        reference::FeatureReference,
        state::{Service, ServiceColumn},
    },
    draft::{ObjectInfoInput, PlanDraft, new_object_info},
};
use proto::{
    id::{ProjectId, ServiceId},
    limits::FEATURES_PER_LOOKUP,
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
            let present = self.registry.service(project, definition.name.as_str()).cloned();
            let present =
                present.map(|present| self.update_settings(&present, definition, &object));
            let unchanged = present.as_ref().filter(|present| {
                present.references == definition.features
                    && definition.columns.is_none()
                    && !definition.add_columns
            });
            if unchanged.is_some() {
                continue;
            }
            match (self.resolve_columns(project, definition, &object), present) {
                (Err(error), _) => self.plan.refusals.push(error),
                (Ok(columns), None) => self.create_service(project, definition, columns, object),
                (Ok(columns), Some(present)) => {
                    self.switch_service(&present, definition, columns, &object);
                }
            }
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
        let request = self.merge_request_features(present, definition, object);
        if (&info, log, &request) == (&present.info, present.log, &present.request) {
            return Arc::clone(present);
        }
        let service = Arc::new(Service { info, log, request, ..Service::clone(present) });
        self.registry.services.insert(present.id, Arc::clone(&service));
        service
    }

    /// Request features are columns too, so they never change. Release 0.2.0 let them get more categories.
    fn merge_request_features(
        &mut self,
        present: &Service,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Vec<RequestFeature> {
        let old = &present.request;
        let new = &definition.request;
        let continues = |(old, new): (&RequestFeature, &RequestFeature)| {
            (&old.name, old.ty) == (&new.name, new.ty)
                && new.categories().starts_with(old.categories())
        };
        let describe = |features: &[RequestFeature]| {
            let describe = |feature: &RequestFeature| match feature.categories().len() {
                0 => format!("{} {}", feature.name, feature.ty.as_str()),
                count => format!("{} with {count} categories", feature.name),
            };
            features.iter().map(describe).collect::<Vec<_>>().join(", ")
        };
        let can_change = old == new || !self.registry.has_reproducible_training();
        if can_change && old.len() == new.len() && old.iter().zip(new).all(continues) {
            self.add_setting_change(
                present.project,
                object,
                "request",
                describe(old),
                describe(new),
            );
            return new.clone();
        }
        // A rollback keeps the categories that were added since.
        let is_earlier = old.len() == new.len() && new.iter().zip(old).all(continues);
        if !is_earlier || self.omitted_objects != OmittedObjects::Deprecate {
            let message = format!(
                "the request features of {object} are [{}] and never change (nor do their \
                 categories), because a model must get the inputs that it was trained on; define \
                 a service with another name",
                describe(old)
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        old.clone()
    }

    fn create_service(
        &mut self,
        project: ProjectId,
        definition: &ServiceDefinition,
        columns: Vec<ServiceColumn>,
        object: String,
    ) {
        let types = self.resolve_column_types(definition, &columns, &object);
        let column_names = self.column_names(&columns);
        for name in definition.category_counts.keys().filter(|name| !column_names.contains(name)) {
            let message = format!("{object} has no column {name}; remove it from category_counts");
            self.refuse(ErrorReason::InvalidDefinition, &object, message);
        }
        let id = self.registry.next_ids.service;
        self.registry.next_ids.service = ServiceId(id.0 + 1);
        let mut version_counts = BTreeMap::<_, usize>::new();
        for view in self.registry.declared_views().filter(|view| view.project == project) {
            *version_counts.entry(&view.name).or_default() += 1;
        }
        let references = self.registry.column_references(&columns).into_iter();
        // If a view has several versions, the plan says which one the service reads.
        let names = references.map(|mut column| {
            column.view.version =
                column.view.version.filter(|_| version_counts[&column.view.name] > 1);
            column.to_string()
        });
        let request = definition
            .request
            .iter()
            .map(|feature| format!("{}:{}", RequestFeature::PREFIX, feature.name));
        let names = names.chain(request).collect::<Vec<_>>().join(", ");
        self.add_change(project, DefinitionAction::Create, object).to = Some(names);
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
            log: definition.log.unwrap_or_default(),
            info: new_object_info(object_info_input(definition)),
            revisions: Default::default(),
        };
        self.registry.services.insert(id, Arc::new(service));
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
        present: &Arc<Service>,
        definition: &ServiceDefinition,
        columns: Vec<ServiceColumn>,
        object: &str,
    ) {
        let columns = match self.merge_columns(present, &columns, definition.add_columns) {
            Ok(columns) => columns,
            // A rollback keeps the columns that were added since, because readers may use them.
            Err(difference)
                if self.omitted_objects == OmittedObjects::Deprecate
                    && difference.only_leaves_out() =>
            {
                return;
            }
            Err(difference) => {
                let message = format!(
                    "the columns of {object} never change, because a model must get the inputs \
                     that it was trained on, but the requested definition {difference}; define a \
                     service with another name"
                );
                return self.refuse(ErrorReason::IncompatibleChange, object, message);
            }
        };
        // Other references to the same columns change nothing for readers.
        if columns == present.columns {
            return;
        }
        if columns.len() > present.columns.len() {
            let added = self.column_names(&columns[present.columns.len()..]);
            let change =
                self.add_change(present.project, DefinitionAction::Alter, object.to_owned());
            change.field = "new columns".to_owned();
            change.to = Some(added.join(", "));
            return self.replace_service(present, definition, columns);
        }
        let text = |references: &[FeatureReference]| {
            references.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        self.add_setting_change(
            present.project,
            object,
            "features",
            text(&present.references),
            text(&definition.features),
        );
        self.replace_service(present, definition, columns);
    }

    fn replace_service(
        &mut self,
        present: &Service,
        definition: &ServiceDefinition,
        columns: Vec<ServiceColumn>,
    ) {
        let switched =
            Service { references: definition.features.clone(), columns, ..Service::clone(present) };
        self.registry.services.insert(present.id, Arc::new(switched));
    }

    /// Returns the columns of a service after a change of its references. They keep their places, and
    /// can come from another version of their view. New ones stand at the end.
    fn merge_columns(
        &self,
        present: &Service,
        requested: &[ServiceColumn],
        can_add: bool,
    ) -> Result<Vec<ServiceColumn>, ColumnDifference> {
        let names = self.column_names(requested);
        let mut requested_by_name: BTreeMap<&str, &ServiceColumn> =
            names.iter().map(String::as_str).zip(requested).collect();
        let mut difference = ColumnDifference::default();
        let mut columns = Vec::with_capacity(requested.len());
        for column in &present.columns {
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
        let is_new = |name: &str| requested_by_name.contains_key(name);
        let added = names.iter().zip(requested).filter(|(name, _)| is_new(name.as_str()));
        // New columns would move the request features.
        if can_add && present.request.is_empty() {
            columns.extend(added.map(|(_, column)| column.clone()));
        } else {
            difference.added = added.map(|(name, _)| name.clone()).collect();
            difference.is_reordered = difference.is_empty() && columns != requested;
        }
        if difference.is_empty() { Ok(columns) } else { Err(difference) }
    }

    /// The columns that a service's references select now.
    fn resolve_columns(
        &self,
        project: ProjectId,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Result<Vec<ServiceColumn>, RequestError> {
        let mut columns = Vec::new();
        let mut references_by_name = BTreeMap::new();
        let mut rows_by_prefix = BTreeMap::new();
        let references = definition.columns.as_ref().unwrap_or(&definition.features);
        for reference in references {
            let selected = self.registry.select_columns(project, reference);
            let selected =
                selected.map_err(|error| RequestError { field: object.to_owned(), ..error })?;
            for column in selected {
                if reference.feature.is_none()
                    && self.omitted_features.contains(&(column.view, column.feature))
                {
                    continue;
                }
                let name = self.registry.column_name(&column);
                // One name must not stand for the rows of two keys.
                let prefix = name.split(':').next().map(str::to_owned);
                let rows = self.registry.describe_rows_of(&column);
                let first = rows_by_prefix.entry(prefix).or_insert_with(|| rows.clone());
                if *first != rows {
                    let message = format!(
                        "{reference} reads {rows}, but that name already stands for {first}; \
                         choose another name"
                    );
                    return Err(RequestError::for_field(
                        ErrorReason::InvalidDefinition,
                        object,
                        message,
                    ));
                }
                if let Some(earlier) = references_by_name.insert(name.clone(), reference) {
                    let message = format!(
                        "{earlier} and {reference} both give the column {name}; remove one"
                    );
                    return Err(RequestError::for_field(
                        ErrorReason::InvalidDefinition,
                        object,
                        message,
                    ));
                }
                columns.push(column);
            }
        }
        self.check_request_names(&definition.request, &columns)
            .map_err(|error| RequestError { field: object.to_owned(), ..error })?;
        if columns.len() + definition.request.len() > FEATURES_PER_LOOKUP {
            let message = format!(
                "{object} has {} columns, but a lookup returns at most {FEATURES_PER_LOOKUP}; split it",
                columns.len() + definition.request.len()
            );
            return Err(RequestError::for_field(ErrorReason::InvalidDefinition, object, message));
        }
        Ok(columns)
    }

    /// A request feature may be a join key too, if it has its type.
    fn check_request_names(
        &self,
        request: &[RequestFeature],
        columns: &[ServiceColumn],
    ) -> Result<(), RequestError> {
        let refuse = |message| Err(RequestError::new(ErrorReason::InvalidDefinition, message));
        for column in columns.iter().take_while(|_| !request.is_empty()) {
            let name = self.registry.column_name(column);
            if name.split(':').next() == Some(RequestFeature::PREFIX) {
                return refuse(format!(
                    "{name} would look like a request feature; read its view under another name, with `as`"
                ));
            }
            for key in &self.registry.entities[&self.registry.views[&column.view].entity].keys {
                let key_name =
                    column.role.as_ref().map_or(&key.name, |role| role.key_name(&key.name));
                if request.iter().any(|feature| feature.name == *key_name && feature.ty != key.ty) {
                    return refuse(format!(
                        "{key_name} is a join key of type {}; give the request feature that type, or another name",
                        key.ty.as_str()
                    ));
                }
            }
        }
        Ok(())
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

fn object_info_input(definition: &ServiceDefinition) -> ObjectInfoInput<'_> {
    let ServiceDefinition { owner, description, tags, .. } = definition;
    ObjectInfoInput { owner, description, tags }
}
