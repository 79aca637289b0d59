//! The data frames of Feast's writes: converts named columns into the rows of a view.

use super::{error::FeastError, names::check_feature, time, value};
use crate::{FeastCompatibility, http::body::JsonObject};
use proto::{name::Name, suggestion, types::FeatureType};
use registry::catalog::CatalogView;
use serde_json::{Map, Value, map::Entry};

/// Feast's name of the event time column.
const EVENT_TIME: &str = "event_timestamp";
/// Feast's names of the column with the time at which a row was created. Its remote client always
/// sends this column. Atoll does not need it.
const CREATION_TIMES: [&str; 2] = ["created", "created_timestamp"];

/// A data frame: named columns of equal length.
pub struct DataFrame {
    columns: Map<String, Value>,
    row_count: usize,
}

impl DataFrame {
    /// Checks the columns of a request body.
    pub fn from_columns(columns: Map<String, Value>) -> Result<Self, FeastError> {
        let lengths = columns.values().map(|column| column.as_array().map(Vec::len));
        let Some(lengths) = lengths.collect::<Option<Vec<usize>>>() else {
            return Err(FeastError::caller("If using all scalar values, you must pass an index"));
        };
        let row_count = lengths.first().copied().unwrap_or(0);
        if lengths.iter().any(|length| *length != row_count) {
            return Err(FeastError::caller("All arrays must be of the same length"));
        }
        Ok(Self { columns, row_count })
    }

    pub fn row_count(&self) -> usize {
        self.row_count
    }

    fn column(&self, name: &str) -> Option<&Vec<Value>> {
        self.columns.get(name)?.as_array()
    }

    /// Gives each column the name that it has in the view, because names in Atoll have no capitals.
    ///
    /// `Spec` mode refuses columns that the view does not have: a misspelt feature would otherwise
    /// keep its old value without notice. Python mode requires all features, so it can ignore other
    /// columns as Feast does.
    pub fn assign_columns(
        &mut self,
        view: &CatalogView,
        compat: FeastCompatibility,
    ) -> Result<(), FeastError> {
        let mut assigned = Map::new();
        for (given_name, column) in std::mem::take(&mut self.columns) {
            let mut name = Name::from_foreign(&given_name);
            if let Some(renamed) = view.written_columns().ids_by_former_name.get(&name) {
                name = view.written_columns()[*renamed].name.clone();
            }
            let keys = || view.entity.keys.iter().map(|key| key.name.as_str());
            let is_known = name.as_str() == EVENT_TIME
                || view.written_columns().ids_by_name.contains_key(&name)
                || keys().any(|key| key == name.as_str());
            if !is_known {
                if compat == FeastCompatibility::Python || CREATION_TIMES.contains(&name.as_str()) {
                    continue;
                }
                let features = view.written_columns().ids_by_name.keys().map(Name::as_str);
                let names = keys().chain(features).chain([EVENT_TIME]);
                let hint = suggestion::suggest_names(name.as_str(), names, "its columns");
                return Err(FeastError::caller(format!(
                    "nothing was written: view {} has no column {given_name:?}; {hint}",
                    view.definition.name
                )));
            }
            check_feature(view, &given_name)?;
            match assigned.entry(name.to_string()) {
                Entry::Vacant(entry) => drop(entry.insert(column)),
                Entry::Occupied(_) => {
                    return Err(FeastError::caller(format!(
                        "nothing was written: the data frame has several columns for {name} of view {}; remove all but one",
                        view.definition.name
                    )));
                }
            }
        }
        self.columns = assigned;
        Ok(())
    }

    /// Whether no feature of any row has a value. Feast's Python server accepts such a frame and
    /// writes nothing.
    pub fn has_only_nulls(&self, view: &CatalogView) -> bool {
        view.written_columns()
            .ids_by_name
            .keys()
            .filter_map(|name| self.column(name.as_str()))
            .flatten()
            .all(Value::is_null)
    }

    /// Checks that the frame has all columns that the view requires. Only `Spec` mode allows
    /// missing features, as a partial update.
    pub fn check_columns(
        &self,
        view: &CatalogView,
        compat: FeastCompatibility,
    ) -> Result<(), FeastError> {
        let has_column = |name: &str| self.columns.contains_key(name);
        if let Some(key) = view.entity.keys.iter().find(|key| !has_column(key.name.as_str())) {
            return Err(FeastError::caller(format!("Column {} not found in table", key.name)));
        }
        if !has_column(EVENT_TIME) {
            return Err(FeastError::caller(format!(
                "'Field \"{EVENT_TIME}\" does not exist in schema'"
            )));
        }
        let missing: Vec<String> = view
            .written_columns()
            .ids_by_name
            .keys()
            .map(Name::as_str)
            .filter(|name| !has_column(name))
            .map(|name| format!("'{name}'"))
            .collect();
        if missing.is_empty() || compat == FeastCompatibility::Spec {
            return Ok(());
        }
        Err(FeastError::caller(format!("\"[{}] not in index\"", missing.join(", "))))
    }

    /// Converts a row to the form of Atoll's own requests.
    pub fn to_row_object(
        &self,
        row: usize,
        view: &CatalogView,
        compat: FeastCompatibility,
    ) -> Result<JsonObject, FeastError> {
        let mut object = JsonObject::default();
        let cell = |name: &str| self.column(name).and_then(|column| column.get(row));
        for key in &view.entity.keys {
            let given = cell(key.name.as_str()).unwrap_or(&Value::Null);
            if given.is_null() {
                let message = format!("join key {} of row {row} is null", key.name);
                return Err(FeastError::caller(message));
            }
            let converted =
                value::convert_scalar(given, key.ty, compat).map_err(FeastError::caller)?;
            object.0.push((key.name.to_string(), converted));
        }
        let time = time::parse_event_time(cell(EVENT_TIME).unwrap_or(&Value::Null));
        let time = time.map_err(FeastError::caller)?;
        let time = time::to_request_value(time);
        object.0.push((proto::name::EVENT_TIME.to_owned(), time));
        for (name, feature) in &view.written_columns().ids_by_name {
            if let Some(given) = cell(name.as_str()) {
                let ty: FeatureType = view.written_columns().type_of(*feature);
                let converted =
                    value::convert_feature(given, ty, compat).map_err(FeastError::caller)?;
                object.0.push((name.to_string(), converted));
            }
        }
        Ok(object)
    }
}
