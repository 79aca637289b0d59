//! Compares the mapping of a view with the newest schema and some recent records of its topic, before
//! the first row is written.

use crate::record::{
    IngestOutcome, KeyCheck, RecordDecoder, RecordExplanation, SkipReason,
    convert::ConversionRules,
    decoder::{ENCRYPTED_FIELD_PROBLEM, OTHER_KEY_PROBLEM, PREVIOUS_ROW_WARNING},
    explanation::RowFacts,
    field_shape::{FieldProblem, FieldShape},
    mapping::{MappedFeature, RecordPath},
    record_schema::RecordSchema,
    schema_registry::RegisteredSchema,
    windows::warn_about_windows,
};
use proto::{
    name::EVENT_TIME,
    plural::counted,
    source::{MissingHandling, RecordFormat, TombstoneHandling},
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use std::collections::BTreeSet;

/// How a view takes its rows from the records of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappingReport {
    /// The format and schema, such as `Avro, schema 7, version 3 of clicks-value`.
    pub format: String,
    /// Join keys, event time and features, in the order of the view.
    pub fields: Vec<FieldReport>,
    /// What else the user should know.
    pub warnings: Vec<String>,
}

/// Where a join key, the event time or a feature comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldReport {
    /// The join key or feature, or `event_time`.
    pub name: String,
    /// Its type in the view.
    pub ty: String,
    /// The field of the record.
    pub field: String,
    /// The field's type, if the schema says it.
    pub field_type: Option<String>,
    /// Why values will be refused.
    pub problem: Option<FieldProblem>,
}

/// The schema with which the mapping is compared.
struct CheckedSchema<'a> {
    schema: &'a RecordSchema,
    /// Whether the row is inside of a change event.
    has_events: bool,
}

impl RecordDecoder {
    /// Compares the mapping with the newest registered schema of the topic, if there is one, and with
    /// a sample of its records, at the time `now`.
    pub fn check(
        &self,
        registered: Option<&RegisteredSchema>,
        sample: &[RecordExplanation],
        now: EventTime,
    ) -> MappingReport {
        let report =
            proto::panic_guard::catch_decoder_panic(|| self.build_report(registered, sample, now));
        report.unwrap_or_else(|panic| MappingReport {
            format: "unknown".to_owned(),
            fields: Vec::new(),
            warnings: vec![format!("the fields were not compared with the schema: {panic}")],
        })
    }

