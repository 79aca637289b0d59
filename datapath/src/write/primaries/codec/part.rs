//! Encodes and decodes a part that is sent to a shard's primary.

use super::VERSION;
use crate::{
    routing::message_header::{
        begin_message, decode_trace, encode_trace, finish_message, read_message,
    },
    trace::TraceContext,
    write::writer::{
        AckLevel, BatchKind, Blanking, EventBatch, EventOffset, EventOrigin, EventTopic,
        EventWrite, ReaderToken, RowChange, RowWrite, WriteBatch, WriteContent, WritePart,
        WriteRow,
    },
};
use bytes::Bytes;
use proto::{
    cell_list::CellList,
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{
        Epoch, FeatureId, Incarnation, ProjectId, RegionId, ResidencyId, Revision, RowSetId,
        SchemaVersion, ShardId, SourcePartition,
    },
    key::{EntityKey, KeyHash},
    limits::{CELL_BYTES, ENTRY_BYTES, FEATURES_PER_VIEW, ROW_KEY_BYTES, ROWS_PER_ENTRY},
    reason::{ErrorReason, RequestError},
    request::{RequestId, RequestPartNumber},
    row::EventWriter,
    time::EventTime,
    version::ChangelogPosition,
};
use replication::FencingToken;
use std::time::Duration;

/// The maximum size of an encoded part. A part becomes one log entry, in which its rows need more
/// space than here.
const MAX_PART_BYTES: usize = 2 * ENTRY_BYTES;

// A row has one of these values instead of the number of cells if it sets no cells.
const DELETE_ROW: u16 = u16::MAX;
const RESTORE_RECORD: u16 = u16::MAX - 1;
const ERASE_ROW: u16 = u16::MAX - 2;
/// Precedes the number of cells if the row is deleted before they are set.
const REPLACE_ROW: u16 = u16::MAX - 3;
/// Precedes the number of cells of an event.
const EVENT: u16 = u16::MAX - 4;
/// The same for an event that loses all its fields.
const ERASED_EVENT: u16 = u16::MAX - 5;
/// The same for an event that loses the fields whose ids follow.
const BLANKED_EVENT: u16 = u16::MAX - 6;
/// Precedes the time at which an event was accepted, and then one of the markers of events.
const EARLY_EVENT: u16 = u16::MAX - 7;
/// Precedes the change of a row with [`RowWrite::is_new_upsert`].
const NEW_UPSERT: u16 = u16::MAX - 8;
/// Precedes the era of an event, and then [`EARLY_EVENT`] or one of the markers of events.
const EVENT_OF_ERA: u16 = u16::MAX - 9;
const HAS_READER: u8 = 1;
const HAS_EVENT_ORIGIN: u8 = 2;
const NULL: u32 = u32::MAX;
/// Stands for a row without an event time.
const NO_EVENT_TIME: u64 = u64::MAX;
const FORMAT: &str = "part of a write";
const _: () = assert!(FEATURES_PER_VIEW < EVENT_OF_ERA as usize && CELL_BYTES < NULL as usize);

/// A part of a write as it is sent between nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct PartWriteMessage {
    /// How long the sender waits for the response.
    pub timeout: Duration,
    /// The shard configuration that the sender knows.
    pub fence: FencingToken,
    /// The write gets an HLC timestamp later than this.
    pub after_hlc: Hlc,
    pub project: ProjectId,
    /// The revision of the definitions that the write was planned with.
    pub revision: Revision,
    pub request: RequestId,
    /// Which regions must have the part before the response.
    pub ack: AckLevel,
    /// The region whose regional value is written in features with `combine`.
    pub value_region: RegionId,
    /// The trace that the write belongs to.
    pub trace: Option<TraceContext>,
    pub kind: BatchKind,
    /// The rows, their shard and their residency.
    pub part: WritePart,
}

