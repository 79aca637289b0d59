//! Steps 1 and 2 of a lookup, which turn a request into reads without IO. [`admit`] checks that the
//! request is well-formed and within its limits, without the registry. [`plan`] matches the request
//! with the selected features, and `round` determines which rows to read in which shards.
//!
//! The join keys of a view may come from the request's `shared` keys, which have one value for all
//! rows (for example the user), from its rows, or from features. If all of them are shared, the
//! entity is read once for the whole request. Rows with a null key are not read. Features that are
//! not built yet are not read either, so a lookup neither waits for them nor asks other replicas.

mod request_features;
mod round;

use super::{
    select::{CategoryCodes, FeatureSelection, SelectedColumn, SelectedProgram, ValueOrigin},
    staging::{StagedColumn, StagedRows},
};
use crate::{
    error::ApiError,
    keys::{self, KeyValues},
};
use proto::{
    key::EntityKey,
    limits::{LOOKUP_ID_BYTES, MESSAGE_BYTES, ROWS_PER_LOOKUP, TOKEN_BYTES, VALUES_PER_LOOKUP},
    name::Name,
    plural::counted,
    reason::ErrorReason,
    time::EventTime,
    types::{ElementType, FeatureType, ScalarType},
};
use registry::{catalog::FeatureSource, state::JoinKey};
use request_features::RequestFeatures;
pub use request_features::as_request_feature_error;
pub(super) use round::RoundPlan;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};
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

    const fn value_count(self, row_count: usize) -> usize {
        match self {
            Self::Shared => 1,
            Self::Rows => row_count,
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
    if request.request_id.len() > LOOKUP_ID_BYTES {
        let message = format!(
            "the request_id has {} bytes, but may have at most {LOOKUP_ID_BYTES}; use a shorter one",
            request.request_id.len()
        );
        return Err(ApiError::for_field(ErrorReason::TooLarge, "request_id", message));
    }
    if packed::OnStale::try_from(request.on_stale).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "on_stale",
            "on_stale must be fail or serve",
        ));
    }
    if packed::OnUnavailable::try_from(request.on_unavailable).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "on_unavailable",
            "on_unavailable must be fail or serve",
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

/// What is known of a lookup before any row is read.
#[derive(Debug)]
pub struct LookupPlan<'a> {
    /// For each entity group that is stored, the join keys that the caller gave.
    given_keys: Vec<RequestColumns<'a>>,
    /// The join keys that expressions read.
    expression_keys: RequestColumns<'a>,
    /// The values of each group of request features.
    pub request_rows: Vec<StagedRows>,
    /// For each entity group, whether all rows of the response share its one row.
    pub is_shared: Vec<bool>,
    /// The indexes of the computed features that supply one key for all rows.
    pub(super) shared_keys: BTreeSet<usize>,
    /// The number of rows in the response.
    pub row_count: usize,
    /// The layout of the matrix, if the request asks for one.
    pub matrix: Option<MatrixLayout>,
}

/// The size of an expression's input or intermediate result, at most.
const EXPRESSION_VALUE_BYTES: usize = 16;

