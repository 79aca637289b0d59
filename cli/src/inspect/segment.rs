//! Reads the files of a store: log segments, base segments, hint files, and attachments of
//! snapshots.

use super::{InspectedItem, InspectionReport, LogEnds, rows};
use proto::{
    entry::EntryHead,
    id::{Position, ShardId},
};
use replication::codec::decode_checkpoint;
use serde_json::{Map, Value as Json, json};
use std::{io, path::Path};
use store::{
    ShardHealth, ShardState,
    disk::open_to_read,
    inspect::{
        FileElement, FileElementKind, HintEntryReport, HintReport, HintRowReport, HintShardReport,
        LocalEntry, inspect,
    },
    segment::{FORMAT_VERSION, SegmentHeader, SegmentKind, WriteGroupHeader},
};

/// Adds the content of a store's file to the report.
pub fn read(path: &Path, ends: &LogEnds, report: &mut InspectionReport<'_>) -> io::Result<()> {
    let file = open_to_read(path)?;
    let name = path.to_string_lossy();
    inspect(&name, &file, ends.for_file(path), &mut |found| {
        add_element(found, report);
    })
}

fn add_element(element: FileElement<'_>, report: &mut InspectionReport<'_>) {
    let FileElement { offset, bytes, element_kind, error } = element;
    let record = |kind| InspectedItem::new(kind, offset, bytes).version(FORMAT_VERSION);
    let row = |kind| InspectedItem::row(kind, offset, bytes);
    let item = match element_kind {
        FileElementKind::Segment(header) => segment(record("segment"), &header),
        FileElementKind::Group(header, commits) => group(record("group"), &header, &commits),
        FileElementKind::Entry(head, local_entry) => entry(record("entry"), &head, local_entry),
        FileElementKind::BaseGroup(header, shard) => {
            let item = group(record("group"), &header, &[]);
            item.shard(shard.map(|shard| shard.0))
        }
        FileElementKind::Row(shard, row) => {
            rows::row(offset, bytes, &row).shard(shard.map(|shard| shard.0))
        }
        FileElementKind::Hint(head) => hint(record("hint"), &head),
        FileElementKind::HintShard(part) => hint_part(record("part"), &part),
        FileElementKind::HintEntry(entry) => hinted_entry(row("entry"), &entry),
        FileElementKind::HintRow(found) => hinted_row(row("row"), &found),
        FileElementKind::SnapshotAttachment(content, crc) => {
            snapshot_attachment(record("attachment").without_checksum(), content, crc)
        }
        FileElementKind::Spare => record("spare").without_checksum(),
        FileElementKind::TextFile(text) => {
            InspectedItem::new("note", offset, bytes).without_checksum().with_property("text", text)
        }
        FileElementKind::Unknown => InspectedItem::new("bytes", offset, bytes),
    };
    report.add(item.damaged(error));
}

fn segment(item: InspectedItem, header: &SegmentHeader) -> InspectedItem {
    let item = item
        .with_property("id", header.id.to_string())
        .with_number("first_group", header.first_group)
        .with_number("store", header.owner);
    match header.kind {
        SegmentKind::Sealed => item.with_property("type", "base"),
        SegmentKind::Log if header.previous.0 == 0 => item.with_property("type", "log"),
        SegmentKind::Log => item
            .with_property("type", "log")
            .with_property("previous", header.previous.to_string())
            .with_property("previous_end", header.previous_end),
    }
}

/// Describes a write group. `commits` are the commit points in it: entries up to there are
/// committed, even if later groups are lost.
fn group(
    item: InspectedItem,
    header: &WriteGroupHeader,
    commits: &[(ShardId, Position)],
) -> InspectedItem {
    let item = item
        .with_property("number", header.number)
        .with_number("synced_through", header.synced_through)
        .with_property("records", header.entry_count);
    if commits.is_empty() {
        return item;
    }
    let commits: Map<String, Json> =
        commits.iter().map(|(shard, position)| (shard.to_string(), position.0.into())).collect();
    item.with_property("committed", commits)
}

fn entry(
    item: InspectedItem,
    entry: &EntryHead<'_>,
    local_entry: Option<LocalEntry>,
) -> InspectedItem {
    let item = rows::entry(item, entry.header()).with_property("rows", entry.record_count());
    match local_entry {
        None => item,
        Some(LocalEntry::Truncate(after)) => item.with_property("after", after.0),
        Some(LocalEntry::State(state)) => self::state(item, &state),
        Some(LocalEntry::ExpiryWatermarks(watermarks)) => {
            let watermarks: Map<String, Json> = watermarks
                .into_iter()
                .map(|(view, watermark)| (view.to_string(), rows::time(watermark).into()))
                .collect();
            item.with_property("expiry_watermarks", watermarks)
        }
    }
}

fn state(item: InspectedItem, state: &ShardState) -> InspectedItem {
    let streams: Vec<Json> = state
        .streams
        .iter()
        .map(|(stream, watermark)| {
            json!({ "origin": stream.origin.0, "residency": stream.residency.0,
                "incarnation": watermark.incarnation.0, "sequence": watermark.sequence.0 })
        })
        .collect();
    let condition = match state.health {
        ShardHealth::Complete => "complete",
        ShardHealth::Installing => "installing",
        ShardHealth::Quarantined => "quarantined",
    };
    item.with_property("health", condition)
        .with_property("last", state.last.position.0)
        .with_property("committed", state.commit.position.0)
        .with_property("streams", streams)
}

fn hint(item: InspectedItem, head: &HintReport) -> InspectedItem {
    let (first, last) = head.groups;
    let item = item
        .with_property("segment", format!("{:016x}", head.segment))
        .with_property("end", head.end)
        .with_property("first_group", first)
        .with_property("last_group", last)
        .with_property("shards", head.shard_count)
        .with_property("truncations", head.truncation_count);
    rows::with_hlc(item, head.largest_hlc)
}

fn hint_part(item: InspectedItem, part: &HintShardReport) -> InspectedItem {
    let (from, through) = part.positions;
    item.shard(Some(part.shard.0))
        .with_property("entries", part.entry_count)
        .with_property("rows", part.row_count)
        .with_property("from", from.0)
        .with_property("through", through.0)
}

fn hinted_entry(item: InspectedItem, entry: &HintEntryReport) -> InspectedItem {
    rows::entry(item, &entry.header)
        .with_property("at", entry.offset)
        .with_property("length", entry.length)
}

fn hinted_row(item: InspectedItem, row: &HintRowReport) -> InspectedItem {
    item.shard(Some(row.shard.0))
        .with_property("view", row.row_set.0)
        .with_property("hash", format!("{:016x}", row.hash))
        .with_property("event_time", rows::time(row.event_time))
        .with_property("position", row.position.0)
        .with_property("deleted", row.is_deleted)
        .with_property("at", row.offset)
        .with_property("length", row.length)
}

/// Describes an attachment of a snapshot. Its checksum is not verified, because the expected one is
/// in the shard's state in the log.
fn snapshot_attachment(item: InspectedItem, content: &[u8], crc: u32) -> InspectedItem {
    let item = item.with_property("crc32c", format!("{crc:08x}"));
    match decode_checkpoint(content) {
        Ok(base) => item
            .with_property("epoch", base.committed.epoch.0)
            .with_property("committed", base.committed.position.0)
            .with_property("incarnation", base.incarnation.0)
            .with_property("requests", base.requests.len()),
        Err(error) => item.damaged(Some(error.to_string())),
    }
}
