//! Reads files of Raft groups, backups and links, both intact and damaged.

use super::{
    InspectedItem, InspectionCounts, InspectionReport, ItemFilter, LogEnds, backup, raft as groups,
    topic,
};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind, EntryView},
    hlc::Hlc,
    id::{
        ClusterId, Epoch, Incarnation, NodeId, Position, RegionId, ResidencyId, RowSetId,
        SchemaVersion, Sequence, ShardId,
    },
    key::EntityKey,
    link::encode_entry,
    record::{RecordKind, encode, seal},
    request::{RequestId, RequestPartNumber},
    row::Row,
    schema::RowSchema,
    time::EventTime,
    version::CellVersion,
};
use raft::{
    group::{
        PeerAddress, PeerNetwork, RaftCallError, RaftGroup, RaftGroupConfig, RaftGroupId,
        RaftGroupStorage, RaftRequest, applied::MemoryState, network::RaftCallFuture,
    },
    placement::{Placement, PlacementCommand, state::PlacementPolicy},
};
use registry::Registry;
use runtime::BlockingExecutor;
use serde_json::{Value as Json, json};
use shards::backup::{
    manifest::{BackupCluster, BackupManifest, BackupPart, FORMAT, MANIFEST},
    objects::{self, RowObjectBuilder},
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use store::disk::RealDisk;

const ROWS: ItemFilter = ItemFilter { rows: true, shard: None, limit: None };

/// Returns the items that the filter selects, and the counts.
fn inspect(
    filter: ItemFilter,
    read: impl FnOnce(&mut InspectionReport<'_>),
) -> (Vec<Json>, InspectionCounts) {
    let mut shown = Vec::new();
    let mut show = |item: &InspectedItem| {
        assert!(!item.text().is_empty());
        shown.push(item.json("a file"));
        Ok(())
    };
    let mut report = InspectionReport::new(filter, &mut show);
    read(&mut report);
    let counts = report.end().unwrap();
    (shown, counts)
}

fn of_kind<'a>(shown: &'a [Json], kind: &str) -> Vec<&'a Json> {
    shown.iter().filter(|item| item["kind"] == kind).collect()
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

struct DisconnectedNetwork;

impl PeerNetwork for DisconnectedNetwork {
    fn call(
        &self,
        target: NodeId,
        _: &PeerAddress,
        _: RaftGroupId,
        _: RaftRequest,
    ) -> RaftCallFuture {
        Box::pin(async move {
            Err(RaftCallError::Unreachable(target, "no network in this test".into()))
        })
    }
}

/// Creates the files of a Raft group with one member that has applied 60 commands.
async fn group(folder: &Path) -> Vec<PathBuf> {
    let files = RaftGroupStorage {
        disk: Arc::new(RealDisk::open(folder).unwrap()),
        directory: "raft".into(),
        applied: Box::new(MemoryState),
        blocking: BlockingExecutor::Inline,
    };
    let settings = RaftGroupConfig {
        entries_per_snapshot: 40,
        segment_bytes: 16 << 10,
        ..RaftGroupConfig::default()
    };
    let group: RaftGroup<Placement> = RaftGroup::start(
        RaftGroupId::Global,
        NodeId(1),
        files,
        settings,
        Arc::new(DisconnectedNetwork),
    )
    .await
    .unwrap();
    let own_addresses = BTreeMap::from([(NodeId(1), PeerAddress::default())]);
    group.initialize(own_addresses).await.unwrap();
    for copies in 1..=60 {
        let command = PlacementCommand::SetPolicy(PlacementPolicy {
            region: RegionId(1),
            group_number: 1,
            shards: 8,
            copies,
            min_in_sync: 1,
            identified_by_process_run: false,
        });
        let timeout = Duration::from_secs(30);
        group.propose(&command, timeout).await.unwrap();
    }
    let has_snapshot =
        group.wait_for_status(Duration::from_secs(30), |status| status.snapshot_index > 0);
    assert!(has_snapshot.await.is_some());
    group.stop().await;
    let files_in = |kind: &str| {
        let files = fs::read_dir(folder.join("raft").join(kind)).unwrap();
        files.map(|file| file.unwrap().path()).collect::<Vec<_>>()
    };
    let mut files = [files_in("log"), files_in("snapshot")].concat();
    files.retain(|path| path.extension().is_some_and(|ending| ending != "spare"));
    files.sort();
    files
}

fn inspect_groups(files: &[PathBuf]) -> (Vec<Json>, InspectionCounts) {
    let ends = LogEnds::read(files);
    inspect(ROWS, |report| {
        for path in files {
            groups::read(path, &ends, report).unwrap();
        }
    })
}

#[tokio::test(start_paused = true)]
async fn raft_files_are_read_and_damaged_records_are_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let files = group(folder.path()).await;
    let (shown, counts) = inspect_groups(&files);
    assert_eq!(counts.damaged, 0, "{shown:?}");
    assert!(!of_kind(&shown, "vote").is_empty());
    let commands = of_kind(&shown, "command");
    assert_eq!(commands.len(), 60);
    assert_eq!(commands[6]["content"]["set_policy"]["copies"], 7);
    let snapshots = of_kind(&shown, "snapshot");
    assert_eq!((snapshots.len(), &snapshots[0]["group"]), (1, &json!("global")));
    let parts = of_kind(&shown, "part");
    assert!(parts.iter().any(|part| part["key"] == "head"));

    let entries = of_kind(&shown, "entry");
    let offset = entries[20]["offset"].as_u64().unwrap() as usize;
    flip(&files[0], offset + 100);
    let (shown, counts) = inspect_groups(&files);
    assert_eq!(counts.damaged, 1, "{shown:?}");
    assert_eq!(of_kind(&shown, "command").len(), 59);
}

