//! Resolves the features that a lookup selects, and caches the result.
//!
//! A selection does not depend on the keys. So one selection serves all requests for the same
//! feature service or the same features, until the definitions change.

mod counts;

use super::{samples::ServiceSampler, staging::RowLayout, staleness::may_lack_events};
use crate::error::ApiError;
use counts::ServedCounts;
pub use counts::{LookupCounts, ServedValues};
use expression::Program;
use parking_lot::Mutex;
use prost::Message as _;
use proto::{
    hourly_count::HourlyCount,
    id::{FeatureId, ProjectId, Revision, RowSetId, SourceId},
    limits::FEATURES_PER_LOOKUP,
    name::Name,
    reason::ErrorReason,
    types::{ElementType, FeatureType, ScalarType},
};
use registry::{
    Catalog,
    aggregation::ViewAggregates,
    catalog::{
        CatalogColumn, CatalogFeature, CatalogProject, CatalogService, CatalogView, FeatureSource,
        ViewKind,
    },
    percentage::Percentage,
    state::JoinKey,
};
use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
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
    /// The views, grouped by entity and residency. Stored views come first, in the order of their
    /// rounds. Then come the request features, and the computed features.
    pub groups: Vec<EntityGroup>,
    /// The groups that each round reads. There is always a first round.
    pub(super) rounds: Vec<Range<usize>>,
    /// The join keys that come from features, and that a request therefore must not give.
    supplied_keys: Vec<SuppliedKey>,
    /// The columns that a service reads, but does not return.
    pub inputs: Vec<SelectedColumn>,
    pub(super) program: Option<SelectedProgram>,
    /// For each column that is computed and supplies a key, the part of the program that it needs.
    pub(super) key_programs: BTreeMap<usize, SelectedProgram>,
    /// The columns of the response in order.
    pub columns: Vec<SelectedColumn>,
    /// The share of its lookups that the history keeps. Zero unless it is a service with `log`.
    pub log: Percentage,
    /// The [`CatalogView::complete_at_millis`] of each view that was replaced.
    pub complete_at_millis: BTreeMap<RowSetId, u64>,
    /// The Kafka sources of the views, each with the name of the region that reads it.
    pub kafka_sources: BTreeMap<SourceId, Name>,
    /// The views of streams that are read, by their generation.
    pub(super) stream_views: BTreeMap<RowSetId, Arc<CatalogView>>,
    /// Whether one of these views waits for a recovery of its stream, or for the build after it.
    pub(super) may_lack_events: bool,
    /// Count the lookups of its views, each view once.
    lookup_counts: Vec<Arc<HourlyCount>>,
    /// For a service: count what it serves of each of `views`.
    served_counts: Vec<Arc<ServedCounts>>,
    /// Set for a service.
    pub(super) sampler: Option<ServiceSampler>,
}

/// The index of each category of a feature.
pub(super) type CategoryCodes = BTreeMap<Vec<u8>, i64>;

/// A view, request features or computed features, and the columns to read from there.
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
/// Each table of request features or computed features forms a group of its own.
#[derive(Debug)]
pub struct EntityGroup {
    /// Indexes into [`FeatureSelection::views`].
    pub views: Vec<usize>,
    /// For a group with keys from features: where each of the entity's join keys comes from.
    pub(super) key_origins: Vec<ValueOrigin>,
}

/// Where a lookup gets the values of a join key, or of an expression's input.
#[derive(Debug, Clone, Copy)]
pub(super) enum ValueOrigin {
    /// The index among the join keys that the caller gives, for the group or for the expressions.
    Request(usize),
    /// The index for [`FeatureSelection::read_column`].
    Feature(usize),
}

/// A name under which a caller might send a join key that a feature supplies.
#[derive(Debug)]
struct SuppliedKey {
    /// The name of the entity's join key, or that of the feature.
    name: String,
    /// The column that supplies the key.
    label: Arc<str>,
}

/// The expressions of a service, and where their inputs come from.
#[derive(Debug)]
pub(super) struct SelectedProgram {
    pub program: Arc<Program>,
    pub inputs: Vec<ValueOrigin>,
    pub join_keys: Vec<JoinKey>,
    /// The index of the computed features in [`FeatureSelection::views`].
    pub view: usize,
    /// The index of the program's first output among the computed features.
    pub first_column: usize,
}

impl ValueOrigin {
    pub const fn feature(self) -> Option<usize> {
        match self {
            Self::Request(_) => None,
            Self::Feature(index) => Some(index),
        }
    }
}

