//! Reads the events of one region from the table of a [stream], and computes a partial aggregate of
//! these for each key of some views. All those views share each scan.
//!
//! A scan of the files [shuffles](shuffle) the events into buckets by their keys, and then the [totals] are computed
//! bucket by bucket. If the disk cannot hold all buckets at once, several scans each take some of them. If it cannot hold even
//! one, a scan computes as many keys as fit into memory, which is slow but needs no disk.
//!
//! If the stream has ids, each scan first drops the [duplicates], with a shuffle of its own. A patch first
//! finds the [keys that have changed](changed_keys), and then computes only those.

mod changed_keys;
mod duplicates;
pub(crate) mod opening;
mod shuffle;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod totals;

use crate::{BuildBlockedError, History, run_in_background};
use aggregate::{PatchKind, WindowBuild};
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId},
    key::EntityKey,
    row::{EventWriter, PartialAggregate, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::CatalogView;
use runtime::BlockingExecutor;
use shuffle::{BUCKET_COUNT, Shuffle, ShuffleFullError, ShuffleLimits, bucket_of, last_hash_of};
use std::{collections::BTreeSet, mem, ops::Range, sync::Arc, time::Duration};
use store::disk::Disk;
use stream::{STREAM_BUILD_VERSION, StreamSelection};
use totals::{KeyTotals, Pass};

/// A shuffle leaves most of the free disk space to new rows, including those of the build itself.
/// There are two shuffles at a time if the stream has ids.
const FREE_SPACE_DIVISOR: u64 = 4;

/// What a build has found out about one of its views.
pub struct BuiltView {
    pub view: Arc<CatalogView>,
    /// The history may have lacked the events before this time, in milliseconds since 1970.
    pub lacks_before_millis: u64,
    /// The lists that have left out an event so far, because its text is too long.
    pub lists_with_long_texts: BTreeSet<FeatureId>,
}

/// The rows of some keys, for each of [`EarlierEvents::views`].
type RowsOfViews = Vec<Vec<(EntityKey, Row)>>;

/// The earlier events of one origin. Nothing has changed if a call fails, so it can be repeated.
pub struct EarlierEvents {
    pub views: Vec<BuiltView>,
    /// Why the other views of the share cannot be built, if there are any.
    pub obstacle: Option<BuildBlockedError>,
    selection: Arc<Selection>,
    blocking: BlockingExecutor,
    disk: Arc<dyn Disk>,
    /// The free disk space below which the node refuses writes.
    reserve_bytes: u64,
    /// The result of the last scan, while some of its keys are not computed yet.
    shuffled: Option<ShuffledEvents>,
    /// The hash of the first key that is not computed yet; `None` at the end.
    next_hash: Option<u128>,
}

/// The events of some buckets.
struct ShuffledEvents {
    buckets: Range<usize>,
    shuffle: Shuffle,
}

/// The rows of all keys from one hash up to `next_hash`.
#[derive(Default)]
struct ComputedRows {
    /// Each with the index of its view.
    rows: Vec<(usize, EntityKey, Row)>,
    lists_with_long_texts: BTreeSet<(usize, FeatureId)>,
    next_hash: Option<u128>,
}

/// Takes the [hash](totals::EventHeader::hash) of an event, the encoded event, and the build of each view.
type EventSink<State> =
    fn(&mut State, u128, &[u8], &Selection, &[WindowBuild<'_>]) -> anyhow::Result<()>;

/// Says which events count.
#[derive(Clone)]
struct Selection {
    origin: RegionId,
    /// The table has all events that the region had added until then.
    time: EventTime,
    /// The memory for the totals of one pass. The shuffle and the computed rows take less than that again.
    max_bytes: usize,
    stream: Arc<StreamSelection>,
    /// `None` for a whole build.
    patch: Option<PatchKind>,
}

impl EarlierEvents {
    /// The build keeps a temporary file on `disk`.
    fn new(
        history: &History,
        disk: Arc<dyn Disk>,
        selection: Selection,
        views: Vec<BuiltView>,
    ) -> Self {
        let store = history.shards.store();
        let (_, total_bytes) = store.free_and_total_bytes();
        Self {
            views,
            obstacle: None,
            selection: Arc::new(selection),
            blocking: history.blocking,
            disk,
            reserve_bytes: store.reserve_bytes(total_bytes),
            shuffled: None,
            next_hash: Some(0),
        }
    }

    /// Computes further keys, and returns a row for each one with events that count. `None` after the last key.
    pub async fn next(&mut self) -> anyhow::Result<Option<RowsOfViews>> {
        self.next_hash =
            self.next_hash.and_then(|hash| self.selection.stream.skip_other_slices(hash));
        let Some(first_hash) = self.next_hash else {
            return Ok(None);
        };
        let bucket = bucket_of(first_hash);
        // A failure drops the shuffle, so the next call does not meet the same corrupt block.
        let mut shuffled = self.shuffled.take().filter(|events| events.buckets.contains(&bucket));
        if shuffled.is_none() {
            let fill = |events: ShuffledEvents| {
                self.scan(events, |events, hash, event, _, _| events.add(hash, event))
            };
            shuffled = self.shuffle_from(bucket, fill).await?;
        }
        let selection = Arc::clone(&self.selection);
        let computed = if let Some(events) = shuffled {
            let compute = move || Ok((events.compute_rows(first_hash, &selection)?, events));
            let (computed, events) = run_in_background(self.blocking, compute).await?;
            self.shuffled = Some(events);
            computed
        } else {
            let pass = Pass::new(first_hash..=u128::MAX, selection.max_bytes);
            let add: EventSink<Pass> =
                |pass, _, event, selection, builds| pass.add_events(event, selection, builds);
            let pass = self.scan(pass, add).await?;
            run_in_background(self.blocking, move || Ok(selection.finish_pass(pass))).await?
        };
        self.next_hash = computed.next_hash;
        for (view, list) in computed.lists_with_long_texts {
            self.views[view].lists_with_long_texts.insert(list);
        }
        let mut rows = vec![Vec::new(); self.views.len()];
        computed.rows.into_iter().for_each(|(view, key, row)| rows[view].push((key, row)));
        Ok(Some(rows))
    }

    /// Shuffles as many buckets as fit on the disk. Returns `None` if not even the first one does.
    async fn shuffle_from<Filled>(
        &self,
        first_bucket: usize,
        fill: impl Fn(ShuffledEvents) -> Filled,
    ) -> anyhow::Result<Option<ShuffledEvents>>
    where
        Filled: Future<Output = anyhow::Result<ShuffledEvents>>,
    {
        let usable_bytes = self.disk.capacity()?.free_bytes.saturating_sub(self.reserve_bytes);
        let limits = ShuffleLimits {
            memory_bytes: self.selection.max_bytes.div_ceil(2),
            disk_bytes: usable_bytes / FREE_SPACE_DIVISOR,
        };
        let mut count = BUCKET_COUNT - first_bucket;
        while count > 0 {
            let events = ShuffledEvents {
                buckets: first_bucket..first_bucket + count,
                shuffle: Shuffle::new(Arc::clone(&self.disk), limits),
            };
            match fill(events).await {
                Err(error) if error.is::<ShuffleFullError>() => count /= 2,
                result => return result.map(Some),
            }
        }
        Ok(None)
    }

    /// Reads the table's files, and passes each event that counts to `sink`.
    async fn scan<State: Send + 'static>(
        &self,
        mut state: State,
        sink: EventSink<State>,
    ) -> anyhow::Result<State> {
        // A key that has lost all its events needs a row too.
        if let Some(keys) = &self.selection.stream.changed_keys {
            let builds = self.selection.builds();
            for (hash, header) in keys.list_headers() {
                sink(&mut state, hash, header, &self.selection, &builds)?;
            }
        }
        if self.selection.stream.has_ids() {
            return Box::pin(self.scan_without_duplicates(state, sink)).await;
        }
        self.selection.stream.scan(Arc::clone(&self.selection), state, sink).await
    }
}

impl Selection {
    fn builds(&self) -> Vec<WindowBuild<'_>> {
        let schemas = self.stream.views.iter().map(|view| &view.schema);
        schemas.map(|schema| WindowBuild::new(schema, STREAM_BUILD_VERSION, self.time)).collect()
    }

    fn to_row(
        &self,
        totals: KeyTotals,
        builds: &[WindowBuild<'_>],
    ) -> Option<(usize, EntityKey, Row)> {
        let KeyTotals { view, key, events, .. } = totals;
        let origin = self.origin;
        let (writer, bytes) = match self.patch {
            Some(kind) => (
                EventWriter::Patch(origin),
                builds[view].finish_patch(events, kind, self.stream.cut)?,
            ),
            None => {
                let writer = EventWriter::WindowBuild { origin, version: STREAM_BUILD_VERSION };
                (writer, builds[view].finish(events)?)
            }
        };
        // An erasure is dated ahead, and would hide totals whose version is not later.
        let deleted_through = self.stream.erased_through(view, &key);
        let event_time = self.time.max(deleted_through.plus(Duration::from_micros(1)));
        let partial = PartialAggregate {
            writer,
            // What has read more of the table wins.
            version: CellVersion { event_time, write_time: Hlc::ZERO, origin },
            deleted_through,
            bytes: bytes.into(),
        };
        Some((view, key, Row::from_partial(partial)))
    }

    fn finish_pass(&self, mut pass: Pass) -> ComputedRows {
        let lists_with_long_texts = mem::take(&mut pass.lists_with_long_texts);
        let next_hash = pass.next_hash();
        let builds = self.builds();
        let rows = pass.into_keys().filter_map(|totals| self.to_row(totals, &builds)).collect();
        ComputedRows { rows, lists_with_long_texts, next_hash }
    }
}

impl ShuffledEvents {
    fn add(&mut self, hash: u128, event: &[u8]) -> anyhow::Result<()> {
        let bucket = bucket_of(hash);
        if self.buckets.contains(&bucket) {
            self.shuffle.push(bucket, event)?;
        }
        Ok(())
    }

    /// Computes the next keys. Small buckets are returned together, so that a small view needs only one write.
    fn compute_rows(
        &self,
        first_hash: u128,
        selection: &Selection,
    ) -> anyhow::Result<ComputedRows> {
        let builds = selection.builds();
        let mut computed = ComputedRows { next_hash: Some(first_hash), ..ComputedRows::default() };
        let mut bytes = 0;
        while let Some(hash) = computed.next_hash
            && self.buckets.contains(&bucket_of(hash))
            && bytes <= selection.max_bytes / 8
        {
            let bucket = bucket_of(hash);
            let mut pass = Pass::new(hash..=last_hash_of(bucket), selection.max_bytes);
            self.shuffle.read(bucket, |events| pass.add_events(events, selection, &builds))?;
            let ComputedRows { rows, lists_with_long_texts, next_hash } =
                selection.finish_pass(pass);
            for (_, key, row) in &rows {
                bytes += size_of::<(EntityKey, Row, PartialAggregate)>();
                bytes += key.as_bytes().len() + row.partials()[0].bytes.len();
            }
            computed.rows.extend(rows);
            computed.lists_with_long_texts.extend(lists_with_long_texts);
            computed.next_hash = next_hash;
        }
        Ok(computed)
    }
}
