//! Shows a record as it was read, and what it does to a view. For people.

use crate::record::{
    IngestOutcome, RecordDecoder, RecordRow, SkipReason, SourceRecord, debezium,
    field_value::FieldValue,
    hopsworks,
    mapping::{MappedFeature, RecordFields, RecordPath, has_times},
    record_schema::DecodedContents,
    windows::RecordWindow,
};
use proto::{
    cell_list::CellListBuilder,
    conversion::{value_json, value_text::format_micros},
    id::FeatureId,
    key::EntityKey,
    name::EVENT_TIME,
    panic_guard::catch_decoder_panic,
    reason::RequestError,
    time::EventTime,
    value::TypedValue,
};
use serde_json::{Map, Value as Json, json};

/// A record, decoded and mapped.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordExplanation {
    /// What the record was found to be, such as `Debezium's change event in JSON`.
    pub format: String,
    /// The complete value; null if the record has none or cannot be read.
    pub value: Json,
    pub outcome: IngestOutcome,
    /// The outcome: `write` or `delete` with the fields of the row by their names, `skip` with the
    /// reason, `refuse` with `reason`, `field` and `message`, or `schema_needed`.
    pub result: Json,
    /// Whether the value is a change event of Debezium.
    pub is_change_event: bool,
    /// `None` if the record deletes a row or has none.
    pub(crate) row: Option<RowFacts>,
}

/// What `atoll plan` looks for in the row of a record.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RowFacts {
    /// The features whose fields it has.
    pub found_features: Vec<FeatureId>,
    /// The mapped fields of a change event with a time that is a plain number. It may have no zone.
    pub numeric_time_fields: Vec<String>,
    /// Whether it has a field that the view does not use.
    pub has_other_fields: bool,
    pub lacks_previous_row: bool,
    pub window: Option<RecordWindow>,
}

impl RecordExplanation {
    /// Whether the record seems to be the result of a window.
    pub fn is_window(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.window.is_some())
    }

    /// Lets the record be refused, for a reason that the decoder does not know.
    pub fn refuse(&mut self, error: RequestError) {
        self.result = json!({ "refuse": error });
        self.outcome = IngestOutcome::Refuse(error);
    }

    /// Like [`Self::refuse`], for a record that is skipped.
    pub fn skip(&mut self, reason: SkipReason) {
        self.result = json!({ "skip": reason.to_string() });
        self.outcome = IngestOutcome::Skip(reason);
    }
}

impl RecordDecoder {
    /// Decodes a record, and shows how. The outcome is that of [`Self::decode`].
    pub fn explain(&self, record: &SourceRecord<'_>, now: EventTime) -> RecordExplanation {
        catch_decoder_panic(|| self.build_explanation(record, now)).unwrap_or_else(|panic| {
            let outcome = IngestOutcome::Refuse(crate::record::invalid(panic.to_string()));
            RecordExplanation {
                format: "unknown".to_owned(),
                value: Json::Null,
                result: self.describe_outcome(&outcome),
                outcome,
                is_change_event: false,
                row: None,
            }
        })
    }

    fn build_explanation(&self, record: &SourceRecord<'_>, now: EventTime) -> RecordExplanation {
        let outcome = self.decode(record, now, &mut CellListBuilder::new(1, 1));
        let contents = record.value.and_then(|value| self.reader.read_value(record, value).ok());
        let value = contents.as_ref().map(|contents| &contents.value);
        RecordExplanation {
            format: self.describe_format(record, contents.as_ref()),
            value: value.map_or(Json::Null, FieldValue::to_json),
            result: self.describe_outcome(&outcome),
            outcome,
            is_change_event: value.is_some_and(debezium::is_change_event),
            row: value.and_then(|value| self.inspect_row(record, value)),
        }
    }