/// Encodes the part at `index`. Refuses it if it is too large for a log entry.
pub fn encode_part(
    batch: &WriteBatch,
    index: usize,
    fence: FencingToken,
    after_hlc: Hlc,
    timeout: Duration,
) -> Result<Bytes, RequestError> {
    let part = &batch.parts[index];
    let mut out = begin_message(VERSION, 1 << 12);
    out.extend(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX).to_le_bytes());
    out.extend(fence.incarnation.0.to_le_bytes());
    out.extend(fence.epoch.0.to_le_bytes());
    out.extend(after_hlc.0.to_le_bytes());
    out.extend(batch.project.0.to_le_bytes());
    out.extend(batch.revision.0.to_le_bytes());
    out.extend(batch.id.as_bytes());
    out.push(match batch.ack {
        AckLevel::Region => 0,
        AckLevel::OneOther => 1,
        AckLevel::All => 2,
    });
    out.extend(batch.value_region.0.to_le_bytes());
    encode_trace(batch.trace, &mut out);
    encode_kind(batch.kind, &mut out);
    out.extend(part.shard.0.to_le_bytes());
    out.extend(part.residency.0.to_le_bytes());
    out.extend(part.number.0.to_le_bytes());
    out.extend((part.rows.len() as u32).to_le_bytes());
    for row in &part.rows {
        encode_row(row, &mut out);
        if out.len() > MAX_PART_BYTES {
            let message = "the rows take more bytes than an entry holds; split the request";
            return Err(RequestError::new(ErrorReason::TooLarge, message));
        }
    }
    Ok(finish_message(out))
}

fn encode_kind(kind: BatchKind, out: &mut Vec<u8>) {
    out.push(
        u8::from(kind.reader().is_some()) * HAS_READER
            + u8::from(kind.event_origin().is_some()) * HAS_EVENT_ORIGIN,
    );
    if let Some(reader) = kind.reader() {
        out.extend(reader.shard.0.to_le_bytes());
        out.extend(reader.incarnation.0.to_le_bytes());
        out.extend(reader.epoch.0.to_le_bytes());
    }
    if let BatchKind::Events(EventBatch { origin, incarnations }) = kind {
        out.extend(origin.writer().to_number().to_le_bytes());
        out.extend(origin.sequence_id().to_le_bytes());
        out.extend(incarnations.to_le_bytes());
        // This byte is unused, but nodes of the previous release expect it.
        out.push(0);
    }
}

fn decode_kind(reader: &mut ByteReader<'_>) -> Result<BatchKind, DecodeError> {
    let flags = reader.u8()?;
    if flags > HAS_READER | HAS_EVENT_ORIGIN {
        return Err(reader.malformed("its sender is of an unknown kind"));
    }
    let mut token = None;
    if flags & HAS_READER != 0 {
        token = Some(ReaderToken {
            shard: ShardId(reader.u16()?),
            incarnation: Incarnation(reader.u32()?),
            epoch: Epoch(reader.u32()?),
        });
    }
    if flags & HAS_EVENT_ORIGIN == 0 {
        return Ok(token.map_or(BatchKind::Request, |token| BatchKind::Rows { reader: token }));
    }
    let writer = EventWriter::from_number(reader.u32()?);
    let sequence_id = reader.u32()?;
    let incarnations = reader.u64()?;
    let origin = match (token, writer, reader.u8()?) {
        (Some(token), _, 0) => {
            EventOrigin::Topic { topic: EventTopic { writer, id_hash: sequence_id }, reader: token }
        }
        (None, EventWriter::WindowBuild { origin, version }, 0) if sequence_id == 0 => {
            EventOrigin::WindowBuild { origin, version }
        }
        _ => return Err(reader.malformed("its events have an unknown origin")),
    };
    Ok(BatchKind::Events(EventBatch { origin, incarnations }))
}

fn encode_row(row: &WriteRow, out: &mut Vec<u8>) {
    out.extend(row.write.to_le_bytes());
    out.extend(row.row.to_le_bytes());
    out.extend(row.row_set.0.to_le_bytes());
    out.extend(row.schema.0.to_le_bytes());
    out.extend(row.hash.0.to_le_bytes());
    let event_micros = row.event_time.map_or(NO_EVENT_TIME, EventTime::micros);
    out.extend(event_micros.to_le_bytes());
    let key = row.key.as_bytes();
    out.extend((key.len() as u16).to_le_bytes());
    out.extend(key);
    match &row.content {
        WriteContent::Row(RowWrite { change, position, is_new_upsert }) => {
            encode_position(position.map(|position| [position.changelog, position.offset]), out);
            if *is_new_upsert {
                out.extend(NEW_UPSERT.to_le_bytes());
            }
            encode_change(change, out);
        }
        WriteContent::Event(EventWrite { fields, offset, accepted_at, era, blanking }) => {
            encode_position(offset.map(|place| [place.partition.0.into(), place.offset]), out);
            if *era > Revision(0) {
                out.extend(EVENT_OF_ERA.to_le_bytes());
                out.extend(era.0.to_le_bytes());
            }
            if let Some(time) = accepted_at {
                out.extend(EARLY_EVENT.to_le_bytes());
                out.extend(time.micros().to_le_bytes());
            }
            encode_blanking(blanking.as_deref(), out);
            encode_cells(fields, out);
        }
    }
}

