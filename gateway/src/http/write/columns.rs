//! Converts JSON rows into the columns of a write.

use super::column_buffer::ColumnBuffer;
use crate::http::{
    body::JsonObject,
    lookup::{KeyValueBuffer, parse_key_value},
};
use bytes::Bytes;
use datapath::error::ApiError;
use proto::{
    conversion::input::{self, Rules},
    id::FeatureId,
    name::{EVENT_TIME, Name},
    reason::{ErrorReason, RequestError},
    suggestion,
    time::NO_EVENT_TIME,
    value::TypedValue,
};
use registry::{catalog::CatalogView, state::Entity};
use std::collections::BTreeMap;
use wire::packed;

/// Builds the columns of join keys.
pub struct KeyColumnsBuilder<'a> {
    entity: &'a Entity,
    buffers: Vec<KeyValueBuffer>,
    rules: Rules<'a>,
}

impl<'a> KeyColumnsBuilder<'a> {
    pub fn new(entity: &'a Entity, rules: Rules<'a>) -> Self {
        let buffers = entity.keys.iter().map(|_| KeyValueBuffer::default()).collect();
        Self { entity, buffers, rules }
    }

    /// Adds the join keys of a row. If one is missing or invalid, it adds placeholders and returns
    /// an error.
    pub fn push(&mut self, object: &JsonObject) -> Result<(), RequestError> {
        let values: Result<Vec<TypedValue>, RequestError> = self
            .entity
            .keys
            .iter()
            .map(|key| {
                let name = key.name.as_str();
                let json = object.get(name).ok_or_else(|| {
                    let message = format!(
                        "the row has no {name}, which is a join key of entity {}",
                        self.entity.name
                    );
                    RequestError::for_field(ErrorReason::MissingKey, name, message)
                })?;
                parse_key_value(json, key.ty, &self.rules).map_err(|error| {
                    let message = format!("join key {name} is {}: {error}", key.ty.as_str());
                    RequestError::for_field(ErrorReason::WrongType, name, message)
                })
            })
            .collect();
        match &values {
            Ok(values) => {
                values.iter().zip(&mut self.buffers).for_each(|(value, buffer)| buffer.push(value));
            }
            Err(_) => {
                self.entity
                    .keys
                    .iter()
                    .zip(&mut self.buffers)
                    .for_each(|(key, buffer)| buffer.push_placeholder(key.ty));
            }
        }
        values.map(drop)
    }

    /// Rejects a row with names that are not join keys.
    pub fn reject_unknown_names(&self, object: &JsonObject) -> Result<(), RequestError> {
        let names = || self.entity.keys.iter().map(|key| key.name.as_str());
        match object.0.iter().find(|(name, _)| !names().any(|known| known == name)) {
            None => Ok(()),
            Some((name, _)) => {
                let hint = suggestion::suggest_names(name, names(), "join keys of the entity");
                let message = if self.entity.keys.is_empty() {
                    "the view has no entity; give keys: [{}] for its one row".to_owned()
                } else {
                    format!("entity {} has no join key {name:?}; {hint}", self.entity.name)
                };
                Err(RequestError::for_field(ErrorReason::InvalidRequest, name.clone(), message))
            }
        }
    }

    fn is_key(&self, name: &str) -> bool {
        self.entity.keys.iter().any(|key| key.name.as_str() == name)
    }

    pub fn finish(self) -> Vec<packed::KeyColumn> {
        self.entity
            .keys
            .iter()
            .zip(self.buffers)
            .map(|(key, buffer)| {
                let mut column =
                    packed::KeyColumn { name: key.name.as_str().to_owned(), ..Default::default() };
                buffer.write_to(&mut column);
                column
            })
            .collect()
    }
}

/// Builds the columns of one view.
pub struct ViewRowsBuilder<'a> {
    view: &'a CatalogView,
    row_count: usize,
    rules: Rules<'a>,
    keys: KeyColumnsBuilder<'a>,
    features: BTreeMap<FeatureId, FeatureColumnBuilder>,
    times: Vec<u8>,
    /// The size of the columns that were added since the last call of
    /// [`ViewRowsBuilder::take_new_bytes`].
    new_bytes: usize,
}

struct FeatureColumnBuilder {
    buffer: ColumnBuffer,
    width: usize,
    /// As in the protobuf message: 0 leaves the feature unchanged, 1 is a value, 2 is null.
    cells: Vec<u8>,
}

