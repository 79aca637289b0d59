//! Assigns the columns of a file to the join keys and features of the view, before the first row is
//! read.
//!
//! A column is assigned by `--map`, or else by its name, or else by its name in lower case, because
//! names in Atoll have no capitals. An error lists all missing or all extra columns at once, and
//! says what to do about them. A feature without a column keeps its values, so that a view can get
//! new features before its files do.

mod error;

pub use error::ColumnBindingError;

use super::{csv::decimal_mark::DecimalMark, event_time::EventTimeColumn};
use crate::{
    InvalidValueError,
    definition::{ClientFeature, ClientJoinKey, ViewSchema},
    shell::quote_for_shell,
    table_text,
    time_zone::DeclaredZone,
};
use proto::{name::EVENT_TIME, schema::Combine, types::FeatureType, value::TypedValue};
use std::str::FromStr;

/// The columns that are the event time without `--event-time`, in any case: Atoll's name, and that
/// of Feast.
const EVENT_TIME_COLUMNS: [&str; 2] = [EVENT_TIME, "event_timestamp"];

/// Which field of a row a column of the file fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ColumnTarget {
    pub value: Option<RowField>,
    /// Whether the column is the event time.
    pub event_time: bool,
    /// The feature whose event times the column contains, by its index in the binding. Exports have
    /// such columns.
    pub feature_time: Option<usize>,
}

/// A field of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowField {
    /// A join key, by its index in the entity.
    Key(usize),
    /// A feature, by its index in the binding.
    Feature(usize),
}

/// A column whose value is part of the file's path, as in `country=DE/part-0.parquet`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionColumn {
    pub name: String,
    /// `None` if the value is null.
    pub text: Option<String>,
}

/// What the rows of a file are for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    View,
    Stream,
    /// Only the join keys are read, and other columns are ignored.
    EntityKeys,
}

/// Maps the columns of a file to fields of rows.
#[derive(Debug, Clone)]
pub struct ColumnBinding {
    /// `view NAME` or `stream NAME`, for error messages.
    pub view: String,
    pub keys: Vec<ClientJoinKey>,
    /// The features that the file can contain.
    pub features: Vec<ClientFeature>,
    /// The event time column: the one of `--event-time`, or else the reserved name.
    pub event_time: EventTimeColumn,
    /// Whether every row must have an event time.
    pub event_time_required: bool,
    /// The features without a column, except deprecated ones. They keep their values.
    pub absent_features: Vec<String>,
    /// The fields that are the same in all rows, from the file's path.
    pub constants: Vec<(RowField, TypedValue)>,
    /// The event time of all rows, if it is part of the file's path.
    pub constant_event_time: Option<i64>,
    /// Whether other regions may add their values to features with `combine: sum`.
    pub has_other_regions: bool,
    pub time_zone: DeclaredZone,
    /// The decimal mark in a CSV file. `None` until an option or the file's numbers decide it.
    pub decimal_mark: Option<DecimalMark>,
    /// The fields that the stream computes or looks up, and that the file therefore must not have.
    derived_fields: Vec<String>,
    subject: Subject,
    pub(super) has_events: bool,
    mappings: Vec<ColumnMapping>,
    partition: Vec<PartitionColumn>,
}

impl ColumnBinding {
    /// Prepares the binding for a view.
    pub fn new(
        view_schema: &ViewSchema,
        mappings: Vec<ColumnMapping>,
        event_time: Option<EventTimeColumn>,
    ) -> Result<Self, ColumnBindingError> {
        let (subject, kind) = if view_schema.view.is_stream {
            (Subject::Stream, "stream")
        } else {
            (Subject::View, "view")
        };
        let events = view_schema.view.events.iter();
        let derived =
            events.flat_map(|events| events.expression_fields.iter().chain(&events.lookup_fields));
        let mut binding = Self {
            view: format!("{kind} {}", view_schema.view.name),
            subject,
            features: view_schema.view.written_columns().to_vec(),
            derived_fields: derived.map(|field| field.name.clone()).collect(),
            has_events: view_schema.view.events.is_some(),
            mappings,
            ..Self::for_keys(view_schema.keys.clone())
        };
        if let Some(event_time) = event_time {
            binding.event_time = event_time;
            binding.event_time_required = true;
        }
        for mapping in &binding.mappings {
            if let Some(target) = &mapping.target
                && binding.field_named(target).is_none()
            {
                return Err(ColumnBindingError::UnknownTarget {
                    column: mapping.column.clone(),
                    target: target.clone(),
                    view: binding.view.clone(),
                    known: join_names(binding.names()),
                });
            }
        }
        Ok(binding)
    }

