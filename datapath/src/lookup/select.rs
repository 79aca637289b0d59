//! Resolves the features that a lookup selects, and caches the result.
//!
//! A selection does not depend on the keys. So one selection serves all requests for the same
//! feature service or the same features, until the definitions change.

use super::{assemble::ValueCounts, staging::RowLayout, staleness::may_lack_events};
use crate::error::ApiError;
use parking_lot::Mutex;
use prost::Message as _;
use proto::{
    hourly_count::HourlyCount,
    id::{FeatureId, ProjectId, Revision, RowSetId, SourceId, ViewId},
    limits::FEATURES_PER_LOOKUP,
    name::Name,
    reason::ErrorReason,
    types::{ElementType, FeatureType, ScalarType},
};
use registry::{
    Catalog,
    aggregation::ViewAggregates,
    catalog::{
        CatalogColumn, CatalogFeature, CatalogProject, CatalogView, FeatureSource, ViewKind,
    },
    percentage::Percentage,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};
use wire::packed::{self, lookup_request::Select};

/// The features that a lookup reads, resolved under one revision.
#[derive(Debug)]
pub struct FeatureSelection {
    /// The revision of the definitions.
    pub revision: Revision,
    pub project: ProjectId,
    /// The views to read, each with its columns.
    pub views: Vec<SelectedView>,
    /// The views, grouped by entity and residency.
    pub groups: Vec<EntityGroup>,
    /// The columns of the response in order.
    pub columns: Vec<SelectedColumn>,
    /// The share of its lookups that the history keeps. Zero unless it is a service with `log`.
    pub log: Percentage,
    /// The [`CatalogView::complete_at_millis`] of each view that was replaced.
    pub complete_at_millis: BTreeMap<RowSetId, u64>,
    /// The sources of the aggregate views, each with the name of the region that reads it.
    pub event_sources: BTreeMap<SourceId, Name>,
    /// The views of streams that are read, by their generation.
    pub(super) stream_views: BTreeMap<RowSetId, Arc<CatalogView>>,
    /// Whether one of these views waits for a recovery of its stream, or for the build after it.
    pub(super) may_lack_events: bool,
    /// Whether a selected feature is unavailable until a build.
    pub(super) has_unbuilt_features: bool,
    /// Count the lookups of its views, each view once.
    pub(super) lookup_counts: Vec<Arc<HourlyCount>>,
    /// For a service: count what it serves of each of `views`.
    served_counts: Vec<Arc<ServedCounts>>,
}

/// The index of each category of a feature.
pub(super) type CategoryCodes = BTreeMap<Vec<u8>, i64>;

/// The recent lookups of views and services.
#[derive(Debug, Default)]
pub struct LookupCounts {
    /// By the id of the view's definition.
    views: Mutex<BTreeMap<ViewId, Arc<HourlyCount>>>,
    services: Mutex<BTreeMap<(ProjectId, String), ServiceCounts>>,
}

/// By the label of the view, or the name of its role.
type ServiceCounts = BTreeMap<String, Arc<ServedCounts>>;

#[derive(Debug, Default)]
struct ServedCounts {
    lookups: HourlyCount,
    values: HourlyCount,
    missing: HourlyCount,
    defaults: HourlyCount,
}

/// What a service has served of one view in the last hour.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ServedValues {
    pub lookups: u64,
    pub values: u64,
    pub missing: u64,
    pub defaults: u64,
}

impl LookupCounts {
    pub fn last_hour(&self, view: ViewId, now_millis: u64) -> u64 {
        self.views.lock().get(&view).map_or(0, |count| count.sum(now_millis))
    }

    /// What a service has served, by the label of each view or the name of its role.
    pub fn served_last_hour(
        &self,
        project: ProjectId,
        service: &str,
        now_millis: u64,
    ) -> BTreeMap<String, ServedValues> {
        let sum = |counts: &ServedCounts| ServedValues {
            lookups: counts.lookups.sum(now_millis),
            values: counts.values.sum(now_millis),
            missing: counts.missing.sum(now_millis),
            defaults: counts.defaults.sum(now_millis),
        };
        let services = self.services.lock();
        let views = services.get(&(project, service.to_owned())).into_iter().flatten();
        views.map(|(view, counts)| (view.clone(), sum(counts))).collect()
    }

