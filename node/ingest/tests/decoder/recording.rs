//! Reads the files of recorded records, and decodes their records as a node does.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ingest::record::{
    IngestOutcome, RecordDecoder, RecordExplanation, SchemaId, SchemaReference, SchemaRules,
    SourceRecord, SourceSettings, ViewFeature, ViewFields, ViewMapping,
    schema_registry::{RegisteredSchema, SchemaKind},
};
use proto::{time::EventTime, types::ScalarType};
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// A moment after all recordings.
pub const NOW: EventTime = EventTime::saturating(1_800_000_000_000_000);

/// The records and schemas of a file.
pub struct Recording {
    pub records: Vec<RecordedRecord>,
    schemas: Vec<RecordedSchema>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct RecordedRecord {
    pub name: String,
    #[serde(default)]
    pub format: String,
    pub timestamp_ms: i64,
    #[serde(default)]
    pub headers: BTreeMap<String, Base64>,
    pub key: Option<Base64>,
    pub value: Option<Base64>,
}

#[derive(Debug, Clone, Default)]
pub struct Base64(pub Vec<u8>);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self).map_err(serde::de::Error::custom)
    }
}

/// A schema as its registry returns it.
#[derive(Debug, Deserialize)]
struct RecordedSchema {
    id: u32,
    guid: Option<String>,
    #[serde(rename = "schemaType", default)]
    kind: SchemaKind,
    schema: String,
    #[serde(flatten)]
    rules: SchemaRules,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Schema { schema: Box<RecordedSchema> },
    Record(RecordedRecord),
}

impl Recording {
    pub fn parse(text: &str) -> Self {
        let mut recording = Self { records: Vec::new(), schemas: Vec::new() };
        for line in text.lines() {
            match serde_json::from_str(line).unwrap() {
                Line::Schema { schema } => recording.schemas.push(*schema),
                Line::Record(record) => recording.records.push(record),
            }
        }
        recording
    }

    pub fn record(&self, name: &str) -> &RecordedRecord {
        self.records.iter().find(|record| record.name == name).unwrap()
    }

    /// The schema that the registry has under this name.
    pub fn schema(&self, reference: SchemaReference) -> RegisteredSchema {
        let found = self.schemas.iter().find(|schema| match reference.id {
            SchemaId::Number(id) => schema.id == id,
            SchemaId::Guid(guid) => schema.guid == Some(guid.to_string()),
        });
        let schema = found.unwrap_or_else(|| panic!("{reference} was not recorded"));
        RegisteredSchema {
            kind: schema.kind,
            text: schema.schema.clone(),
            imports: Vec::new(),
            rules: schema.rules.clone(),
            label: reference.to_string(),
        }
    }
}

/// A topic that feeds a view with recorded records.
pub struct RecordedTopic<'a> {
    recording: &'a Recording,
    pub decoder: RecordDecoder,
}

impl<'a> RecordedTopic<'a> {
    pub fn new(
        recording: &'a Recording,
        settings: &SourceSettings,
        view: ViewFields,
        mapping: &ViewMapping,
    ) -> Self {
        Self { recording, decoder: RecordDecoder::new(settings, view, mapping).unwrap() }
    }

    /// Decodes a record, and fetches its schema if needed.
    pub fn explain(&mut self, record: &RecordedRecord) -> RecordExplanation {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), Some(value.0.as_slice())))
            .collect();
        self.explain_with_headers(record, &headers)
    }

    /// Like [`Self::explain`], with other headers, which may repeat a name.
    pub fn explain_with_headers(
        &mut self,
        record: &RecordedRecord,
        headers: &[(&str, Option<&[u8]>)],
    ) -> RecordExplanation {
        let source_record = SourceRecord {
            key: record.key.as_ref().map(|key| key.0.as_slice()),
            value: record.value.as_ref().map(|value| value.0.as_slice()),
            headers,
            timestamp_ms: Some(record.timestamp_ms),
        };
        loop {
            let explanation = self.decoder.explain(&source_record, NOW);
            let IngestOutcome::SchemaNeeded(reference) = explanation.outcome else {
                return explanation;
            };
            let schema = self.recording.schema(reference);
            self.decoder.add_schema(reference, &schema);
        }
    }

    /// What the view has missed of the records so far.
    pub fn warnings(&self) -> Vec<String> {
        self.decoder.warnings()
    }

    /// What the recorded record `name` does to the view.
    pub fn result(&mut self, name: &str) -> Json {
        self.explain(self.recording.record(name)).result
    }
}

/// A view with one join key of type int64.
pub fn view(key: &str, features: &[(&str, &str)]) -> ViewFields {
    let features = features.iter();
    ViewFields {
        view: "activity".to_owned(),
        keys: vec![(key.to_owned(), ScalarType::Int64)],
        features: features.map(|(name, ty)| ViewFeature::new(name, ty.parse().unwrap())).collect(),
    }
}

/// A mapping with the fields of join keys and features.
pub fn mapping(keys: &[(&str, &str)], features: &[(&str, &str)]) -> ViewMapping {
    let fields = |fields: &[(&str, &str)]| {
        fields.iter().map(|(name, field)| ((*name).to_owned(), (*field).to_owned())).collect()
    };
    ViewMapping { keys: fields(keys), features: fields(features), ..ViewMapping::default() }
}
