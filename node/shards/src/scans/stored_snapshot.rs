//! Snapshots in a region's object store: the rows of one shard and residency. A region that needs a
//! copy reads it from there, which puts no load on the nodes of the source region.
//!
//! ```text
//! URL/snapshots/CLUSTER/REGION/00012-00000/
//!     01797925597660123.json       the manifest, written last: without it there is no snapshot
//!     01797925597660123/3-0000     the first object with rows of view 3
//! ```
//!
//! The long numbers are microseconds since 1970: the time at which the first row was read. Files
//! never change after they are written. Manifests are sealed, and rows are stored, in the same way
//! as in a backup.

use super::codec::{self, ReplicaWatermarks, StreamWatermark};
use crate::backup::{
    manifest::{BackupObject, FORMAT, open_sealed, seal},
    objects::parse_checked_record,
};
use anyhow::{Context as _, anyhow};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use net::object_location::{ObjectLocation, ObjectStoreError};
use proto::{
    codec::DecodeError,
    id::{ClusterId, RegionId, ResidencyId, RowSetId, ShardId},
};
use registry::region::ObjectStoreConfig;
use serde::{Deserialize, Serialize};

/// The shard and the residency that a snapshot contains.
pub type SnapshotSource = (ShardId, ResidencyId);

/// The manifest of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotManifest {
    format: u32,
    /// The [`ReplicaWatermarks`] before the first row was read, in their stored form, as base64.
    before: String,
    /// The same after the last row was read.
    after: String,
    views: Vec<SnapshotView>,
}

/// The rows of one view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotView {
    pub view: u32,
    /// The objects with its rows, in order.
    pub objects: Vec<BackupObject>,
}

/// A complete snapshot.
#[derive(Debug, Clone)]
pub struct StoredSnapshot {
    folder: ObjectLocation,
    /// The watermarks of the shard before its first row was read.
    pub watermarks_before: ReplicaWatermarks,
    /// The watermarks of the shard after its last row was read.
    pub watermarks_after: ReplicaWatermarks,
    views: Vec<SnapshotView>,
}

/// The folder with a region's snapshots of one shard and residency.
pub fn folder(
    objects: &ObjectStoreConfig,
    cluster: ClusterId,
    region: &str,
    shard: ShardId,
    residency: ResidencyId,
) -> Result<ObjectLocation, ObjectStoreError> {
    Ok(region_folder(objects, cluster, region)?.join(&format!("{:05}-{:05}", shard.0, residency.0)))
}

/// The folder with all snapshots of a region.
pub fn region_folder(
    objects: &ObjectStoreConfig,
    cluster: ClusterId,
    region: &str,
) -> Result<ObjectLocation, ObjectStoreError> {
    let store = ObjectLocation::open_at(
        &objects.url,
        objects.endpoint.as_deref(),
        objects.scope.as_deref(),
    )?;
    Ok(store.join(&format!("snapshots/{cluster}/{region}")))
}

/// Returns the prefix of all object names of the snapshot that began at this time.
pub fn object_prefix(began_at_us: u64) -> String {
    format!("{began_at_us:017}")
}

/// Parses an object name. Returns when its snapshot began, in microseconds since 1970, and whether
/// the object is the manifest.
pub fn parse_object_name(name: &str) -> Option<(u64, bool)> {
    match name.split_once('/') {
        Some((began_at_us, _)) => Some((began_at_us.parse().ok()?, false)),
        None => Some((name.strip_suffix(".json")?.parse().ok()?, true)),
    }
}

/// Returns when the oldest snapshot in the folder of a region began, in microseconds since 1970.
/// Incomplete snapshots count too.
pub async fn find_oldest_snapshot(
    region_folder: &ObjectLocation,
) -> Result<Option<u64>, ObjectStoreError> {
    let names = region_folder.list().await?;
    let objects = names.iter().filter_map(|name| parse_object_name(name.split_once('/')?.1));
    Ok(objects.map(|(began_at_us, _)| began_at_us).min())
}