    fn build_report(
        &self,
        registered: Option<&RegisteredSchema>,
        sample: &[RecordExplanation],
        now: EventTime,
    ) -> MappingReport {
        let mut parsed = registered.map(RecordSchema::from_registered);
        if let Some(RecordSchema::Protobuf(schema)) = &mut parsed {
            let paths = self
                .mapping
                .paths()
                .filter(|path| !path.is_in_key)
                .map(|path| path.names.iter().map(String::as_str).collect());
            schema.describe_message_with(&paths.collect::<Vec<_>>());
        }
        let schema = parsed.as_ref().or(self.reader.fixed_schema.as_deref());
        let schema = schema.map(CheckedSchema::new);
        let mut warnings = Vec::new();
        if let Some(RecordSchema::Invalid(error)) = &parsed {
            warnings.push(format!("the newest schema of the topic is invalid: {error}"));
        }
        let has_events = schema.as_ref().is_some_and(|schema| schema.has_events)
            || sample.iter().any(|record| record.is_change_event);
        if has_events || self.reader.format == RecordFormat::Debezium {
            warnings.extend(self.warn_about_long_values());
        }
        warnings.extend(self.warn_about_missing_fields(sample));
        warnings.extend(self.warn_about_kept_values(sample));
        warnings.extend(self.warn_about_numeric_times(sample));
        let windows = sample.iter().filter_map(|record| {
            let IngestOutcome::Write(row) = &record.outcome else {
                return None;
            };
            Some((row.key.as_bytes(), row.event_time, record.row.as_ref()?.window.as_ref()?))
        });
        if !self.mapping.is_stream() {
            warnings.extend(warn_about_windows(windows, now));
        }
        if self.key_check() == KeyCheck::Different {
            if self.tombstones == TombstoneHandling::Delete && !has_events {
                warnings.push(OTHER_KEY_PROBLEM.to_owned());
            }
            if sample
                .iter()
                .any(|record| record.row.as_ref().is_some_and(|row| row.lacks_previous_row))
            {
                warnings.push(PREVIOUS_ROW_WARNING.to_owned());
            }
        }
        let is_passed_over = |record: &RecordExplanation| {
            matches!(
                record.outcome,
                IngestOutcome::Skip(
                    SkipReason::Filtered | SkipReason::OtherView | SkipReason::NullKey
                )
            )
        };
        let is_too_early = |record: &RecordExplanation| {
            matches!(record.outcome, IngestOutcome::Skip(SkipReason::BeforeSince))
        };
        if sample.iter().any(is_passed_over)
            && !sample.iter().any(is_too_early)
            && written_rows(sample).next().is_none()
        {
            let count = sample.len();
            let setting =
                if self.mapping.events_since.is_some() { "events.keys" } else { "from.where" };
            warnings.push(format!(
                "the view takes none of {}; check {setting} and the fields",
                counted(count, "recent record")
            ));
        }
        let is_emptied = |row: &&RowFacts| row.found_features.is_empty() && row.has_other_fields;
        if let count @ 1.. = written_rows(sample).filter(is_emptied).count() {
            let effect = match self.mapping.events_since {
                Some(_) => {
                    "count as events without fields; if they are other events, give each feature a `where`"
                }
                None => "make all its features null; if they are other events, set from.where",
            };
            warnings.push(format!(
                "{} had none of the view's fields, and would {effect}",
                counted(count, "recent record")
            ));
        }
        let mut format = match (registered, &schema) {
            (Some(registered), _) => registered.to_string(),
            (None, Some(_)) => "the schema of the source".to_owned(),
            (None, None) => {
                "without a registered schema, so fields are checked in each record".to_owned()
            }
        };
        let found: BTreeSet<&str> = sample
            .iter()
            .filter(|record| !record.value.is_null())
            .map(|record| record.format.as_str())
            .collect();
        if !found.is_empty() {
            format.push_str("; recent records: ");
            format.push_str(&found.into_iter().collect::<Vec<_>>().join(" and "));
        }
        let mut fields = self.check_fields(schema.as_ref());
        if let Some((registered, parsed)) = registered.zip(parsed.as_ref()) {
            for field in &mut fields {
                let mut paths = self.mapping.all_paths().filter(|path| path.text == field.field);
                if paths.any(|path| !path.is_in_key && registered.is_encrypted(parsed, path)) {
                    field.problem = Some(FieldProblem::Refused(ENCRYPTED_FIELD_PROBLEM.to_owned()));
                }
            }
        }
        MappingReport { format, fields, warnings }
    }

    fn check_fields(&self, schema: Option<&CheckedSchema<'_>>) -> Vec<FieldReport> {
        let timestamp = FeatureType::Scalar(ScalarType::Timestamp);
        let keys = self.mapping.keys.iter().map(|key| {
            let ty = FeatureType::Scalar(key.ty);
            check_field(&key.name, ty, &key.path, &key.rules, schema)
        });
        let event_time = match &self.mapping.event_time {
            Some(time) => check_field(EVENT_TIME, timestamp, &time.path, &time.rules, schema),
            None => FieldReport {
                name: EVENT_TIME.to_owned(),
                ty: timestamp.to_string(),
                field: "timestamp of the Kafka record".to_owned(),
                field_type: None,
                problem: None,
            },
        };
        let features = self.mapping.other_features().map(|feature| {
            let MappedFeature { name, ty, path, .. } = feature;
            let is_in_schema =
                |path: &&RecordPath| schema.is_some_and(|schema| schema.find(path).is_some());
            let path = feature.paths().find(is_in_schema).unwrap_or(path);
            let mut report = check_field(name, *ty, path, &feature.rules, schema);
            if report.field_type.is_none() && !feature.is_explicitly_mapped {
                // Other writers can set the feature.
                let problem = if self.mapping.is_stream() {
                    "no such field, so it is null; if it is the Kafka key, set `field: $key`"
                } else {
                    "no such field, so the feature keeps its value"
                };
                report.problem = report.problem.map(|_| FieldProblem::Partial(problem.to_owned()));
            }
            report
        });
        keys.chain([event_time]).chain(features).collect()
    }

    /// A record need not have the field of each feature, so nothing else reveals a misspelled field.
    fn warn_about_missing_fields(&self, sample: &[RecordExplanation]) -> Vec<String> {
        let rows: Vec<_> =
            sample.iter().filter_map(|record| Some(&record.row.as_ref()?.found_features)).collect();
        let is_missing = |feature: &&MappedFeature| {
            let is_found = rows.iter().any(|found| found.contains(&feature.id));
            let is_expected =
                feature.is_explicitly_mapped || self.mapping.missing == MissingHandling::Null;
            is_expected && !rows.is_empty() && !is_found
        };
        let to_warning = |feature: &MappedFeature| {
            format!(
                "none of {} has the field {}; check {}",
                counted(rows.len(), "recent record"),
                feature.path.text,
                self.mapping.setting_of(feature)
            )
        };
        self.mapping.features.iter().filter(is_missing).map(to_warning).collect()
    }

