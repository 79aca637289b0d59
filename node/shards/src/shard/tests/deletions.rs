//! Tests of the collection of tombstones, and of copies that lack rows because of it.

use super::{
    cluster::TestCluster,
    links::{EU, LinkedTestRegions, US, apply_copy},
    node::{SHARD, TestNode},
};
use crate::{
    region_link::{RegionCopyCommand, RegionCopyEvent},
    shard::prepare::tests::set,
};
use datapath::write::writer::RowChange;
use proto::{hlc::Hlc, id::ResidencyId, tombstone::TombstoneWatermarks};
use replication::link::RegionCopy;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use store::{RowState, disk::Disk};
use tokio::time::sleep;

/// The `max_late` of the tests' view, and the longest interval between two tombstone watermarks.
const MAX_LATE: Duration = Duration::from_hours(1);
const WATERMARK_INTERVAL: Duration = Duration::from_secs(130);

async fn delete(cluster: &mut TestCluster, customers: std::ops::Range<i64>) {
    let batch = cluster.request(customers, &|_| RowChange::Delete);
    cluster.send(&batch).await;
}

fn collect_tombstones(cluster: &TestCluster) -> [u64; 2] {
    [0, 1].map(|index| cluster.nodes[index].collect_tombstones())
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_collected_once_no_older_event_can_arrive() {
    let mut cluster = TestCluster::new(2).await;
    cluster.write_all(20).await;
    delete(&mut cluster, 0..5).await;
    sleep(WATERMARK_INTERVAL).await;
    assert_eq!(
        collect_tombstones(&cluster),
        [0, 0],
        "an event that is an hour old may still arrive"
    );
    cluster.clock.advance(MAX_LATE);
    sleep(WATERMARK_INTERVAL).await;
    assert_eq!(collect_tombstones(&cluster), [5, 5]);
    assert_eq!(cluster.rows()[0].len(), 15);
    let hlc = cluster.nodes[1].running().store.tombstone_watermarks(SHARD).collected;
    assert!(hlc > Hlc::ZERO);
    cluster.nodes[1].crash();
    cluster.start(1).await;
    assert!(cluster.nodes[1].running().store.tombstone_watermarks(SHARD).collected >= hlc);
    // The files still have the tombstones.
    assert_eq!(cluster.nodes[1].collect_tombstones(), 5);
    cluster.settle().await;
}

#[tokio::test(start_paused = true)]
async fn no_region_collects_tombstones_that_another_region_may_lack() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(20).await;
    regions.settle().await;
    regions.topics.set_hidden(EU, true);
    delete(&mut regions.eu, 0..5).await;
    // Both regions share one clock.
    regions.eu.clock.advance(MAX_LATE);
    sleep(2 * WATERMARK_INTERVAL).await;
    assert_eq!(collect_tombstones(&regions.eu), [0, 0], "us has not received the deletions yet");
    assert_eq!(collect_tombstones(&regions.us), [0, 0]);
    regions.topics.set_hidden(EU, false);
    sleep(2 * WATERMARK_INTERVAL).await;
    assert_eq!(collect_tombstones(&regions.eu), [5, 5]);
    assert_eq!(collect_tombstones(&regions.us), [5, 5]);
    assert_eq!(regions.settle().await.len(), 15);
}

/// This happens if this region's disks were restored from older ones, or if the region is new.
#[tokio::test(start_paused = true)]
async fn copy_deletes_rows_whose_tombstones_the_source_has_collected() {
    let mut regions = LinkedTestRegions::new().await;
    // The first watermarks do not cover later writes.
    sleep(Duration::from_secs(3)).await;
    regions.us.write_all(50).await;
    regions.settle().await;
    let (stream, mut rows, _) = regions.us.nodes[0].region_copy(US);
    let deleted: Vec<u64> = rows.keys().copied().take(10).collect();
    rows.retain(|hash, _| !deleted.contains(hash));
    let now = regions.us.nodes[0].running().store.largest_hlc();
    let source_watermarks = TombstoneWatermarks { complete: now, collected: now };
    // Writes that this region accepts in the meantime are newer than the copy.
    regions.eu.write_all(1).await;
    let command = RegionCopyCommand {
        shard: SHARD,
        origin: US,
        residency: ResidencyId(0),
        source_region: US,
        fence: regions.eu.region.configuration().fence,
    };
    let copy = RegionCopy::begin(
        TombstoneWatermarks::default(),
        source_watermarks,
        BTreeSet::from([EU, US]),
    );
    let event =
        RegionCopyEvent::MissingAtSource { rows: Vec::new(), copy: Arc::new(copy.unwrap()) };
    assert!(regions.eu.send_copy_event(command, event).await.is_err());
    apply_copy(&regions.eu, command, (stream, rows, source_watermarks)).await;
    sleep(Duration::from_secs(2)).await;
    let live_row_count = |regions: &LinkedTestRegions| {
        let replicas = regions.eu.rows();
        assert_eq!(replicas[0], replicas[1]);
        replicas[0].values().filter(|row| row.has_cells()).count()
    };
    assert!((40..=41).contains(&live_row_count(&regions)));
    let secondary = &regions.eu.nodes[1].running().store;
    assert!(secondary.tombstone_watermarks(SHARD).collected >= now);
    // The streams continue.
    regions.us.write_all(50).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(live_row_count(&regions), 50);
}

/// Whether any file of a node contains `bytes`.
fn is_on_disk(node: &TestNode, bytes: &[u8]) -> bool {
    node.disk.files().iter().any(|(name, size)| {
        let mut content = vec![0; *size as usize];
        let file = node.disk.open(name).unwrap();
        file.read_at(0, &mut content).unwrap();
        content.windows(bytes.len()).any(|window| window == bytes)
    })
}

#[tokio::test(start_paused = true)]
async fn erased_values_are_in_no_file_after_erase_within() {
    let mut cluster = TestCluster::new(2).await;
    // Without zero bytes, which the store leaves out.
    let secrets: [i64; 2] = [0x5ec2_e75e_c2e7_5e01, 0x5ec2_e75e_c2e7_5e02];
    cluster.write_all(100).await;
    for secret in secrets {
        let write = cluster.request(7..8, &|_| set(&[(0, secret)]));
        cluster.send(&write).await;
    }
    let erase = cluster.request(7..8, &|_| RowChange::Erase);
    cluster.send(&erase).await;
    sleep(Duration::from_secs(2)).await;
    let found = |cluster: &TestCluster| {
        [0, 1].map(|index| {
            secrets
                .iter()
                .filter(|secret| is_on_disk(&cluster.nodes[index], &secret.to_le_bytes()))
                .count()
        })
    };
    assert_eq!(found(&cluster), [2, 2]);
    let erase_within = cluster.nodes[0].running().store.settings().erase_within;
    for _ in 0..8 {
        cluster.clock.advance(erase_within / 8);
        for _ in 0..3 {
            sleep(Duration::from_secs(2)).await;
            cluster.nodes[..2].iter().for_each(TestNode::run_maintenance);
        }
    }
    assert_eq!(found(&cluster), [0, 0]);
    assert_eq!(cluster.nodes[0].read(7), RowState::Deleted);
    assert_eq!(cluster.nodes[1].read(8), RowState::Found);
}