/// Returns when the newest complete snapshot in a folder began, in microseconds since 1970.
pub async fn newest_snapshot(folder: &ObjectLocation) -> Result<Option<u64>, ObjectStoreError> {
    let names = folder.list().await?;
    let objects = names.iter().filter_map(|name| parse_object_name(name));
    Ok(objects.filter_map(|(began_at_us, is_manifest)| is_manifest.then_some(began_at_us)).max())
}

/// Writes the manifest of a snapshot. Its objects must already be written.
pub async fn write_manifest(
    folder: &ObjectLocation,
    began_at_us: u64,
    before: &ReplicaWatermarks,
    after: &ReplicaWatermarks,
    views: Vec<SnapshotView>,
) -> Result<(), ObjectStoreError> {
    let manifest = SnapshotManifest {
        format: FORMAT,
        before: encode_watermarks(before),
        after: encode_watermarks(after),
        views,
    };
    let name = format!("{}.json", object_prefix(began_at_us));
    folder.join(&name).put(seal(&manifest).into()).await
}

fn encode_watermarks(watermarks: &ReplicaWatermarks) -> String {
    BASE64.encode(codec::encode_watermarks(watermarks))
}

fn decode_watermarks(text: &str) -> anyhow::Result<ReplicaWatermarks> {
    let bytes = BASE64.decode(text)?;
    Ok(codec::decode_watermarks(&bytes)?)
}

impl StoredSnapshot {
    /// Opens the snapshot in `folder` that began at `began_at_us`.
    pub async fn open(folder: ObjectLocation, began_at_us: u64) -> anyhow::Result<Self> {
        let location = folder.join(&format!("{}.json", object_prefix(began_at_us)));
        let text = location.get().await?;
        let text = text.with_context(|| format!("{} no longer exists", location.url()))?;
        Self::read(folder, &text)
            .map_err(|reason| anyhow!("{} cannot be used: {reason}", location.url()))
    }

    fn read(folder: ObjectLocation, text: &[u8]) -> anyhow::Result<Self> {
        let (manifest, _) = open_sealed::<SnapshotManifest>(text)?;
        Ok(Self {
            folder,
            watermarks_before: decode_watermarks(&manifest.before)?,
            watermarks_after: decode_watermarks(&manifest.after)?,
            views: manifest.views,
        })
    }

    /// The watermark of a stream before the first row was read, if the snapshot has that stream.
    pub fn stream(&self, origin: RegionId, residency: ResidencyId) -> Option<&StreamWatermark> {
        self.watermarks_before
            .streams
            .iter()
            .find(|watermark| (watermark.origin, watermark.residency) == (origin, residency))
    }

    /// The objects with the rows of a view. There are none for a view that was defined after the
    /// snapshot.
    pub fn objects(&self, view: RowSetId) -> impl Iterator<Item = &BackupObject> {
        self.views
            .iter()
            .filter(move |snapshot_view| snapshot_view.view == view.0)
            .flat_map(|snapshot_view| &snapshot_view.objects)
    }

    pub const fn folder(&self) -> &ObjectLocation {
        &self.folder
    }
}