impl LookupPlan<'_> {
    /// The number of values that each feature of a group has.
    pub(super) fn row_count_of(&self, group: usize) -> usize {
        if self.is_shared[group] { 1 } else { self.row_count }
    }

    /// The values of a join key that expressions read, encoded as stored values are.
    pub(super) fn expression_key_values(&self, key: usize) -> impl Iterator<Item = Option<&[u8]>> {
        let (values, source) = &self.expression_keys.columns[key];
        (0..source.value_count(self.row_count)).map(|row| values.stored_value(row))
    }

    /// The memory that the assemble step needs besides the rows that are read.
    pub(super) fn count_added_bytes(
        &self,
        request: &packed::LookupRequest,
        selection: &FeatureSelection,
    ) -> usize {
        let status_and_time = 1 + usize::from(request.event_times) * size_of::<EventTime>();
        let step_count = selection.program().map_or(0, |program| program.steps().len());
        let bytes_per_row = (selection.columns.len() + selection.inputs.len()) * status_and_time
            + step_count * EXPRESSION_VALUE_BYTES;
        // No fetch plans for request features and computed features, or for the copies of rows
        // with unbuilt features.
        let unplanned_views = selection.views.iter().filter(|view| {
            view.source.view().is_none() || view.built_column_count() < view.layout.columns().len()
        });
        let row_bytes: usize = unplanned_views
            .map(|view| 2 * view.layout.row_bytes() * self.row_count_of(view.group))
            .sum();
        let matrix_bytes = self.matrix.as_ref().map_or(0, MatrixLayout::byte_count);
        bytes_per_row * self.row_count + row_bytes + matrix_bytes
    }

    /// Returns whether the key is the same in all rows. The views that it reads are planned already.
    fn add_computed_key(
        &mut self,
        selection: &FeatureSelection,
        key: &SelectedProgram,
        request_keys: &RequestKeys<'_>,
    ) -> Result<bool, ApiError> {
        let mut is_shared = true;
        for input in &key.inputs {
            is_shared &= match *input {
                ValueOrigin::Request(index) => {
                    let given = request_keys.get(key.join_keys[index].name.as_str());
                    given.is_some_and(|(_, source)| source == KeySource::Shared)
                }
                ValueOrigin::Feature(index) => {
                    let selected = &selection.views[selection.read_column(index).view];
                    if selected.source.is_request() {
                        RequestFeatures::find(selected, request_keys)?.is_shared()
                    } else {
                        self.is_shared[selected.group]
                    }
                }
            };
        }
        if is_shared {
            self.shared_keys.insert(key.first_column);
        }
        Ok(is_shared)
    }

    /// Whether all of these [read columns](FeatureSelection::read_column) are shared.
    fn are_shared(
        &self,
        selection: &FeatureSelection,
        mut columns: impl Iterator<Item = usize>,
    ) -> bool {
        columns
            .all(|index| self.is_shared[selection.views[selection.read_column(index).view].group])
    }
}

/// Finds the join keys and request features of `selection` in the request, and checks its size.
pub fn plan<'a>(
    selection: &FeatureSelection,
    request: &packed::LookupRequest,
    request_keys: &RequestKeys<'a>,
) -> Result<LookupPlan<'a>, ApiError> {
    let row_count = request_keys.row_count;
    check_value_count(selection, row_count)?;
    selection.check_no_supplied_keys(|name| request_keys.get(name).is_some())?;
    let mut plan = LookupPlan {
        given_keys: Vec::with_capacity(selection.groups.len()),
        expression_keys: RequestColumns::default(),
        request_rows: Vec::new(),
        is_shared: Vec::with_capacity(selection.groups.len()),
        shared_keys: BTreeSet::new(),
        row_count,
        matrix: MatrixLayout::for_request(request, selection, row_count)?,
    };
    let mut request_features = Vec::new();
    for group in &selection.groups {
        let selected = &selection.views[group.views[0]];
        let is_shared = match &selected.source {
            FeatureSource::View { entity, .. } => {
                let keys =
                    RequestColumns::find(&entity.name, selected.source.keys(), request_keys)?;
                // Whether a request is valid must not depend on what the first round finds.
                if group.key_features().next().is_some() {
                    keys.check_values(row_count)?;
                }
                let mut is_shared = keys.is_shared();
                for index in group.key_features() {
                    is_shared &= match selection.key_programs.get(&index) {
                        Some(program) => plan.add_computed_key(selection, program, request_keys)?,
                        None => plan.are_shared(selection, [index].into_iter()),
                    };
                }
                plan.given_keys.push(keys);
                is_shared
            }
            FeatureSource::Request(_) => {
                let features = RequestFeatures::find(selected, request_keys)?;
                let is_shared = features.is_shared();
                request_features.push((features, selected));
                is_shared
            }
            FeatureSource::Computed(table) => {
                let program = selection.program.as_ref().expect("computed features have a program");
                plan.expression_keys =
                    RequestColumns::find(&table.owner, &program.join_keys, request_keys)?;
                plan.expression_keys.check_values(row_count)?;
                plan.expression_keys.is_shared() && plan.are_shared(selection, program.features())
            }
        };
        plan.is_shared.push(is_shared);
    }
    let view_bytes =
        selection.views.iter().map(|view| view.layout.row_bytes() * plan.row_count_of(view.group));
    if view_bytes.sum::<usize>() > MESSAGE_BYTES {
        return Err(response_too_large_error());
    }
    for (features, selected) in request_features {
        plan.request_rows.push(features.stage(selected, plan.row_count_of(selected.group))?);
    }
    if let Some(column) = request.rows.first()
        && !plan.is_shared.contains(&false)
        && selection.views.iter().any(|selected| !selected.source.keys().is_empty())
    {
        return Err(unused_rows_error(&column.name));
    }
    Ok(plan)
}