    /// Prepares the binding for a file that lists keys of an entity.
    pub fn for_keys(keys: Vec<ClientJoinKey>) -> Self {
        Self {
            view: "the entity".to_owned(),
            subject: Subject::EntityKeys,
            keys,
            features: Vec::new(),
            event_time: EventTimeColumn { column: EVENT_TIME.to_owned(), unit: None },
            event_time_required: false,
            absent_features: Vec::new(),
            constants: Vec::new(),
            constant_event_time: None,
            has_other_regions: false,
            time_zone: DeclaredZone::default(),
            decimal_mark: None,
            derived_fields: Vec::new(),
            has_events: false,
            mappings: Vec::new(),
            partition: Vec::new(),
        }
    }

    pub fn is_for_keys(&self) -> bool {
        self.subject == Subject::EntityKeys
    }

    #[must_use]
    pub fn with_time_zone(mut self, time_zone: DeclaredZone) -> Self {
        self.time_zone = time_zone;
        self
    }

    /// Whether `--map` or `--event-time` names exactly this column.
    pub(super) fn is_named_by_option(&self, column: &str) -> bool {
        self.event_time.column == column
            || self.mappings.iter().any(|mapping| mapping.column == column)
    }

    /// Adds the columns that are part of the file's path.
    #[must_use]
    pub fn with_partition(mut self, partition: Vec<PartitionColumn>) -> Self {
        self.partition = partition;
        self
    }

    /// Returns the field that a column with this name fills. `None` if the view has no such field.
    pub fn target_of(&self, column: &str) -> Option<ColumnTarget> {
        let mapping = self.mappings.iter().find(|mapping| mapping.column == column);
        let value = match mapping {
            Some(mapping) => mapping.target.as_deref().and_then(|name| self.field_named(name)),
            None => {
                self.field_named(column).or_else(|| self.field_named(&column.to_ascii_lowercase()))
            }
        };
        if self.is_for_keys() {
            return Some(ColumnTarget { value, ..ColumnTarget::default() });
        }
        let is_ignored = mapping.is_some_and(|mapping| mapping.target.is_none());
        let event_time = if self.event_time_required {
            column == self.event_time.column
        } else {
            let is_feature = mapping.is_none() && value.is_some();
            !is_ignored
                && !is_feature
                && EVENT_TIME_COLUMNS.iter().any(|name| column.eq_ignore_ascii_case(name))
        };
        let target = ColumnTarget { value, event_time, feature_time: None };
        if event_time || value.is_some() || is_ignored || is_index(column) {
            return Some(target);
        }
        let feature = column.strip_prefix(EVENT_TIME)?.strip_prefix(':')?;
        let feature_time = match self.target_of(feature)?.value {
            Some(RowField::Feature(index)) => Some(index),
            Some(RowField::Key(_)) | None => None,
        };
        Some(ColumnTarget { feature_time, ..target })
    }

    pub(super) fn check_is_not_derived(&self, column: &str) -> Result<(), ColumnBindingError> {
        if self.derived_fields.iter().all(|field| field != column) {
            return Ok(());
        }
        Err(ColumnBindingError::DerivedField { column: column.to_owned(), view: self.view.clone() })
    }

    /// The type of a join key or feature.
    pub fn type_of(&self, field: RowField) -> FeatureType {
        match field {
            RowField::Key(index) => FeatureType::Scalar(self.keys[index].ty),
            RowField::Feature(index) => self.features[index].ty,
        }
    }

