//! Reads and writes files in an object store or on this machine, named by an `s3://`, `gs://`,
//! `az://` or `file://` URL. Credentials come only from the environment, under the names that each
//! store's own tools use.

mod cloud;
mod uploads;

pub use cloud::split_scope;

use bytes::Bytes;
use cloud::Address;
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::try_join_all,
    stream::{self, BoxStream},
};
use object_store::{
    GetOptions, ObjectStore, ObjectStoreExt as _, PutMode,
    aws::AmazonS3Builder,
    azure::MicrosoftAzureBuilder,
    gcp::GoogleCloudStorageBuilder,
    local::LocalFileSystem,
    path::Path as ObjectPath,
    signer::{Method, Signer},
};
use std::{
    collections::BTreeMap,
    error::Error as _,
    fs::File,
    io::{self, Write as _},
    iter,
    ops::Range,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use uploads::PartStore;

/// Larger objects are uploaded and downloaded in parts of this size.
const PART_BYTES: usize = 8 << 20;
/// How many parts of one object are transferred at once.
const PARTS_IN_FLIGHT: usize = 4;
/// How often a conditional write is tried while the store reports concurrent writes.
const MAX_CONFLICTS: usize = 5;
/// Without a private key, each signature for Google's store is a request. Azure needs one request
/// for each group of URLs.
const URLS_SIGNED_IN_SEQUENCE: usize = 10;

/// A file on this machine is synced whenever it has grown by this much. A device that gets tens of
/// megabytes at once lets the reads of lookups wait until it has written them.
const SYNC_STEP_BYTES: usize = 1 << 20;

/// A folder or an object in an object store.
#[derive(Debug, Clone)]
pub struct ObjectLocation {
    store: Arc<dyn ObjectStore>,
    /// `None` for a folder.
    signer: Option<Arc<dyn Signer>>,
    /// The same store again, if it takes objects in parts.
    parts: Option<Arc<dyn PartStore>>,
    /// The same store again, if it is the file system of this machine.
    files: Option<Arc<LocalFileSystem>>,
    address: Arc<Address>,
    path: ObjectPath,
    url: String,
}

/// An operation on an [`ObjectLocation`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ObjectStoreError {
    /// The text is not a URL with a supported scheme.
    #[error(
        "{0:?} is not a supported URL; write s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///PATH"
    )]
    InvalidUrl(String),
    /// The object store returned an error, or its configuration in the environment is invalid.
    #[error("cannot use {url}: {}{}", describe(.cause), settings_hint(.url))]
    Store { url: String, cause: object_store::Error },
    /// The store keeps refusing a new object, although no object with its name exists.
    #[error("cannot create {0}, because the store reports concurrent writes; try again")]
    Conflict(String),
    /// The environment has a key for S3 that would not be used.
    #[error("{key} is set, and would be ignored; also set AWS_SERVER_SIDE_ENCRYPTION={kind}")]
    UnusedKey { key: &'static str, kind: &'static str },
    /// A file on this machine could not be read or written.
    #[error("cannot copy {url} to this machine: {cause}")]
    Io { url: String, cause: io::Error },
}

/// Describes an error with its innermost cause, such as an untrusted certificate, which the texts of
/// the outer errors omit.
fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    // The XML of a refusal can have kilobytes of signatures around the reason.
    if let Some(code) = find_element(&text, "Code") {
        let status = text
            .split_once("status code: ")
            .and_then(|(_, rest)| rest.get(..4))
            .unwrap_or_default();
        return format!(
            "the store answered {status}{code}: {}",
            find_element(&text, "Message").unwrap_or("no reason given")
        );
    }
    if text.contains("/latest/api/token") {
        return "the environment has no credentials, and the machine's metadata service gave none"
            .into();
    }
    let innermost = iter::successors(error.source(), |&cause| cause.source()).last();
    match innermost.map(ToString::to_string) {
        Some(reason) if !text.contains(&reason) => format!("{text}: {reason}"),
        Some(_) | None => text,
    }
}

