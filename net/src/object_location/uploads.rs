//! Uploads large objects in parts, and removes what an interrupted upload has left.
//!
//! No listing shows the parts of an unfinished upload, and S3 keeps them for ever, with any erased
//! data in them. So each upload records its id in a small object, which it deletes at its end.

use super::{ObjectLocation, ObjectStoreError, PART_BYTES, PARTS_IN_FLIGHT};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    MultipartId, ObjectStore, ObjectStoreExt as _, multipart::MultipartStore,
    path::Path as ObjectPath,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The record of an upload has the name of its object, with this suffix.
pub(super) const RECORD_SUFFIX: &str = ".unfinished-upload";

/// A store that takes objects in parts.
pub(super) trait PartStore: ObjectStore + MultipartStore {}

impl<S: ObjectStore + MultipartStore> PartStore for S {}

/// Uploads all parts, or aborts the upload.
pub(super) async fn put_in_parts(
    store: &dyn PartStore,
    path: &ObjectPath,
    bytes: Bytes,
) -> object_store::Result<()> {
    let record = ObjectPath::parse(format!("{path}{RECORD_SUFFIX}"))?;
    let id = store.create_multipart(path).await?;
    let uploaded = async {
        store.put(&record, id.clone().into()).await?;
        upload_parts(store, path, &id, bytes).await
    };
    let result = uploaded.await;
    let cleanup = async {
        if result.is_err() {
            store.abort_multipart(path, &id).await?;
        }
        store.delete(&record).await
    };
    if let Err(error) = cleanup.await {
        tracing::warn!(%error, %record, "an upload could not be cleaned up, so its record stays");
    }
    result
}

async fn upload_parts(
    store: &dyn PartStore,
    path: &ObjectPath,
    id: &MultipartId,
    bytes: Bytes,
) -> object_store::Result<()> {
    let put_part = |index: usize| {
        let part = bytes.slice(index * PART_BYTES..bytes.len().min((index + 1) * PART_BYTES));
        store.put_part(path, id, index, part.into())
    };
    let uploads: Vec<_> = (0..bytes.len().div_ceil(PART_BYTES)).map(put_part).collect();
    let parts = stream::iter(uploads).buffered(PARTS_IN_FLIGHT).try_collect().await?;
    store.complete_multipart(path, id, parts).await.map(drop)
}

impl ObjectLocation {
    /// Removes the data of the uploads to this folder that never finished, for example because their
    /// process died. `is_abandoned` gets the name that an object would have had.
    pub async fn delete_unfinished_uploads(
        &self,
        is_abandoned: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), ObjectStoreError> {
        if let Some(files) = &self.files {
            let folder = files.path_to_filesystem(&self.path);
            let folder = folder.map_err(|error| self.store_error(error))?;
            let deleted = delete_staging_files(folder, is_abandoned).await;
            return deleted.map_err(|error| self.store_error(super::to_store_error(error)));
        }
        let Some(store) = &self.parts else { return Ok(()) };
        let names = self.collect_all_sizes(self.store.list(Some(&self.path))).await?;
        for record_name in names.keys() {
            let Some(name) = record_name.strip_suffix(RECORD_SUFFIX) else { continue };
            let record = self.join(record_name);
            if is_abandoned(name)
                && let Some(id) = record.get().await?
            {
                let id = String::from_utf8_lossy(&id).into_owned();
                match store.abort_multipart(&self.join(name).path, &id).await {
                    Ok(()) => {}
                    Err(error) if is_unknown_upload(&error) => {}
                    Err(error) => return Err(record.store_error(error)),
                }
                record.delete().await?;
            }
        }
        Ok(())
    }
}

/// The upload was completed after all, or a lifecycle rule has aborted it.
fn is_unknown_upload(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        || error.to_string().contains("NoSuchUpload")
}

async fn delete_staging_files(
    folder: PathBuf,
    is_abandoned: &(dyn Fn(&str) -> bool + Sync),
) -> io::Result<()> {
    let mut files = tokio::task::spawn_blocking(move || list_staging_files(&folder)).await??;
    files.retain(|(name, _)| is_abandoned(name));
    let delete = move || files.iter().try_for_each(|(_, path)| fs::remove_file(path));
    tokio::task::spawn_blocking(delete).await?
}

