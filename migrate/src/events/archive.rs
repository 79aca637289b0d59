//! Archives what release 0.2.0 had logged but not archived when it stopped. The old table of a view
//! has one row for each event, and for each erasure.

use super::log::decode_events;
use aggregate::TopicOffset;
use anyhow::Context as _;
use columns::ColumnBuilder;
use history::{
    changes::{Change, KeyColumns},
    data_file::{CHUNK_BYTES, DataFile, DataFileWriter, FileName},
    table::{EVENT_COLUMNS, TableDefinition, old_event_fields},
};
use proto::{
    id::SchemaVersion,
    record::{RecordKind, RecordView},
    row::EventWriter,
    time::EventTime,
    types::FeatureType,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView};

/// What a row takes besides the bytes of its record, in each column.
const SLOT_BYTES: usize = 8;

/// The [encoder](history::EventTableEncoder) with which the archiver writes a file of such a table.
pub fn encode_logged_events(
    changes: &[Change],
    view: &CatalogView,
    catalog: &Catalog,
    name: FileName,
) -> anyhow::Result<Option<DataFile>> {
    let table = TableDefinition::for_view(view, catalog);
    let mut writer = DataFileWriter::for_new_changes(&table);
    let new_column = |ty| ColumnBuilder::new(FeatureType::Scalar(ty));
    let fields = old_event_fields(view).iter();
    let mut rows = EventRows {
        keys: KeyColumns::new(view),
        own: EVENT_COLUMNS.map(|(_, ty)| new_column(ty)),
        fields: fields.map(|field| new_column(field.ty)).collect(),
    };
    let mut bytes = 0;
    for (index, change) in changes.iter().enumerate() {
        let count = rows
            .add(change)
            .with_context(|| format!("archive events of view {}", view.definition.label()))?;
        bytes += change.record.len() + count * table.schema.fields().len() * SLOT_BYTES;
        if bytes >= CHUNK_BYTES || index + 1 == changes.len() {
            let columns = rows.keys.columns.iter_mut().chain(&mut rows.own).chain(&mut rows.fields);
            writer.write(&ColumnBuilder::take_batch(columns, &table.schema)?)?;
            bytes = 0;
        }
    }
    writer.finish(name)
}

struct EventRows {
    keys: KeyColumns,
    own: [ColumnBuilder; EVENT_COLUMNS.len()],
    fields: Vec<ColumnBuilder>,
}

/// What a row has besides its key and its fields.
struct RowHead {
    /// That of the update or of the erasure.
    version: CellVersion,
    event_time: EventTime,
    /// `None` for an erasure.
    writer: Option<EventWriter>,
    /// The version of the view's schema by which the event was added.
    schema: Option<SchemaVersion>,
    offset: Option<TopicOffset>,
    deleted_through: EventTime,
}

impl EventRows {
    /// Returns the number of new rows. Stored rows have no events, so only their erasures count.
    fn add(&mut self, change: &Change) -> anyhow::Result<usize> {
        let record = RecordView::parse(&change.record)?;
        if let Some(version) = record.deletion() {
            let time = version.event_time;
            let head = RowHead {
                version,
                event_time: time,
                writer: None,
                schema: None,
                offset: None,
                deleted_through: time,
            };
            self.push_head(change, record.key(), &head)?;
            self.fields.iter_mut().for_each(ColumnBuilder::push_null);
        }
        if record.kind() != RecordKind::Events {
            return Ok(1);
        }
        let partial = record.partials()?.pop().context("the record has no events")?;
        let events = decode_events(partial.bytes, self.fields.len())?;
        for event in &events {
            let head = RowHead {
                version: partial.version,
                event_time: event.time,
                writer: Some(partial.writer),
                schema: Some(record.schema_version()),
                offset: event.offset,
                deleted_through: partial.deleted_through,
            };
            self.push_head(change, record.key(), &head)?;
            for (column, value) in self.fields.iter_mut().zip(&event.fields) {
                column.push_optional(*value)?;
            }
        }
        Ok(events.len())
    }

    fn push_head(&mut self, change: &Change, key: &[u8], head: &RowHead) -> anyhow::Result<()> {
        self.keys.push(key)?;
        let CellVersion { write_time, origin, .. } = head.version;
        let source = match head.writer {
            Some(EventWriter::Source(source)) => Some(source),
            Some(
                EventWriter::Region(_)
                | EventWriter::RecentOfRegion(_)
                | EventWriter::RecentOfSource(_)
                | EventWriter::Patch(_)
                | EventWriter::WindowBuild { .. }
                | EventWriter::Load,
            )
            | None => None,
        };
        let is_erasure = [u8::from(head.writer.is_none())];
        let [
            event,
            known,
            write,
            origins,
            shards,
            schemas,
            sources,
            topics,
            partitions,
            offsets,
            deleted_through,
            deleted,
            erased,
            backfill,
            lost_times,
        ] = &mut self.own;
        event.push(&head.event_time.micros().to_le_bytes())?;
        known.push(&change.known_micros(write_time).to_le_bytes())?;
        write.push(&write_time.0.to_le_bytes())?;
        origins.push(&i32::from(origin.0).to_le_bytes())?;
        shards.push(&i32::from(change.shard.0).to_le_bytes())?;
        schemas.push_optional(head.schema.map(|version| i32::from(version.0).to_le_bytes()))?;
        sources.push_optional(source.map(|source| i64::from(source.0).to_le_bytes()))?;
        topics.push_optional(head.offset.map(|place| i64::from(place.topic).to_le_bytes()))?;
        partitions.push_optional(head.offset.map(|place| place.partition.0.to_le_bytes()))?;
        offsets.push_optional(head.offset.map(|place| place.offset.to_le_bytes()))?;
        deleted_through.push(&head.deleted_through.micros().to_le_bytes())?;
        deleted.push(&is_erasure)?;
        erased.push(&is_erasure)?;
        lost_times.push_null();
        Ok(backfill.push(&[u8::from(head.writer == Some(EventWriter::Load))])?)
    }
}
