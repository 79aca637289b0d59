//! Decodes the records of one source for one view.

mod deletions;

use crate::record::{
    IngestOutcome, RecordPart, RecordRow, SchemaReference, SkipReason, SourceRecord,
    SourceSettings, ViewFields, ViewMapping,
    contents::{ContentsReader, RecordError},
    debezium::{self, ChangeEvent},
    field_value::FieldValue,
    hopsworks, invalid,
    mapping::{CompiledMapping, MappedFeature, RecordFields},
    observations::{KeyCheck, TopicObservations},
    record_schema::{ContentsFormat, DecodedContents, RecordSchema},
    schema_registry::RegisteredSchema,
};
use proto::{
    cell_list::{CellList, CellListBuilder},
    key::EntityKey,
    panic_guard::catch_decoder_panic,
    reason::{ErrorReason, RequestError},
    source::{RecordFormat, TombstoneHandling},
    time::EventTime,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

/// The number of schemas that a decoder keeps. A topic has a few. If a fault causes more, the
/// decoder forgets them and asks again. The limit is above what one batch of records can name.
const MAX_SCHEMAS: usize = 20_000;

/// How much of its start and of its end a long message keeps.
const MESSAGE_END_BYTES: usize = 500;

pub(crate) const OTHER_KEY_PROBLEM: &str = "the Kafka key is not the join key, so tombstones name no row and are refused; if the key has \
     another format, set key_format or key_schema in the source, and otherwise from.tombstones: ignore";

pub(crate) const ENCRYPTED_FIELD_PROBLEM: &str = "the field is encrypted by a rule of its schema, and Atoll does not support \
     Confluent's client-side encryption; leave the field out, or read a topic with its decrypted values";

pub(crate) const PREVIOUS_ROW_WARNING: &str = "the Kafka key is not the join key, and updates lack the previous row, so a row \
     stays in the view if its join key changes or it no longer matches from.where; set REPLICA IDENTITY FULL on the table, and do \
     not flatten its events";

/// Decodes the records of one source for one view.
///
/// It is pure, except that it remembers what earlier records have shown about the topic. Clones are
/// cheap and share that.
#[derive(Debug, Clone)]
pub struct RecordDecoder {
    pub(crate) reader: ContentsReader,
    pub(crate) mapping: Arc<CompiledMapping>,
    pub(crate) tombstones: TombstoneHandling,
    /// The zone that the source names.
    pub(crate) time_zone: Option<Arc<str>>,
    /// Whether a field is taken from the record's key.
    needs_record_key: bool,
    observations: Arc<TopicObservations>,
}

/// The row that a record is about.
pub(crate) struct DescribedRow<'v, 'a> {
    pub row: &'v FieldValue<'a>,
    /// The change event around the row.
    event: Option<&'v FieldValue<'a>>,
    /// The row that an update replaced.
    before: Option<&'v FieldValue<'a>>,
    pub is_deleted: bool,
}

impl DescribedRow<'_, '_> {
    /// Whether it may update a row of a table, and does not say what that row was before.
    pub fn lacks_previous_row(&self, record: &SourceRecord<'_>) -> bool {
        match self.event {
            Some(_) => self.before == Some(&FieldValue::Null),
            None => debezium::may_be_flat_update(record, self.row),
        }
    }

    /// Only the new rows of a table are events.
    fn check_is_event(&self) -> Result<(), RecordError> {
        if self.is_deleted {
            return Err(SkipReason::DeletedEvent.into());
        }
        if self.before.is_some()
            || self.row.field("__op").and_then(FieldValue::as_text) == Some("u")
        {
            let message = "the record updates a row of a table, whose event has already counted and cannot change; \
                 let the connector send only insertions, with skipped.operations: u,d,t";
            return Err(invalid(message).into());
        }
        Ok(())
    }

    /// Whether it is from a table whose deleted rows may have defaults in place of their values.
    pub fn may_lack_columns(&self) -> bool {
        self.event.map_or_else(|| debezium::is_flat_event(self.row), debezium::may_lack_columns)
    }
}

impl RecordDecoder {
    /// Creates a decoder. Fails if the mapping names join keys or features that the view does not
    /// have, or if the source's schema is invalid. The error names the setting, such as
    /// `from.features.orders_30d`.
    pub fn new(
        settings: &SourceSettings,
        view: ViewFields,
        mapping: &ViewMapping,
    ) -> Result<Self, RequestError> {
        let parse = |setting: &str, text: &Option<String>| {
            let schema = text.as_deref().map(RecordSchema::parse_fixed).transpose();
            schema.map(|schema| schema.map(Arc::new)).map_err(|error| {
                let message =
                    format!("the {setting} for topic {} is invalid: {error}", settings.topic);
                RequestError::for_field(ErrorReason::InvalidDefinition, setting, message)
            })
        };
        let reader = ContentsReader {
            format: settings.format,
            fixed_schema: parse("schema", &settings.schema)?,
            key_format: settings.key_format,
            key_schema: parse("key_schema", &settings.key_schema)?,
            has_registry: settings.has_registry,
            schemas: BTreeMap::new(),
        };
        let compiled = CompiledMapping::new(&view, mapping, settings)?;
        let needs_record_key = compiled.needs_record_key();
        if needs_record_key && reader.are_keys_ambiguous() {
            let message = "the values are Avro without a prefix, and a key in that form cannot be \
                 distinguished from a string; set key_format: string or a key_schema in the \
                 source";
            return Err(RequestError::for_field(
                ErrorReason::InvalidDefinition,
                "key_format",
                message,
            ));
        }
        Ok(Self {
            reader,
            observations: Arc::new(TopicObservations::new(&compiled)),
            mapping: Arc::new(compiled),
            tombstones: mapping.tombstones,
            time_zone: settings.time_zone.as_deref().map(Arc::from),
            needs_record_key,
        })
    }

    /// What the records so far have shown about their Kafka keys.
    pub fn key_check(&self) -> KeyCheck {
        self.observations.key_check()
    }

    /// Whether a record may be an upsert whose event time comes from a field: its Kafka key is the join key.
    /// The results of windows are none, because an older window must lose.
    pub fn is_dated_upsert(&self, record: &SourceRecord<'_>) -> bool {
        let is_window = || {
            let contents =
                record.value.and_then(|value| self.reader.read_value(record, value).ok());
            let row = contents.and_then(|contents| self.inspect_row(record, &contents.value));
            row.is_some_and(|row| row.window.is_some())
        };
        self.mapping.event_time.is_some()
            && self.tombstones == TombstoneHandling::Delete
            && self.key_check() == KeyCheck::Same
            && !self.has_change_events()
            && !is_window()
    }

    /// Whether the last record with a value was a change event of Debezium.
    pub fn has_change_events(&self) -> bool {
        self.observations.has_change_events.load(Ordering::Relaxed)
    }

    /// Records that an earlier decoder of the topic found [`Self::has_change_events`].
    pub fn record_change_events(&self) {
        self.observations.has_change_events.store(true, Ordering::Relaxed);
    }

    /// Adds what records have shown to another decoder of the same definitions.
    pub fn record_key_check(&self, check: KeyCheck) {
        self.observations.record_key_check(check);
    }

    /// Whether the change events so far have shown that their table logs all columns of a deleted row.
    pub fn has_whole_rows(&self) -> bool {
        self.observations.deleted_keys.has_whole_rows()
    }

    /// Records that an earlier decoder of the view found [`Self::has_whole_rows`], unless this one knows better.
    pub fn record_whole_rows(&self) {
        if !self.observations.has_update_without_previous_row.load(Ordering::Relaxed) {
            self.observations.deleted_keys.record_whole_row();
        }
    }

    /// The features whose fields the schemas so far had: feature *i* is bit *i* % 64 of word *i* / 64.
    pub fn seen_features(&self) -> Vec<u64> {
        self.observations.seen_features()
    }

    /// Adds the [`Self::seen_features`] of an earlier decoder of the view.
    pub fn record_seen_features(&self, words: &[u64]) {
        self.observations.record_seen_features(words);
    }

    /// What the view misses of the records so far, although none of them was refused.
    pub fn warnings(&self) -> Vec<String> {
        let lost = self.observations.lost_features(&self.mapping).map(|feature| {
            if self.mapping.is_stream() {
                return format!(
                    "the schema of the newest record has no field {}, so it is null; correct {}",
                    feature.path.text,
                    self.mapping.setting_of(feature)
                );
            }
            format!(
                "the schema of the newest record has no field {}, so feature {name} is not updated; correct {}, \
                 or deprecate the feature",
                feature.path.text,
                self.mapping.setting_of(feature),
                name = feature.name
            )
        });
        let lacks_rows = self.observations.has_update_without_previous_row.load(Ordering::Relaxed);
        lost.chain(lacks_rows.then(|| PREVIOUS_ROW_WARNING.to_owned())).collect()
    }

    /// Adds a schema that [`IngestOutcome::SchemaNeeded`] asked for. If it is invalid, or encrypts a field
    /// that the view reads, its records are refused with the reason.
    pub fn add_schema(&mut self, reference: SchemaReference, schema: &RegisteredSchema) {
        let parsed = RecordSchema::from_registered(schema);
        let encrypted = self.mapping.all_paths().find(|path| {
            path.is_in_key == (reference.part == RecordPart::Key)
                && schema.is_encrypted(&parsed, path)
        });
        let usable = match encrypted {
            None => Ok(Arc::new(parsed)),
            Some(path) => Err(RequestError::for_field(
                ErrorReason::InvalidRequest,
                path.text.as_str(),
                ENCRYPTED_FIELD_PROBLEM,
            )),
        };
        let schemas = &mut self.reader.schemas;
        if schemas.len() >= MAX_SCHEMAS {
            schemas.clear();
        }
        schemas.insert(reference, usable);
    }

    /// Decodes a record. `now` only serves to refuse event times that are in the wrong unit. The
    /// cells of its row share the buffer of `cells` with those of other records.
    pub fn decode(
        &self,
        record: &SourceRecord<'_>,
        now: EventTime,
        cells: &mut CellListBuilder,
    ) -> IngestOutcome {
        // The next record discards the cells that a panic leaves in the builder.
        let outcome = catch_decoder_panic(|| match record.value {
            None => self.apply_tombstone(record, now),
            Some(value) => self
                .reader
                .read_value(record, value)
                .and_then(|contents| self.apply_contents(record, &contents, now, cells)),
        });
        let outcome = outcome.unwrap_or_else(|panic| Err(invalid(panic.to_string()).into()));
        outcome.unwrap_or_else(|error| match error {
            RecordError::Refused(error) => IngestOutcome::Refuse(shorten_message(error)),
            RecordError::Unrelated(error) => IngestOutcome::Unrelated(error),
            RecordError::SchemaNeeded(reference) => IngestOutcome::SchemaNeeded(reference),
            RecordError::Skipped(reason) => IngestOutcome::Skip(reason),
        })
    }

    /// Compares the row that a tombstone with this record's Kafka key would delete with the record's own
    /// row. A record without the view's join keys counts if its Kafka key could be taken for them.
    fn check_kafka_key(
        &self,
        record: &SourceRecord<'_>,
        row_key: Option<&EntityKey>,
    ) -> Result<(), RecordError> {
        if record.key.is_none() || self.key_check() == KeyCheck::Different {
            return Ok(());
        }
        // Each record passes here, and most keys are the digits of an id.
        if let (Some(number), Some(row_key)) = (self.reader.read_digits_of_key(record), row_key)
            && self.mapping.is_key_of_number(row_key, number)
        {
            self.record_key_check(KeyCheck::Same);
            return Ok(());
        }
        let kafka_key = match self.reader.read_key(record) {
            Ok(key) => self.mapping.read_key_of_tombstone(&key).ok(),
            Err(error @ RecordError::SchemaNeeded(_))
                if self.tombstones == TombstoneHandling::Delete =>
            {
                return Err(error);
            }
            Err(_) => None,
        };
        if kafka_key.as_ref() != row_key {
            self.record_key_check(KeyCheck::Different);
        } else if row_key.is_some() {
            self.record_key_check(KeyCheck::Same);
        }
        Ok(())
    }

    fn apply_contents(
        &self,
        record: &SourceRecord<'_>,
        contents: &DecodedContents<'_>,
        now: EventTime,
        cells: &mut CellListBuilder,
    ) -> Result<IngestOutcome, RecordError> {
        let described = self.find_row(record, &contents.value)?;
        // Any field of a stream may be null, also one from the Kafka key.
        let has_null_key = self.mapping.is_stream() && record.key.is_none();
        let record_key =
            (self.needs_record_key && !has_null_key).then(|| self.reader.read_key(record));
        let record_key = record_key.transpose()?;
        let fields = RecordFields { value: described.row, key: record_key.as_ref() };
        // Without a schema, Debezium's JSON has decimal numbers as the base64 of their bytes.
        let may_have_base64_decimals = contents.format == ContentsFormat::Json
            && described.event.map_or_else(
                || debezium::is_flat_event(described.row),
                |event| event.field("source").is_some(),
            );
        if let Some(since) = self.mapping.events_since {
            described.check_is_event()?;
            if self.mapping.keys.is_empty() {
                self.mapping.check_has_stream_field(fields)?;
            }
            if self.mapping.keys.iter().any(|key| fields.find(&key.path) == Some(&FieldValue::Null))
            {
                return Err(SkipReason::NullKey.into());
            }
            let key = self
                .mapping
                .read_key(fields)
                .map_err(|error| self.explain_missing_key(fields, error))?;
            let event_time =
                self.mapping.read_event_time(fields, described.event, record.timestamp_ms, now)?;
            if event_time.is_some_and(|time| time < since) {
                return Err(SkipReason::BeforeSince.into());
            }
            let cells =
                self.mapping.read_cells(fields, may_have_base64_decimals, cells, |_, _| false)?;
            if matches!(contents.format, ContentsFormat::Avro | ContentsFormat::Protobuf) {
                let values = cells.iter().filter(|(_, value)| value.is_some());
                self.observations.record_fields(&self.mapping, fields, values.count());
            }
            return Ok(IngestOutcome::Write(RecordRow {
                key,
                previous_key: None,
                event_time,
                cells,
                refusal: None,
            }));
        }
        if described.is_deleted {
            return self.apply_deletion(record, fields, &described, now);
        }
        // The row that an update replaced, if the view had taken it.
        let before = described.before.map(|value| RecordFields { value, ..fields });
        let before = before.filter(|before| self.mapping.matches_filters(*before) == Some(true));
        let previous_key = before.and_then(|before| self.mapping.read_key(before).ok());
        let key = self.mapping.read_key(fields);
        if self.mapping.matches_filters(fields) != Some(true) {
            self.check_kafka_key(record, key.as_ref().ok())?;
            // The row of the table may have matched before. If the view never had it, nothing is lost.
            let may_have_left = || self.is_update_of_own_row(record, &described);
            let key = previous_key.or_else(|| key.ok().filter(|_| may_have_left()));
            let key = key.ok_or(SkipReason::Filtered)?;
            let event_time = self.read_deletion_time(record, fields, described.event, now)?;
            return Ok(IngestOutcome::Delete { key, event_time });
        }
        let cells =
            self.read_row_cells(record, fields, &described, may_have_base64_decimals, cells);
        let key = key.map_err(|error| self.explain_missing_key(fields, error))?;
        self.check_kafka_key(record, Some(&key))?;
        if self.key_check() == KeyCheck::Different {
            self.observe_table_row(record, &key, &described);
        }
        let (cells, refusal) = cells?;
        if matches!(contents.format, ContentsFormat::Avro | ContentsFormat::Protobuf) {
            self.observations.record_fields(&self.mapping, fields, cells.count().into());
        }
        if cells.count() == 0 {
            return Err(refusal.map_or_else(|| SkipReason::NoValue.into(), RecordError::from));
        }
        let timestamp = record.timestamp_ms;
        let event_time = self.mapping.read_event_time(fields, described.event, timestamp, now)?;
        Ok(IngestOutcome::Write(RecordRow {
            previous_key: previous_key.filter(|previous| *previous != key).map(Box::new),
            key,
            event_time,
            cells,
            refusal: refusal.map(Box::new),
        }))
    }

    /// Reads the features of a row without the values that a database has left out. Also returns a refusal
    /// if the record does not say whether it has left out a value.
    fn read_row_cells(
        &self,
        record: &SourceRecord<'_>,
        fields: RecordFields<'_, '_>,
        described: &DescribedRow<'_, '_>,
        may_have_base64_decimals: bool,
        cells: &mut CellListBuilder,
    ) -> Result<(CellList, Option<RequestError>), RecordError> {
        let mut refusal = None;
        let is_left_out = |feature: &MappedFeature, value: &FieldValue<'_>| {
            if debezium::is_left_out(feature, value, described.row) {
                return true;
            }
            if !debezium::is_null_array(feature, value) {
                return false;
            }
            if described.lacks_previous_row(record) {
                refusal.get_or_insert_with(|| debezium::refuse_null_array(feature));
                return true;
            }
            // The array changes only if the previous row has another one.
            described.before.is_some_and(|before| {
                let old = feature.paths().find_map(|path| path.find_in(before));
                old.is_none_or(|old| *old == FieldValue::Null)
            })
        };
        let cells =
            self.mapping.read_cells(fields, may_have_base64_decimals, cells, is_left_out)?;
        Ok((cells, refusal))
    }

    /// A record without the field of a join key may be meant for another view.
    fn explain_missing_key(
        &self,
        fields: RecordFields<'_, '_>,
        error: RequestError,
    ) -> RecordError {
        let is_absent = self.mapping.keys.iter().any(|key| fields.find(&key.path).is_none());
        if is_absent { RecordError::Unrelated(error) } else { error.into() }
    }

    /// Records what a written row shows about its table, whose primary key is not the join key.
    fn observe_table_row(
        &self,
        record: &SourceRecord<'_>,
        key: &EntityKey,
        described: &DescribedRow<'_, '_>,
    ) {
        let TopicObservations { deleted_keys, has_update_without_previous_row, .. } =
            &*self.observations;
        if let Some(record_key) = record.key.filter(|_| described.may_lack_columns()) {
            deleted_keys.record_write(record_key, key.as_bytes());
        }
        // The last update counts, so that the warning ends when the table is changed.
        if described.lacks_previous_row(record) {
            has_update_without_previous_row.store(true, Ordering::Relaxed);
            deleted_keys.record_missing_row();
        } else if described.before.is_some() {
            has_update_without_previous_row.store(false, Ordering::Relaxed);
            deleted_keys.record_whole_row();
        }
    }

    /// Whether a record updates a table's row without its previous values, and that row is the only one
    /// with its join keys that the view can take.
    fn is_update_of_own_row(
        &self,
        record: &SourceRecord<'_>,
        described: &DescribedRow<'_, '_>,
    ) -> bool {
        described.lacks_previous_row(record)
            && self.key_check() == KeyCheck::Same
            && (self.reader.read_key(record)).is_ok_and(|key| !self.mapping.is_key_filtered(&key))
    }

    /// Finds the row in a record's value.
    pub(crate) fn find_row<'v, 'a>(
        &self,
        record: &SourceRecord<'_>,
        value: &'v FieldValue<'a>,
    ) -> Result<DescribedRow<'v, 'a>, RecordError> {
        if hopsworks::is_only_offline(record) {
            return Err(SkipReason::OfflineOnly.into());
        }
        if !debezium::is_change_event(value) {
            if self.reader.format == RecordFormat::Debezium {
                let message = "the record is not a change event with op and before or after; if the connector flattens its events, set the format to json or avro";
                return Err(invalid(message).into());
            }
            // A connector that begins to flatten its events may send only a tombstone for a deletion.
            if self.has_change_events() {
                self.observations.has_change_events.store(false, Ordering::Relaxed);
            }
            return Ok(DescribedRow {
                row: value,
                event: None,
                before: None,
                is_deleted: hopsworks::is_deletion(record)
                    || debezium::is_flat_deletion(record, value),
            });
        }
        self.record_change_events();
        let (row, before, is_deleted) = match ChangeEvent::read(value)? {
            ChangeEvent::Write { row, before } => (row, before, false),
            ChangeEvent::Delete { row } => (row, None, true),
            ChangeEvent::Message => return Err(SkipReason::LogMessage.into()),
        };
        Ok(DescribedRow { row, event: Some(value), before, is_deleted })
    }
}

/// Leaves out the middle of a long message. A message may quote a value of megabytes, and it goes to
/// the headers of a dead letter, to the log and to the region's metadata.
fn shorten_message(mut error: RequestError) -> RequestError {
    let message = &mut error.message;
    if message.len() > 2 * MESSAGE_END_BYTES {
        let start = message.floor_char_boundary(MESSAGE_END_BYTES);
        let end = message.ceil_char_boundary(message.len() - MESSAGE_END_BYTES);
        message.replace_range(start..end, "…");
    }
    error
}