impl<'a> ViewRowsBuilder<'a> {
    /// Prepares columns for `row_count` rows.
    pub fn new(view: &'a CatalogView, row_count: usize, rules: Rules<'a>) -> Self {
        let keys = KeyColumnsBuilder::new(&view.entity, rules);
        Self {
            view,
            row_count,
            rules,
            keys,
            features: BTreeMap::new(),
            times: Vec::with_capacity(row_count * 8),
            new_bytes: 0,
        }
    }

    /// Returns the size of the columns that were added since the last call. A column has space for
    /// all rows as soon as one row has the feature, so a small body can need large columns.
    pub fn take_new_bytes(&mut self) -> usize {
        std::mem::take(&mut self.new_bytes)
    }

    /// Adds the row with the index `row`. An invalid row gets placeholders in every column, and an
    /// error is returned.
    pub fn push(&mut self, row: usize, object: &JsonObject) -> Result<(), RequestError> {
        let keys = self.keys.push(object);
        let time = self.parse_event_time(object);
        self.times.extend(time.as_ref().copied().unwrap_or_default().to_le_bytes());
        keys?;
        time?;
        for (name, json) in &object.0 {
            if name != EVENT_TIME && !self.keys.is_key(name) {
                self.set_feature(row, name, json)?;
            }
        }
        Ok(())
    }

    fn parse_event_time(&self, object: &JsonObject) -> Result<i64, RequestError> {
        match object.get(EVENT_TIME).filter(|time| !time.is_null()) {
            None => Ok(NO_EVENT_TIME),
            Some(time) => input::convert_time(time, &self.rules).map_err(|error| {
                RequestError::for_field(ErrorReason::WrongType, EVENT_TIME, error.0)
            }),
        }
    }

    fn set_feature(
        &mut self,
        row: usize,
        name: &str,
        json: &serde_json::Value,
    ) -> Result<(), RequestError> {
        let feature = self.find_feature(name)?;
        let ty = self.view.written_columns().type_of(feature);
        let noun = if self.view.is_stream() { "field" } else { "feature" };
        let new_type_error = |fault: String| {
            RequestError::for_field(
                ErrorReason::WrongType,
                name,
                format!("{noun} {name} is {ty}: {fault}"),
            )
        };
        let value =
            input::convert(json, ty, &self.rules).map_err(|error| new_type_error(error.0))?;
        let row_count = self.row_count;
        let new_bytes = &mut self.new_bytes;
        let column = self.features.entry(feature).or_insert_with(|| {
            *new_bytes += row_count * (ty.width().unwrap_or(size_of::<Bytes>()) + 1);
            FeatureColumnBuilder {
                buffer: ColumnBuffer::new(ty, row_count),
                width: ty.width().unwrap_or_default(),
                cells: vec![0; row_count],
            }
        });
        if column.cells[row] != 0 {
            let message =
                format!("feature {name} is given twice, perhaps under a former name; remove one");
            return Err(RequestError::for_field(ErrorReason::InvalidRequest, name, message));
        }
        if matches!(value, TypedValue::Null) {
            column.cells[row] = 2;
            return Ok(());
        }
        let bytes = value.encode(ty).map_err(|error| new_type_error(error.to_string()))?;
        column.buffer.set(row, column.width, &bytes);
        column.cells[row] = 1;
        Ok(())
    }

    fn find_feature(&self, name: &str) -> Result<FeatureId, RequestError> {
        self.view.written_columns().find(name).ok_or_else(|| {
            if let Some(error) = self.view.written_columns().refuse_computed(name) {
                return error;
            }
            let keys = self.view.entity.keys.iter().map(|key| key.name.as_str());
            let names = self
                .view
                .written_columns()
                .ids_by_name
                .keys()
                .map(Name::as_str)
                .chain(keys)
                .chain([EVENT_TIME]);
            let hint = suggestion::suggest_names(name, names, "fields of a row");
            let view = &self.view.definition.name;
            let kind = self.view.written_columns().noun;
            let object = if self.view.is_stream() { "stream" } else { "view" };
            let message = format!("{object} {view} has no {kind} {name:?}; {hint}");
            RequestError::for_field(ErrorReason::UnknownFeature, name, message)
        })
    }

    pub fn finish(self, view: String) -> Result<packed::ViewRows, ApiError> {
        let mut features = Vec::with_capacity(self.features.len());
        for (id, FeatureColumnBuilder { buffer, cells, .. }) in self.features {
            let column = buffer.into_column(self.view.written_columns().type_of(id))?;
            let feature = self.view.written_columns()[id].name.as_str().to_owned();
            features.push(packed::Column { feature, cells: cells.into(), ..column });
        }
        let event_times_us =
            if self.times.is_empty() { Vec::new() } else { vec![self.times.into()] };
        Ok(packed::ViewRows { view, keys: self.keys.finish(), features, event_times_us })
    }
}