    fn find_or_create_served(
        &self,
        project: &CatalogProject,
        service: &str,
        selection: &FeatureSelection,
    ) -> Vec<Arc<ServedCounts>> {
        let mut services = self.services.lock();
        let key = (project.id, service.to_owned());
        if !services.contains_key(&key) {
            services.retain(|(id, name), _| {
                *id != project.id || project.services.contains_key(name.as_str())
            });
        }
        let counts = services.entry(key).or_default();
        let find = |selected: &SelectedView| {
            let name = match &selected.source {
                FeatureSource::View { role: Some(role), .. } => role.to_string(),
                FeatureSource::View { view, .. } => view.definition.label(),
                FeatureSource::Request(_) => return Arc::default(),
            };
            Arc::clone(counts.entry(name).or_default())
        };
        selection.views.iter().map(find).collect()
    }

    fn find_or_create(
        &self,
        catalog: &Catalog,
        selection: &FeatureSelection,
    ) -> Vec<Arc<HourlyCount>> {
        let mut counts = self.views.lock();
        let existing = &catalog.registry().views;
        if counts.len() > 2 * existing.len() {
            counts.retain(|view, _| existing.contains_key(view));
        }
        let views: BTreeSet<ViewId> = selection
            .views
            .iter()
            .filter_map(|selected| Some(selected.source.view()?.definition.id))
            .collect();
        views.into_iter().map(|view| Arc::clone(counts.entry(view).or_default())).collect()
    }
}

/// A view, or the request features, and the columns to read from there.
#[derive(Debug)]
pub struct SelectedView {
    pub source: FeatureSource,
    /// The selected columns.
    pub layout: Arc<RowLayout>,
    /// The columns to read from replicas: all of `layout`, or only its first ones if the others are
    /// [unavailable](CatalogView::is_available) until a build. `None` if all columns are.
    pub(super) built_layout: Option<Arc<RowLayout>>,
    /// Index into [`FeatureSelection::groups`].
    pub group: usize,
    /// Index into [`EntityGroup::views`].
    pub index_in_group: usize,
    /// The columns of the response whose values are copied from the view's rows.
    pub(super) copied_columns: Vec<CopiedColumn>,
}

/// A column of the response whose values are the bytes of staged rows.
#[derive(Debug, Clone, Copy)]
pub(super) struct CopiedColumn {
    /// Index into [`FeatureSelection::columns`].
    pub index: usize,
    /// The offset of the value in a staged row.
    pub row_offset: usize,
    /// The size of the value.
    pub width: usize,
}

/// Views with the same entity, names of join keys, and residency. They are read with the same keys, in the same region.
/// The request features form a group of their own.
#[derive(Debug)]
pub struct EntityGroup {
    /// Indexes into [`FeatureSelection::views`].
    pub views: Vec<usize>,
}

/// A column of the response.
#[derive(Debug)]
pub struct SelectedColumn {
    /// Index into [`FeatureSelection::views`].
    pub view: usize,
    /// Index into the columns of the view's layout.
    pub column: usize,
    /// The column's type in the response. The staged values may have a wider one.
    pub ty: FeatureType,
    /// The name in the response, such as `view:feature`.
    pub label: Arc<str>,
    /// How the column is encoded in the response.
    pub(super) encoding: ColumnEncoding,
    pub(super) category_codes: Option<Arc<CategoryCodes>>,
}

impl SelectedView {
    /// The largest length of a list, if the feature has one.
    pub fn max_length_of(&self, feature: FeatureId) -> Option<usize> {
        self.source.view()?.as_aggregate()?.defined_schema.list_length(feature)
    }

    pub(super) fn built_column_count(&self) -> usize {
        self.built_layout.as_ref().map_or(0, |layout| layout.columns().len())
    }

    /// The names and types of its features, if they are request features.
    pub fn request_features(&self) -> impl Iterator<Item = (&str, ScalarType)> {
        let features = self.source.features();
        features.iter().take_while(|_| self.source.is_request()).filter_map(|(id, feature)| {
            match features.type_of(id) {
                FeatureType::Scalar(ty) => Some((feature.name.as_str(), ty)),
                FeatureType::List(_) | FeatureType::Vector(..) => None,
            }
        })
    }

    /// Returns the feature of the layout's column with this index.
    pub fn feature(&self, index: usize) -> &CatalogFeature {
        &self.source.features()[self.layout.columns()[index].feature]
    }
}