    /// Parses a field that is given as text.
    pub fn parse_text(&self, field: RowField, text: &str) -> Result<TypedValue, InvalidValueError> {
        table_text::parse(self.type_of(field), text, &self.time_zone.file_rules())
    }

    /// The name of a join key or feature.
    pub fn name_of(&self, field: RowField) -> &str {
        match field {
            RowField::Key(index) => &self.keys[index].name,
            RowField::Feature(index) => &self.features[index].name,
        }
    }

    /// Assigns each column of a file with a header to a field. Removes features without a column
    /// from the binding, so that requests omit them. `has_times` says whether a column, by its
    /// index, can be an event time.
    pub fn bind_columns(
        &mut self,
        columns: &[String],
        has_times: impl Fn(usize) -> bool,
    ) -> Result<Vec<ColumnTarget>, ColumnBindingError> {
        self.partition.retain(|partition| !columns.contains(&partition.name));
        let partition = self.partition.iter().map(|partition| &partition.name);
        let columns_and_partition: Vec<String> = columns.iter().chain(partition).cloned().collect();
        let all = &columns_and_partition;
        self.check_named(all)?;
        let mut unbound = all.iter().filter(|column| self.target_of(column).is_none());
        unbound.try_for_each(|column| self.check_is_not_derived(column))?;
        let targets = self.resolve_targets(all)?;
        let is_present = |field: RowField| targets.iter().any(|target| target.value == Some(field));
        let keys = (0..self.keys.len()).filter(|index| !is_present(RowField::Key(*index)));
        let keys: Vec<&str> = keys.map(|index| self.keys[index].name.as_str()).collect();
        if !keys.is_empty() {
            return Err(ColumnBindingError::MissingKeys {
                missing: join_names(keys),
                columns: join_names(all.iter().map(String::as_str)),
                advice: if self.is_for_keys() {
                    "rename the column"
                } else {
                    "name the column with --map COLUMN=KEY"
                },
            });
        }
        // A stream has no join keys, whose absence would reveal a title above the header.
        if !self.features.is_empty() && targets.iter().all(|target| target.value.is_none()) {
            return Err(ColumnBindingError::NoKnownColumn {
                columns: join_names(all.iter().map(String::as_str)),
                view: self.view.clone(),
            });
        }
        self.check_extra(all, |index| index < columns.len() && has_times(index))?;
        let (present, absent): (Vec<_>, Vec<_>) =
            (0..self.features.len()).partition(|index| is_present(RowField::Feature(*index)));
        if present.is_empty() && !absent.is_empty() {
            return Err(ColumnBindingError::MissingFeatures {
                features: join_names(self.features.iter().map(|feature| feature.name.as_str())),
                view: self.view.clone(),
            });
        }
        let absent = absent.into_iter().map(|index| &self.features[index]);
        self.absent_features = absent
            .filter(|feature| !feature.deprecated)
            .map(|feature| feature.name.clone())
            .collect();
        self.features = present.into_iter().map(|index| self.features[index].clone()).collect();
        let mut targets = self.resolve_targets(all)?;
        self.bind_constants(&targets.split_off(columns.len()))?;
        let event_time = targets.iter().position(|target| target.event_time);
        if let Some(index) = event_time {
            self.event_time.column.clone_from(&columns[index]);
        }
        Ok(targets)
    }

    /// Assigns only the columns that are part of the file's path, for files without a header.
    pub fn bind_partition(&mut self) -> Result<(), ColumnBindingError> {
        let names: Vec<String> =
            self.partition.iter().map(|partition| partition.name.clone()).collect();
        self.check_extra(&names, |_| false)?;
        let targets = self.resolve_targets(&names)?;
        self.bind_constants(&targets)
    }