/// The files in and below a folder whose names end with `#` and a number, each with the name of its object.
fn list_staging_files(root: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let relative = path.strip_prefix(root).expect("it is below the root");
            let relative = relative.to_string_lossy().into_owned();
            if path.is_dir() {
                folders.push(path);
            } else if let Some((name, number)) = relative.rsplit_once('#')
                && number.parse::<u64>().is_ok()
            {
                files.push((name.to_owned(), path));
            }
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::{
        memory::InMemory,
        throttle::{ThrottleConfig, ThrottledStore},
    };
    use std::{sync::Arc, time::Duration};

    fn is_old(name: &str) -> bool {
        name.starts_with("old")
    }

    #[tokio::test(start_paused = true)]
    async fn parts_of_an_interrupted_upload_are_removed_once_it_is_abandoned() {
        let wait_put_per_call = Duration::from_secs(2);
        let config = ThrottleConfig { wait_put_per_call, ..ThrottleConfig::default() };
        let store = Arc::new(ThrottledStore::new(InMemory::new(), config));
        let folder = ObjectLocation {
            parts: Some(store.clone()),
            ..ObjectLocation::in_store(store.clone(), "memory://")
        };
        let bytes = Bytes::from(vec![7; PARTS_IN_FLIGHT * PART_BYTES + 1]);
        let mut ids = Vec::new();
        for name in ["old", "new"] {
            let object = folder.join(name);
            let upload = tokio::time::timeout(Duration::from_secs(5), object.put(bytes.clone()));
            upload.await.unwrap_err();
            let id = folder.join(&format!("{name}{RECORD_SUFFIX}")).get().await.unwrap().unwrap();
            ids.push((object.path, String::from_utf8(id.into()).unwrap()));
        }
        folder.join("old-but-whole").put(bytes.clone()).await.unwrap();
        assert_eq!(folder.list().await.unwrap(), ["old-but-whole"]);

        folder.delete_unfinished_uploads(&is_old).await.unwrap();
        assert!(store.abort_multipart(&ids[0].0, &ids[0].1).await.is_err(), "it is gone");
        store.abort_multipart(&ids[1].0, &ids[1].1).await.unwrap();
        assert_eq!(store.list(None).count().await, 2, "only one record is left");
        assert!(folder.join("old-but-whole").get().await.unwrap() == Some(bytes));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_upload_is_reported_and_keeps_its_record_if_it_cannot_be_aborted() {
        let wait_put_per_call = Duration::from_secs(2);
        let config = ThrottleConfig { wait_put_per_call, ..ThrottleConfig::default() };
        let store = ThrottledStore::new(InMemory::new(), config);
        let path = ObjectPath::from("a");
        let record = ObjectPath::from(format!("a{RECORD_SUFFIX}"));
        let lose_upload = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let id = store.get(&record).await.unwrap().bytes().await.unwrap();
            store.abort_multipart(&path, &String::from_utf8(id.into()).unwrap()).await.unwrap();
        };
        let upload = put_in_parts(&store, &path, vec![7; PART_BYTES + 1].into());
        assert!(tokio::join!(upload, lose_upload).0.is_err());
        assert!(store.head(&path).await.is_err() && store.head(&record).await.is_ok());
    }

    #[tokio::test]
    async fn abandoned_staging_files_are_removed_from_a_folder() {
        let directory = tempfile::tempdir().unwrap();
        let folder = ObjectLocation::in_folder(directory.path()).unwrap();
        folder.join("missing").delete_unfinished_uploads(&is_old).await.unwrap();
        let names = ["old/a#1", "old/a", "old/a#b", "new#1"];
        fs::create_dir(directory.path().join("old")).unwrap();
        for name in names {
            fs::write(directory.path().join(name), "rows").unwrap();
        }
        folder.delete_unfinished_uploads(&is_old).await.unwrap();
        let exist = names.map(|name| directory.path().join(name).exists());
        assert_eq!(exist, [false, true, true, true]);
    }
}