impl FeatureSelection {
    pub fn new(
        catalog: &Catalog,
        project: &CatalogProject,
        columns: &[CatalogColumn],
    ) -> Result<Self, ApiError> {
        check_feature_count(columns.len())?;
        if columns.is_empty() {
            return Err(ApiError::for_field(
                ErrorReason::InvalidRequest,
                "features",
                "no feature is requested; name at least one",
            ));
        }
        let views = || {
            let built = columns.iter().filter(|column| is_available(column));
            built.filter_map(|column| column.source.view())
        };
        let stream_views: BTreeMap<_, _> = views()
            .filter(|view| view.feed().is_some())
            .map(|view| (view.row_set, Arc::clone(view)))
            .collect();
        let registry = catalog.registry();
        let region_of = |source| &registry.regions[&registry.sources[&source].region].settings.name;
        let mut selection = Self {
            revision: catalog.definitions_revision(),
            project: project.id,
            views: vec![],
            groups: vec![],
            columns: vec![],
            log: Percentage::default(),
            lookup_counts: vec![],
            served_counts: vec![],
            complete_at_millis: views()
                .filter_map(|view| Some((view.row_set, view.complete_at_millis()?)))
                .collect(),
            event_sources: views()
                .filter(|view| view.as_aggregate().is_some())
                .flat_map(|view| {
                    view.feed().map_or(&view.definition, |feed| &feed.stream).sources()
                })
                .map(|source| (source, region_of(source).clone()))
                .collect(),
            may_lack_events: stream_views.values().any(|view| may_lack_events(view, registry)),
            stream_views,
            has_unbuilt_features: !columns.iter().all(is_available),
        };
        for column in columns {
            if !selection.views.iter().any(|known| known.source.is_same_read(&column.source)) {
                selection.add_view(&column.source, columns);
            }
        }
        for column in columns {
            selection.add_column(column);
        }
        Ok(selection)
    }

    pub(super) fn count_served_values(&self, values: &ValueCounts, now_millis: u64) {
        for (index, counts) in self.served_counts.iter().enumerate() {
            counts.lookups.add(1, now_millis);
            counts.values.add(values.values_by_view[index], now_millis);
            if let missing @ 1.. = values.missing_by_view[index] {
                counts.missing.add(missing, now_millis);
                counts.defaults.add(values.defaults_by_view[index], now_millis);
            }
        }
    }

    fn add_view(&mut self, source: &FeatureSource, columns: &[CatalogColumn]) {
        let selected = || columns.iter().filter(|column| column.source.is_same_read(source));
        let schema = &source.features().schema;
        let built_layout = selected().any(is_available).then(|| {
            let built = selected().filter(|column| is_available(column));
            let layout = RowLayout::new(Arc::clone(schema), built.map(|column| column.feature));
            Arc::new(layout.with_aggregates(stored_aggregates(source)))
        });
        let layout =
            built_layout.clone().filter(|_| selected().all(is_available)).unwrap_or_else(|| {
                let mut features: Vec<_> =
                    selected().map(|column| (!is_available(column), column.feature)).collect();
                features.sort_unstable();
                features.dedup();
                let available_first = features.into_iter().map(|(_, feature)| feature);
                Arc::new(RowLayout::in_order(Arc::clone(schema), available_first))
            });
        let index = self.views.len();
        let has_view =
            |group: &EntityGroup| is_same_group(&self.views[group.views[0]].source, source);
        let group = self.groups.iter().position(has_view).unwrap_or_else(|| {
            self.groups.push(EntityGroup { views: vec![] });
            self.groups.len() - 1
        });
        let views_of_group = &mut self.groups[group].views;
        views_of_group.push(index);
        self.views.push(SelectedView {
            source: source.clone(),
            layout,
            built_layout,
            group,
            index_in_group: views_of_group.len() - 1,
            copied_columns: vec![],
        });
    }