fn encode_blanking(blanking: Option<&Blanking>, out: &mut Vec<u8>) {
    match blanking {
        None => out.extend(EVENT.to_le_bytes()),
        Some(Blanking::All) => out.extend(ERASED_EVENT.to_le_bytes()),
        Some(Blanking::Fields { fields, is_blocked }) => {
            out.extend(BLANKED_EVENT.to_le_bytes());
            out.push(u8::from(*is_blocked));
            out.extend((fields.len() as u16).to_le_bytes());
            out.extend(fields.iter().flat_map(|field| field.0.to_le_bytes()));
        }
    }
}

fn encode_position(position: Option<[u64; 2]>, out: &mut Vec<u8>) {
    out.push(u8::from(position.is_some()));
    for number in position.into_iter().flatten() {
        out.extend(number.to_le_bytes());
    }
}

fn encode_change(change: &RowChange, out: &mut Vec<u8>) {
    let cells = match change {
        RowChange::Delete => return out.extend(DELETE_ROW.to_le_bytes()),
        RowChange::Erase => return out.extend(ERASE_ROW.to_le_bytes()),
        RowChange::Set(cells) => cells,
        RowChange::Replace(cells) => {
            out.extend(REPLACE_ROW.to_le_bytes());
            cells
        }
        RowChange::Restore(record) => {
            out.extend(RESTORE_RECORD.to_le_bytes());
            out.extend((record.len() as u32).to_le_bytes());
            return out.extend_from_slice(record);
        }
    };
    encode_cells(cells, out);
}

fn encode_cells(cells: &CellList, out: &mut Vec<u8>) {
    out.extend(cells.count().to_le_bytes());
    out.extend_from_slice(cells.as_bytes());
}

pub fn decode_part(bytes: &Bytes) -> Result<PartWriteMessage, DecodeError> {
    if bytes.len() > MAX_PART_BYTES {
        return Err(
            ByteReader::new(bytes, FORMAT).malformed("it is larger than a log entry may be")
        );
    }
    let mut reader = read_message(bytes, VERSION, FORMAT)?;
    let timeout = Duration::from_micros(reader.u64()?);
    let fence =
        FencingToken { incarnation: Incarnation(reader.u32()?), epoch: Epoch(reader.u32()?) };
    let after_hlc = Hlc(reader.u64()?);
    let project = ProjectId(reader.u32()?);
    let revision = Revision(reader.u64()?);
    let request = decode_request(&mut reader)?;
    let ack = decode_ack(&mut reader)?;
    let value_region = RegionId(reader.u16()?);
    let trace = decode_trace(&mut reader)?;
    let kind = decode_kind(&mut reader)?;
    let part = decode_write_part(reader, bytes)?;
    Ok(PartWriteMessage {
        timeout,
        fence,
        after_hlc,
        project,
        revision,
        request,
        ack,
        value_region,
        trace,
        kind,
        part,
    })
}

fn decode_request(reader: &mut ByteReader<'_>) -> Result<RequestId, DecodeError> {
    RequestId::from_bytes(&reader.array::<16>()?)
        .map_err(|_| reader.malformed("its request id is not valid"))
}

fn decode_ack(reader: &mut ByteReader<'_>) -> Result<AckLevel, DecodeError> {
    match reader.u8()? {
        0 => Ok(AckLevel::Region),
        1 => Ok(AckLevel::OneOther),
        2 => Ok(AckLevel::All),
        _ => {
            Err(reader
                .malformed("unknown acknowledgement level; run the same release on all nodes"))
        }
    }
}

fn decode_write_part(mut reader: ByteReader<'_>, bytes: &Bytes) -> Result<WritePart, DecodeError> {
    let shard = ShardId(reader.u16()?);
    let residency = ResidencyId(reader.u16()?);
    let part = RequestPartNumber(reader.u16()?);
    let count = reader.u32()? as usize;
    if !(1..=ROWS_PER_ENTRY).contains(&count) {
        return Err(reader.malformed("it has more rows than a log entry may have, or none"));
    }
    let rows = (0..count).map(|_| decode_row(&mut reader, bytes)).collect::<Result<_, _>>()?;
    reader.finish()?;
    Ok(WritePart { shard, residency, number: part, rows })
}

