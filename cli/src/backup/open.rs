//! Opens an existing backup, reads its definitions and verifies all its objects.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use net::object_location::{ObjectLocation, ObjectStoreError};
use proto::plural::counted;
use registry::Registry;
use shards::backup::{
    manifest::{BackupManifest, BackupPart, MANIFEST, ManifestError},
    objects::{self, BackupObjectError},
};

/// How many parts are verified at once.
const CONCURRENT_PARTS: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum OpenBackupError {
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
    /// The folder has no backup, or an incomplete one.
    #[error(
        "{0} has no complete backup: {MANIFEST} is missing; `atoll backup --to {quoted}` continues an incomplete one",
        quoted = client::shell::quote_for_shell(.0)
    )]
    Incomplete(String),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Object(#[from] BackupObjectError),
    #[error("the backup's definitions cannot be read ({0}); use another backup")]
    Registry(String),
}

#[derive(Debug, Clone)]
pub struct Backup {
    pub folder: ObjectLocation,
    /// The id of the backup.
    pub id: String,
    pub manifest: BackupManifest,
}

impl Backup {
    /// Opens the backup in a folder.
    pub async fn open(folder: ObjectLocation) -> Result<Self, OpenBackupError> {
        let text = folder.join(MANIFEST).get().await?;
        let text = text.ok_or_else(|| OpenBackupError::Incomplete(folder.url().to_owned()))?;
        let (manifest, id) = BackupManifest::open(&text)?;
        Ok(Self { folder, id, manifest })
    }

    /// Reads the definitions. Returns them both as stored and parsed.
    pub async fn definitions(&self) -> Result<(Bytes, Registry), OpenBackupError> {
        let bytes = objects::read_object(&self.folder, &self.manifest.registry).await?;
        let text = std::str::from_utf8(&bytes);
        let text = text.map_err(|error| OpenBackupError::Registry(error.to_string()))?;
        let registry = Registry::from_backup(text);
        let registry = registry.map_err(|error| OpenBackupError::Registry(error.to_string()))?;
        Ok((bytes, registry))
    }

    /// Reads all objects and verifies them. After each part, `progress` is called with the number
    /// of parts done, the number of all parts, and the rows so far.
    pub async fn verify(
        &self,
        mut progress: impl FnMut(usize, usize, u64),
    ) -> Result<(), OpenBackupError> {
        self.definitions().await?;
        let parts = &self.manifest.parts;
        let verifications = stream::iter(parts).map(|part| self.verify_part(part));
        let mut verifications = std::pin::pin!(verifications.buffer_unordered(CONCURRENT_PARTS));
        let mut verified = 0;
        let mut rows = 0;
        while let Some(rows_of_part) = verifications.next().await {
            verified += 1;
            rows += rows_of_part?;
            progress(verified, parts.len(), rows);
        }
        Ok(())
    }

    async fn verify_part(&self, part: &BackupPart) -> Result<u64, BackupObjectError> {
        let damaged = |error: String| BackupObjectError::Damaged {
            name: format!("{}: shard {}", self.folder.url(), part.shard),
            error,
        };
        let mut rows = 0;
        for object in &part.objects {
            let records = objects::read_row_object(&self.folder, object).await?;
            rows += objects::count_records(&records).map_err(|error| damaged(error.to_string()))?;
        }
        if rows == part.rows {
            Ok(rows)
        } else {
            Err(damaged(format!("it has {}, not {}", counted(rows, "row"), part.rows)))
        }
    }
}
