//! Turns the chunks of a stream into the rows of its table, and its erasures into notices.
//!
//! Each file contains one [class](FileClass) of rows, so readers choose among originals, copies
//! and loads without opening a file.

use super::{Change, ChangeSource};
use crate::{
    data_file::{CHUNK_BYTES, DataFile, DataFileWriter, FileName, FileTag},
    stream_erasure::StreamErasures,
    table::{STREAM_COLUMNS, TableDefinition, stream_events},
};
use anyhow::{Context as _, ensure};
use columns::ColumnBuilder;
use proto::{
    event_stream::{
        Chunk, ChunkOrigin, KNOWN_TIME_FIELD, LoadId, LogId, StreamEvent, StreamRowKey,
        StreamRowKind, read_cell,
    },
    id::{FeatureId, RegionId, Revision},
    key::EntityKey,
    record::RecordView,
    types::FeatureType,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView, stream::ErasureRule};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FileClass {
    Events { origin: RegionId, is_copy: bool, load: Option<LoadId> },
    Notices,
}

/// Encodes the chunks and erasures among some records, and ignores the other rows of the stream.
/// Without `erasures`, the next maintenance blanks the files.
pub(super) fn encode(
    changes: &[Change],
    stream: &CatalogView,
    erasures: Option<&StreamErasures>,
    catalog: &Catalog,
    name: &mut FileName,
) -> anyhow::Result<Vec<DataFile>> {
    let table = TableDefinition::for_view(stream, catalog);
    let cluster = catalog.cluster_settings().context("there is no cluster yet")?.id;
    let rules = catalog.registry().erasure_rules(&stream.definition);
    let archiver = name.region;
    let new_builder =
        |class: &FileClass| FileBuilder::new(*class, archiver, stream, &table, erasures);
    let mut builders = BTreeMap::new();
    for change in changes {
        let record = RecordView::parse(&change.record)?;
        let version = record.version();
        let kind = StreamRowKey::decode(record.key())?.kind;
        if let StreamRowKind::Chunk { log, .. } = kind
            && let Some(cell) = read_cell(
                &record,
                stream
                    .schema(record.schema_version())
                    .context("its schema is not known here yet")?,
            )?
        {
            let mut chunk = Chunk::decode(&change.record.slice_ref(cell))?;
            if !chunk.origin.adds_events() {
                continue;
            }
            let is_restored = chunk.cluster != cluster;
            if is_restored {
                // The old cluster may have counted its revisions further than the backup has.
                chunk.revision = Revision(0);
            }
            let is_append = matches!(change.source, ChangeSource::Log { .. });
            let class = FileClass::Events {
                origin: version.origin,
                is_copy: is_restored || !is_append || version.origin != archiver,
                load: match chunk.origin {
                    ChunkOrigin::Load(part) => Some(part.load),
                    ChunkOrigin::WriteApi
                    | ChunkOrigin::Kafka { .. }
                    | ChunkOrigin::Retraction { .. } => None,
                },
            };
            builders
                .entry(class)
                .or_insert_with_key(new_builder)
                .add_chunk(&chunk, log, version)?;
        } else if let StreamRowKind::Erasure { list, key } = kind
            && record.is_erasure()
        {
            for rule in rules.iter().filter(|rule| rule.list.row_set() == list) {
                let builder = builders.entry(FileClass::Notices).or_insert_with_key(new_builder);
                builder.add_notice(rule, &key, version)?;
            }
        }
    }
    builders.into_values().filter_map(|builder| builder.finish(name.take()).transpose()).collect()
}

struct FileBuilder<'a> {
    class: FileClass,
    archiver: RegionId,
    table: &'a TableDefinition,
    erasures: Option<&'a StreamErasures>,
    writer: DataFileWriter,
    own: [ColumnBuilder; STREAM_COLUMNS.len()],
    fields: Vec<ColumnBuilder>,
    /// The number of rows in the columns, and the size of their fields.
    row_count: usize,
    field_bytes: usize,
}