    fn add_column(&mut self, column: &CatalogColumn) {
        let is_selected_view =
            |selected_view: &SelectedView| selected_view.source.is_same_read(&column.source);
        let view = self
            .views
            .iter()
            .position(is_selected_view)
            .expect("the views of all columns were added");
        let index = self.views[view].layout.column_index(column.feature);
        let column_index = index.expect("a view's layout has all its columns");
        let staged = self.views[view].layout.columns()[column_index];
        let categories = column.categories();
        let max_length = self.views[view].max_length_of(column.feature);
        let encoding =
            ColumnEncoding::new(&column.label, column.ty, staged.ty, categories, max_length);
        let codes = categories.iter().map(|category| category.as_bytes().to_vec()).zip(0..);
        if matches!(encoding.values, ValueEncoding::Copied(_)) {
            self.views[view].copied_columns.push(CopiedColumn {
                index: self.columns.len(),
                row_offset: staged.offset,
                width: staged.width,
            });
        }
        self.columns.push(SelectedColumn {
            view,
            column: column_index,
            ty: column.ty,
            label: Arc::clone(&column.label),
            encoding,
            category_codes: (!categories.is_empty()).then(|| Arc::new(codes.collect())),
        });
    }
}

fn is_available(column: &CatalogColumn) -> bool {
    column.source.view().is_none_or(|view| view.is_available(column.feature))
}

fn stored_aggregates(source: &FeatureSource) -> Option<&ViewAggregates> {
    match &source.view()?.kind {
        ViewKind::Rows | ViewKind::Stream(_) => None,
        ViewKind::Aggregate(aggregate) => Some(&aggregate.stored),
    }
}

/// Whether both belong to one [`EntityGroup`].
fn is_same_group(one: &FeatureSource, other: &FeatureSource) -> bool {
    let location = |source: &FeatureSource| {
        source.view().map(|view| (view.entity.id, view.definition.residency))
    };
    location(one) == location(other) && one.keys() == other.keys()
}

/// A cache of recent selections. It has two generations: when the new one is full, it replaces the
/// old one. So frequent selections stay, and the size is limited whatever callers request.
#[derive(Debug)]
pub struct SelectionCache {
    generations: Mutex<[HashMap<String, Arc<FeatureSelection>>; 2]>,
    generation_capacity: usize,
    pub(super) lookup_counts: Arc<LookupCounts>,
}

impl Default for SelectionCache {
    fn default() -> Self {
        Self {
            generations: Mutex::default(),
            generation_capacity: 512,
            lookup_counts: Arc::default(),
        }
    }
}

impl SelectionCache {
    /// Returns the selection for a project and its feature service or features.
    pub fn select(
        &self,
        catalog: &Catalog,
        project: &str,
        select: Option<&Select>,
    ) -> Result<Arc<FeatureSelection>, ApiError> {
        let Some(select) = select else {
            return Err(ApiError::new(
                ErrorReason::InvalidRequest,
                "no features are selected; name a feature service or features",
            ));
        };
        let key = cache_key(project, select);
        if let Some(cached) = self.get(&key, catalog.definitions_revision()) {
            return Ok(cached);
        }
        let project = catalog.project(project)?;
        let mut selection = match select {
            Select::Service(name) => {
                let service = project.service(name)?;
                FeatureSelection {
                    log: service.log,
                    ..FeatureSelection::new(catalog, project, &service.columns)?
                }
            }
            Select::Features(features) => {
                FeatureSelection::new(catalog, project, &project.features(&features.names)?)?
            }
        };
        selection.lookup_counts = self.lookup_counts.find_or_create(catalog, &selection);
        if let Select::Service(name) = select {
            selection.served_counts =
                self.lookup_counts.find_or_create_served(project, name, &selection);
        }
        let selection = Arc::new(selection);
        self.put(key, Arc::clone(&selection));
        Ok(selection)
    }

    fn get(&self, key: &str, revision: Revision) -> Option<Arc<FeatureSelection>> {
        let mut generations = self.generations.lock();
        let [recent, old] = &mut *generations;
        if let Some(cached) = recent.get(key) {
            return (cached.revision == revision).then(|| Arc::clone(cached));
        }
        let (key, cached) = old.remove_entry(key)?;
        if cached.revision != revision {
            return None;
        }
        let selection = Arc::clone(&cached);
        drop(generations);
        self.put(key, cached);
        Some(selection)
    }

    fn put(&self, key: String, selection: Arc<FeatureSelection>) {
        let mut generations = self.generations.lock();
        if generations[0].len() >= self.generation_capacity {
            generations[1] = std::mem::take(&mut generations[0]);
        }
        generations[0].insert(key, selection);
    }
}

/// Builds the cache key. Names contain no control characters, so different selections have
/// different keys.
fn cache_key(project: &str, select: &Select) -> String {
    let mut key = String::with_capacity(64);
    key.push_str(project);
    match select {
        Select::Service(name) => {
            key.push('\u{1}');
            key.push_str(name);
        }
        Select::Features(features) => features.names.iter().for_each(|name| {
            key.push('\u{2}');
            key.push_str(name);
        }),
    }
    key
}