fn find_element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// Names the settings that decide how a store is reached.
fn settings_hint(url: &str) -> &'static str {
    match url.split_once("://") {
        Some(("s3", _)) => {
            "; credentials and endpoint come from the environment: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, \
             AWS_REGION, AWS_ENDPOINT_URL; name the region of another bucket as s3://BUCKET@REGION/PATH"
        }
        Some(("az", _)) => {
            "; credentials and endpoint come from the environment: AZURE_STORAGE_ACCOUNT_NAME, \
             AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_ENDPOINT; name another account as az://CONTAINER@ACCOUNT/PATH"
        }
        Some(("gs", _)) => {
            "; credentials and endpoint come from the environment: \
             GOOGLE_APPLICATION_CREDENTIALS, GOOGLE_BASE_URL"
        }
        _ => "",
    }
}

/// The path on this machine that a `file://` URL names.
pub fn local_path(url: &str) -> Option<PathBuf> {
    url.strip_prefix("file://").map(PathBuf::from)
}

/// Whether a text is a URL and not a path on this machine.
pub fn is_url(text: &str) -> bool {
    text.contains("://")
}

/// Replaces the part of a URL that may be a key and its secret. A secret can contain a slash.
fn hide_login(url: &str) -> String {
    let parts =
        url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
    parts.map_or_else(|| url.to_owned(), |(scheme, rest)| format!("{scheme}://…@{rest}"))
}

impl ObjectLocation {
    /// Opens the location that a URL names. Sends no request yet.
    pub fn open(url: &str) -> Result<Self, ObjectStoreError> {
        Self::open_at(url, None, None)
    }

    /// Like [`Self::open`], but the `endpoint` and the `scope` override those of the environment. A
    /// scope is the AWS region of a bucket, or the Azure account of a container.
    pub fn open_at(
        url: &str,
        endpoint: Option<&str>,
        scope: Option<&str>,
    ) -> Result<Self, ObjectStoreError> {
        let (plain_url, scope_in_url) = split_scope(url);
        let scope = scope_in_url.or(scope);
        let invalid_url = || ObjectStoreError::InvalidUrl(hide_login(url));
        let store_error = |cause| ObjectStoreError::Store { url: url.to_owned(), cause };
        let (scheme, rest) = plain_url.split_once("://").ok_or_else(invalid_url)?;
        let (bucket, path) = match scheme {
            "file" => ("", rest),
            _ => rest.split_once('/').unwrap_or((rest, "")),
        };
        // The library understands az://CONTAINER@ACCOUNT.blob.core.windows.net. In other URLs, it
        // would take the part after the @ for the bucket.
        let has_login = bucket.contains(':') || bucket.contains('@') && scheme != "az";
        if bucket.is_empty() != (scheme == "file") || has_login {
            return Err(invalid_url());
        }
        crate::tls::install_provider();
        let root = format!("{scheme}://{bucket}");
        let variable = |name: &str| std::env::var(name).ok();
        let location = match scheme {
            "s3" => {
                cloud::check_s3_encryption(variable)?;
                let (builder, address) =
                    cloud::s3(AmazonS3Builder::from_env().with_url(&root), endpoint, scope);
                Self::in_cloud(builder.build().map_err(store_error)?, address, &root)
            }
            "gs" => {
                let (builder, address) =
                    cloud::google(GoogleCloudStorageBuilder::from_env().with_url(&root), endpoint);
                Self::in_cloud(builder.build().map_err(store_error)?, address, &root)
            }
            "az" => {
                let builder = MicrosoftAzureBuilder::from_env();
                let (builder, address) = cloud::azure(builder, &root, endpoint, scope, variable);
                Self::in_cloud(builder.build().map_err(store_error)?, address, &root)
            }
            // Like the other stores, this one returns from a write only when the object is durable,
            // with the folders that were created for it.
            "file" => {
                let files = Arc::new(LocalFileSystem::new().with_fsync(true));
                Self { files: Some(Arc::clone(&files)), ..Self::in_store(files, &root) }
            }
            _ => return Err(invalid_url()),
        };
        let path = ObjectPath::parse(path.trim_matches('/'));
        Ok(Self {
            path: path.map_err(|error| store_error(error.into()))?,
            url: url.trim_end_matches('/').to_owned(),
            ..location
        })
    }

    fn in_cloud(store: impl PartStore + Signer, address: Address, url: &str) -> Self {
        let store = Arc::new(store);
        Self {
            signer: Some(store.clone()),
            parts: Some(store.clone()),
            address: Arc::new(address),
            ..Self::in_store(store, url)
        }
    }

