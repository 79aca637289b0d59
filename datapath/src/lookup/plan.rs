//! Steps 1 and 2 of a lookup, which turn a request into reads without IO. [`admit`] checks that the
//! request is well-formed and within its limits, without the registry. [`plan`] determines which
//! rows to read in which shards.
//!
//! The join keys of a view may come from the request's `shared` keys, which have one value for all
//! rows (for example the user), and from its rows, by name. If all of them are shared, the entity
//! is read once for the whole request. Rows with a null key are not read, and request features are not read at all:
//! the plan has these rows itself. Features that are not built yet are not read either, so a lookup
//! neither waits for them nor asks other replicas.

mod request_features;

use super::{
    fetch::{EntityRead, EntityRows, KeyBatch, NodeRows, ValidatedRows},
    select::{CategoryCodes, EntityGroup, FeatureSelection, SelectedColumn},
    staging::{StagedColumn, StagedRows},
};
use crate::{
    error::ApiError,
    keys::{self, KeyValues, ShardLocator},
};
use proto::{
    id::ShardId,
    key::EntityKey,
    limits::{MESSAGE_BYTES, ROWS_PER_LOOKUP, TOKEN_BYTES, VALUES_PER_LOOKUP},
    plural::counted,
    reason::ErrorReason,
    shard::Sharding,
    types::{ElementType, FeatureType, ScalarType},
};
use registry::{catalog::FeatureSource, state::Entity};
pub use request_features::as_request_feature_error;
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use wire::packed;

/// Where a request gives a join key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeySource {
    /// Once for the whole request.
    Shared,
    /// For each row.
    Rows,
}

impl KeySource {
    /// Where a column has the value of a row.
    const fn index_of(self, row: usize) -> usize {
        match self {
            Self::Shared => 0,
            Self::Rows => row,
        }
    }
}

/// The join keys of a request by name. Their lengths are checked.
#[derive(Debug)]
pub struct RequestKeys<'a> {
    columns: BTreeMap<&'a str, (&'a packed::KeyColumn, KeySource)>,
    /// The number of requested rows.
    row_count: usize,
}

impl<'a> RequestKeys<'a> {
    /// Finds the values of a join key.
    fn get(&self, name: &str) -> Option<(&'a packed::KeyColumn, KeySource)> {
        self.columns.get(name).copied()
    }

    /// Returns the names of all join keys.
    fn names(&self) -> impl Iterator<Item = &'a str> + '_ {
        self.columns.keys().copied()
    }
}

/// Checks a request and collects its join keys.
pub fn admit(request: &packed::LookupRequest) -> Result<RequestKeys<'_>, ApiError> {
    if request.token.len() > TOKEN_BYTES {
        let message = format!(
            "the consistency token has more than {TOKEN_BYTES} bytes; send the token of an \
             earlier response unchanged, or none"
        );
        return Err(ApiError::for_field(ErrorReason::TooLarge, "token", message));
    }
    if packed::OnStale::try_from(request.on_stale).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "on_stale",
            "on_stale must be fail or serve",
        ));
    }
    if packed::MatrixType::try_from(request.matrix).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "matrix",
            "matrix must be FLOAT32 or FLOAT64",
        ));
    }
    let mut keys = RequestKeys { columns: BTreeMap::new(), row_count: 0 };
    for column in &request.shared {
        let count = keys::count_values(column)?;
        if count != 1 {
            let message =
                format!("shared join key {} has {count} values; give exactly one", column.name);
            return Err(ApiError::for_field(
                ErrorReason::UnequalLengths,
                format!("shared.{}", column.name),
                message,
            ));
        }
        insert_key_column(&mut keys, column, KeySource::Shared)?;
    }
    for (index, column) in request.rows.iter().enumerate() {
        let count = keys::count_values(column)?;
        if index == 0 {
            keys.row_count = count;
        }
        check_length(column, count, keys.row_count, &request.rows[0].name)?;
        insert_key_column(&mut keys, column, KeySource::Rows)?;
    }
    check_row_count(keys.row_count)?;
    Ok(keys)
}

