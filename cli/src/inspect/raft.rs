//! Reads the files of Raft groups: logs, which have the votes as well, and snapshots.

use super::{InspectedItem, InspectionReport, LogEnds};
use proto::{id::NodeId, state_machine::split_version};
use raft::group::{
    log::{LogRecord, LogState},
    snapshot::{self, SnapshotHeader},
    types::{EntryPayload, LogId, RaftEntry, Vote},
};
use serde_json::{Value as Json, json};
use std::{collections::BTreeSet, fs, io, path::Path, sync::Arc};
use store::{
    disk::{DiskFile, open_to_read},
    segment::{
        FILE_HEADER_BYTES, FORMAT_VERSION, LogOpenError, SegmentFileReader, SegmentFragment,
        WriteGroup,
    },
};

/// Adds the content of a Raft group's file to the report.
pub fn read(path: &Path, ends: &LogEnds, report: &mut InspectionReport<'_>) -> io::Result<()> {
    let file = open_to_read(path)?;
    let mut magic = [0; 8];
    if file.size_bytes()? >= magic.len() as u64 {
        file.read_at(0, &mut magic)?;
    }
    let has_extension = |name| path.extension().is_some_and(|ending| ending == name);
    if has_extension("snapshot") || snapshot::is_snapshot(&magic) {
        add_snapshot(&fs::read(path)?, report);
        Ok(())
    } else if has_extension("spare") {
        // A spare file waits for reuse and still has its old content.
        report.add(InspectedItem::new("spare", 0, file.size_bytes()?).without_checksum());
        Ok(())
    } else {
        add_log(path, file, ends.for_file(path), report)
    }
}

fn add_log(
    path: &Path,
    file: Arc<dyn DiskFile>,
    end: Option<u64>,
    report: &mut InspectionReport<'_>,
) -> io::Result<()> {
    let Some(reader) = open(path, file, report)? else {
        return Ok(());
    };
    for fragment in reader.read_fragments(end)? {
        match fragment {
            SegmentFragment::Group(group) => add_record(&group, report),
            SegmentFragment::Corrupt(group) => {
                let reason = "the checksum of the record differs".to_owned();
                report.add(describe_group("record", &group).damaged(Some(reason)));
            }
            SegmentFragment::Lost(from, to) => {
                let reason = "no complete record: damaged, or cut off by a crash".to_owned();
                report.add(InspectedItem::new("bytes", from, to - from).damaged(Some(reason)));
            }
        }
    }
    Ok(())
}

/// Opens a log file and adds its header. Returns `None` if nothing else can be read.
fn open(
    path: &Path,
    file: Arc<dyn DiskFile>,
    report: &mut InspectionReport<'_>,
) -> io::Result<Option<SegmentFileReader>> {
    let size = file.size_bytes()?;
    let (reader, damage) = match SegmentFileReader::open(&path.to_string_lossy(), file) {
        Ok(Some(reader)) if reader.header.is_none() => {
            (Some(reader), Some("the file's header is damaged".to_owned()))
        }
        Ok(Some(reader)) => (Some(reader), None),
        Ok(None) => {
            let reason = "it is not a file of a Raft group, or it is damaged completely";
            (None, Some(reason.to_owned()))
        }
        Err(LogOpenError::Disk { error, .. }) => return Err(error),
        Err(newer @ LogOpenError::NewerFormat { .. }) => (None, Some(newer.to_string())),
    };
    let bytes = reader.as_ref().map_or(size, |_| FILE_HEADER_BYTES);
    let item = InspectedItem::new("segment", 0, bytes).version(FORMAT_VERSION);
    let header = reader.as_ref().and_then(|reader| reader.header);
    let item = match header {
        Some(header) => item
            .with_property("id", header.id.to_string())
            .with_property("first_group", header.first_group),
        None => item,
    };
    report.add(item.damaged(damage));
    Ok(reader)
}

fn describe_group(kind: &'static str, group: &WriteGroup) -> InspectedItem {
    InspectedItem::new(kind, group.offset, group.header.group_bytes() as u64)
}