    /// The root of a store that the caller provides, such as a simulated one.
    pub fn in_store(store: Arc<dyn ObjectStore>, url: &str) -> Self {
        Self {
            store,
            signer: None,
            parts: None,
            files: None,
            address: Arc::default(),
            path: ObjectPath::default(),
            url: url.to_owned(),
        }
    }

    /// Opens the location that a user names by a URL or by a path on this machine.
    pub fn parse(text: &str) -> Result<Self, ObjectStoreError> {
        if is_url(text) {
            return Self::open(text);
        }
        Self::in_folder(Path::new(text))
    }

    /// Opens a path on this machine.
    pub fn in_folder(path: &Path) -> Result<Self, ObjectStoreError> {
        let absolute = std::path::absolute(path)
            .map_err(|cause| ObjectStoreError::Io { url: path.display().to_string(), cause })?;
        // The library refuses `..` in a path, and only the file system knows where it leads.
        let resolved = absolute.ancestors().find_map(|ancestor| {
            let is_parent = ancestor.components().next_back() == Some(Component::ParentDir);
            Some(
                ancestor
                    .canonicalize()
                    .ok()
                    .filter(|_| is_parent)?
                    .join(absolute.strip_prefix(ancestor).ok()?),
            )
        });
        Self::open(&format!("file://{}", resolved.unwrap_or(absolute).display()))
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// The AWS region or the Azure account that this process has taken from its environment, because
    /// the location named none.
    pub fn assumed_scope(&self) -> Option<&str> {
        self.address.assumed_scope.as_deref()
    }

    /// Whether both locations mean the same folder, in whichever environment they are opened.
    pub fn is_certainly_same_as(&self, other: &Self) -> bool {
        self.url == other.url && self.address.is_certainly_same_as(&other.address)
    }

    /// Returns the location `name` in this folder.
    pub fn join(&self, name: &str) -> Self {
        let path = name.split('/').fold(self.path.clone(), ObjectPath::join);
        Self {
            store: Arc::clone(&self.store),
            signer: self.signer.clone(),
            parts: self.parts.clone(),
            files: self.files.clone(),
            address: Arc::clone(&self.address),
            path,
            url: format!("{}/{name}", self.url),
        }
    }

    fn store_error(&self, cause: object_store::Error) -> ObjectStoreError {
        ObjectStoreError::Store { url: self.url.clone(), cause }
    }

    /// Writes the object atomically: readers never see a part of it.
    pub async fn put(&self, bytes: Bytes) -> Result<(), ObjectStoreError> {
        if let Some(files) = self.files.as_ref().filter(|_| bytes.len() > SYNC_STEP_BYTES) {
            let result = put_file(files, &self.path, bytes).await;
            return result.map_err(|error| self.store_error(error));
        }
        let result = match self.parts.as_deref().filter(|_| bytes.len() > PART_BYTES) {
            Some(store) => uploads::put_in_parts(store, &self.path, bytes).await,
            None => self.store.put(&self.path, bytes.into()).await.map(drop),
        };
        result.map_err(|error| self.store_error(error))
    }

    /// Writes the object unless it exists. Returns false if it did, which may be the work of a retry
    /// of this very call.
    pub async fn put_if_absent(&self, bytes: Bytes) -> Result<bool, ObjectStoreError> {
        for _ in 0..MAX_CONFLICTS {
            match self
                .store
                .put_opts(&self.path, bytes.clone().into(), PutMode::Create.into())
                .await
            {
                Ok(_) => return Ok(true),
                Err(object_store::Error::AlreadyExists { .. }) => {}
                Err(error) => return Err(self.store_error(error)),
            }
            // The library reports the same error if S3 asks for a retry because of a concurrent write.
            match self.store.head(&self.path).await {
                Ok(_) => return Ok(false),
                Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.store_error(error)),
            }
        }
        Err(ObjectStoreError::Conflict(self.url.clone()))
    }

    /// Reads the object into memory, or returns `None` if it does not exist. Meant for small
    /// objects.
    pub async fn get(&self) -> Result<Option<Bytes>, ObjectStoreError> {
        match self.store.get(&self.path).await {
            Ok(found) => found.bytes().await.map(Some).map_err(|error| self.store_error(error)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(error)),
        }
    }