fn check_length(
    column: &packed::KeyColumn,
    count: usize,
    expected: usize,
    first_column: &str,
) -> Result<(), ApiError> {
    if count == expected {
        return Ok(());
    }
    let message = format!(
        "join key {} has {} and {first_column} has {expected}; all lists in rows must have the same length",
        column.name,
        counted(count, "value")
    );
    Err(ApiError::for_field(ErrorReason::UnequalLengths, format!("rows.{}", column.name), message))
}

fn insert_key_column<'a>(
    keys: &mut RequestKeys<'a>,
    column: &'a packed::KeyColumn,
    source: KeySource,
) -> Result<(), ApiError> {
    if keys.columns.insert(&column.name, (column, source)).is_none() {
        return Ok(());
    }
    let message =
        format!("join key {} is given twice; name it once, in shared or in rows", column.name);
    Err(ApiError::for_field(ErrorReason::InvalidRequest, column.name.clone(), message))
}

/// Checks the number of a lookup's rows.
pub fn check_row_count(row_count: usize) -> Result<(), ApiError> {
    if row_count <= ROWS_PER_LOOKUP {
        return Ok(());
    }
    let message = format!(
        "a lookup can have at most {ROWS_PER_LOOKUP} rows, but {row_count} are given; split it"
    );
    Err(ApiError::for_field(ErrorReason::TooManyRows, "rows", message))
}

/// The rows to read, and how they fill the response.
#[derive(Debug)]
pub struct LookupPlan {
    /// The shards to read, in the order in which the keys first need them.
    pub shards: Vec<ShardId>,
    /// The keys and views to read, by entity group of the selection. Request features, which come last, have none.
    pub groups: Vec<EntityRead>,
    /// The groups with null keys, each with the rows of the response that have a key, and those that have none.
    null_keys: BTreeMap<usize, NullKeys>,
    /// The keys of the groups in which no selected feature is built.
    pub(super) unread_keys: BTreeMap<usize, KeyBatch>,
    /// The values of the request features.
    request_rows: Option<StagedRows>,
    /// For each entity group, whether it is read once for all rows.
    pub is_shared: Vec<bool>,
    /// The number of rows in the response.
    pub row_count: usize,
    /// The layout of the matrix, if the request asks for one.
    pub matrix: Option<MatrixLayout>,
}

#[derive(Debug, Default)]
struct NullKeys {
    rows_with_key: Vec<u32>,
    null_rows: Vec<u32>,
}

impl LookupPlan {
    /// The row of the response that each key of a group fills; `None` if key *n* fills row *n*.
    pub(super) fn rows_of_keys(&self, group: usize) -> Option<&[u32]> {
        self.null_keys.get(&group).map(|nulls| &nulls.rows_with_key[..])
    }

    /// Gives the fetched rows empty columns for the features that are not built.
    fn add_unbuilt_columns(&self, selection: &FeatureSelection, rows: &mut ValidatedRows) {
        for node_rows in &mut rows.node_rows {
            for (entity_rows, group) in node_rows.groups.iter_mut().zip(&selection.groups) {
                for (index, view) in group.views.iter().enumerate() {
                    let selected = &selection.views[*view];
                    let layout = Arc::clone(&selected.layout);
                    if selected.built_layout.is_none() {
                        let mut unread = StagedRows::with_capacity(layout, entity_rows.keys.len());
                        entity_rows.keys.iter().for_each(|_| unread.push_unavailable());
                        entity_rows.views.insert(index, unread);
                    } else if selected.built_column_count() < layout.columns().len() {
                        entity_rows.views[index].append_empty_columns(layout);
                    }
                }
            }
        }
        for (group, keys) in &self.unread_keys {
            rows.missing_keys[*group] = (0..).take(keys.len()).collect();
        }
    }