/// Adds the record of a write group. Each group has exactly one.
fn add_record(group: &WriteGroup, report: &mut InspectionReport<'_>) {
    let read = match LogRecord::decode(group.payload()) {
        Ok(read) => read,
        Err(error) => {
            report.add(describe_group("record", group).damaged(Some(error.to_string())));
            return;
        }
    };
    let version = group.payload().first().copied().unwrap_or_default();
    let item = |kind| describe_group(kind, group).version(version);
    match read {
        LogRecord::Vote(vote) => report.add(item("vote").with_property("vote", vote_json(&vote))),
        LogRecord::Entry(found) => {
            let command_item =
                InspectedItem::row("command", group.offset, group.header.group_bytes() as u64);
            add_entry(item("entry"), command_item, &found, report);
        }
        LogRecord::Truncate(from) => report.add(item("truncate").with_property("from", from)),
        LogRecord::Purge(through) => report.add(with_log_id(item("purge"), Some(through))),
        LogRecord::Committed(through) => report.add(with_log_id(item("committed"), Some(through))),
        LogRecord::State(state) => report.add(with_state(item("state"), &state)),
    }
}

fn with_log_id(item: InspectedItem, log_id: Option<LogId>) -> InspectedItem {
    match log_id {
        Some(log_id) => {
            item.with_property("term", log_id.leader_id.term).with_property("index", log_id.index)
        }
        None => item,
    }
}

fn vote_json(vote: &Vote) -> Json {
    json!({
        "term": vote.leader_id.term,
        "node": NodeId(vote.leader_id.node_id).to_string(),
        "committed": vote.committed,
    })
}

fn with_state(item: InspectedItem, state: &LogState) -> InspectedItem {
    let index = |log_id: Option<LogId>| log_id.map(|log_id| log_id.index);
    item.with_property("vote", state.vote.as_ref().map(vote_json))
        .with_property("committed", index(state.committed))
        .with_property("purged", index(state.purged))
}

/// Adds an entry. If the entry has a command, `entry_item` shows its name and `command_item` its
/// content.
fn add_entry(
    entry_item: InspectedItem,
    command_item: InspectedItem,
    entry: &RaftEntry,
    report: &mut InspectionReport<'_>,
) {
    let item = with_log_id(entry_item, Some(entry.log_id));
    let command = match &entry.payload {
        EntryPayload::Blank => return report.add(item.with_property("type", "blank")),
        EntryPayload::Membership(members) => {
            let voters = format_node_ids(members.voter_ids());
            return report
                .add(item.with_property("type", "members").with_property("voters", voters));
        }
        EntryPayload::Normal(command) => command,
    };
    let item = item.with_property("type", "command");
    let (version, text) = split_version(&command.0);
    let command: Json = match serde_json::from_str(text) {
        Ok(command) => command,
        Err(error) => return report.add(item.damaged(Some(error.to_string()))),
    };
    let name = match &command {
        Json::Object(named) => named.keys().next().cloned(),
        Json::String(name) => Some(name.clone()),
        _ => None,
    };
    report.add(item.with_property("command", name));
    report.add(command_item.version(version).with_property("content", command));
}

fn format_node_ids(nodes: impl Iterator<Item = u64>) -> Vec<String> {
    let nodes: BTreeSet<u64> = nodes.collect();
    nodes.into_iter().map(|node| NodeId(node).to_string()).collect()
}

fn add_snapshot(bytes: &[u8], report: &mut InspectionReport<'_>) {
    let item = InspectedItem::new("snapshot", 0, bytes.len() as u64);
    let read = snapshot::decode(bytes)
        .and_then(|(head, body)| Ok((head, body, snapshot::decode_state_entries(body)?)));
    let (head, body, parts) = match read {
        Ok(read) => read,
        Err(error) => return report.add(item.damaged(Some(error.to_string()))),
    };
    let SnapshotHeader { group, meta } = head;
    let item = with_log_id(item.version(snapshot::VERSION), meta.last_log_id)
        .with_property("group", group.to_string())
        .with_property("voters", format_node_ids(meta.last_membership.voter_ids()))
        .with_property("parts", parts.len());
    report.add(item);
    // The parts follow each other in the order of their keys. Each starts with two lengths of 4
    // bytes.
    let mut offset = bytes.len() - body.len();
    for (key, value) in &parts {
        let length = 8 + key.len() + value.len();
        let shard = key.strip_prefix("shard/").and_then(|id| id.parse().ok());
        let item = InspectedItem::row("part", offset as u64, length as u64).shard(shard);
        let item = item.with_property("key", key.as_str());
        report.add(match serde_json::from_slice::<Json>(value) {
            Ok(value) => item.with_property("value", value),
            Err(error) => item.damaged(Some(error.to_string())),
        });
        offset += length;
    }
}