    /// Reads a range of bytes that begins within the object, or returns `None` if the object does not exist.
    pub async fn get_range(&self, range: Range<u64>) -> Result<Option<Bytes>, ObjectStoreError> {
        match self.store.get_range(&self.path, range).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(error)),
        }
    }

    pub fn can_sign_urls(&self) -> bool {
        self.signer.is_some()
    }

    /// Returns URLs with which anybody can read these objects of the folder for a while. Fails for a folder on this machine.
    pub async fn sign_urls(
        &self,
        names: &[String],
        lifetime: Duration,
    ) -> Result<Vec<String>, ObjectStoreError> {
        let unsupported =
            || object_store::Error::NotSupported { source: "a folder has no signed URLs".into() };
        let signer = self.signer.as_ref().ok_or_else(|| self.store_error(unsupported()))?;
        let paths: Vec<_> = names.iter().map(|name| self.join(name).path).collect();
        let groups = paths
            .chunks(URLS_SIGNED_IN_SEQUENCE)
            .map(|paths| signer.signed_urls(Method::GET, paths, lifetime));
        let urls = try_join_all(groups).await.map_err(|error| self.store_error(error))?;
        Ok(urls.into_iter().flatten().map(String::from).collect())
    }

    /// Copies the object to a file on this machine. It asks for one part at a time, because the
    /// library gives up a single request after three minutes. Fails if the object changes meanwhile.
    pub async fn download(&self, mut file: &File) -> Result<(), ObjectStoreError> {
        let io_error = |cause| ObjectStoreError::Io { url: self.url.clone(), cause };
        let object = self.store.head(&self.path).await.map_err(|error| self.store_error(error))?;
        let get_part = |start: u64| {
            let options = GetOptions {
                range: Some((start..object.size.min(start + PART_BYTES as u64)).into()),
                if_match: object.e_tag.clone(),
                ..GetOptions::default()
            };
            async move { self.store.get_opts(&self.path, options).await?.bytes().await }
        };
        let starts = (0..object.size).step_by(PART_BYTES);
        let mut parts = stream::iter(starts).map(get_part).buffered(PARTS_IN_FLIGHT);
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| self.store_error(error))?;
            file.write_all(&part).map_err(io_error)?;
        }
        Ok(())
    }

    /// Removes the object if it exists.
    pub async fn delete(&self) -> Result<(), ObjectStoreError> {
        match self.store.delete(&self.path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.store_error(error)),
        }
    }

    /// Lists the names of all objects in this folder, sorted.
    pub async fn list(&self) -> Result<Vec<String>, ObjectStoreError> {
        Ok(self.list_with_sizes().await?.into_keys().collect())
    }

    /// Like [`Self::list`], with the size of each object in bytes.
    pub async fn list_with_sizes(&self) -> Result<BTreeMap<String, u64>, ObjectStoreError> {
        self.collect_sizes(self.store.list(Some(&self.path))).await
    }

    /// Like [`Self::list`], for the names that sort after `name`.
    pub async fn list_after(&self, name: &str) -> Result<Vec<String>, ObjectStoreError> {
        let offset = self.join(name).path;
        let objects = self.store.list_with_offset(Some(&self.path), &offset);
        Ok(self.collect_sizes(objects).await?.into_keys().collect())
    }

    /// Leaves out the records of unfinished uploads.
    async fn collect_sizes(
        &self,
        objects: BoxStream<'static, object_store::Result<object_store::ObjectMeta>>,
    ) -> Result<BTreeMap<String, u64>, ObjectStoreError> {
        let mut sizes = self.collect_all_sizes(objects).await?;
        sizes.retain(|name, _| !name.ends_with(uploads::RECORD_SUFFIX));
        Ok(sizes)
    }

    async fn collect_all_sizes(
        &self,
        objects: BoxStream<'static, object_store::Result<object_store::ObjectMeta>>,
    ) -> Result<BTreeMap<String, u64>, ObjectStoreError> {
        let objects: Vec<_> =
            objects.try_collect().await.map_err(|error| self.store_error(error))?;
        let name = |meta: &object_store::ObjectMeta| {
            let parts = meta.location.prefix_match(&self.path)?;
            let parts: Vec<String> = parts.map(|part| part.as_ref().to_owned()).collect();
            Some(parts.join("/"))
        };
        Ok(objects.iter().filter_map(|meta| Some((name(meta)?, meta.size))).collect())
    }
}