fn decode_row(reader: &mut ByteReader<'_>, bytes: &Bytes) -> Result<WriteRow, DecodeError> {
    let write = reader.u32()?;
    let row = reader.u32()?;
    let view = RowSetId(reader.u32()?);
    let schema = SchemaVersion(reader.u16()?);
    let hash = KeyHash(reader.u64()?);
    let micros = reader.u64()?;
    let event_time = (micros != NO_EVENT_TIME).then(|| EventTime::saturating(micros));
    let length = usize::from(reader.u16()?);
    if event_time.is_some_and(|time| time.micros() != micros) || length > ROW_KEY_BYTES {
        return Err(reader.malformed("a row's time or key exceeds its limit"));
    }
    Ok(WriteRow {
        write,
        row,
        row_set: view,
        schema,
        key: EntityKey::from_canonical(reader.take(length)?),
        hash,
        event_time,
        content: decode_content(reader, bytes)?,
    })
}

fn decode_content(reader: &mut ByteReader<'_>, bytes: &Bytes) -> Result<WriteContent, DecodeError> {
    let position = match reader.u8()? {
        0 => None,
        1 => Some([reader.u64()?, reader.u64()?]),
        _ => return Err(reader.malformed("a row neither has nor lacks a position")),
    };
    let mut marker = reader.u16()?;
    let mut era = Revision(0);
    if marker == EVENT_OF_ERA {
        era = Revision(reader.u64()?);
        marker = reader.u16()?;
    }
    let mut accepted_at = None;
    if marker == EARLY_EVENT {
        accepted_at = Some(EventTime::saturating(reader.u64()?));
        marker = reader.u16()?;
    }
    let blanking = match marker {
        EVENT => None,
        ERASED_EVENT => Some(Box::new(Blanking::All)),
        BLANKED_EVENT => {
            let is_blocked = reader.u8()? != 0;
            let count = reader.u16()?;
            let fields = (0..count).map(|_| reader.u16().map(FeatureId));
            let fields = fields.collect::<Result<_, _>>()?;
            Some(Box::new(Blanking::Fields { fields, is_blocked }))
        }
        _ if accepted_at.is_some() || era > Revision(0) => {
            return Err(reader.malformed("a row has the time of an event"));
        }
        count => {
            let position =
                position.map(|[changelog, offset]| ChangelogPosition { changelog, offset });
            let is_new_upsert = count == NEW_UPSERT;
            let count = if is_new_upsert { reader.u16()? } else { count };
            let change = decode_change(count, reader, bytes)?;
            return Ok(WriteContent::Row(RowWrite { change, position, is_new_upsert }));
        }
    };
    let to_offset = |[partition, offset]: [u64; 2]| match partition.try_into() {
        Ok(partition) => Ok(EventOffset { partition: SourcePartition(partition), offset }),
        Err(_) => Err(reader.malformed("the partition of an event exceeds its limit")),
    };
    let offset = position.map(to_offset).transpose()?;
    let fields = decode_cells(reader.u16()?, reader, bytes)?;
    Ok(WriteContent::Event(EventWrite { fields, offset, accepted_at, era, blanking }))
}

/// `count` is the number of cells, or the marker that takes its place.
fn decode_change(
    count: u16,
    reader: &mut ByteReader<'_>,
    bytes: &Bytes,
) -> Result<RowChange, DecodeError> {
    if count == DELETE_ROW {
        return Ok(RowChange::Delete);
    }
    if count == RESTORE_RECORD {
        let length = reader.u32()? as usize;
        let record = reader.take(length)?;
        return Ok(RowChange::Restore(bytes.slice_ref(record)));
    }
    if count == ERASE_ROW {
        return Ok(RowChange::Erase);
    }
    if count == REPLACE_ROW {
        let count = reader.u16()?;
        return decode_cells(count, reader, bytes).map(RowChange::Replace);
    }
    decode_cells(count, reader, bytes).map(RowChange::Set)
}

fn decode_cells(
    count: u16,
    reader: &mut ByteReader<'_>,
    bytes: &Bytes,
) -> Result<CellList, DecodeError> {
    if usize::from(count) > FEATURES_PER_VIEW {
        return Err(reader.malformed("a row has more cells than a view has features"));
    }
    let cells = reader.rest();
    let mut last_feature = None;
    for _ in 0..count {
        let feature = Some(reader.u16()?);
        if last_feature >= feature {
            return Err(reader.malformed("the cells of a row are not in ascending order"));
        }
        last_feature = feature;
        skip_value(reader)?;
    }
    let cells = &cells[..cells.len() - reader.rest().len()];
    Ok(CellList::from_checked_bytes(count, bytes.slice_ref(cells)))
}

fn skip_value(reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
    let length = reader.u32()?;
    if length == NULL {
        return Ok(());
    }
    if length as usize > CELL_BYTES {
        return Err(reader.malformed("a cell exceeds its limit"));
    }
    reader.take(length as usize).map(drop)
}
