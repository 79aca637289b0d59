//! Tests that damaged backups are detected, and that the error names the damaged object.

use super::open::{Backup, OpenBackupError};
use net::object_location::ObjectLocation;
use proto::{
    hlc::Hlc,
    id::{Position, RegionId, RowSetId, SchemaVersion},
    key::EntityKey,
    record::{RecordKind, encode, seal},
    row::Row,
    schema::RowSchema,
    time::EventTime,
    version::CellVersion,
};
use registry::Registry;
use shards::backup::{
    manifest::{
        BackupCluster, BackupManifest, BackupPart, FORMAT, MANIFEST, ManifestError, NEWEST_FORMAT,
    },
    objects::{self, RowObjectBuilder},
};
use std::{fs, path::Path};

/// Creates tombstones for some customers. They are the smallest rows.
fn records(keys: std::ops::Range<i64>) -> Vec<u8> {
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), Vec::new());
    let record = |number: i64| {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        let row = Row::deleted(CellVersion {
            event_time: EventTime::saturating(5),
            write_time: Hlc(7),
            origin: RegionId(1),
        });
        let mut record = encode(&row, RecordKind::Image, key.as_bytes(), &schema).unwrap();
        seal(&mut record.bytes, Position(3));
        record.bytes
    };
    keys.flat_map(record).collect()
}

async fn create_part(
    folder: &ObjectLocation,
    shard: u32,
    rows: std::ops::Range<i64>,
) -> BackupPart {
    let mut builder = RowObjectBuilder::default();
    assert_eq!(builder.add(&records(rows.clone())), None);
    let bytes = builder.finish().unwrap();
    let object = objects::write_object(folder, format!("rows/{shard}"), bytes).await;
    BackupPart {
        last_events: None,
        cluster: "c1".into(),
        shard,
        residency: 0,
        region: "eu".into(),
        position: 9,
        streams: Vec::new(),
        began_at_us: 1,
        rows: (rows.end - rows.start) as u64,
        objects: vec![object.unwrap()],
    }
}

/// Creates a backup of two shards in a folder.
async fn write_backup(path: &Path) -> ObjectLocation {
    let folder = ObjectLocation::parse(path.to_str().unwrap()).unwrap();
    let registry = Registry::default().to_backup().into();
    let registry = objects::write_object(&folder, "registry".into(), registry).await;
    let manifest = BackupManifest {
        history_url: String::new(),
        format: FORMAT,
        cluster: BackupCluster { id: "c1".into(), name: "shop".into() },
        began_at_us: 1,
        ended_at_us: 2,
        latest_hlc: 3,
        revision: 4,
        registry: registry.unwrap(),
        parts: vec![create_part(&folder, 0, 0..5).await, create_part(&folder, 1, 5..8).await],
    };
    let sealed = manifest.seal().into();
    folder.join(MANIFEST).put(sealed).await.unwrap();
    folder
}

async fn verify(folder: &ObjectLocation) -> Result<u64, OpenBackupError> {
    let backup = Backup::open(folder.clone()).await?;
    let mut verified_rows = 0;
    backup.verify(|_, _, rows| verified_rows = rows).await?;
    Ok(verified_rows)
}

#[tokio::test]
async fn error_names_each_missing_truncated_or_changed_object() {
    let path = tempfile::tempdir().unwrap();
    let folder = write_backup(path.path()).await;
    assert_eq!(verify(&folder).await.unwrap(), 8);
    for name in ["rows/0", "rows/1", "registry"] {
        let file = path.path().join(name);
        let intact = fs::read(&file).unwrap();
        let mut flipped = intact.clone();
        *flipped.last_mut().unwrap() ^= 1;
        let damages = [
            (Some(&intact[..intact.len() - 1]), "bytes, not"),
            (Some(&flipped[..]), "its checksum differs"),
            (None, "is missing"),
        ];
        for (damaged, expected) in damages {
            match damaged {
                Some(bytes) => fs::write(&file, bytes).unwrap(),
                None => fs::remove_file(&file).unwrap(),
            }
            let reason = verify(&folder).await.unwrap_err().to_string();
            assert!(reason.contains(name) && reason.contains(expected), "{reason}");
        }
        fs::write(&file, intact).unwrap();
    }
    assert_eq!(verify(&folder).await.unwrap(), 8);
    fs::remove_file(path.path().join(MANIFEST)).unwrap();
    let reason = verify(&folder).await.unwrap_err().to_string();
    assert!(reason.contains("has no complete backup"), "{reason}");
}

#[tokio::test]
async fn damaged_or_truncated_manifest_is_refused() {
    let path = tempfile::tempdir().unwrap();
    write_backup(path.path()).await;
    let sealed = fs::read(path.path().join(MANIFEST)).unwrap();
    let (manifest, id) = BackupManifest::open(&sealed).unwrap();
    assert_eq!(BackupManifest::open(&manifest.seal()).unwrap(), (manifest.clone(), id));
    for index in 0..sealed.len() {
        let mut damaged = sealed.clone();
        damaged[index] ^= 1;
        assert!(BackupManifest::open(&damaged).is_err(), "byte {index}");
        assert!(BackupManifest::open(&sealed[..index]).is_err(), "truncated at {index}");
    }
    let later = BackupManifest { format: NEWEST_FORMAT + 1, ..manifest };
    let error = BackupManifest::open(&later.seal()).unwrap_err();
    assert_eq!(error, ManifestError::Newer(NEWEST_FORMAT + 1));
}

#[test]
fn counting_records_fails_if_one_is_damaged() {
    let mut records = records(0..3);
    assert_eq!(objects::count_records(&records), Ok(3));
    assert!(objects::count_records(&records[..records.len() - 16]).is_err());
    let last = records.len() - 20;
    records[last] ^= 1;
    assert!(objects::count_records(&records).is_err());
}