/// Creates tombstones for some customers. They are the smallest rows.
fn records(keys: std::ops::Range<i64>) -> Vec<Vec<u8>> {
    let schema = RowSchema::new(RowSetId(7), SchemaVersion(1), Vec::new());
    let record = |number: i64| {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        key.push_string("größe").unwrap();
        let row = Row::deleted(CellVersion {
            event_time: EventTime::saturating(5),
            write_time: Hlc::from_millis(7),
            origin: RegionId(1),
        });
        let mut record = encode(&row, RecordKind::Tombstone, key.as_bytes(), &schema).unwrap();
        seal(&mut record.bytes, Position(3));
        record.bytes
    };
    keys.map(record).collect()
}

/// Creates a backup of one shard. Returns its files: manifest, definitions, rows.
async fn create_backup(folder: &Path) -> [PathBuf; 3] {
    let location = ObjectLocation::parse(folder.to_str().unwrap()).unwrap();
    let mut builder = RowObjectBuilder::default();
    assert_eq!(builder.add(&records(0..5).concat()), None);
    let (rows, object) = (objects::row_object_name(12, 0, 0), builder.finish().unwrap());
    let rows_object = objects::write_object(&location, rows.clone(), object).await.unwrap();
    let registry = Registry::default().to_backup().into();
    let registry = objects::write_object(&location, "registry-4".into(), registry).await;
    let part = BackupPart {
        cluster: "c1".into(),
        shard: 12,
        residency: 0,
        region: "eu".into(),
        position: 9,
        streams: Vec::new(),
        began_at_us: 1,
        rows: 5,
        objects: vec![rows_object],
    };
    let manifest = BackupManifest {
        format: FORMAT,
        cluster: BackupCluster { id: "c1".into(), name: "shop".into() },
        began_at_us: 1,
        ended_at_us: 2,
        latest_hlc: 3,
        revision: 4,
        registry: registry.unwrap(),
        parts: vec![part],
    };
    fs::write(folder.join(MANIFEST), manifest.seal()).unwrap();
    [MANIFEST, "registry-4", rows.as_str()].map(|name| folder.join(name))
}

fn inspect_backup(files: &[PathBuf], filter: ItemFilter) -> (Vec<Json>, InspectionCounts) {
    let objects = backup::ManifestObjects::from_manifests(files);
    inspect(filter, |report| {
        for path in files {
            backup::read(path, &objects, report).unwrap();
        }
    })
}

