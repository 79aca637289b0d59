//! An object store in memory whose calls take simulated time, fail, and lose their responses.

use crate::random::Random;
use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;
use std::{fmt, ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;

/// Clones are the same store.
#[derive(Debug, Clone)]
pub struct SimulatedObjectStore {
    /// The objects, without delays and faults.
    pub objects: Arc<InMemory>,
    random: Arc<Mutex<Random>>,
    /// When single calls fail or stall, in simulated time.
    fault_period: Range<Duration>,
    /// When all calls fail.
    outage: Range<Duration>,
}

impl SimulatedObjectStore {
    /// Every second seed has an outage within `fault_period`.
    pub fn new(seed: u64, fault_period: Range<Duration>) -> Self {
        let mut random = Random::for_purpose(seed, "object store");
        let start = Duration::from_secs(
            random.next_in(fault_period.start.as_secs()..fault_period.end.as_secs()),
        );
        let seconds = if random.next_chance(50) { random.next_in(2..20) } else { 0 };
        let outage = start..(start + Duration::from_secs(seconds)).min(fault_period.end);
        Self { objects: Arc::default(), random: Arc::new(Mutex::new(random)), fault_period, outage }
    }

    /// Carries a request or a response. A host that crashes meanwhile has made a part of its call.
    async fn transmit(&self) -> Result<()> {
        let now = now();
        let (millis, is_lost) = {
            let mut random = self.random.lock();
            let has_faults = self.fault_period.contains(&now);
            let max_millis = if has_faults && random.next_chance(1) { 5_000 } else { 30 };
            (
                random.next_in(1..max_millis),
                has_faults && random.next_chance(1) || self.outage.contains(&now),
            )
        };
        sleep(Duration::from_millis(millis)).await;
        if is_lost {
            return Err(Error::Generic {
                store: "simulated",
                source: "the connection was lost".into(),
            });
        }
        Ok(())
    }

    async fn call<T>(&self, operation: impl Future<Output = Result<T>>) -> Result<T> {
        self.transmit().await?;
        let result = operation.await;
        self.transmit().await?;
        result
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().expect("only running hosts call the store")
}

impl fmt::Display for SimulatedObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a simulated object store")
    }
}

#[async_trait]
impl ObjectStore for SimulatedObjectStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        // So a primary is often replaced while it archives.
        if self.fault_period.contains(&now()) && path.extension() == Some("parquet") {
            let seconds = self.random.lock().next_in(0..4);
            sleep(Duration::from_secs(seconds)).await;
        }
        self.call(self.objects.put_opts(path, payload, options)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.call(self.objects.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.call(self.objects.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = async move {
            store.call(store.objects.delete_stream(paths).try_collect::<Vec<_>>()).await
        };
        stream::once(delete).map_ok(|paths| stream::iter(paths).map(Ok)).try_flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = self.clone();
        let prefix = prefix.cloned();
        let list = async move {
            store
                .call(async { store.objects.list(prefix.as_ref()).try_collect::<Vec<_>>().await })
                .await
        };
        stream::once(list).map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.call(self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.call(self.objects.copy_opts(from, to, options)).await
    }
}
