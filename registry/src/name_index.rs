//! Finds views and services by name. The registry keeps them by id, and a plan that scanned them for
//! each name would take quadratic time.

use super::state::{Registry, Service, View};
use proto::{
    id::{ProjectId, ServiceId, ViewId},
    name::Name,
};
use std::{collections::BTreeMap, sync::Arc};

/// The ids of a registry's declared views, streams and services. Whoever adds one to the registry
/// must add it here too.
#[derive(Default)]
pub(super) struct NameIndex {
    views: BTreeMap<(ProjectId, Name), Vec<ViewId>>,
    services: BTreeMap<(ProjectId, Name), ServiceId>,
}

impl NameIndex {
    pub(super) fn new(registry: &Registry) -> Self {
        let mut index = Self::default();
        registry.declared_views().for_each(|view| index.add_view(view));
        registry.services.values().for_each(|service| index.add_service(service));
        index
    }

    pub(super) fn add_view(&mut self, view: &View) {
        self.views.entry((view.project, view.name.clone())).or_default().push(view.id);
    }

    pub(super) fn add_service(&mut self, service: &Service) {
        self.services.insert((service.project, service.name.clone()), service.id);
    }

    /// All versions of a view.
    pub(super) fn versions<'a>(
        &self,
        registry: &'a Registry,
        project: ProjectId,
        name: &Name,
    ) -> impl Iterator<Item = &'a Arc<View>> {
        let ids = self.views.get(&(project, name.clone())).into_iter().flatten();
        ids.filter_map(|id| registry.views.get(id))
    }

    /// Like [`Registry::view`].
    pub(super) fn view<'a>(
        &self,
        registry: &'a Registry,
        project: ProjectId,
        name: &Name,
        version: Option<u16>,
    ) -> Option<&'a Arc<View>> {
        View::choose_version(self.versions(registry, project, name), version)
    }

    /// Like [`Registry::service`].
    pub(super) fn service<'a>(
        &self,
        registry: &'a Registry,
        project: ProjectId,
        name: &Name,
    ) -> Option<&'a Arc<Service>> {
        registry.services.get(self.services.get(&(project, name.clone()))?)
    }
}
