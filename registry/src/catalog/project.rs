//! Resolves the names in a request to the objects of a project. Errors suggest similar names.

use super::{Catalog, CatalogColumn, CatalogService, CatalogView, FeatureSource};
use crate::{
    generation::ended_replacement_error,
    quota::Quota,
    state::{Entity, Registry},
};
use proto::{
    id::{FeatureId, ProjectId, RowSetId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    suggestion::suggest_names,
};
use std::{collections::BTreeMap, sync::Arc};

pub(super) type ViewsByRowSet = BTreeMap<RowSetId, Arc<CatalogView>>;

/// The objects of one project, by name.
#[derive(Debug)]
pub struct CatalogProject {
    pub id: ProjectId,
    pub name: Name,
    pub quota: Quota,
    pub entities: BTreeMap<Name, Arc<Entity>>,
    /// The current generation of each version of each view. A name alone means the last of its list.
    pub views: BTreeMap<Name, Vec<Arc<CatalogView>>>,
    /// All generations of the removed views whose rows are still stored. Only erasures reach them.
    pub removed_views: Vec<Arc<CatalogView>>,
    pub services: BTreeMap<Name, CatalogService>,
    /// The stored services that this release cannot compile. They must not stop all others.
    invalid_services: BTreeMap<Name, RequestError>,
    /// The generations that jobs are writing.
    replacements: ViewsByRowSet,
    /// By the id of each owner.
    private_streams: BTreeMap<ViewId, Arc<CatalogView>>,
    /// Row sets from this one on belong to a later revision.
    next_row_set: RowSetId,
}

impl CatalogProject {
    pub(super) fn new(
        registry: &Registry,
        id: ProjectId,
        views: &ViewsByRowSet,
        previous: &Catalog,
    ) -> Self {
        let mut project = Self {
            id,
            name: registry.projects[&id].clone(),
            quota: registry.quota(id),
            entities: registry
                .entities
                .values()
                .filter(|entity| entity.project == id)
                .filter_map(|entity| Some((entity.declared_name()?.clone(), Arc::clone(entity))))
                .collect(),
            views: BTreeMap::new(),
            removed_views: Vec::new(),
            services: BTreeMap::new(),
            invalid_services: BTreeMap::new(),
            replacements: BTreeMap::new(),
            private_streams: BTreeMap::new(),
            next_row_set: registry.next_ids.row_set(),
        };
        for view in
            views.values().filter(|view| view.definition.project == id && !view.is_overlay())
        {
            let definition = &view.definition;
            if let Some(owner) = definition.owner_id() {
                project.private_streams.insert(owner, Arc::clone(view));
            } else if registry.removed_views.contains_key(&definition.id) {
                project.removed_views.push(Arc::clone(view));
            } else if view.row_set == registry.current_generation(definition.id) {
                project.views.entry(definition.name.clone()).or_default().push(Arc::clone(view));
            } else if view.replacement() == Some(view.row_set) {
                project.replacements.insert(view.row_set, Arc::clone(view));
            }
        }
        for versions in project.views.values_mut() {
            versions.sort_by_key(|view| view.definition.precedence());
        }
        for service in registry.services.values().filter(|service| service.project == id) {
            let name = service.name.clone();
            match CatalogService::new(registry, service, views, previous) {
                Ok(service) => drop(project.services.insert(name, service)),
                Err(error) => drop(project.invalid_services.insert(name, error)),
            }
        }
        project
    }

    /// Finds a view by a reference: `view@version`, or `view` for the newest version that is not
    /// deprecated as a whole, as a rollback leaves one. `view@version#generation` is a replacement in progress.
    pub fn view(&self, reference: &str) -> Result<&Arc<CatalogView>, RequestError> {
        if let Some((view, generation)) = reference.split_once('#') {
            let view = self.write_target(self.view(view)?);
            return if view.is_stream() {
                Ok(view)
            } else {
                self.find_replacement(view, generation)
            };
        }
        let (name, version) = match reference.split_once('@') {
            Some((name, version)) => (name, Some(version)),
            None => (reference, None),
        };
        let unknown =
            |message| RequestError::for_field(ErrorReason::UnknownView, reference, message);
        let versions =
            self.views.get(name).filter(|versions| !versions.is_empty()).ok_or_else(|| {
                let hint = suggest_names(name, self.views.keys().map(Name::as_str), "views");
                unknown(format!("project {} has no view {name:?}; {hint}", self.name))
            })?;
        let Some(version) = version else {
            return Ok(versions.last().expect("the catalog has no views without a version"));
        };
        let requested = version.parse().ok();
        versions.iter().find(|view| Some(view.definition.version) == requested).ok_or_else(|| {
            let known: Vec<String> =
                versions.iter().map(|view| view.definition.version.to_string()).collect();
            unknown(format!(
                "view {name} has no version {version:?}; its versions are {}",
                known.join(", ")
            ))
        })
    }

    fn find_replacement(
        &self,
        view: &CatalogView,
        generation: &str,
    ) -> Result<&Arc<CatalogView>, RequestError> {
        let id = generation.parse().ok().map(RowSetId);
        if id >= Some(self.next_row_set) {
            let message = "this gateway does not know the replacement yet; try again";
            return Err(RequestError::new(ErrorReason::NotReady, message));
        }
        view.replacement()
            .filter(|replacement| Some(*replacement) == id)
            .and_then(|replacement| self.replacements.get(&replacement))
            .ok_or_else(|| ended_replacement_error(view.definition.name.as_str()))
    }

    fn write_target<'a>(&'a self, view: &'a Arc<CatalogView>) -> &'a Arc<CatalogView> {
        self.private_streams.get(&view.definition.id).unwrap_or(view)
    }

    /// Finds the view of rows or the stream to which a write goes.
    pub fn view_to_write(&self, reference: &str) -> Result<&Arc<CatalogView>, RequestError> {
        let view = self.view_to_load(reference)?;
        view.check_not_being_replaced().map(|()| view)
    }

    /// Like [`Self::view_to_write`], but also finds a view that is being replaced.
    pub fn view_to_load(&self, reference: &str) -> Result<&Arc<CatalogView>, RequestError> {
        self.view(reference)?.check_is_not_fed_by_stream()?;
        let view = self.view_to_change(reference)?;
        view.definition.check_is_converted()?;
        Ok(self.write_target(view))
    }

    /// Like [`Self::view`], for a change of rows. Refuses a name without a version while a service
    /// reads another version, because the change would never reach that service.
    pub fn view_to_change(&self, reference: &str) -> Result<&Arc<CatalogView>, RequestError> {
        let view = self.view(reference)?;
        if reference.contains('@') || self.views[&view.definition.name].len() == 1 {
            return Ok(view);
        }
        for (name, service) in &self.services {
            let mut read_views = service.read_columns().filter_map(|column| column.source.view());
            if let Some(other) = read_views.find(|read| {
                read.definition.name == view.definition.name && read.row_set != view.row_set
            }) {
                let message = format!(
                    "{reference} means {reference}@{}, but service {name} reads {reference}@{}; name the version to write, \
                     and write both while services read both",
                    view.definition.version, other.definition.version
                );
                return Err(RequestError::for_field(ErrorReason::InvalidRequest, "view", message));
            }
        }
        Ok(view)
    }

    /// Finds an entity by name.
    pub fn entity(&self, name: &str) -> Result<&Arc<Entity>, RequestError> {
        self.entities.get(name).ok_or_else(|| {
            let hint = suggest_names(name, self.entities.keys().map(Name::as_str), "entities");
            let message = format!("project {} has no entity {name:?}; {hint}", self.name);
            RequestError::for_field(ErrorReason::UnknownEntity, "entity", message)
        })
    }

    /// Finds a feature service by name.
    pub fn service(&self, name: &str) -> Result<&CatalogService, RequestError> {
        self.services.get(name).ok_or_else(|| {
            if let Some(error) = self.invalid_services.get(name) {
                return error.clone();
            }
            let hint = suggest_names(name, self.services.keys().map(Name::as_str), "services");
            let message = format!("project {} has no feature service {name:?}; {hint}", self.name);
            RequestError::for_field(ErrorReason::UnknownService, "service", message)
        })
    }

    /// The columns that feature references select: `view:feature`, `view@version:feature`, or
    /// `view:*` for all features of a view that are not deprecated, in the order of its file.
    pub fn features(&self, references: &[String]) -> Result<Vec<CatalogColumn>, RequestError> {
        let mut columns = Vec::with_capacity(references.len());
        for reference in references {
            let Some((view_reference, feature)) = reference.split_once(':') else {
                let message = format!(
                    "{reference:?} is not a feature; write view:feature, or view:* for all of a view"
                );
                return Err(RequestError::for_field(
                    ErrorReason::InvalidRequest,
                    "features",
                    message,
                ));
            };
            let view = self.view(view_reference)?;
            view.definition.check_has_features()?;
            let mut push = |feature: FeatureId, name: &str| {
                let label = format!("{view_reference}:{name}").into();
                columns.push(CatalogColumn::new(FeatureSource::for_view(view), feature, label));
            };
            if feature == "*" {
                let listed = view.definition.listed_features();
                for (id, feature) in listed.filter(|(_, feature)| !feature.deprecated) {
                    push(id, feature.name.as_str());
                }
            } else {
                push(view.features.require(feature)?, feature);
            }
        }
        Ok(columns)
    }
}
