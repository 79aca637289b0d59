//! The manifest of a backup. It has a checksum of its own, which also identifies the backup.

use proto::{hlc::Hlc, id::RegionId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The file name of the manifest in the backup's folder.
pub const MANIFEST: &str = "manifest.json";
/// The folder with the records of finished parts while the backup is incomplete.
pub const FINISHED_PARTS: &str = "_progress";
/// The format version of snapshots, and of the oldest backups.
pub const FORMAT: u32 = 1;
/// The format version of a backup whose definitions may have reproducible sums and erasure lists.
/// It is the newest one that this program reads.
pub const NEWEST_FORMAT: u32 = 2;

/// The content of a manifest. Only complete backups have one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub format: u32,
    pub cluster: BackupCluster,
    /// When the backup started, in microseconds since 1970. It has every row that was acknowledged
    /// before.
    pub began_at_us: u64,
    /// When the last part was finished.
    pub ended_at_us: u64,
    /// No HLC timestamp in the backup is larger.
    pub latest_hlc: u64,
    /// The revision of the definitions.
    pub revision: u64,
    pub registry: BackupObject,
    /// The folder of the cluster's history, which has the erasures that follow the backup.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub history_url: String,
    /// The rows, sorted by shard and residency.
    pub parts: Vec<BackupPart>,
}

/// The id and the name of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCluster {
    pub id: String,
    pub name: String,
}

/// A part of the backup: the rows of one shard and one residency at one position of the shard's
/// log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPart {
    /// The id of the cluster. Parts of different clusters are never mixed.
    pub cluster: String,
    pub shard: u32,
    /// The id of the residency.
    #[serde(rename = "placement")]
    pub residency: u32,
    /// The region from which the rows were read.
    pub region: String,
    /// The position in the shard's log of that region.
    pub position: u64,
    /// The applied watermarks of other regions' replication streams at that position.
    pub streams: Vec<BackupStreamPosition>,
    /// When reading started, in microseconds since 1970.
    pub began_at_us: u64,
    /// The number of rows, including tombstones.
    pub rows: u64,
    /// The write time of each region's newest event in the totals of these rows. The oldest backups lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_events: Option<BTreeMap<RegionId, Hlc>>,
    /// The objects with the rows, in order.
    pub objects: Vec<BackupObject>,
}

/// The applied watermark of a replication stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStreamPosition {
    /// The region that wrote the entries.
    pub origin: String,
    pub incarnation: u32,
    /// The sequence of the last applied entry.
    pub sequence: u64,
}

/// An object of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupObject {
    /// The name in the backup's folder.
    pub name: String,
    pub bytes: u64,
    /// The CRC-32C of the whole object.
    pub crc32c: u32,
}

/// The manifest cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// A newer program wrote the manifest.
    #[error(
        "the backup has format version {0}, but this program supports only up to {NEWEST_FORMAT}; install a newer atoll version"
    )]
    Newer(u32),
    #[error("{MANIFEST} is damaged ({0}); use another backup")]
    Damaged(String),
}

#[derive(Serialize, Deserialize)]
struct SealedManifest<'a> {
    checksum: String,
    #[serde(borrow)]
    backup: &'a RawValue,
}

#[derive(Deserialize)]
struct ManifestFormat {
    format: u32,
}

/// Serializes a manifest, together with its checksum.
pub fn seal(manifest: &impl Serialize) -> Vec<u8> {
    let text = serde_json::to_string_pretty(manifest).expect("a manifest serializes to JSON");
    let backup = RawValue::from_string(text).expect("the text was just written as JSON");
    let checksum = checksum(&backup);
    let backup = &*backup;
    let sealed = SealedManifest { checksum, backup };
    serde_json::to_vec(&sealed).expect("a manifest serializes to JSON")
}

/// Parses and verifies a manifest that [`seal`] wrote. Returns it with its checksum. The value must
/// have a field `format`.
pub fn open_sealed<T: DeserializeOwned>(text: &[u8]) -> Result<(T, String), ManifestError> {
    let damaged = |error: serde_json::Error| ManifestError::Damaged(error.to_string());
    let sealed: SealedManifest<'_> = serde_json::from_slice(text).map_err(damaged)?;
    let id = checksum(sealed.backup);
    if id != sealed.checksum {
        return Err(ManifestError::Damaged("its checksum differs".into()));
    }
    let text = sealed.backup.get();
    let ManifestFormat { format } = serde_json::from_str(text).map_err(damaged)?;
    if format > NEWEST_FORMAT {
        return Err(ManifestError::Newer(format));
    }
    Ok((serde_json::from_str(text).map_err(damaged)?, id))
}

impl BackupManifest {
    /// Serializes the manifest, together with its checksum.
    pub fn seal(&self) -> Vec<u8> {
        seal(self)
    }

    /// Parses a manifest that [`Self::seal`] wrote. Returns it with the backup's id, which is the
    /// checksum.
    pub fn open(text: &[u8]) -> Result<(Self, String), ManifestError> {
        open_sealed(text)
    }

    /// The number of rows in all parts.
    pub fn rows(&self) -> u64 {
        self.parts.iter().map(|part| part.rows).sum()
    }

    /// The total size of all objects.
    pub fn bytes(&self) -> u64 {
        self.parts
            .iter()
            .flat_map(|part| &part.objects)
            .chain([&self.registry])
            .map(|object| object.bytes)
            .sum()
    }
}

fn checksum(text: &RawValue) -> String {
    format!("{:016x}", xxh3_64(text.get().as_bytes()))
}

impl BackupPart {
    /// The name of the record of a finished part while the backup is incomplete.
    pub fn file_name(shard: u32, residency: u32) -> String {
        format!("{FINISHED_PARTS}/{shard:05}-{residency:05}.json")
    }
}