    /// A producer that omits null fields, as Spark does, looks like one that sends partial updates.
    fn warn_about_kept_values(&self, sample: &[RecordExplanation]) -> Option<String> {
        if self.mapping.missing != MissingHandling::Keep || self.mapping.is_stream() {
            return None;
        }
        let is_left_out_sometimes = |feature: &&MappedFeature| {
            let has_field = |row: &RowFacts| row.found_features.contains(&feature.id);
            written_rows(sample).any(has_field) && !written_rows(sample).all(has_field)
        };
        let features = self.mapping.features.iter().filter(is_left_out_sometimes);
        let fields: Vec<&str> = features.map(|feature| feature.path.text.as_str()).collect();
        (!fields.is_empty()).then(|| {
            format!(
                "some recent records leave out {}, and a feature then keeps its old value; if the producer \
                 omits null fields, as Spark's to_json does, set from.missing: null",
                fields.join(", ")
            )
        })
    }

    /// Without a schema, Debezium sends a time without a zone as a number, like an instant.
    fn warn_about_numeric_times(&self, sample: &[RecordExplanation]) -> Option<String> {
        let fields = written_rows(sample).flat_map(|row| &row.numeric_time_fields);
        let fields: BTreeSet<&str> = fields.map(String::as_str).collect();
        if fields.is_empty() || self.time_zone.as_deref() == Some("UTC") {
            return None;
        }
        Some(format!(
            "the times in {} are plain numbers, and would be read as UTC; if their columns have no zone, set \
             schemas.enable=true in the connector, and time_zone in the source",
            fields.into_iter().collect::<Vec<_>>().join(", ")
        ))
    }

    /// PostgreSQL stores long values apart from their row.
    fn warn_about_long_values(&self) -> Option<String> {
        let is_long = |feature: &&MappedFeature| {
            matches!(feature.ty, FeatureType::List(_) | FeatureType::Vector(..))
        };
        let names: Vec<&str> = self
            .mapping
            .features
            .iter()
            .filter(is_long)
            .map(|feature| feature.name.as_str())
            .collect();
        (!names.is_empty()).then(|| {
            format!(
                "PostgreSQL leaves long values out of updates that do not touch them, so an update with null for {} is ambiguous, and is refused; set REPLICA IDENTITY FULL on the table",
                names.join(", ")
            )
        })
    }
}

fn written_rows(sample: &[RecordExplanation]) -> impl Iterator<Item = &RowFacts> {
    sample
        .iter()
        .filter(|record| matches!(record.outcome, IngestOutcome::Write(_)))
        .filter_map(|record| record.row.as_ref())
}

impl<'a> CheckedSchema<'a> {
    fn new(schema: &'a RecordSchema) -> Self {
        let has_field = |name| schema.field_shape(&[name]).is_some();
        Self { schema, has_events: ["op", "after", "before"].into_iter().all(has_field) }
    }

    fn find(&self, path: &RecordPath) -> Option<FieldShape> {
        let names: Vec<&str> = path.names.iter().map(String::as_str).collect();
        if self.has_events {
            let in_row = [&["after"][..], &names].concat();
            if let Some(shape) = self.schema.field_shape(&in_row) {
                return Some(shape);
            }
        }
        self.schema.field_shape(&names)
    }
}

fn check_field(
    name: &str,
    ty: FeatureType,
    path: &RecordPath,
    rules: &ConversionRules,
    schema: Option<&CheckedSchema<'_>>,
) -> FieldReport {
    let schema = schema.filter(|_| !path.is_in_key);
    let shape = schema.and_then(|schema| schema.find(path));
    // Only these schemas list all fields.
    let is_complete = schema.is_some_and(|schema| {
        matches!(schema.schema, RecordSchema::Avro(_) | RecordSchema::Protobuf(_))
    });
    let problem = match &shape {
        Some(shape) => shape.find_problem(ty, rules),
        None => {
            is_complete.then(|| FieldProblem::Refused("the schema has no such field".to_owned()))
        }
    };
    FieldReport {
        name: name.to_owned(),
        ty: ty.to_string(),
        field: path.text.clone(),
        field_type: shape.map(|shape| shape.ty),
        problem,
    }
}