/// Checks the number of a lookup's features.
pub fn check_feature_count(count: usize) -> Result<(), ApiError> {
    if count <= FEATURES_PER_LOOKUP {
        return Ok(());
    }
    let message = format!(
        "a lookup can have at most {FEATURES_PER_LOOKUP} features, but {count} are requested; split it"
    );
    Err(ApiError::for_field(ErrorReason::TooLarge, "features", message))
}

/// The constant part of a column's protobuf message, and the form of its values. It does not depend
/// on the rows, so it is determined once for each selection.
#[derive(Debug)]
pub struct ColumnEncoding {
    /// The encoded fields before `statuses`, the name first.
    head: Vec<u8>,
    /// The size of the encoded name in `head`.
    name_bytes: usize,
    /// The encoded field `categories`.
    pub(super) categories: Vec<u8>,
    pub values: ValueEncoding,
}

/// How staged values become protobuf fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueEncoding {
    /// The field with this number has the bytes of all values.
    Copied(u32),
    /// The same, but the staged values have a wider type.
    Narrowed(u32),
    /// Each value is a field with this number.
    Separate(u32),
    /// Each item of a list is a value, as in the other forms; another field has the end of each list.
    Lists(ScalarType),
}

impl ColumnEncoding {
    /// Determines the encoding of a column with type `ty`, whose staged values have `staged_type`.
    pub fn new(
        name: &str,
        ty: FeatureType,
        staged_type: FeatureType,
        categories: &[String],
        max_length: Option<usize>,
    ) -> Self {
        let named = packed::Column { feature: name.to_owned(), ..Default::default() };
        let mut head = named.encode_to_vec();
        let name_bytes = head.len();
        let typed = packed::Column {
            r#type: type_number(ty),
            list: matches!(ty, FeatureType::List(_)),
            max_length: max_length.unwrap_or(0) as u32,
            dimension: match ty {
                FeatureType::Vector(_, dimension) => dimension,
                FeatureType::Scalar(_) | FeatureType::List(_) => 0,
            },
            ..Default::default()
        };
        head.extend(typed.encode_to_vec());
        let values = match ty {
            FeatureType::List(scalar) => ValueEncoding::Lists(scalar),
            FeatureType::Scalar(scalar) if scalar.width().is_none() => {
                ValueEncoding::Separate(value_field(scalar))
            }
            FeatureType::Scalar(scalar) if ty == staged_type => {
                ValueEncoding::Copied(value_field(scalar))
            }
            FeatureType::Scalar(scalar) => ValueEncoding::Narrowed(value_field(scalar)),
            FeatureType::Vector(ElementType::Float32, _) => {
                ValueEncoding::Copied(value_field(ScalarType::Float32))
            }
            FeatureType::Vector(ElementType::Float16 | ElementType::Int8, _) => {
                ValueEncoding::Copied(RAW_FIELD)
            }
        };
        let categories = categories.iter().map(|category| category.clone().into()).collect();
        let categories = packed::Column { categories, ..Default::default() }.encode_to_vec();
        Self { head, name_bytes, categories, values }
    }

    /// Returns the encoded fields before `statuses`, with or without the column's name.
    pub(super) fn head(&self, include_name: bool) -> &[u8] {
        if include_name { &self.head } else { &self.head[self.name_bytes..] }
    }
}

/// The field `raw` of a column.
const RAW_FIELD: u32 = 12;

/// Returns the number of the field that contains values of this type.
pub(super) const fn value_field(scalar: ScalarType) -> u32 {
    match scalar {
        ScalarType::Float64 => 7,
        ScalarType::Float32 => 8,
        ScalarType::Int64 | ScalarType::Timestamp => 9,
        ScalarType::Int32 => 10,
        ScalarType::Bool => 11,
        ScalarType::String => 13,
        ScalarType::Bytes => 14,
    }
}

/// Returns the protobuf number of a type, or of the element type of a vector or list.
pub fn type_number(ty: FeatureType) -> i32 {
    match ty {
        FeatureType::Scalar(scalar) | FeatureType::List(scalar) => scalar as i32,
        FeatureType::Vector(element, _) => element as i32,
    }
}
