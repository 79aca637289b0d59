//! Describes rows and entries as far as possible without the registry: keys, versions, and numbers
//! of views.

use super::InspectedItem;
use client::{value_json, value_text::format_micros};
use proto::{
    entry::{EntryHeader, EntryKind},
    hlc::Hlc,
    key::EntityKey,
    record::{RecordKind, RecordView},
    request::RequestId,
    time::EventTime,
    version::CellVersion,
};
use serde_json::Value as Json;

/// Adds the header of an entry.
pub(super) fn entry(item: InspectedItem, header: &EntryHeader) -> InspectedItem {
    let item = item
        .shard(Some(header.shard.0))
        .with_property("type", entry_kind_name(header.kind))
        .with_number("epoch", header.epoch.0)
        .with_number("position", header.position.0)
        .with_number("origin", header.origin.0)
        .with_number("residency", header.residency.0)
        .with_number("incarnation", header.incarnation.0)
        .with_number("sequence", header.sequence.0);
    let item = with_hlc(item, header.hlc);
    if header.request_id() == RequestId::NONE {
        return item;
    }
    item.with_property("request", header.request.to_string())
}

/// Adds an HLC timestamp, in its own notation and as a time.
pub(super) fn with_hlc(item: InspectedItem, hlc: Hlc) -> InspectedItem {
    if hlc == Hlc::ZERO {
        return item;
    }
    item.with_property("hlc", hlc.to_string()).with_property("written", time(hlc.event_time()))
}

/// Describes the row that takes `bytes` at `offset`.
pub(super) fn row(offset: u64, bytes: u64, record: &RecordView<'_>) -> InspectedItem {
    let CellVersion { event_time, write_time, origin } = record.version();
    let item = InspectedItem::row("row", offset, bytes)
        .with_property("type", record_kind_name(record.kind()))
        .with_property("view", record.row_set().0)
        .with_property("schema", record.schema_version().0)
        .with_property("key", key(record.key()))
        .with_property("event_time", time(event_time))
        .with_property("written", time(write_time.event_time()))
        .with_number("origin", origin.0)
        .with_number("position", record.position().0)
        .with_number("features", record.columns() as u64);
    let deletion = record.deletion().filter(|_| !record.kind().is_tombstone());
    match deletion {
        Some(deletion) => item.with_property("deleted_as_of", time(deletion.event_time)),
        None => item,
    }
}

pub(super) fn time(time: EventTime) -> String {
    format_micros(time.micros().cast_signed())
}

/// The values of a key, or its bytes if it cannot be decoded.
fn key(bytes: &[u8]) -> Json {
    match EntityKey::from_canonical(bytes).untyped_values() {
        Ok(values) => values.iter().map(value_json::render).collect(),
        Err(_) => format!("{bytes:02x?}").into(),
    }
}

pub(super) const fn entry_kind_name(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Rows => "rows",
        EntryKind::Remote => "remote",
        EntryKind::Merged => "merged",
        EntryKind::Reissued => "reissued",
        EntryKind::Truncate => "truncate",
        EntryKind::Epoch => "epoch",
        EntryKind::Start => "start",
        EntryKind::End => "end",
        EntryKind::Resume => "resume",
        EntryKind::Skip => "skip",
        EntryKind::TransportPosition => "transport_position",
        EntryKind::State => "state",
        EntryKind::RecoveryComplete => "recovery_complete",
        EntryKind::Watermarks => "watermarks",
    }
}

const fn record_kind_name(kind: RecordKind) -> &'static str {
    match kind {
        RecordKind::Image => "image",
        RecordKind::ImageAndDelta => "own_delta",
        RecordKind::Delta => "delta",
        RecordKind::Tombstone => "tombstone",
        RecordKind::DeltaTombstone => "delta_tombstone",
        RecordKind::Events => "events",
    }
}
