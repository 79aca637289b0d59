//! Appends events to a partition of a stream. The new chunk, the log's head, the Kafka offsets and
//! the events' ids are written in one entry, so they are committed or lost together.

use super::{
    CurrentRows, IndexedRowKey, ValidationContext, damaged, encode_row,
    event_ids::IdFilter,
    events::{KeyChange, reject},
    new_version,
};
use aggregate::{EventError, limits::PARTITIONS};
use bytes::Bytes;
use datapath::write::{
    event_ids::find_event_id,
    event_time_limits::check_event_time,
    known_time::check_known_time,
    stream::check_event,
    writer::{Blanking, EventBatch, EventOrigin, EventTopic, WriteRow},
};
use proto::{
    event_stream::{
        Chunk, ChunkOrigin, EventIdHash, KafkaOffset, KafkaOffsets, KafkaPass, LogHead, LogId,
        StreamEvent, StreamPartition, StreamRowKey, StreamRowKind, find_known_time, read_cell,
    },
    hlc::Hlc,
    id::{ClusterId, FeatureId, Position},
    injected_bug::InjectedBug,
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView, UnsealedRecord},
    request::RowSummary,
    row::{Cell, CellValue, EventWriter, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::CatalogView;

pub(super) struct AdmittedEvent<'a> {
    pub row: &'a WriteRow,
    pub event: StreamEvent,
    /// Set if the stream drops the event's duplicates. An erasure may have blanked the id in `event`.
    pub id: Option<EventIdHash>,
    /// Whether the event has lost the fields of a blocked key.
    is_blocked: bool,
}

