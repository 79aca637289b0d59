//! A feature service as lookups read it: its columns, its hidden inputs and its program.

use super::{Catalog, CatalogColumn, FeatureSource, FeatureTable, project::ViewsByRowSet};
use crate::{
    definition::RequestFeature,
    percentage::Percentage,
    state::{Registry, Service, feature_id},
};
use expression::Program;
use proto::{
    id::{FeatureId, ServiceId},
    reason::RequestError,
};
use std::{collections::BTreeMap, sync::Arc};

/// One feature service.
#[derive(Debug)]
pub struct CatalogService {
    pub id: ServiceId,
    /// The columns of a response, in order: stored features, request features, computed features.
    pub columns: Vec<CatalogColumn>,
    /// The columns that are read but not returned: stored features, then request features.
    pub inputs: Vec<CatalogColumn>,
    /// The compiled expressions, if the service has computed features.
    pub program: Option<Arc<Program>>,
    /// The share of its lookups that the history keeps.
    pub log: Percentage,
}

impl CatalogService {
    pub(super) fn new(
        registry: &Registry,
        service: &Service,
        views: &ViewsByRowSet,
        previous: &Catalog,
    ) -> Result<Self, RequestError> {
        let mut columns = list_stored_columns(registry, service, views)?;
        let mut inputs = columns.split_off(service.columns.len().min(columns.len()));
        for (feature, column) in service.request.iter().zip(list_request_columns(service)) {
            if feature.is_among(&service.input_references) {
                inputs.push(column);
            } else {
                columns.push(column);
            }
        }
        let program = match find_compiled_program(service, previous) {
            Some(program) => Some(program),
            None => registry.compile_service(service)?.map(Arc::new),
        };
        if let Some(program) = &program {
            let table = Arc::new(FeatureTable::for_computed(&service.computed, program));
            for (index, feature) in service.computed.iter().enumerate() {
                let source = FeatureSource::Computed(Arc::clone(&table));
                columns.push(CatalogColumn::new(source, feature_id(index), feature.label().into()));
            }
        }
        Ok(Self { id: service.id, columns, inputs, program, log: service.log })
    }

    /// The columns of a response, followed by the hidden inputs.
    pub fn read_columns(&self) -> impl Iterator<Item = &CatalogColumn> {
        self.columns.iter().chain(&self.inputs)
    }
}

/// A service fixes the names and types of all that it reads, so its program changes only with it.
fn find_compiled_program(service: &Service, previous: &Catalog) -> Option<Arc<Program>> {
    let project = previous.projects.get(previous.registry.projects.get(&service.project)?)?;
    let program = project.services.get(&service.name)?.program.as_ref()?;
    let earlier: &Service = previous.registry.services.get(&service.id)?;
    (earlier == service).then(|| Arc::clone(program))
}

/// The returned columns, followed by the hidden inputs.
fn list_stored_columns(
    registry: &Registry,
    service: &Service,
    views: &ViewsByRowSet,
) -> Result<Vec<CatalogColumn>, RequestError> {
    let rounds = registry.assign_rounds(service)?;
    let mut sources = BTreeMap::new();
    let mut columns = Vec::new();
    for (column, ty) in service.typed_columns() {
        let view = &views[&registry.current_generation(column.view)];
        let source =
            sources.entry((column.view, &column.role)).or_insert_with(|| match &column.role {
                Some(role) => FeatureSource::for_role(view, role, rounds.get(&role.name).copied()),
                None => FeatureSource::for_view(view),
            });
        columns.push(CatalogColumn {
            source: source.clone(),
            feature: column.feature,
            label: registry.column_name(column).into(),
            ty,
            category_count: registry.count_categories(service, column),
        });
    }
    Ok(columns)
}

/// Each vector gets a table of its own. A vector that all rows share would otherwise be copied into
/// each row, as soon as another request feature differs between the rows.
fn list_request_columns(service: &Service) -> Vec<CatalogColumn> {
    let scalars: Vec<&RequestFeature> =
        service.request.iter().filter(|feature| feature.is_scalar()).collect();
    let scalar_table = Arc::new(FeatureTable::for_request(&scalars));
    let to_column = |feature: &RequestFeature| {
        let (table, id) = match scalar_table.find(feature.name.as_str()) {
            Some(id) => (Arc::clone(&scalar_table), id),
            None => (Arc::new(FeatureTable::for_request(&[feature])), FeatureId(0)),
        };
        CatalogColumn::new(FeatureSource::Request(table), id, feature.label().into())
    };
    service.request.iter().map(to_column).collect()
}