    fn describe_format(
        &self,
        record: &SourceRecord<'_>,
        contents: Option<&DecodedContents<'_>>,
    ) -> String {
        let Some(value) = record.value else {
            return "no value".to_owned();
        };
        let schema = self.reader.find_schema(record, value).ok().flatten();
        let schema = schema.map_or_else(String::new, |schema| format!(", {}", schema.reference));
        let Some(contents) = contents else {
            return format!("not readable{schema}");
        };
        let producer = if debezium::is_change_event(&contents.value) {
            "Debezium's change event in "
        } else if hopsworks::is_from_hopsworks(record) {
            "Hopsworks' record in "
        } else {
            ""
        };
        format!("{producer}{}{schema}", contents.format)
    }

    pub(crate) fn inspect_row(
        &self,
        record: &SourceRecord<'_>,
        value: &FieldValue<'_>,
    ) -> Option<RowFacts> {
        let described = self.find_row(record, value).ok();
        let described = described.filter(|described| !described.is_deleted)?;
        let key = self.reader.read_key(record).ok();
        let fields = RecordFields { value: described.row, key: key.as_ref() };
        let features = self.mapping.features.iter();
        let found = features.clone().filter(|feature| fields.find_feature(feature) != Ok(None));
        let time_features = features.filter(|feature| has_times(feature.ty));
        let event_time = self.mapping.event_time.as_ref().map(|time| &time.path);
        let time_paths = event_time.into_iter().chain(time_features.flat_map(MappedFeature::paths));
        let is_from_database = debezium::is_change_event(value) || debezium::is_flat_event(value);
        let is_numeric = |path: &&RecordPath| {
            is_from_database && matches!(fields.find(path), Some(FieldValue::Integer(_)))
        };
        let is_used = |name: &str| {
            self.mapping.paths().any(|path| path.names.first().is_some_and(|first| first == name))
        };
        Some(RowFacts {
            found_features: found.map(|feature| feature.id).collect(),
            numeric_time_fields: time_paths
                .filter(is_numeric)
                .map(|path| path.text.clone())
                .collect(),
            has_other_fields: matches!(described.row, FieldValue::Record(all) if all.iter().any(|(name, _)| !is_used(name))),
            lacks_previous_row: described.lacks_previous_row(record),
            window: RecordWindow::find(fields, event_time),
        })
    }

    fn describe_outcome(&self, outcome: &IngestOutcome) -> Json {
        match outcome {
            IngestOutcome::Write(row) => match &row.refusal {
                None => json!({ "write": self.describe_row(row) }),
                Some(error) => json!({ "write": self.describe_row(row), "refuse": error }),
            },
            IngestOutcome::Delete { key, event_time } => {
                json!({ "delete": self.describe_key(key, *event_time) })
            }
            IngestOutcome::Skip(reason) => json!({ "skip": reason.to_string() }),
            IngestOutcome::Refuse(error) | IngestOutcome::Unrelated(error) => {
                json!({ "refuse": error })
            }
            IngestOutcome::SchemaNeeded(reference) => {
                json!({ "schema_needed": reference.to_string() })
            }
        }
    }

    fn describe_key(&self, key: &EntityKey, event_time: Option<EventTime>) -> Map<String, Json> {
        let keys = &self.mapping.keys;
        let types: Vec<_> = keys.iter().map(|key| key.ty).collect();
        let values = key.values(&types).expect("the key was built with these types");
        let mut fields: Map<_, _> = keys
            .iter()
            .map(|key| key.name.clone())
            .zip(values.iter().map(value_json::render))
            .collect();
        let event_time = event_time.and_then(|time| i64::try_from(time.micros()).ok());
        fields.insert(EVENT_TIME.to_owned(), event_time.map(format_micros).into());
        fields
    }

    fn describe_row(&self, row: &RecordRow) -> Map<String, Json> {
        let mut fields = self.describe_key(&row.key, row.event_time);
        for (id, cell) in row.cells.iter() {
            let feature = self.mapping.features.iter().find(|feature| feature.id == id);
            let feature = feature.expect("the mapping has created the cell");
            let value = cell.and_then(|bytes| TypedValue::decode(feature.ty, bytes).ok());
            let value = value.map_or(Json::Null, |value| value_json::render(&value));
            fields.insert(feature.name.clone(), value);
        }
        fields
    }
}