fn check_value_count(selection: &FeatureSelection, row_count: usize) -> Result<(), ApiError> {
    let feature_count = selection.columns.len() + selection.inputs.len();
    let element_count = selection.program().map_or(0, expression::Program::work_per_row);
    let values = (feature_count + element_count) * row_count;
    if values <= VALUES_PER_LOOKUP {
        return Ok(());
    }
    let values_per_row = match element_count {
        0 => format!("{feature_count} features"),
        _ => format!("({feature_count} features + {element_count} vector elements in expressions)"),
    };
    let message = format!(
        "a lookup can have at most {VALUES_PER_LOOKUP} values, but {values_per_row} × {row_count} \
         rows are {values}; split it"
    );
    Err(ApiError::for_field(ErrorReason::TooManyRows, "rows", message))
}

/// Creates the error for a response that exceeds the message limit. The plan step returns it if the
/// columns of fixed width alone are too large.
pub fn response_too_large_error() -> ApiError {
    let message = format!(
        "the response exceeds the message size limit of {MESSAGE_BYTES} bytes; request fewer rows or features"
    );
    ApiError::new(ErrorReason::TooLarge, message)
}

/// The values that a request gives for some join keys, in their order.
#[derive(Debug, Default)]
struct RequestColumns<'a> {
    columns: Vec<(KeyValues<'a>, KeySource)>,
}

impl<'a> RequestColumns<'a> {
    fn find(
        entity: &Name,
        join_keys: &[JoinKey],
        keys: &RequestKeys<'a>,
    ) -> Result<Self, ApiError> {
        let mut columns = Vec::with_capacity(join_keys.len());
        for join_key in join_keys {
            let Some((column, source)) = keys.get(join_key.name.as_str()) else {
                return Err(missing_key_error(entity, join_key.name.as_str(), keys));
            };
            columns.push((keys::parse_nullable_values(column, join_key.ty)?, source));
        }
        Ok(Self { columns })
    }

    fn is_shared(&self) -> bool {
        self.columns.iter().all(|(_, source)| *source == KeySource::Shared)
    }

    fn has_nulls(&self) -> bool {
        self.columns.iter().any(|(values, _)| values.has_nulls())
    }

    fn is_null(&self, key_index: usize, row: usize) -> bool {
        let (values, source) = &self.columns[key_index];
        values.is_null(source.index_of(row))
    }

    fn has_null_in(&self, row: usize) -> bool {
        self.columns.iter().any(|(values, source)| values.is_null(source.index_of(row)))
    }

    /// Fails if a value is not valid for its join key.
    fn check_values(&self, row_count: usize) -> Result<(), ApiError> {
        let mut key = EntityKey::new();
        for (key_index, (values, source)) in self.columns.iter().enumerate() {
            for row in (0..source.value_count(row_count)).filter(|row| !values.is_null(*row)) {
                key.clear();
                self.append_to_key(key_index, row, &mut key)?;
            }
        }
        Ok(())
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

fn missing_key_error(entity: &Name, name: &str, keys: &RequestKeys<'_>) -> ApiError {
    let names: Vec<&str> = keys.names().collect();
    let given_keys = if names.is_empty() {
        "the request has none".to_owned()
    } else {
        format!("the request has {}", names.join(", "))
    };
    let message =
        format!("entity {entity} needs the join key {name} in shared or rows; {given_keys}");
    ApiError::for_field(ErrorReason::MissingKey, name, message)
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
#[derive(Debug, PartialEq, Eq)]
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