impl<'a> FileBuilder<'a> {
    fn new(
        class: FileClass,
        archiver: RegionId,
        stream: &CatalogView,
        table: &'a TableDefinition,
        erasures: Option<&'a StreamErasures>,
    ) -> Self {
        let new_column = |ty| ColumnBuilder::new(FeatureType::Scalar(ty));
        Self {
            class,
            archiver,
            table,
            erasures: erasures.filter(|_| class != FileClass::Notices),
            writer: DataFileWriter::for_new_changes(table),
            own: STREAM_COLUMNS.map(|(_, ty)| new_column(ty)),
            fields: stream_events(stream).fields.iter().map(|field| new_column(field.ty)).collect(),
            row_count: 0,
            field_bytes: 0,
        }
    }

    fn add_chunk(&mut self, chunk: &Chunk, log: LogId, version: CellVersion) -> anyhow::Result<()> {
        let count = chunk.events.len();
        let [
            times,
            ..,
            logs,
            offsets,
            revisions,
            sources,
            topics,
            kafka_partitions,
            kafka_offsets,
            loads,
            load_parts,
            known_times,
            _,
            _,
        ] = &mut self.own;
        logs.push_repeated(log.0, count);
        revisions.push_repeated(chunk.revision.0, count);
        match chunk.origin {
            ChunkOrigin::WriteApi | ChunkOrigin::Retraction { .. } => {}
            ChunkOrigin::Kafka { source, topic, .. } => {
                sources.push_repeated(i64::from(source.0), count);
                topics.push_repeated(i64::from(topic), count);
            }
            ChunkOrigin::Load(part) => {
                loads.push_repeated(part.load.0, count);
                load_parts.push_repeated(part.part, count);
            }
        }
        for (event, offset) in chunk.events.iter().zip(chunk.first_offset..) {
            times.push(&event.time.micros().to_le_bytes())?;
            offsets.push(&offset.to_le_bytes())?;
            if let Some((partition, offset)) = event.record {
                kafka_partitions.push(&partition.0.to_le_bytes())?;
                kafka_offsets.push(&offset.to_le_bytes())?;
            }
            push_fields(event, &mut self.fields, known_times)?;
            self.field_bytes += event.fields.value_bytes();
        }
        self.complete_rows(count, version)
    }

    fn add_notice(
        &mut self,
        rule: &ErasureRule,
        key: &EntityKey,
        version: CellVersion,
    ) -> anyhow::Result<()> {
        let entity = &rule.list.entity;
        let [times, .., entities] = &mut self.own;
        times.push(&version.event_time.micros().to_le_bytes())?;
        entities.push(rule.label.as_bytes())?;
        let types: Vec<_> = entity.keys.iter().map(|key| key.ty).collect();
        for (field, value) in rule.key_fields.iter().zip(key.values(&types)?) {
            let column = &mut self.fields[usize::from(field.0)];
            column.push(&value.encode(column.ty)?)?;
        }
        self.field_bytes += key.as_bytes().len();
        self.complete_rows(1, version)
    }

    /// Adds the columns that all rows have, and nulls in those that the last rows have not set.
    fn complete_rows(&mut self, count: usize, version: CellVersion) -> anyhow::Result<()> {
        let [_, known_times, origins, archivers, copies, .., erased, _] = &mut self.own;
        let is_copy = matches!(self.class, FileClass::Events { is_copy: true, .. });
        known_times.push_repeated(version.write_time.micros(), count);
        origins.push_repeated(i32::from(version.origin.0), count);
        archivers.push_repeated(i32::from(self.archiver.0), count);
        copies.push_repeated(u8::from(is_copy), count);
        erased.push_repeated(u8::from(self.class == FileClass::Notices), count);
        self.row_count += count;
        for column in self.own.iter_mut().chain(&mut self.fields) {
            column.pad_with_nulls(self.row_count);
        }
        let slot_bytes = self.row_count * self.table.schema.fields().len() * size_of::<u64>();
        if self.field_bytes + slot_bytes >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let columns = self.own.iter_mut().chain(&mut self.fields);
        let mut batch = ColumnBuilder::take_batch(columns, &self.table.schema)?;
        if let Some(erasures) = self.erasures {
            batch = erasures.blank(batch)?;
        }
        self.row_count = 0;
        self.field_bytes = 0;
        self.writer.write(&batch)
    }

    fn finish(mut self, name: FileName) -> anyhow::Result<Option<DataFile>> {
        self.flush()?;
        let mut file = self.writer.finish(name)?;
        if let Some((file, erasures)) = file.as_mut().zip(self.erasures) {
            FileTag::AppliedEntries.set(&mut file.add, erasures.entry_count);
        }
        Ok(file)
    }
}