/// Appends adjacent events with the same key as one chunk, or writes a barrier. `following` is the
/// next row of their part.
pub(super) fn append(
    rows: &[WriteRow],
    following: Option<&WriteRow>,
    stream: &CatalogView,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<KeyChange, RequestError> {
    let StreamRowKey { partition, kind } =
        StreamRowKey::decode(rows[0].key.as_bytes()).map_err(damaged)?;
    let read = |kind| read_stream_row(stream, &StreamRowKey { partition, kind }, current_rows);
    let cluster = context.catalog.cluster_settings().expect("the cluster has a stream").id;
    let incarnation = context.incarnation.expect("only the log thread appends to streams");
    let log = LogId::new(cluster, context.region, incarnation, partition);
    let mut head = read_head(stream, partition, log, current_rows)?;
    let is_behind = head.revision > context.catalog.revision();
    head.revision = head.revision.max(context.catalog.definitions_revision());

    let mut outcome = RowSummary { accepted: rows.len() as u32, ..RowSummary::default() };
    let mut new_rows = Vec::new();
    let mut ids = None;
    if kind != StreamRowKind::Barrier {
        let origin = find_origin(&kind, context.events)?;
        let is_identified = kind == StreamRowKind::IdentifiedEvent;
        let mut events = Vec::with_capacity(rows.len());
        for row in rows {
            match admit_event(row, is_identified, origin, stream, context) {
                Ok(event) => events.push(event),
                Err(error) => outcome.rejected.push(reject(row, error)),
            }
        }
        outcome.accepted = events.len() as u32;
        let ends_write = !following.is_some_and(|next| next.is_event_of_same_key(&rows[0]));
        if let ChunkOrigin::Kafka { source, topic, pass } = origin {
            // The stream may have got an id, and the barrier has promised that all later records have one.
            if is_behind && context.catalog.registry().has_safe_defaults() {
                let message =
                    "the stream's newest definition has not reached this node yet; try again";
                return Err(RequestError::new(ErrorReason::RevisionChanged, message));
            }
            let stored = read(StreamRowKind::Offsets(source))?.map_or_default(|row| row.cell);
            let mut offsets = KafkaOffsets::decode(&stored).map_err(damaged)?;
            let state = stream.definition.stream.as_ref().expect("the caller has found a stream");
            let mut archived: Vec<_> = state.archived_offsets(source).collect();
            if context.injected_bug.has(InjectedBug::ArchivedOffsetsIgnored) {
                archived.clear();
            }
            let repeats =
                take_repeated_records(&mut events, partition, topic, &mut offsets, &archived);
            outcome.superseded = repeats.len() as u32;
            if !events.is_empty() {
                new_rows.push((StreamRowKind::Offsets(source), offsets.encode()));
            }
            if state.replays_kafka_in(context.region) {
                let pass = KafkaPass { is_replay: true, ..pass };
                let origin = ChunkOrigin::Kafka { source, topic, pass };
                new_rows.extend(add_chunk(&mut head, log, cluster, origin, ends_write, repeats));
            }
        }
        if is_identified {
            let filter = IdFilter::new(stream, context)?;
            let chunk = (log, head.chunk_count);
            ids = Some(filter.keep_new_events(&mut events, chunk, &mut outcome, current_rows)?);
        }
        outcome.add(count_unserved(&events, origin, stream, context));
        new_rows.extend(add_chunk(&mut head, log, cluster, origin, ends_write, events));
        if new_rows.is_empty() {
            return Ok(KeyChange::without_records(outcome));
        }
    }
    new_rows.push((StreamRowKind::Head(log), head.encode()));

    let mut change = KeyChange::without_records(outcome);
    change.ids = ids;
    let version = new_version(&rows[0], change.row.order, context);
    for (kind, cell) in new_rows {
        let key = StreamRowKey { partition, kind };
        let record = encode_stream_row(stream, &key, cell, version, RecordKind::ImageAndDelta)?;
        change.row.records.push(record);
    }
    Ok(change)
}

/// Counts the events that lookups will not include. They are stored anyway, because the undo of a
/// load or a longer window uncovers them.
fn count_unserved(
    events: &[AdmittedEvent<'_>],
    origin: ChunkOrigin,
    stream: &CatalogView,
    context: &ValidationContext<'_>,
) -> RowSummary {
    let is_live = !matches!(origin, ChunkOrigin::Load(_));
    let id = stream.definition.id;
    let now = context.min_write_time.event_time();
    let views = context.catalog.views_of_stream(id).iter();
    let expired_before =
        views.filter_map(|view| Some(view.as_aggregate()?.expired_before(now))).min();
    let is_blanked = context.catalog.view_with_whole_events(id).is_some();
    let mut counts = RowSummary::default();
    for AdmittedEvent { event, is_blocked, .. } in events {
        let is_erased = is_blanked && event.fields.count() == 0;
        if *is_blocked {
            counts.erased += 1;
        } else if is_erased || (is_live && stream.stream_loads.load_at(event.time).is_some()) {
            counts.superseded += 1;
        } else if is_live && expired_before.is_some_and(|limit| event.time < limit) {
            counts.expired += 1;
        }
    }
    counts
}

/// Advances the head of a log by a chunk, and returns the chunk's row. There are no empty chunks.
fn add_chunk(
    head: &mut LogHead,
    log: LogId,
    cluster: ClusterId,
    origin: ChunkOrigin,
    ends_write: bool,
    events: Vec<AdmittedEvent<'_>>,
) -> Option<(StreamRowKind, Vec<u8>)> {
    if events.is_empty() {
        return None;
    }
    let events = events.into_iter().map(|admitted| admitted.event).collect();
    let kind = StreamRowKind::Chunk { log, number: head.chunk_count };
    let chunk = Chunk {
        cluster,
        revision: head.revision,
        first_offset: head.event_count,
        origin,
        ends_write,
        events,
    };
    head.chunk_count += 1;
    if origin.adds_events() {
        head.event_count += chunk.events.len() as u64;
    }
    Some((kind, chunk.encode()))
}

pub(super) fn encode_stream_row(
    stream: &CatalogView,
    key: &StreamRowKey,
    cell: Vec<u8>,
    version: CellVersion,
    kind: RecordKind,
) -> Result<UnsealedRecord, RequestError> {
    let mut row = Row::default();
    row.set(FeatureId(0), Cell::Latest { version, content: CellValue::Value(cell.into()) });
    encode_row(&row, kind, key.encode().as_bytes(), stream.newest_schema())
}

/// Reads the end of a log, which has no row while the log is empty.
pub(crate) fn read_head(
    stream: &CatalogView,
    partition: StreamPartition,
    log: LogId,
    rows: &impl CurrentRows,
) -> Result<LogHead, RequestError> {
    let key = StreamRowKey { partition, kind: StreamRowKind::Head(log) };
    let head = read_stream_row(stream, &key, rows)?.map(|row| LogHead::decode(&row.cell));
    Ok(head.transpose().map_err(damaged)?.unwrap_or_default())
}

/// A stored row of a stream.
pub(crate) struct StreamRow {
    pub cell: Bytes,
    /// The entry that has written the row.
    pub position: Position,
    pub written_at: Hlc,
}

/// Reads one of a stream's rows. Returns `None` if the row does not exist or is deleted.
pub(crate) fn read_stream_row(
    stream: &CatalogView,
    key: &StreamRowKey,
    rows: &impl CurrentRows,
) -> Result<Option<StreamRow>, RequestError> {
    let key = key.encode();
    let row_set = stream.row_set;
    let row =
        IndexedRowKey { row_set, hash: key.hash().with_row_set(row_set), key: key.as_bytes() };
    let Some(bytes) = rows.read(row)?.map(Bytes::from) else {
        return Ok(None);
    };
    let record = RecordView::parse(&bytes).map_err(damaged)?;
    let schema = stream.schema(record.schema_version()).ok_or_else(|| {
        let message = "the newest event fields have not reached this node yet; try again";
        RequestError::new(ErrorReason::RevisionChanged, message)
    })?;
    Ok(read_cell(&record, schema).map_err(damaged)?.map(|cell| StreamRow {
        cell: bytes.slice_ref(cell),
        position: record.position(),
        written_at: record.version().write_time,
    }))
}

fn find_origin(
    kind: &StreamRowKind,
    sender: Option<EventBatch>,
) -> Result<ChunkOrigin, RequestError> {
    match (kind, sender) {
        (StreamRowKind::LiveEvent | StreamRowKind::IdentifiedEvent, None) => {
            Ok(ChunkOrigin::WriteApi)
        }
        (StreamRowKind::LoadedEvent(part), None) => Ok(ChunkOrigin::Load(*part)),
        (
            StreamRowKind::LiveEvent | StreamRowKind::IdentifiedEvent,
            Some(EventBatch {
                origin:
                    EventOrigin::Topic {
                        topic: EventTopic { writer: EventWriter::Source(source), id_hash },
                        ..
                    },
                incarnations,
            }),
        ) => {
            let pass = KafkaPass { incarnations, is_replay: false };
            Ok(ChunkOrigin::Kafka { source, topic: id_hash, pass })
        }
        _ => Err(RequestError::new(
            ErrorReason::InvalidRequest,
            "a stream takes events only from writes, from its sources and from loads",
        )),
    }
}

fn admit_event<'a>(
    row: &'a WriteRow,
    is_identified: bool,
    origin: ChunkOrigin,
    stream: &CatalogView,
    context: &ValidationContext<'_>,
) -> Result<AdmittedEvent<'a>, RequestError> {
    let time = row.event_time.ok_or_else(|| {
        let message = "an event needs an event_time, which decides the windows that it counts in";
        RequestError::for_field(ErrorReason::InvalidRequest, "event_time", message)
    })?;
    check_event_time(time, stream, context.catalog, context.min_write_time)?;
    let event = row.content.as_event().expect("only events are appended");
    let mut fields = check_event(stream, &event.fields)?;
    if let ChunkOrigin::Load(_) = origin
        && let Some(micros) = find_known_time(&fields)
    {
        let now = context.min_write_time.event_time().plus(context.catalog.max_offset());
        check_known_time(EventTime::from_micros(micros), time, now)?;
    }
    let ids = if is_identified { stream.definition.event_ids() } else { None };
    let id = ids.map(|ids| find_event_id(stream, ids, &fields)).transpose()?;
    let blanking = event.blanking.as_deref();
    if let Some(blanking) = blanking {
        fields = blanking.apply(&fields);
    }
    let mut record = None;
    if matches!(origin, ChunkOrigin::Kafka { .. }) {
        let place = event.offset.filter(|place| (place.partition.0 as usize) < PARTITIONS);
        let place = place
            .ok_or_else(|| stream.definition.describe_event_error(EventError::TooManyPartitions))?;
        record = Some((place.partition, place.offset));
    }
    Ok(AdmittedEvent {
        row,
        id,
        event: StreamEvent { time, record, fields },
        is_blocked: matches!(blanking, Some(Blanking::Fields { is_blocked: true, .. })),
    })
}

/// Takes out the Kafka records that the stream already has, and advances `offsets` past the others.
fn take_repeated_records<'a>(
    events: &mut Vec<AdmittedEvent<'a>>,
    target: StreamPartition,
    topic: u32,
    offsets: &mut KafkaOffsets,
    archived: &[&KafkaOffsets],
) -> Vec<AdmittedEvent<'a>> {
    let repeats = events.extract_if(.., |AdmittedEvent { event, .. }| {
        let (partition, offset) = event.record.expect("the event came from Kafka");
        let record = KafkaOffset { topic, offset };
        let is_repeated = offsets.covers(partition, record)
            || archived.iter().any(|archived| {
                archived.covers(partition, record)
                    || archived.covers(KafkaOffsets::share_of(partition, target), record)
            });
        if !is_repeated {
            offsets.0.insert(partition, record);
        }
        is_repeated
    });
    repeats.collect()
}
