//! The columns of services: selects the columns for a reference, names them, and finds the services
//! that read them.

use super::{
    computed::ComputedFeature,
    definition::{RequestFeature, find_extension},
    plan::{DefinitionAction, ORDER_FIELD, RegistryChange},
    reference::{FeatureReference, Role, ViewReference},
    state::{Feature, Registry, Service, ServiceColumn, View},
};
use proto::{
    id::{FeatureId, ProjectId, ServiceId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    suggestion,
    types::FeatureType,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl Service {
    /// All stored features that the service reads: those that it returns, followed by its inputs.
    pub fn read_columns(&self) -> impl Iterator<Item = &ServiceColumn> {
        self.columns.iter().chain(&self.inputs)
    }

    /// Like [`Self::read_columns`], with the types in which the service reads them.
    pub(super) fn typed_columns(&self) -> impl Iterator<Item = (&ServiceColumn, FeatureType)> {
        self.read_columns().zip(self.types.iter().chain(&self.input_types).copied())
    }

    /// The names of the request features and computed features that follow `columns` in a response.
    pub fn trailing_labels(&self) -> impl Iterator<Item = String> {
        let request = self.request.iter();
        let returned = request.filter(|feature| !feature.is_among(&self.input_references));
        returned.map(RequestFeature::label).chain(self.computed.iter().map(ComputedFeature::label))
    }

    /// The names of the request features that the service does not return.
    pub fn hidden_request_labels(&self) -> impl Iterator<Item = String> {
        let hidden = self.request.iter().filter(|feature| feature.is_among(&self.input_references));
        hidden.map(RequestFeature::label)
    }

    /// Names a part of the service beyond stored features and plain request features, such as "computed features".
    pub fn extension(&self) -> Option<&'static str> {
        let features = self.references.iter();
        find_extension(features, &self.input_references, &self.request, &self.computed)
    }
}

impl Registry {
    /// Returns the columns that a reference selects now in its view. `*` selects all features that
    /// are not deprecated, in the order of the view's file.
    pub(super) fn select_columns(
        &self,
        view: &View,
        reference: &FeatureReference,
    ) -> Result<Vec<ServiceColumn>, RequestError> {
        view.check_has_features()?;
        reference.role.iter().try_for_each(|role| self.check_role(role, view))?;
        let column = |id, feature: &Feature, name: &Name| ServiceColumn {
            view: view.id,
            feature: id,
            name: feature.names.iter().position(|other| other == name).unwrap_or(0),
            role: reference.role.clone(),
        };
        let Some(name) = &reference.feature else {
            let current = view.listed_features().filter(|(_, feature)| !feature.deprecated);
            return Ok(current.map(|(id, feature)| column(id, feature, &feature.name)).collect());
        };
        if let Some((id, feature)) = view.feature(name) {
            return Ok(vec![column(id, feature, name)]);
        }
        let names = view.features.iter().map(|feature| feature.name.as_str());
        let message = format!(
            "{reference}: view {} has no feature {name}; {}",
            view.label(),
            suggestion::suggest_names(name.as_str(), names, "its features")
        );
        Err(RequestError::new(ErrorReason::UnknownFeature, message))
    }

    fn check_role(&self, role: &Role, view: &View) -> Result<(), RequestError> {
        let entity = &self.entities[&view.entity];
        let keys: Vec<_> = entity.keys.iter().map(|key| &key.name).collect();
        let given: Vec<_> = keys.iter().filter_map(|key| role.given_name(key)).collect();
        let names: BTreeSet<_> = given.iter().collect();
        let problem = match role.keys.keys().find(|name| !keys.contains(name)) {
            Some(name) => {
                let hint = suggestion::suggest_names(
                    name.as_str(),
                    keys.iter().map(|key| key.as_str()),
                    "its keys",
                );
                format!("entity {} has no join key {name}; {hint}", entity.name)
            }
            None if names.len() < given.len() => {
                "two join keys have the same name; give each key a different name".to_owned()
            }
            None => return Ok(()),
        };
        Err(RequestError::new(
            ErrorReason::InvalidDefinition,
            format!("role {}: {problem}", role.name),
        ))
    }

    /// Says what a reference to a view that does not exist may have meant.
    pub(super) fn suggest_view(&self, project: ProjectId, name: &Name) -> String {
        let views = self.declared_views().filter(|view| view.project == project);
        if self.view(project, name.as_str(), None).is_some() {
            let versions: Vec<String> = views
                .filter(|view| view.name == *name)
                .map(|view| view.version.to_string())
                .collect();
            format!("its versions are {}", versions.join(", "))
        } else if name.as_str() == ComputedFeature::PREFIX {
            "a service returns all features that it lists under `computed`, so remove this \
                 reference"
                .to_owned()
        } else if name.as_str() == RequestFeature::PREFIX {
            "a service returns the features that it lists under `request`, so declare the \
                 feature there, and remove this reference"
                .to_owned()
        } else {
            suggestion::suggest_names(name.as_str(), views.map(|view| view.name.as_str()), "views")
        }
    }

    /// How many of its feature's categories a column of a service has. They are always the first ones.
    pub(super) fn count_categories(&self, service: &Service, column: &ServiceColumn) -> usize {
        let declared = self.feature_of(column).categories.len();
        let kept = service.category_counts.get(&self.column_name(column));
        kept.map_or(declared, |count| declared.min(*count))
    }

    /// Lets a service keep the categories that it had in an earlier registry. Its model was trained on
    /// them, and would misread the code of a new category.
    pub(super) fn keep_categories(
        &mut self,
        id: ServiceId,
        earlier: &Self,
        earlier_service: &Service,
    ) {
        let Some(service) = self.services.get(&id) else {
            return;
        };
        let mut category_counts = BTreeMap::new();
        let columns = service.columns.iter().zip(&earlier_service.columns);
        let inputs = service.inputs.iter().zip(&earlier_service.inputs);
        for (column, earlier_column) in columns.chain(inputs) {
            let count = earlier.count_categories(earlier_service, earlier_column);
            if count < self.feature_of(column).categories.len() {
                category_counts.insert(self.column_name(column), count);
            }
        }
        if category_counts != service.category_counts {
            let service = Service { category_counts, ..Service::clone(service) };
            self.services.insert(service.id, Arc::new(service));
        }
    }

    /// Returns references to a service's columns that name the view versions, so that they always
    /// select the same columns.
    pub fn column_references(&self, columns: &[ServiceColumn]) -> Vec<FeatureReference> {
        let reference = |column: &ServiceColumn| {
            let view = &self.views[&column.view];
            FeatureReference {
                view: ViewReference { name: view.name.clone(), version: Some(view.version) },
                feature: Some(self.feature_name(column).clone()),
                role: column.role.clone(),
            }
        };
        columns.iter().map(reference).collect()
    }

    /// The services that a plan changes, and those that read a view or a feature that it changes.
    pub fn affected_services(&self, changes: &[RegistryChange]) -> Vec<&Arc<Service>> {
        let changed = changes.iter().filter(|change| {
            change.action != DefinitionAction::Create && change.field != ORDER_FIELD
        });
        let changed: BTreeSet<_> = changed
            .filter_map(|change| {
                Some((self.project(change.project.as_str())?, change.object.as_str()))
            })
            .collect();
        let projects: BTreeSet<_> = changed.iter().map(|(project, _)| *project).collect();
        let is_affected = |service: &&Arc<Service>| {
            let is_changed = |object: String| changed.contains(&(service.project, object.as_str()));
            let read: Vec<_> = service.read_columns().collect();
            is_changed(format!("service {}", service.name))
                || read.chunk_by(|one, next| one.view == next.view).any(|columns| {
                    let view = self.views[&columns[0].view].label();
                    let mut names = columns.iter().map(|column| &self.feature_of(column).name);
                    is_changed(format!("view {view}"))
                        || names.any(|name| is_changed(format!("feature {view}:{name}")))
                })
        };
        let services = self.services.values().filter(|service| projects.contains(&service.project));
        services.filter(is_affected).collect()
    }

    /// The services that read a view, by name.
    pub fn readers(&self, view: ViewId) -> Vec<String> {
        self.services_reading(|column| column.view == view)
    }

    /// The services that read a feature, by name.
    pub fn readers_of_feature(&self, view: ViewId, feature: FeatureId) -> Vec<String> {
        self.services_reading(|column| column.view == view && column.feature == feature)
    }

    fn services_reading(&self, reads: impl Fn(&ServiceColumn) -> bool) -> Vec<String> {
        self.services
            .values()
            .filter(|service| service.read_columns().any(&reads))
            .map(|service| service.name.to_string())
            .collect()
    }

    /// The present type of the feature that a service's column is read from.
    pub(super) fn type_of_column(&self, column: &ServiceColumn) -> FeatureType {
        self.feature_of(column).ty()
    }

    pub(super) fn feature_of(&self, column: &ServiceColumn) -> &Feature {
        &self.views[&column.view].features[usize::from(column.feature.0)]
    }

    /// The types of a service's columns whose features were widened since, by the names of the columns.
    pub(super) fn narrower_column_types(&self, service: &Service) -> BTreeMap<String, FeatureType> {
        service
            .typed_columns()
            .filter(|(column, ty)| self.type_of_column(column) != *ty)
            .map(|(column, ty)| (self.column_name(column), ty))
            .collect()
    }

    /// The name of a service's column in responses: `view:feature`, or `role:feature`.
    pub fn column_name(&self, column: &ServiceColumn) -> String {
        format!("{}:{}", self.column_prefix(column), self.feature_name(column))
    }

    /// The name of a column's role, or else that of its view.
    pub(super) fn column_prefix<'a>(&'a self, column: &'a ServiceColumn) -> &'a Name {
        column.role.as_ref().map_or(&self.views[&column.view].name, |role| &role.name)
    }

    /// Which rows a column has, whichever version of its view it reads: the view, and the join keys that lookups give.
    pub(super) fn describe_rows_of(&self, column: &ServiceColumn) -> String {
        let view = &self.views[&column.view];
        let renamed = column
            .role
            .iter()
            .flat_map(|role| &role.keys)
            .map(|(key, source)| (key.as_str(), source.as_str()))
            .filter(|(key, name)| key != name);
        let keys: String = renamed.map(|(key, name)| format!(" with {name} as {key}")).collect();
        format!("view {}{keys}", view.name)
    }

    fn feature_name(&self, column: &ServiceColumn) -> &Name {
        let feature = self.feature_of(column);
        feature.names.get(column.name).unwrap_or(&feature.name)
    }
}
