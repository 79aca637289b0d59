//! Reads the records that regions exchange: from a partition of a Kafka topic, or from a file in
//! which a consumer saved the values of records one after the other.
//!
//! Kafka's own log files are not supported.

use super::{InspectedItem, InspectionReport, rows};
use anyhow::{Context as _, bail};
use bytes::Bytes;
use kafka::BrokerConfig;
use proto::{
    codec::{DecodeError, decode_skipping_corruption},
    link::{self, Heartbeat, LinkEntry, LinkRecord, LinkRecordError, UnsupportedField, VERSION},
    token::StreamPosition,
};
use replication::link::ReadStart;
use shards::region_log::{LogPartition, LogReadEvent, RegionLogReader as _, kafka::KafkaReader};
use std::{
    cell::Cell,
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

/// How long to wait for a broker that sends no records, although the partition should have more.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_WAIT: Duration = Duration::from_millis(200);

/// Adds the records in a file to the report.
pub fn read_file(path: &Path, report: &mut InspectionReport<'_>) -> io::Result<()> {
    let all = Bytes::from(fs::read(path)?);
    // After damaged bytes, a part of a row can look like a record of a newer version. So an
    // unsupported record counts only if it directly follows another record.
    let expected_start = Cell::new(0);
    let decode = |bytes: &[u8]| {
        let start = all.len() - bytes.len();
        let length = link::length_of(bytes)
            .ok_or(DecodeError { format: "link record", fault: "its length is invalid" })?;
        match link::decode(&all.slice_ref(&bytes[..length])) {
            Err(LinkRecordError::Malformed(error)) => Err(error),
            Err(LinkRecordError::Unsupported { .. }) if start != expected_start.get() => {
                Err(DecodeError {
                    format: "link record",
                    fault: "it does not follow another record",
                })
            }
            read => {
                expected_start.set(start + length);
                Ok((read, length))
            }
        }
    };
    for (range, found) in decode_skipping_corruption(&all, 1, decode) {
        let (offset, bytes) = (range.start as u64, range.len() as u64);
        add_record(offset, bytes, found.map_err(LinkRecordError::from).flatten(), report);
    }
    Ok(())
}

/// Adds the records of a partition, from its first one to the one that is the last when the call
/// starts.
pub fn read_partition(
    brokers: &BrokerConfig,
    topic: &str,
    partition: LogPartition,
    report: &mut InspectionReport<'_>,
) -> anyhow::Result<()> {
    let mut reader = KafkaReader::open(brokers, topic)?;
    let action = || format!("read partition {} of {topic}", partition.0);
    let (mut next_position, end) = reader.watermarks(partition).with_context(action)?;
    if next_position < end {
        reader.read(partition, ReadStart::Beginning).with_context(action)?;
    }
    let (mut last_record_at, mut problem) =
        (Instant::now(), "the broker sends no more records".to_owned());
    while next_position < end && !report.is_full() {
        for arrival in reader.poll(POLL_WAIT) {
            match arrival {
                LogReadEvent::Record { position, record, .. } if position <= end => {
                    (next_position, last_record_at) = (position, Instant::now());
                    let (offset, bytes) = (position - 1, record.len() as u64);
                    add_record(offset, bytes, link::decode(&record), report);
                }
                LogReadEvent::Record { .. } => next_position = end,
                LogReadEvent::PositionUnavailable(_) => {
                    bail!("{}: its records were deleted meanwhile; try again", action())
                }
                LogReadEvent::Warning(error) => problem = error,
            }
        }
        if last_record_at.elapsed() > READ_TIMEOUT {
            bail!("{}: {problem}; reading stopped at position {next_position} of {end}", action());
        }
    }
    Ok(())
}

fn add_record(
    offset: u64,
    bytes: u64,
    read: Result<LinkRecord, LinkRecordError>,
    report: &mut InspectionReport<'_>,
) {
    let item = |kind| InspectedItem::new(kind, offset, bytes).version(VERSION);
    let row = |kind| InspectedItem::row(kind, offset, bytes);
    match read {
        Ok(LinkRecord::Entry(found)) => {
            let shard = Some(found.stream().shard.0);
            report.add(entry(item("entry"), &found));
            let records = found.rows();
            records.for_each(|record| {
                report.add(rows::row(offset, record.bytes().len() as u64, &record).shard(shard));
            });
        }
        Ok(LinkRecord::Heartbeat(found)) => add_heartbeat(item("heartbeat"), &row, &found, report),
        Err(LinkRecordError::Malformed(error)) => {
            let item = InspectedItem::new("bytes", offset, bytes);
            report.add(item.damaged(Some(error.to_string())));
        }
        Err(unsupported @ LinkRecordError::Unsupported { head, what, number }) => {
            let item = InspectedItem::new("record", offset, bytes).shard(Some(head.stream.shard.0));
            let item = match what {
                UnsupportedField::Version => item.version(number),
                UnsupportedField::Kind | UnsupportedField::EntryKind => item.version(VERSION),
            };
            report.add(item.unreadable(unsupported.to_string()));
        }
    }
}

fn entry(item: InspectedItem, entry: &LinkEntry) -> InspectedItem {
    let stream = entry.stream();
    let item = item
        .shard(Some(stream.shard.0))
        .with_property("type", rows::entry_kind_name(entry.kind()))
        .with_property("cluster", entry.cluster().to_string())
        .with_property("origin", stream.origin.0)
        .with_number("residency", stream.residency.0);
    rows::with_hlc(with_stream_position(item, entry.stream_position()), entry.hlc())
        .with_property("rows", entry.row_count())
}

fn with_stream_position(item: InspectedItem, position: StreamPosition) -> InspectedItem {
    item.with_property("incarnation", position.incarnation.0)
        .with_property("sequence", position.sequence.0)
}

/// Adds a heartbeat. Its closed timestamps and reports are parts of it.
fn add_heartbeat(
    item: InspectedItem,
    row: &dyn Fn(&'static str) -> InspectedItem,
    found: &Heartbeat,
    report: &mut InspectionReport<'_>,
) {
    report.add(
        item.with_property("cluster", found.cluster.to_string())
            .with_property("origin", found.origin.0)
            .with_property("node", found.node.to_string())
            .with_property("process_run", found.process_run.to_string())
            .with_property("closed_timestamps", found.closed_timestamps.len())
            .with_property("reports", found.reports.len()),
    );
    for closed_timestamp in &found.closed_timestamps {
        let item = row("closed_timestamp").shard(Some(closed_timestamp.shard.0));
        let item = item.with_number("residency", closed_timestamp.residency.0);
        report.add(rows::with_hlc(
            with_stream_position(item, closed_timestamp.position),
            closed_timestamp.hlc,
        ));
    }
    for link_report in &found.reports {
        let item = row("report")
            .shard(Some(link_report.stream.shard.0))
            .with_property("origin", link_report.stream.origin.0)
            .with_number("residency", link_report.stream.residency.0);
        report.add(rows::with_hlc(
            with_stream_position(item, link_report.position),
            link_report.closed_timestamp,
        ));
    }
}