    fn bind_constants(&mut self, targets: &[ColumnTarget]) -> Result<(), ColumnBindingError> {
        for (target, partition) in targets.iter().zip(&self.partition) {
            let text = partition.text.as_deref();
            let value_error = |cause| ColumnBindingError::PartitionValue {
                column: partition.name.clone(),
                cause,
            };
            if target.event_time {
                let event_time = self
                    .event_time
                    .parse_text(text.unwrap_or_default(), &self.time_zone.file_rules());
                self.constant_event_time = Some(event_time.map_err(value_error)?);
            }
            if let Some(field) = target.value {
                let value = text.map_or(Ok(TypedValue::Null), |text| self.parse_text(field, text));
                self.constants.push((field, value.map_err(value_error)?));
            }
        }
        Ok(())
    }

    fn resolve_targets(&self, columns: &[String]) -> Result<Vec<ColumnTarget>, ColumnBindingError> {
        let targets: Vec<ColumnTarget> =
            columns.iter().map(|column| self.target_of(column).unwrap_or_default()).collect();
        for (index, target) in targets.iter().enumerate() {
            if *target == ColumnTarget::default() {
                continue;
            }
            let is_same = |other: &ColumnTarget| {
                (target.value.is_some() && other.value == target.value)
                    || (target.event_time && other.event_time)
            };
            let Some(first) = targets[..index].iter().position(is_same) else {
                continue;
            };
            if columns[first] == columns[index] || self.is_for_keys() {
                return Err(ColumnBindingError::DuplicateColumn(columns[first].clone()));
            }
            return Err(ColumnBindingError::DuplicateTarget {
                first: columns[first].clone(),
                second: columns[index].clone(),
                target: target.value.map_or(EVENT_TIME, |field| self.name_of(field)).to_owned(),
            });
        }
        Ok(targets)
    }

    /// Checks that the columns which the options name exist.
    fn check_named(&self, columns: &[String]) -> Result<(), ColumnBindingError> {
        let mapped = self.mappings.iter().map(|mapping| (&mapping.column, "--map"));
        let event_time = Some((&self.event_time.column, "--event-time"));
        let named_columns = mapped.chain(event_time.filter(|_| self.event_time_required));
        for (column, option) in named_columns {
            if !columns.contains(column) {
                return Err(ColumnBindingError::NoSuchColumn {
                    missing: column.clone(),
                    option,
                    columns: join_names(columns.iter().map(String::as_str)),
                });
            }
        }
        Ok(())
    }

    fn check_extra(
        &self,
        columns: &[String],
        has_times: impl Fn(usize) -> bool,
    ) -> Result<(), ColumnBindingError> {
        if self.is_for_keys() {
            return Ok(());
        }
        let targets: Vec<_> = columns.iter().map(|column| self.target_of(column)).collect();
        // An index of times is probably the event time, which must not be dropped in silence.
        let has_event_time = targets.iter().flatten().any(|target| target.event_time);
        let is_unused_time_index = |index: usize| {
            let is_mapped = self.mappings.iter().any(|mapping| mapping.column == columns[index]);
            !has_event_time && !is_mapped && is_index(&columns[index]) && has_times(index)
        };
        let extra = (0..columns.len())
            .filter(|index| targets[*index].is_none() || is_unused_time_index(*index));
        let extra: Vec<usize> = extra.collect();
        if extra.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = extra.iter().map(|index| columns[*index].as_str()).collect();
        let mut advice = String::new();
        if !has_event_time {
            let times: Vec<&str> = extra
                .iter()
                .filter(|index| has_times(**index) || is_named_like_a_time(&columns[**index]))
                .map(|index| columns[*index].as_str())
                .collect();
            advice = advise_event_time(&times);
        }
        if names.iter().any(|name| name.contains(',')) {
            advice.push_str("remove it from the file, because its name contains a comma");
        } else {
            let options: Vec<String> = names.iter().map(|column| format!("{column}=-")).collect();
            let options = quote_for_shell(&options.join(","));
            advice.push_str(&format!("leave it out with --map {options}"));
        }
        advice.push_str(self.advise_new_column());
        Err(ColumnBindingError::ExtraColumns {
            kind: self.column_kind(),
            extra: join_names(names),
            view: self.view.clone(),
            advice,
        })
    }