    /// Numbers the fetched rows as the response does, and adds those that were not read, as if a node had returned them.
    pub(super) fn complete_rows(&mut self, selection: &FeatureSelection, rows: &mut ValidatedRows) {
        if selection.has_unbuilt_features {
            self.add_unbuilt_columns(selection, rows);
        }
        if self.null_keys.is_empty() && self.request_rows.is_none() {
            return;
        }
        let no_rows = |group: &EntityGroup| {
            let views = group.views.iter().map(|view| {
                StagedRows::with_capacity(Arc::clone(&selection.views[*view].layout), 0)
            });
            EntityRows { keys: Vec::new(), views: views.collect() }
        };
        let mut own = NodeRows { groups: selection.groups.iter().map(no_rows).collect() };
        for (group, NullKeys { rows_with_key, null_rows }) in &self.null_keys {
            let fetched =
                rows.node_rows.iter_mut().flat_map(|node_rows| &mut node_rows.groups[*group].keys);
            fetched
                .chain(&mut rows.missing_keys[*group])
                .for_each(|key| *key = rows_with_key[*key as usize]);
            let absent = &mut own.groups[*group];
            absent.keys.clone_from(null_rows);
            absent
                .views
                .iter_mut()
                .for_each(|view| null_rows.iter().for_each(|_| view.push_absent()));
        }
        if let Some((values, group)) = self.request_rows.take().zip(own.groups.last_mut()) {
            rows.node_rows.iter_mut().for_each(|node_rows| node_rows.groups.push(group.clone()));
            rows.missing_keys.push(Vec::new());
            *group =
                EntityRows { keys: (0..).take(values.row_count()).collect(), views: vec![values] };
        }
        rows.node_rows.push(own);
    }
}

/// Plans the reads of `selection` for the join keys of the request.
pub fn plan(
    selection: &FeatureSelection,
    request: &packed::LookupRequest,
    request_keys: &RequestKeys<'_>,
    sharding: &Sharding,
) -> Result<LookupPlan, ApiError> {
    let values = selection.columns.len() * request_keys.row_count;
    if values > VALUES_PER_LOOKUP {
        let message = format!(
            "a lookup can have at most {VALUES_PER_LOOKUP} values, but {} features × {} rows are \
             {values}; split it",
            selection.columns.len(),
            request_keys.row_count
        );
        return Err(ApiError::for_field(ErrorReason::TooManyRows, "rows", message));
    }
    let matrix = MatrixLayout::for_request(request, selection, request_keys.row_count)?;
    let mut shards = ShardNumbering::new(sharding);
    let mut key = EntityKey::new();
    let mut groups = Vec::with_capacity(selection.groups.len());
    let mut response_bytes = 0;
    let mut is_shared = Vec::with_capacity(selection.groups.len());
    let mut null_keys = BTreeMap::new();
    let mut unread_keys = BTreeMap::new();
    let mut request_rows = None;
    for (index, group) in selection.groups.iter().enumerate() {
        let first_view = &selection.views[group.views[0]];
        let keys = match &first_view.source {
            FeatureSource::View { entity, .. } => RequestColumns::find(entity, request_keys)?,
            FeatureSource::Request(_) => {
                RequestColumns::find_request_features(first_view, request_keys)?
            }
        };
        let row_count = if keys.is_shared { 1 } else { request_keys.row_count };
        is_shared.push(keys.is_shared);
        let row_bytes = group.views.iter().map(|view| selection.views[*view].layout.row_bytes());
        response_bytes += row_count * row_bytes.sum::<usize>();
        if response_bytes > MESSAGE_BYTES {
            return Err(response_too_large_error());
        }
        let FeatureSource::View { entity, .. } = &first_view.source else {
            request_rows = Some(keys.stage_values(first_view, row_count)?);
            continue;
        };
        let locator = ShardLocator { project: selection.project, entity, sharding };
        let mut entity_read = new_entity_read(selection, group, entity, row_count);
        let is_read = !entity_read.views.is_empty();
        let nulls = keys.find_nulls(row_count);
        for key_number in 0..nulls.as_ref().map_or(row_count, |nulls| nulls.rows_with_key.len()) {
            let row =
                nulls.as_ref().map_or(key_number, |nulls| nulls.rows_with_key[key_number] as usize);
            let shard = locator.replace_and_locate(&mut key, |key_index, key| {
                keys.append_to_key(key_index, row, key)
            })?;
            entity_read.keys.push(&key);
            if is_read {
                entity_read.hashes.push(key.hash());
                entity_read.shard_indexes.push(shards.index_of(shard));
            }
        }
        if !is_read {
            unread_keys.insert(index, std::mem::take(&mut entity_read.keys));
        }
        groups.push(entity_read);
        null_keys.extend(nulls.map(|nulls| (index, nulls)));
    }
    if let Some(column) = request.rows.first()
        && !is_shared.contains(&false)
        && selection.views.iter().any(|selected| !selected.source.keys().is_empty())
    {
        return Err(unused_rows_error(&column.name));
    }
    Ok(LookupPlan {
        shards: shards.shards,
        groups,
        null_keys,
        unread_keys,
        request_rows,
        is_shared,
        row_count: request_keys.row_count,
        matrix,
    })
}

