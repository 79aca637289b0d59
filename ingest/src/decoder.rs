//! Decodes the records of one source for one view.

use crate::{
    IngestOutcome, RecordRow, SchemaReference, SkipReason, SourceRecord, SourceSettings,
    ViewFields, ViewMapping,
    contents::{ContentsReader, RecordError},
    debezium::{self, ChangeEvent},
    field_value::FieldValue,
    hopsworks, invalid,
    mapping::{CompiledMapping, RecordFields, read_timestamp},
    record_schema::{ContentsFormat, DecodedContents, RecordSchema},
    registry::RegisteredSchema,
};
use proto::{
    cell_list::CellListBuilder,
    panic_guard::catch_decoder_panic,
    reason::{ErrorReason, RequestError},
    source::{RecordFormat, TombstoneHandling},
    time::EventTime,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The number of schemas that a decoder keeps. A topic has a few. If a fault causes more, the
/// decoder forgets them and asks again. The limit is above what one batch of records can name.
const MAX_SCHEMAS: usize = 20_000;

/// How much of its start and of its end a long message keeps.
const MESSAGE_END_BYTES: usize = 500;

/// Decodes the records of one source for one view.
///
/// It is pure, except that it remembers whether the topic has change events of Debezium. Clones are
/// cheap and share that.
#[derive(Debug, Clone)]
pub struct RecordDecoder {
    pub(crate) reader: ContentsReader,
    pub(crate) mapping: Arc<CompiledMapping>,
    tombstones: TombstoneHandling,
    has_change_events: Arc<AtomicBool>,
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

impl RecordDecoder {
    /// Creates a decoder. Fails if the mapping names join keys or features that the view does not
    /// have, or if the source's schema is invalid. The error names the setting, such as
    /// `from.features.orders_30d`.
    pub fn new(
        settings: &SourceSettings,
        view: ViewFields,
        mapping: &ViewMapping,
    ) -> Result<Self, RequestError> {
        let fixed_schema = settings.schema.as_deref().map(RecordSchema::parse_fixed);
        let fixed_schema = fixed_schema.transpose().map_err(|error| {
            let message = format!(
                "the schema for topic {} is invalid: {error}",
                settings.topic
            );
            RequestError::for_field(ErrorReason::InvalidDefinition, "schema", message)
        })?;
        Ok(Self {
            reader: ContentsReader {
                format: settings.format,
                fixed_schema: fixed_schema.map(Arc::new),
                schemas: BTreeMap::new(),
            },
            mapping: Arc::new(CompiledMapping::new(&view, mapping)?),
            tombstones: mapping.tombstones,
            has_change_events: Arc::default(),
        })
    }

    /// Adds a schema that [`IngestOutcome::SchemaNeeded`] asked for. If it is invalid, its records are
    /// refused with the reason.
    pub fn add_schema(&mut self, reference: SchemaReference, schema: &RegisteredSchema) {
        let schemas = &mut self.reader.schemas;
        if schemas.len() >= MAX_SCHEMAS {
            schemas.clear();
        }
        schemas.insert(reference, Arc::new(RecordSchema::from_registered(schema)));
    }

    /// Decodes a record. `now` only serves to refuse event times that are in the wrong unit. The
    /// cells of its row share the buffer of `cells` with those of other records.
    #[must_use]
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
            RecordError::SchemaNeeded(reference) => IngestOutcome::SchemaNeeded(reference),
            RecordError::Skipped(reason) => IngestOutcome::Skip(reason),
        })
    }

    fn apply_tombstone(
        &self,
        record: &SourceRecord<'_>,
        now: EventTime,
    ) -> Result<IngestOutcome, RecordError> {
        // Debezium sends a change event for the deletion first. The timestamp of the tombstone can be
        // later than the next insert.
        let follows_event = self.reader.format == RecordFormat::Debezium
            || self.has_change_events.load(Ordering::Relaxed);
        if follows_event {
            return Err(SkipReason::AfterDeletion.into());
        }
        match self.tombstones {
            TombstoneHandling::Ignore => Err(SkipReason::Tombstone.into()),
            TombstoneHandling::Delete => {
                let key = self.reader.read_key(record)?;
                Ok(IngestOutcome::Delete {
                    key: self.mapping.read_key_of_tombstone(&key)?,
                    event_time: read_timestamp(record.timestamp_ms, now)?,
                })
            }
        }
    }

    fn apply_contents(
        &self,
        record: &SourceRecord<'_>,
        contents: &DecodedContents<'_>,
        now: EventTime,
        cells: &mut CellListBuilder,
    ) -> Result<IngestOutcome, RecordError> {
        let described = self.find_row(record, &contents.value)?;
        let key = if self.mapping.needs_record_key() {
            Some(self.reader.read_key(record)?)
        } else {
            None
        };
        let fields = RecordFields {
            value: described.row,
            key: key.as_ref(),
        };
        let key = self.mapping.read_key(fields)?;
        if described.is_deleted {
            let event_time = self.read_deletion_time(record, fields, described.event, now)?;
            return Ok(IngestOutcome::Delete { key, event_time });
        }
        // Without a schema, Debezium's JSON has decimal numbers as the base64 of their bytes.
        let may_have_base64_decimals =
            described.event.is_some() && contents.format == ContentsFormat::Json;
        let cells = self.mapping.read_cells(
            fields,
            may_have_base64_decimals,
            cells,
            |feature, value| {
                described.event.is_some() && debezium::is_left_out(feature, value, described.before)
            },
        )?;
        if cells.count() == 0 {
            return Err(SkipReason::NoValue.into());
        }
        let timestamp = record.timestamp_ms;
        let event_time = self
            .mapping
            .read_event_time(fields, described.event, timestamp, now)?;
        Ok(IngestOutcome::Write(RecordRow {
            key,
            event_time,
            cells,
        }))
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
                let message = "the record is not a change event with op, source and ts_ms; if the connector flattens its events, set the format to json or avro";
                return Err(invalid(message).into());
            }
            return Ok(DescribedRow {
                row: value,
                event: None,
                before: None,
                is_deleted: hopsworks::is_deletion(record) || debezium::is_flat_deletion(value),
            });
        }
        self.has_change_events.store(true, Ordering::Relaxed);
        let (row, before, is_deleted) = match ChangeEvent::read(value)? {
            ChangeEvent::Write { row, before } => (row, before, false),
            ChangeEvent::Delete { row } => (row, None, true),
            ChangeEvent::Message => return Err(SkipReason::LogMessage.into()),
        };
        Ok(DescribedRow {
            row,
            event: Some(value),
            before,
            is_deleted,
        })
    }

    /// Finds the event time of a deletion. The deleted row has that of its last update, or none. The
    /// deletion came later: when the database committed it, or when the record was sent.
    fn read_deletion_time(
        &self,
        record: &SourceRecord<'_>,
        fields: RecordFields<'_, '_>,
        event: Option<&FieldValue<'_>>,
        now: EventTime,
    ) -> Result<Option<EventTime>, RequestError> {
        let timestamp = record.timestamp_ms;
        if self.mapping.event_time.is_none() {
            return read_timestamp(timestamp, now);
        }
        let row_time = self.mapping.read_event_time(fields, event, timestamp, now);
        let commit_time = event.and_then(debezium::read_commit_time);
        match row_time.ok().flatten().max(commit_time) {
            None => read_timestamp(timestamp, now),
            event_time => Ok(event_time),
        }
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
