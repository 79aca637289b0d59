//! Records in a region's topic that no node of the region wrote: corrupt records, records of
//! another cluster and records of a later release.

use super::streams::{IDS, build_rows, wait_for_values, write_rows};
use bytes::Bytes;
use kafka::BrokerConfig;
use proto::{
    id::ShardId,
    link::{LinkRecord, decode},
};
use replication::link::ReadStart;
use serde_json::{Value as Json, json};
use shards::region_log::{
    LogPartition, LogReadEvent, RecordTag, RegionLogReader as _, RegionLogWriter as _,
    kafka::{KafkaReader, KafkaWriter, topic_name},
};
use std::{collections::BTreeMap, time::Duration};
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

const PARTITIONS: u16 = 4;
/// The offsets of the version and the cluster id in a record.
const VERSION_OFFSET: usize = 8;
const CLUSTER_OFFSET: usize = 12;
/// The offset of an entry's sequence in a record.
const SEQUENCE_OFFSET: usize = 40;

/// Returns all entries in a topic, each with its partition and shard. The topic must not be empty.
pub fn read_entries(broker: &KafkaBroker, topic: &str) -> Vec<(LogPartition, ShardId, Bytes)> {
    let mut reader = KafkaReader::open(&BrokerConfig::plaintext(broker.address()), topic).unwrap();
    for partition in 0..PARTITIONS {
        reader.read(LogPartition(partition), ReadStart::Beginning).unwrap();
    }
    let mut entries = Vec::new();
    wait_for("the end of the topic", || {
        let previous_count = entries.len();
        for event in reader.poll(Duration::from_secs(2)) {
            let LogReadEvent::Record { partition, record, .. } = event else {
                continue;
            };
            if let Ok(LinkRecord::Entry(entry)) = decode(&record) {
                entries.push((partition, entry.stream().shard, record));
            }
        }
        (previous_count > 0 && entries.len() == previous_count).then_some(())
    });
    entries
}

/// Changes a record's bytes and updates its checksum.
fn modify_record(record: &Bytes, change: impl FnOnce(&mut [u8])) -> Bytes {
    let mut bytes = record.to_vec();
    change(&mut bytes);
    let crc = crc32c::crc32c(&bytes[4..]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    bytes.into()
}

pub fn send_record(writer: &mut KafkaWriter, partition: LogPartition, record: &Bytes) {
    writer.send(partition, RecordTag(0), record).unwrap();
    wait_for("the broker to accept a record", || writer.take_delivery_reports().into_iter().next());
}

/// Writes foreign records into the topic of region `a`, and checks that other regions skip them or
/// report them.
pub fn check_foreign_records(cluster: &MultiRegionCluster, broker: &KafkaBroker) {
    let topic = topic_name("lab", REGIONS[0], None);
    let last_entries: BTreeMap<ShardId, (LogPartition, Bytes)> = read_entries(broker, &topic)
        .into_iter()
        .map(|(partition, shard, record)| (shard, (partition, record)))
        .collect();
    let mut writer = KafkaWriter::open(&BrokerConfig::plaintext(broker.address()), &topic).unwrap();
    for partition in 0..PARTITIONS {
        send_record(&mut writer, LogPartition(partition), &Bytes::from_static(b"no record at all"));
    }
    // The sequences of the other cluster's entries are far higher than those of this stream.
    for (partition, record) in last_entries.values() {
        let foreign_record = modify_record(record, |bytes| {
            bytes[CLUSTER_OFFSET] ^= 1;
            bytes[SEQUENCE_OFFSET + 2] += 1;
        });
        send_record(&mut writer, *partition, &foreign_record);
    }
    let row = |id: i64| json!({ "a": id + 90, "event_time": "2026-11-20T18:00:00Z" });
    write_rows(cluster, 0, "state", build_rows(0..IDS, row));
    wait_for_values(cluster, "state:a", |id| json!(id + 90));

    // An entry that only a later release can read blocks the link of its shard, and the gateway
    // reports the reason.
    let (partition, record) = last_entries.values().next().unwrap();
    let later_record = modify_record(record, |bytes| bytes[VERSION_OFFSET] += 1);
    send_record(&mut writer, *partition, &later_record);
    wait_for("the shard's link to be blocked", || {
        let blocked = &cluster.get(1, "/v1/lag")["links"]["a"]["blocked"];
        let is_reported = |link: &Json| {
            let reason = link["reason"].as_str().unwrap();
            reason.contains("later release") && link["shards"] == json!(1)
        };
        blocked.as_array()?.iter().any(is_reported).then_some(())
    });
}