/// Creates the error for a response that exceeds the message limit. The plan step returns it if the
/// columns of fixed width alone are too large.
pub fn response_too_large_error() -> ApiError {
    let message = format!(
        "the response exceeds the message size limit of {MESSAGE_BYTES} bytes; request fewer rows or features"
    );
    ApiError::new(ErrorReason::TooLarge, message)
}

/// The values of an entity's join keys, or of the request features, in their order.
struct RequestColumns<'a> {
    columns: Vec<(KeyValues<'a>, KeySource)>,
    is_shared: bool,
}

impl<'a> RequestColumns<'a> {
    fn find(entity: &Entity, keys: &RequestKeys<'a>) -> Result<Self, ApiError> {
        let mut columns = Vec::with_capacity(entity.keys.len());
        for join_key in &entity.keys {
            let Some((column, source)) = keys.get(join_key.name.as_str()) else {
                return Err(missing_key_error(entity, join_key.name.as_str(), keys));
            };
            columns.push((keys::parse_nullable_values(column, join_key.ty)?, source));
        }
        Ok(Self::new(columns))
    }

    fn new(columns: Vec<(KeyValues<'a>, KeySource)>) -> Self {
        let is_shared = columns.iter().all(|(_, source)| *source == KeySource::Shared);
        Self { columns, is_shared }
    }

    fn find_nulls(&self, row_count: usize) -> Option<NullKeys> {
        self.columns.iter().any(|(values, _)| values.has_nulls()).then(|| {
            let is_null = |row: &u32| {
                self.columns
                    .iter()
                    .any(|(values, source)| values.is_null(source.index_of(*row as usize)))
            };
            let (null_rows, rows_with_key) = (0..).take(row_count).partition(is_null);
            NullKeys { rows_with_key, null_rows }
        })
    }

    fn append_to_key(
        &self,
        key_index: usize,
        row: usize,
        key: &mut EntityKey,
    ) -> Result<(), ApiError> {
        let (values, source) = &self.columns[key_index];
        let row = source.index_of(row);
        values.append_to_key(row, key).map_err(|mut error| {
            if *source == KeySource::Rows {
                error.message = format!("row {row}: {}", error.message);
            }
            error.into()
        })
    }
}

/// Each row would get the values of the shared keys, as if they were its own.
fn unused_rows_error(name: &str) -> ApiError {
    let message = format!(
        "no requested feature has the join key {name} or any other key in rows; use the names of \
         the entity's join keys, or leave out rows"
    );
    ApiError::for_field(ErrorReason::InvalidRequest, format!("rows.{name}"), message)
}

fn missing_key_error(entity: &Entity, name: &str, keys: &RequestKeys<'_>) -> ApiError {
    let names: Vec<&str> = keys.names().collect();
    let given_keys = if names.is_empty() {
        "the request has none".to_owned()
    } else {
        format!("the request has {}", names.join(", "))
    };
    let message =
        format!("entity {} needs the join key {name} in shared or rows; {given_keys}", entity.name);
    ApiError::for_field(ErrorReason::MissingKey, name, message)
}

fn new_entity_read(
    selection: &FeatureSelection,
    group: &EntityGroup,
    entity: &Entity,
    row_count: usize,
) -> EntityRead {
    let layout = |view: &usize| selection.views[*view].built_layout.clone();
    EntityRead {
        entity: entity.id,
        keys: KeyBatch::with_capacity(row_count),
        hashes: Vec::with_capacity(row_count),
        shard_indexes: Vec::with_capacity(row_count),
        views: group.views.iter().filter_map(layout).collect(),
    }
}

/// Numbers the shards that a lookup reads.
struct ShardNumbering {
    shards: Vec<ShardId>,
    /// For each shard of the cluster, its number from 1; 0 if the lookup does not read it.
    numbers: Vec<u16>,
}

impl ShardNumbering {
    fn new(sharding: &Sharding) -> Self {
        let shard_count = sharding.shard_ids().count();
        Self { shards: Vec::with_capacity(shard_count), numbers: vec![0; shard_count] }
    }