#[tokio::test]
async fn backup_files_are_read_and_damaged_rows_are_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_backup(folder.path()).await;
    let (shown, counts) = inspect_backup(&files, ROWS);
    assert_eq!((counts.rows, counts.damaged), (5, 0), "{shown:?}");
    let part = of_kind(&shown, "part")[0];
    assert_eq!((&part["shard"], &part["rows"]), (&json!(12), &json!(5)));
    let rows = of_kind(&shown, "row");
    assert_eq!(rows[3]["key"], json!([3, "größe"]));
    assert_eq!((&rows[3]["view"], &rows[3]["shard"]), (&json!(7), &json!(12)));

    let offset = rows[1]["offset"].as_u64().unwrap() as usize;
    flip(&files[2], offset + 50);
    // The row is damaged, and so is the object, whose checksum differs from the manifest.
    let (shown, counts) = inspect_backup(&files, ItemFilter::default());
    assert_eq!((counts.rows, counts.damaged), (5, 2), "{shown:?}");
    assert_eq!(of_kind(&shown, "row").len(), 1, "damaged rows are shown");
    let (_, counts) = inspect_backup(&files[2..], ROWS);
    assert_eq!(counts.damaged, 1, "without the manifest");

    flip(&files[1], 1);
    flip(&files[0], 40);
    let (_, counts) = inspect_backup(&files[..2], ROWS);
    assert_eq!(counts.damaged, 2);
}

/// Creates records as a region sends them. Each has an entry with one row.
fn link_records(sequences: std::ops::Range<u64>) -> Vec<Bytes> {
    let record = |sequence: u64| {
        let mut entry = EntryBuilder::new(EntryHeader {
            shard: ShardId(12),
            origin: RegionId(1),
            kind: EntryKind::Rows,
            epoch: Epoch(1),
            previous_epoch: Epoch(1),
            position: Position(sequence),
            incarnation: Incarnation(2),
            residency: ResidencyId(0),
            part: RequestPartNumber(0),
            sequence: Sequence(sequence),
            hlc: Hlc::from_millis(sequence),
            request: RequestId::NONE,
            transport_position: 0,
        });
        entry.push(&records(0..1)[0]);
        let entry = entry.finish();
        encode_entry(ClusterId(5), &EntryView::parse(&entry).unwrap()).unwrap()
    };
    sequences.map(record).collect()
}

#[test]
fn saved_link_records_are_read_and_damaged_ones_are_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("records");
    let retained = link_records(1..6);
    fs::write(&path, retained.concat()).unwrap();
    let read = |filter| inspect(filter, |report| topic::read_file(&path, report).unwrap());
    let (shown, counts) = read(ROWS);
    assert_eq!((counts.records, counts.rows, counts.damaged), (5, 5, 0));
    assert_eq!(shown[2]["sequence"], 2);
    assert_eq!(shown[2]["offset"], retained[0].len());

    flip(&path, retained[0].len() + 5);
    let (shown, counts) = read(ItemFilter::default());
    assert_eq!((counts.records, counts.damaged), (5, 1), "{shown:?}");
    let sequences: Vec<_> =
        of_kind(&shown, "entry").iter().map(|item| item["sequence"].as_u64().unwrap()).collect();
    assert_eq!(sequences, [1, 3, 4, 5]);
}

#[test]
fn filter_selects_items_but_all_are_counted() {
    let item = |shard| InspectedItem::new("entry", 0, 1).shard(Some(shard));
    let all = |report: &mut InspectionReport<'_>| {
        report.add(InspectedItem::new("segment", 0, 64));
        for shard in [3, 4, 3, 3] {
            report.add(item(shard));
            report.add(InspectedItem::row("row", 0, 1).shard(Some(shard)));
        }
        report.add(InspectedItem::new("bytes", 0, 1).damaged(Some("lost".into())));
    };
    let (shown, counts) = inspect(ItemFilter::default(), all);
    assert_eq!(shown.len(), 6);
    let expected = InspectionCounts { records: 6, rows: 4, damaged: 1 };
    assert_eq!(counts, expected);
    let of_shard = ItemFilter { shard: Some(3), ..ROWS };
    // The damaged item may belong to any shard.
    assert_eq!(inspect(of_shard, all).0.len(), 7);
    let few = ItemFilter { limit: Some(2), ..of_shard };
    let (shown, counts) = inspect(few, all);
    assert_eq!((shown.len(), counts), (2, expected));
}