    /// What messages call the columns beside the join keys.
    pub(super) const fn column_kind(&self) -> &'static str {
        if self.has_events { "event field" } else { "feature" }
    }

    /// The end of the advice for a column that the view lacks.
    pub(super) const fn advise_new_column(&self) -> &'static str {
        if matches!(self.subject, Subject::Stream) {
            ", or add it to the stream first"
        } else if self.has_events {
            ""
        } else {
            ", or add it to the view first"
        }
    }

    fn field_named(&self, name: &str) -> Option<RowField> {
        let key = self.keys.iter().position(|key| key.name == name);
        let feature = self.features.iter().position(|feature| {
            feature.name == name
                || feature.renamed_from.iter().any(|former| former.as_str() == name)
        });
        key.map(RowField::Key).or(feature.map(RowField::Feature))
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.keys
            .iter()
            .map(|key| key.name.as_str())
            .chain(self.features.iter().map(|feature| feature.name.as_str()))
    }
}

/// Whether the column contains the row numbers that pandas writes for a frame without an index of
/// its own. Its name is empty in CSV, and `Unnamed: 0` if pandas has read that CSV and written it
/// again.
fn is_index(column: &str) -> bool {
    column.is_empty() || column.starts_with("Unnamed: ") || column.starts_with("__index_level_")
}

pub(super) fn is_named_like_a_time(column: &str) -> bool {
    let column = column.to_ascii_lowercase();
    let word = column.rsplit(['_', ' ', '.']).next().unwrap_or_default();
    ["at", "date", "datetime", "dt", "time", "timestamp", "ts"].contains(&word)
}

fn advise_event_time(columns: &[&str]) -> String {
    let (names, option) = match columns {
        [] => return String::new(),
        [column] => ((*column).to_owned(), quote_for_shell(column)),
        columns => (columns.join(" or "), "COLUMN".to_owned()),
    };
    format!(
        "if {names} contains the event time, use --event-time {option} (add the unit for \
         numbers, as in {option}:ms); otherwise "
    )
}

/// Joins names with commas. Shortens long lists and says how many names are omitted.
fn join_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const MAX_NAMES: usize = 80;
    let names: Vec<&str> = names.into_iter().collect();
    let shown = names[..names.len().min(MAX_NAMES)].join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// One part of `--map COLUMN=FEATURE,…`: it assigns a column to a feature of another name, or
/// excludes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnMapping {
    /// The column of the file, or the field of a JSON row.
    pub column: String,
    /// The join key or feature. `None` excludes the column.
    pub target: Option<String>,
}

/// The text is not a mapping.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a column mapping; write COLUMN=FEATURE, or COLUMN=- to leave the column out")]
pub struct InvalidMappingError(String);

impl FromStr for ColumnMapping {
    type Err = InvalidMappingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.rsplit_once('=') {
            Some((column, target)) if !column.is_empty() && !target.is_empty() => Ok(Self {
                column: column.to_owned(),
                target: (target != "-").then(|| target.to_owned()),
            }),
            _ => Err(InvalidMappingError(text.to_owned())),
        }
    }
}

impl ColumnBinding {
    /// Like [`Self::bind_columns`], for a file of `atoll export`. Not all that an export contains can be written back.
    pub fn bind_exported_columns(
        &mut self,
        columns: &[String],
        is_time: impl Fn(usize) -> bool,
    ) -> Result<Vec<ColumnTarget>, ColumnBindingError> {
        let targets = match self.bind_columns(columns, is_time) {
            Err(_) if self.has_events && self.mappings.is_empty() => {
                return Err(ColumnBindingError::ExportForEvents(self.view.clone()));
            }
            targets => targets?,
        };
        for (column, target) in columns.iter().zip(&targets) {
            if let Some(RowField::Feature(feature)) = target.value
                && self.features[feature].combine == Combine::Sum
                && self.has_other_regions
            {
                return Err(ColumnBindingError::ExportedSum(column.clone()));
            }
        }
        Ok(targets)
    }
}

#[cfg(test)]
mod tests;