    /// Returns the index of `shard` in the list of shards, to which it is added if necessary.
    fn index_of(&mut self, shard: ShardId) -> u16 {
        let number = &mut self.numbers[usize::from(shard.0)];
        if *number == 0 {
            self.shards.push(shard);
            *number = u16::try_from(self.shards.len()).expect("shards are counted in 16 bits");
        }
        *number - 1
    }
}

/// The maximum number of features that an error names.
const MAX_NAMED_FEATURES: usize = 10;

/// The rows and columns of a matrix.
#[derive(Debug)]
pub struct MatrixLayout {
    pub(super) number_type: NumberType,
    /// See [`packed::LookupRequest::exact_values`].
    pub(super) includes_exact_values: bool,
    row_count: usize,
    /// The number of elements in each row.
    pub(super) row_length: usize,
    /// The columns of the selection.
    pub(super) columns: Vec<MatrixColumn>,
}

/// The type of the numbers in a matrix.
#[derive(Debug, Clone, Copy)]
pub(super) enum NumberType {
    Float32,
    Float64,
}

/// A column of the selection, and where its numbers come from and go to.
#[derive(Debug)]
pub(super) struct MatrixColumn {
    /// Index into [`FeatureSelection::views`].
    pub(super) view: usize,
    /// The offset of the value in a staged row.
    pub(super) staged: StagedColumn,
    pub(super) format: NumberFormat,
    /// The indexes of the column's numbers in each row of the matrix.
    pub(super) element_range: Range<usize>,
}

/// How the numbers of a feature are stored.
#[derive(Debug)]
pub(super) enum NumberFormat {
    Bool,
    Int8,
    Int32,
    Int64,
    Float16,
    Float32,
    Float64,
    /// Stored as float64, but the feature service was defined when the feature was float32.
    Float64AsFloat32,
    /// Microseconds, which become seconds.
    Timestamp,
    /// A string, which becomes its index.
    Category(Arc<CategoryCodes>),
}

impl MatrixColumn {
    /// Places a column at index `start` of the matrix. Returns `None` if its type is not numeric.
    fn new(selection: &FeatureSelection, column: &SelectedColumn, start: usize) -> Option<Self> {
        let selected = &selection.views[column.view];
        let staged = &selected.layout.columns()[column.column];
        let format_of = |scalar| {
            Some(match scalar {
                ScalarType::Bool => NumberFormat::Bool,
                ScalarType::Int32 => NumberFormat::Int32,
                ScalarType::Int64 => NumberFormat::Int64,
                ScalarType::Float32 => NumberFormat::Float32,
                ScalarType::Float64 if column.ty != staged.ty => NumberFormat::Float64AsFloat32,
                ScalarType::Float64 => NumberFormat::Float64,
                ScalarType::Timestamp => NumberFormat::Timestamp,
                ScalarType::String => NumberFormat::Category(column.category_codes.clone()?),
                ScalarType::Bytes => return None,
            })
        };
        let (format, length) = match staged.ty {
            FeatureType::Scalar(scalar) => (format_of(scalar)?, 1),
            FeatureType::Vector(element, dimension) => {
                let format = match element {
                    ElementType::Float32 => NumberFormat::Float32,
                    ElementType::Float16 => NumberFormat::Float16,
                    ElementType::Int8 => NumberFormat::Int8,
                };
                (format, dimension as usize)
            }
            FeatureType::List(scalar) => {
                (format_of(scalar)?, selected.max_length_of(staged.feature)?)
            }
        };
        Some(Self {
            view: column.view,
            staged: *staged,
            format,
            element_range: start..start + length,
        })
    }
}

impl MatrixLayout {
    /// Returns the layout of the matrix that a request asks for, or `None` if it asks for columns.
    pub fn for_request(
        request: &packed::LookupRequest,
        selection: &FeatureSelection,
        row_count: usize,
    ) -> Result<Option<Self>, ApiError> {
        let number_type = match request.matrix() {
            packed::MatrixType::NoMatrix => return Ok(None),
            packed::MatrixType::Float32 => NumberType::Float32,
            packed::MatrixType::Float64 => NumberType::Float64,
        };
        let mut columns = Vec::with_capacity(selection.columns.len());
        let mut row_length = 0;
        for column in &selection.columns {
            let column = MatrixColumn::new(selection, column, row_length)
                .ok_or_else(|| not_numeric_error(selection))?;
            row_length = column.element_range.end;
            columns.push(column);
        }
        // A request with only shared keys yields one row.
        let row_count = if request.rows.is_empty() { 1 } else { row_count };
        if row_count * row_length > VALUES_PER_LOOKUP {
            let message = format!(
                "a matrix can have at most {VALUES_PER_LOOKUP} numbers, but {row_count} rows × \
                 {row_length} numbers exceed that limit; request fewer rows or features"
            );
            return Err(ApiError::for_field(ErrorReason::TooManyRows, "rows", message));
        }
        let includes_exact_values = request.exact_values;
        Ok(Some(Self { number_type, includes_exact_values, row_count, row_length, columns }))
    }

    /// The size of the matrix in bytes.
    pub fn byte_count(&self) -> usize {
        let width = match self.number_type {
            NumberType::Float32 => size_of::<f32>(),
            NumberType::Float64 => size_of::<f64>(),
        };
        self.row_count * self.row_length * width
    }
}

fn not_numeric_error(selection: &FeatureSelection) -> ApiError {
    let columns = selection.columns.iter();
    let non_numeric = columns.filter(|column| MatrixColumn::new(selection, column, 0).is_none());
    let names: Vec<String> = non_numeric
        .clone()
        .take(MAX_NAMED_FEATURES)
        .map(|column| format!("{} ({})", column.label, column.ty))
        .collect();
    let message = format!(
        "a matrix can contain only numbers, but these features are not numeric: {}; leave them \
         out, give strings `categories`, or request a response with columns, which can have all \
         types",
        names.join(", ")
    );
    let first = non_numeric.map(|column| column.label.to_string()).next();
    ApiError::for_field(ErrorReason::WrongType, first.unwrap_or_default(), message)
}