/// Writes a large file like the library does, except that it syncs the file in steps.
async fn put_file(
    files: &LocalFileSystem,
    path: &ObjectPath,
    bytes: Bytes,
) -> object_store::Result<()> {
    let path = files.path_to_filesystem(path)?;
    let written = tokio::task::spawn_blocking(move || write_in_steps(&path, &bytes)).await?;
    written.map_err(to_store_error)
}

fn to_store_error(error: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "LocalFileSystem", source: error.into() }
}

/// Replaces a file atomically. When it returns, the file and all folders created for it are durable.
fn write_in_steps(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let sync_folder = |folder: &Path| File::open(folder)?.sync_all();
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let missing_count = folder.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    std::fs::create_dir_all(folder)?;
    // This cannot wait for the end, because other writers take a folder that exists for a durable one.
    path.ancestors().skip(2).take(missing_count).try_for_each(sync_folder)?;
    let (staging_path, mut file) = create_staging_file(path)?;
    let written = bytes.chunks(SYNC_STEP_BYTES).try_for_each(|step| {
        file.write_all(step)?;
        file.sync_data()
    });
    if let Err(error) = written.and_then(|()| std::fs::rename(&staging_path, path)) {
        let _ = std::fs::remove_file(staging_path);
        return Err(error);
    }
    sync_folder(folder)
}

/// The library does not list a file whose name ends with `#` and a number.
fn create_staging_file(path: &Path) -> io::Result<(PathBuf, File)> {
    for number in 1..=u16::MAX {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("#{number}"));
        match File::create_new(&name) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return Ok((name.into(), created?)),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_url_is_refused_with_the_supported_schemes() {
        for text in ["a/b", "ftp://a/b", "s3:///b", "s3://", "://", "s3://a@/b", "gs://a@eu/b"] {
            let message = ObjectLocation::open(text).unwrap_err().to_string();
            assert!(message.contains("write s3://BUCKET/PATH"), "{message}");
        }
        for text in ["s3://KEY:secret@bucket/a", "s3://KEY:sec/ret@bucket/a"] {
            let message = ObjectLocation::open(text).unwrap_err().to_string();
            assert!(message.starts_with("\"s3://…@bucket/a\" is not"), "{message}");
        }
        assert_eq!(local_path("file:///a/b"), Some(PathBuf::from("/a/b")));
    }

    #[tokio::test]
    async fn large_file_replaces_its_predecessor_beside_an_abandoned_upload() {
        let folder = tempfile::tempdir().unwrap();
        let location = ObjectLocation::in_folder(folder.path()).unwrap().join("new/folder/a b");
        let parent = folder.path().join("new/folder");
        for (byte, length) in [(1, 3 * SYNC_STEP_BYTES + 5), (2, SYNC_STEP_BYTES + 1)] {
            let bytes = Bytes::from(vec![byte; length]);
            location.put(bytes.clone()).await.unwrap();
            assert!(location.get().await.unwrap() == Some(bytes));
            std::fs::write(parent.join("a b#1"), "abandoned").unwrap();
        }
        assert_eq!(
            parent.read_dir().unwrap().count(),
            2,
            "no staging file of these writes is left"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn download_asks_for_parts_of_one_version_of_the_object() {
        use object_store::throttle::{ThrottleConfig, ThrottledStore};
        let wait_get_per_call = Duration::from_secs(2);
        let config = ThrottleConfig { wait_get_per_call, ..ThrottleConfig::default() };
        let store = ThrottledStore::new(object_store::memory::InMemory::new(), config);
        let object = ObjectLocation::in_store(Arc::new(store), "memory://").join("a");
        for length in [0, 2 * PART_BYTES + 1] {
            let bytes = Bytes::from_iter((0..=250).cycle().take(length));
            object.put(bytes.clone()).await.unwrap();
            let copy = tempfile::NamedTempFile::new().unwrap();
            object.download(copy.as_file()).await.unwrap();
            assert!(std::fs::read(copy.path()).unwrap() == bytes);
        }
        let replace_after_first_request = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            object.put(vec![0; 2 * PART_BYTES + 1].into()).await.unwrap();
        };
        let copy = tempfile::tempfile().unwrap();
        let (result, ()) = tokio::join!(object.download(&copy), replace_after_first_request);
        assert!(result.unwrap_err().to_string().contains("precondition"));
    }
}