fn push_fields(
    event: &StreamEvent,
    columns: &mut [ColumnBuilder],
    known_times: &mut ColumnBuilder,
) -> anyhow::Result<()> {
    let mut cells = event.fields.iter().peekable();
    let fields = (0..).map(FeatureId).zip(columns);
    for (id, column) in fields.chain([(KNOWN_TIME_FIELD, known_times)]) {
        let cell = cells.next_if(|(field, _)| *field == id);
        column.push_optional(cell.and_then(|(_, value)| value))?;
    }
    ensure!(cells.next().is_none(), "this node does not have the newest definitions yet");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{maintenance::files::stream_class_of, read_rows, testing::stream_catalog};
    use proto::{
        event_stream::{LoadPart, StreamPartition},
        hlc::Hlc,
        id::{ClusterId, FeatureId, Position, ShardId},
        record::{self, RecordKind},
        row::{Cell, CellValue, Row},
        time::EventTime,
    };
    use serde_json::json;

    #[test]
    fn only_own_appends_are_originals_and_each_class_has_its_own_file() {
        let catalog = stream_catalog();
        let stream = catalog.streams().next().unwrap();
        let change = |cluster, region, origin, source| {
            let time = EventTime::saturating(5);
            let fields = [(FeatureId(1), CellValue::Value("phone".into()))].into_iter().collect();
            let events = vec![StreamEvent { time, record: None, fields }; 2];
            let chunk = Chunk {
                cluster: ClusterId(cluster),
                revision: Revision(3),
                first_offset: 10,
                origin,
                ends_write: false,
                events,
            };
            let version =
                CellVersion { event_time: time, write_time: Hlc::ZERO, origin: RegionId(region) };
            let mut row = Row::default();
            row.set(
                FeatureId(0),
                Cell::Latest { version, content: CellValue::Value(chunk.encode().into()) },
            );
            let kind = StreamRowKind::Chunk { log: LogId(7), number: 0 };
            let key = StreamRowKey { partition: StreamPartition(0), kind }.encode();
            let mut bytes =
                record::encode(&row, RecordKind::Image, key.as_bytes(), stream.newest_schema())
                    .unwrap()
                    .bytes;
            record::seal(&mut bytes, Position(1));
            Change { shard: ShardId(0), source, record: bytes.into(), baseline_micros: None }
        };
        let append = ChangeSource::Log { known_micros: 0 };
        let retraction = ChunkOrigin::Retraction(proto::event_stream::Retraction {
            chunk: 0,
            accepted_at: EventTime::default(),
            winner: RegionId(2),
            winning_log: LogId(2),
            winning_chunk: 0,
        });
        let changes = [
            // These two add no rows.
            change(1, 1, retraction, append),
            change(1, 3, retraction, ChangeSource::Copy),
            change(1, 1, ChunkOrigin::WriteApi, append),
            change(1, 1, ChunkOrigin::Load(LoadPart { load: LoadId(9), part: 0 }), append),
            change(2, 1, ChunkOrigin::WriteApi, append),
            change(1, 1, ChunkOrigin::WriteApi, ChangeSource::Baseline(RegionId(1))),
            change(1, 2, ChunkOrigin::WriteApi, ChangeSource::Copy),
        ];
        let mut name = FileName { region: RegionId(1), began_at_millis: 0, random: 0 };
        let files = encode(&changes, stream, None, &catalog, &mut name).unwrap();

        let classes: Vec<_> = files.iter().map(|file| stream_class_of(&file.add)).collect();
        assert_eq!(
            classes,
            [
                [Some(1), None, None],
                [Some(1), None, Some(9)],
                [Some(1), Some(1), None],
                [Some(2), Some(1), None]
            ]
        );
        let second_original = json!({
            "event_time": 5, "_known_time": 0, "_origin": 1, "_archived_by": 1, "_is_copy": false,
            "_log": 7, "_offset": 11, "_revision": 3, "_erased": false, "device": "phone",
        });
        assert_eq!(read_rows(files[0].bytes.clone()).unwrap()[1..], [second_original]);
        let copies = read_rows(files[2].bytes.clone()).unwrap();
        let revisions: Vec<_> = copies.iter().filter_map(|row| row["_revision"].as_u64()).collect();
        assert_eq!(revisions, [0, 0, 3, 3]);
    }
}