impl EntityGroup {
    /// The [read columns](FeatureSelection::read_column) that supply keys.
    pub(super) fn key_features(&self) -> impl Iterator<Item = usize> {
        self.key_origins.iter().copied().filter_map(ValueOrigin::feature)
    }
}

impl SelectedProgram {
    /// The [read columns](FeatureSelection::read_column) that the expressions name.
    pub fn features(&self) -> impl Iterator<Item = usize> {
        self.inputs.iter().copied().filter_map(ValueOrigin::feature)
    }

    fn for_output(&self, index: usize) -> Self {
        let inputs = self.program.outputs()[index].inputs.iter();
        Self {
            program: Arc::new(self.program.for_output(index)),
            inputs: inputs.map(|input| self.inputs[*input]).collect(),
            join_keys: self.join_keys.clone(),
            view: self.view,
            first_column: index,
        }
    }
}

/// A column of the response, or a hidden input.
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
    pub fn request_features(&self) -> impl Iterator<Item = (&str, FeatureType)> {
        let features = self.source.features();
        let request_features = features.iter().take_while(|_| self.source.is_request());
        request_features.map(|(id, feature)| (feature.name.as_str(), features.type_of(id)))
    }

    /// Returns the feature of the layout's column with this index.
    pub fn feature(&self, index: usize) -> &CatalogFeature {
        &self.source.features()[self.layout.columns()[index].feature]
    }
}

impl FeatureSelection {
    /// Selects what a feature service reads, computes and returns.
    pub fn for_service(
        catalog: &Catalog,
        project: &CatalogProject,
        service: &CatalogService,
    ) -> Result<Self, ApiError> {
        let read_columns = [&service.columns[..], &service.inputs].concat();
        let mut selection = Self::new(catalog, project, &read_columns)?;
        selection.log = service.log;
        selection.sampler = Some(ServiceSampler::new(service.id));
        if let Some(program) = &service.program {
            let selected = selection.select_program(program)?;
            for index in selection.groups.iter().flat_map(EntityGroup::key_features) {
                let SelectedColumn { view, column, .. } = selection.columns[index];
                if view == selected.view {
                    selection.key_programs.insert(index, selected.for_output(column));
                }
            }
            selection.program = Some(selected);
        }
        let returned_count = service.columns.len();
        selection.inputs = selection.columns.split_off(returned_count);
        for view in &mut selection.views {
            view.copied_columns.retain(|column| column.index < returned_count);
        }
        Ok(selection)
    }

