//! Tests the consistency check and the repair with two regions that run the real shard drivers.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use super::{
    ReplicaNode,
    comparison::{ListingComparison, compare_rows},
    local_digests::{DigestCache, LocalRows},
    messages::RowListing,
};
use crate::{
    region_link::{CompletePosition, RegionLinkEvent, RowRepairCommand},
    shard::{
        LogThreadEvent,
        tests::{
            cluster::TestCluster,
            links::LinkedTestRegions,
            node::{SHARD, TestNode},
        },
    },
};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::ResidencyId,
    record::{RecordKind, RecordView, encode},
    row::{Cell, CellValue},
    schema::SchemaProvider as _,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::{HashRangeSet, hash_range_of};
use tokio::{sync::oneshot, time::sleep};

const ALL_REGIONS: ResidencyId = ResidencyId(0);

fn local_rows(cluster: &TestCluster, node: &TestNode) -> LocalRows {
    LocalRows {
        store: Arc::clone(&node.running().store),
        catalog: Arc::clone(&cluster.catalog),
        shard: SHARD,
    }
}

async fn complete_position(node: &TestNode) -> Option<CompletePosition> {
    let (reply, response) = oneshot::channel();
    let event = RegionLinkEvent::GetCompletePosition { shard: SHARD, reply };
    let sent = node.running().event_sender.send(LogThreadEvent::Link(event)).await;
    assert!(sent.is_ok());
    response.await.unwrap()
}

/// Compares all four replicas, as the consistency check does.
async fn compare_all_replicas(regions: &LinkedTestRegions) -> ListingComparison {
    let mut listings: BTreeMap<ReplicaNode, RowListing> = BTreeMap::new();
    for (name, cluster) in [("eu", &regions.eu), ("us", &regions.us)] {
        for node in &cluster.nodes[..2] {
            let complete = complete_position(node).await;
            let listing = local_rows(cluster, node).rows(ALL_REGIONS, HashRangeSet::ALL).unwrap();
            let replica = ReplicaNode {
                region: name.into(),
                name: format!("{name}-{}", node.id),
                node: node.id,
            };
            listings.insert(replica, RowListing { complete, ..listing });
        }
    }
    compare_rows(&listings).unwrap()
}

/// Returns a row of the first node with a newer value that no client wrote, and the row's hash.
fn fabricate_newer_row(cluster: &TestCluster) -> (u64, Bytes) {
    let (hash, bytes) = cluster.nodes[0].rows().pop_first().unwrap();
    let record = RecordView::parse(&bytes).unwrap();
    let schema = cluster.catalog.schema(record.row_set(), record.schema_version());
    let schema = schema.unwrap();
    let mut row = record.to_row(schema).unwrap();
    for cell in row.cells.iter_mut().flatten() {
        if let Cell::Latest { version, content } = cell {
            version.write_time = Hlc(version.write_time.0 + 1);
            *content = CellValue::Null;
        }
    }
    let encoded = encode(&row, RecordKind::Image, record.key(), schema).unwrap();
    (hash, encoded.bytes.into())
}

async fn repair(cluster: &TestCluster, records: &Bytes, through: Hlc) -> Result<(), String> {
    let (done, merged) = oneshot::channel();
    let command = RowRepairCommand {
        shard: SHARD,
        residency: ALL_REGIONS,
        through,
        records: records.clone(),
        reply: done,
    };
    let inputs = &cluster.nodes[cluster.primary()].running().event_sender;
    assert!(inputs.send(LogThreadEvent::Link(RegionLinkEvent::RepairRows(command))).await.is_ok());
    merged.await.unwrap().map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn row_that_only_one_region_has_is_found_and_repaired() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(200).await;
    regions.settle().await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(compare_all_replicas(&regions).await.divergent.len(), 0);

    let (hash, fabricated) = fabricate_newer_row(&regions.eu);
    repair(&regions.eu, &fabricated, Hlc(u64::MAX)).await.unwrap();
    // Writes in transit do not count as differences.
    let batch = regions.us.batch(200..210);
    regions.us.send(&batch).await;
    let mut comparison = ListingComparison::default();
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        comparison = compare_all_replicas(&regions).await;
        assert!(
            comparison.divergent.iter().all(|divergent_hash| *divergent_hash == hash),
            "{comparison:?}"
        );
    }
    assert_eq!(comparison.divergent, [hash].into());

    repair(&regions.us, &fabricated, comparison.compared_through).await.unwrap();
    regions.settle().await;
    let comparison = compare_all_replicas(&regions).await;
    assert_eq!((comparison.divergent.len(), comparison.in_transit), (0, 0));

    // The primary logs a row even if it already has it, because a secondary may lack it.
    let applied = regions.us.nodes[1].running().store.applied_position(SHARD);
    repair(&regions.us, &fabricated, comparison.compared_through).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(regions.us.nodes[1].running().store.applied_position(SHARD) > applied);
}

#[tokio::test(start_paused = true)]
async fn digest_is_cached_until_a_row_in_its_hash_range_is_written() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(200).await;
    regions.settle().await;
    let replicas = [
        local_rows(&regions.eu, &regions.eu.nodes[0]),
        local_rows(&regions.us, &regions.us.nodes[1]),
    ];
    let mut cache = DigestCache::default();
    let first = replicas[0].digests(&mut cache).unwrap();
    assert_eq!(first, replicas[1].digests(&mut DigestCache::default()).unwrap());
    assert_eq!(first.total().rows, 200);

    let batch = regions.eu.batch(7..8);
    regions.eu.send(&batch).await;
    regions.settle().await;
    let changed = replicas[0].digests(&mut cache).unwrap();
    assert_eq!(changed, replicas[1].digests(&mut DigestCache::default()).unwrap());
    let changed_ranges: Vec<usize> = first.digests[&ALL_REGIONS]
        .iter()
        .zip(&changed.digests[&ALL_REGIONS])
        .enumerate()
        .filter(|(_, (before, after))| before != after)
        .map(|(hash_range, _)| hash_range)
        .collect();
    let hash = batch.parts[0].rows[0].hash.with_row_set(batch.parts[0].rows[0].row_set);
    assert_eq!(changed_ranges, [usize::from(hash_range_of(hash))]);
}