/// Splits records into pages of at most `max_bytes`. A longer record is a page of its own.
pub fn split_records(records: &Bytes, max_bytes: usize) -> Result<Vec<Bytes>, DecodeError> {
    let mut pages = Vec::new();
    let mut start = 0;
    let mut end = 0;
    while end < records.len() {
        let (_, length) = parse_checked_record(&records[end..])?;
        if end > start && end + length - start > max_bytes {
            pages.push(records.slice(start..end));
            start = end;
        }
        end += length;
    }
    if end > start {
        pages.push(records.slice(start..end));
    }
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{Incarnation, Position, Revision, Sequence},
        token::StreamPosition,
        tombstone,
    };

    const SOURCE: SnapshotSource = (ShardId(12), ResidencyId(0));

    fn watermarks_at(sequence: u64) -> ReplicaWatermarks {
        ReplicaWatermarks {
            revision: Revision(7),
            applied: Position(40 + sequence),
            streams: vec![StreamWatermark {
                origin: RegionId(2),
                residency: SOURCE.1,
                stream_position: StreamPosition {
                    incarnation: Incarnation(1),
                    sequence: Sequence(sequence),
                },
                hlc: Hlc(9),
                start: Bytes::from_static(b"start"),
                transport_position: 3,
            }],
            deletions: tombstone::TombstoneWatermarks::default(),
        }
    }

    fn snapshot_folder(url: &str) -> ObjectLocation {
        let objects = ObjectStoreConfig { url: url.to_owned(), endpoint: None, scope: None };
        folder(&objects, ClusterId(5), "eu", SOURCE.0, SOURCE.1).unwrap()
    }

    #[tokio::test]
    async fn newest_complete_snapshot_is_found_and_opens() {
        let files = tempfile::tempdir().unwrap();
        let folder = snapshot_folder(&format!("file://{}", files.path().display()));
        assert_eq!(newest_snapshot(&folder).await.unwrap(), None);
        let views = vec![SnapshotView {
            view: 3,
            objects: vec![BackupObject { name: "3-0000".into(), bytes: 32, crc32c: 1 }],
        }];
        for (began_at_us, sequence) in [(5, 1), (1_797_925_597_660_123, 2)] {
            let before = watermarks_at(sequence);
            let after = watermarks_at(sequence + 1);
            write_manifest(&folder, began_at_us, &before, &after, views.clone()).await.unwrap();
        }
        // A snapshot whose upload was interrupted has no manifest.
        let location = folder.join(&format!("{}/3-0000", object_prefix(1_797_925_597_660_124)));
        location.put(Bytes::from_static(b"rows")).await.unwrap();
        let found = newest_snapshot(&folder).await.unwrap().unwrap();
        assert_eq!(found, 1_797_925_597_660_123);
        let stored = StoredSnapshot::open(folder.clone(), found).await.unwrap();
        assert_eq!(
            (&stored.watermarks_before, &stored.watermarks_after),
            (&watermarks_at(2), &watermarks_at(3))
        );
        assert_eq!(stored.objects(RowSetId(3)).count(), 1);
        assert_eq!(stored.objects(RowSetId(4)).count(), 0);
        let has_stream_from = |origin| stored.stream(RegionId(origin), SOURCE.1).is_some();
        assert!(has_stream_from(2) && !has_stream_from(1));
        let error = StoredSnapshot::open(folder, 6).await.unwrap_err().to_string();
        assert!(error.contains("no longer exists"), "{error}");
    }

    #[tokio::test]
    async fn oldest_snapshot_of_a_region_may_be_incomplete() {
        let files = tempfile::tempdir().unwrap();
        let url = format!("file://{}", files.path().display());
        let objects = ObjectStoreConfig { url: url.clone(), endpoint: None, scope: None };
        let region = region_folder(&objects, ClusterId(5), "eu").unwrap();
        assert_eq!(find_oldest_snapshot(&region).await.unwrap(), None);
        let folder = snapshot_folder(&url);
        write_manifest(&folder, 20, &watermarks_at(1), &watermarks_at(2), Vec::new())
            .await
            .unwrap();
        assert_eq!(find_oldest_snapshot(&region).await.unwrap(), Some(20));
        let part = folder.join(&format!("{}/3-0000", object_prefix(10)));
        part.put(Bytes::from_static(b"rows")).await.unwrap();
        assert_eq!(find_oldest_snapshot(&region).await.unwrap(), Some(10));
    }

    #[test]
    fn damaged_manifest_is_refused() {
        let manifest = SnapshotManifest {
            format: FORMAT,
            before: encode_watermarks(&watermarks_at(1)),
            after: encode_watermarks(&watermarks_at(1)),
            views: Vec::new(),
        };
        let text = seal(&manifest);
        let read = |text: &[u8]| StoredSnapshot::read(snapshot_folder("file:///nowhere"), text);
        read(&text).unwrap();
        for index in (0..text.len()).step_by(7) {
            let mut damaged = text.clone();
            damaged[index] ^= 1;
            // The file has nothing but the sealed text and the seal.
            assert!(read(&damaged).is_err(), "{index}");
        }
        let newer = SnapshotManifest { format: u32::MAX, ..manifest };
        assert!(read(&seal(&newer)).is_err());
    }
}