    /// Selects columns that are all returned, and of which none is computed.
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
            rounds: vec![],
            supplied_keys: vec![],
            columns: vec![],
            inputs: vec![],
            program: None,
            key_programs: BTreeMap::new(),
            log: Percentage::default(),
            lookup_counts: vec![],
            served_counts: vec![],
            sampler: None,
            complete_at_millis: views()
                .filter_map(|view| Some((view.row_set, view.complete_at_millis()?)))
                .collect(),
            kafka_sources: views()
                // Before format 7, the reading node may report only on sources of events.
                .filter(|view| view.as_aggregate().is_some() || registry.has_safe_defaults())
                .flat_map(|view| {
                    view.feed().map_or(&view.definition, |feed| &feed.stream).sources()
                })
                .map(|source| (source, region_of(source).clone()))
                .collect(),
            may_lack_events: stream_views.values().any(|view| may_lack_events(view, registry)),
            stream_views,
        };
        let mut sources: Vec<_> = columns.iter().map(|column| &column.source).collect();
        sources.sort_by_key(|source| (source.is_computed(), source.is_request(), round_of(source)));
        for source in sources {
            if !selection.views.iter().any(|known| known.source.is_same_read(source)) {
                selection.add_view(source, columns);
            }
        }
        for column in columns {
            selection.add_column(column);
        }
        selection.add_rounds()?;
        selection.supplied_keys = selection.find_supplied_keys();
        Ok(selection)
    }

    /// The expressions of the computed features.
    pub fn program(&self) -> Option<&Program> {
        self.program.as_ref().map(|selected| &*selected.program)
    }

    /// Returns a column by its index among the returned columns, which the hidden inputs follow.
    pub(super) fn read_column(&self, index: usize) -> &SelectedColumn {
        self.columns.get(index).unwrap_or_else(|| &self.inputs[index - self.columns.len()])
    }

    /// The source of a group's first view. The other views have the same keys.
    pub(super) fn source_of(&self, group: &EntityGroup) -> &FeatureSource {
        &self.views[group.views[0]].source
    }

    fn find_feature(&self, label: &str) -> Result<ValueOrigin, ApiError> {
        let index = self.columns.iter().position(|column| &*column.label == label);
        let not_read =
            || ApiError::internal(format!("the service needs {label}, but does not read it"));
        index.map(ValueOrigin::Feature).ok_or_else(not_read)
    }

    /// Divides the stored groups into rounds, and finds the features that supply their keys.
    fn add_rounds(&mut self) -> Result<(), ApiError> {
        self.rounds.push(0..0);
        for index in 0..self.groups.len() {
            let source = self.source_of(&self.groups[index]);
            if source.view().is_none() {
                break;
            }
            let round = round_of(source);
            let mut key_origins = Vec::new();
            let mut given_count = 0;
            for label in source.feature_keys().iter().flat_map(|keys| &keys.labels) {
                if let Some(label) = label {
                    key_origins.push(self.find_feature(label)?);
                } else {
                    key_origins.push(ValueOrigin::Request(given_count));
                    given_count += 1;
                }
            }
            self.groups[index].key_origins = key_origins;
            self.rounds.resize(round + 1, index..index);
            self.rounds[round].end = index + 1;
        }
        Ok(())
    }

    /// Refuses a request that sends a key which a feature supplies, because its caller would believe
    /// that the lookup used it. `is_given` says whether the request has a column with this name.
    pub fn check_no_supplied_keys(&self, is_given: impl Fn(&str) -> bool) -> Result<(), ApiError> {
        let given = self.supplied_keys.iter().find(|key| is_given(&key.name));
        let Some(SuppliedKey { name, label }) = given else { return Ok(()) };
        let message = format!(
            "the request gives {name}, but the service takes this join key from the feature {label}; \
             leave {name} out of the request, or define a service that takes the key from the caller"
        );
        Err(ApiError::for_field(ErrorReason::InvalidRequest, name, message))
    }

    /// Leaves out the names that the caller needs for another view, or for a request feature.
    fn find_supplied_keys(&self) -> Vec<SuppliedKey> {
        let mut supplied = Vec::new();
        for view in &self.views {
            let FeatureSource::View { entity, feature_keys: Some(keys), .. } = &view.source else {
                continue;
            };
            for (key, label) in entity.keys.iter().zip(&keys.labels) {
                let Some(label) = label else { continue };
                let feature = label.rsplit(':').next().unwrap_or_default();
                for name in [key.name.as_str(), feature] {
                    supplied.push(SuppliedKey { name: name.to_owned(), label: Arc::clone(label) });
                }
            }
        }
        let needs = |view: &SelectedView, name: &str| {
            view.source.keys().iter().any(|key| key.name.as_str() == name)
                || view.request_features().any(|(feature, _)| feature == name)
        };
        supplied.retain(|key| !self.views.iter().any(|view| needs(view, &key.name)));
        supplied
    }

    fn select_program(&self, program: &Arc<Program>) -> Result<SelectedProgram, ApiError> {
        let mut inputs = Vec::new();
        let mut join_keys = Vec::new();
        for input in program.inputs() {
            let mut given_keys = self.views.iter().flat_map(|view| view.source.keys());
            if let Some(key) = given_keys.find(|key| key.name.as_str() == input.name) {
                inputs.push(ValueOrigin::Request(join_keys.len()));
                join_keys.push(key.clone());
            } else {
                inputs.push(self.find_feature(&input.name)?);
            }
        }
        let view = self.views.len() - 1;
        Ok(SelectedProgram {
            program: Arc::clone(program),
            inputs,
            join_keys,
            view,
            first_column: 0,
        })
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
        let has_view = |group: &EntityGroup| is_same_group(self.source_of(group), source);
        let group = self.groups.iter().position(has_view).unwrap_or_else(|| {
            self.groups.push(EntityGroup { views: vec![], key_origins: vec![] });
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
    one.view().is_some()
        && location(one) == location(other)
        && one.keys() == other.keys()
        && one.feature_keys() == other.feature_keys()
}

fn round_of(source: &FeatureSource) -> usize {
    source.feature_keys().map_or(0, |keys| keys.round)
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
                FeatureSelection::for_service(catalog, project, project.service(name)?)?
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
