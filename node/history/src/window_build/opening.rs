//! Begins the share of a build: checks that the history has the events, and decides which of them to read.

use super::{
    BuiltView, EarlierEvents, Selection,
    stream::{StreamSelection, find_reach, find_stream, window_start},
};
use crate::{
    History,
    gap::Gap,
    reading::read_gaps,
    stream_erasure::StreamErasures,
    stream_reader::{
        EventFile, StreamReader, VisibleEvents, completeness::Completeness, intersect, stream_state,
    },
};
use aggregate::PatchKind;
use anyhow::{Context as _, ensure};
use proto::{
    id::{RegionId, Revision},
    time::EventTime,
};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::load::{LoadTimeline, Period},
};
use std::{collections::BTreeSet, sync::Arc};
use store::{disk::Disk, sizing::INDEX_ROW_BYTES};

/// The share of a build that one node computes in one scan.
pub struct BuildShare {
    /// The generations that are being built or patched. They have the same cut and the same loads.
    pub views: Vec<Arc<CatalogView>>,
    pub origin: RegionId,
    pub slices: BTreeSet<u8>,
}

/// A patch is not possible, so its views need a whole build. The text says why.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PatchRefusedError(pub &'static str);

/// A stream's table when a build begins.
struct OpenedTable<'a> {
    history: &'a History,
    catalog: &'a Catalog,
    share: &'a BuildShare,
    stream: &'a CatalogView,
    reader: Arc<StreamReader>,
    time: EventTime,
    files: Vec<EventFile>,
    /// Those of the share's origin.
    gaps: Vec<Gap>,
    /// If the store of an absent origin cannot be read, the time when that region left.
    unreadable_until: Option<EventTime>,
}

impl EarlierEvents {
    /// Prepares a share of the build of a stream's views. The caller has written the barriers, and
    /// has flushed the history afterwards.
    ///
    /// # Errors
    /// [`BuildBlockedError`](crate::BuildBlockedError) if the history lacks events of every view, and
    /// [`PatchRefusedError`].
    pub async fn open_stream(
        history: &History,
        disk: Arc<dyn Disk>,
        share: &BuildShare,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        let first = share.views.first().context("the build has no views")?;
        let feed = first.feed().context("the view has no stream")?;
        let stream = find_stream(first, catalog)?;
        let has_unblanked_keys =
            |view: &Arc<CatalogView>| catalog.registry().has_unblanked_keys(&view.definition);
        if share.slices.contains(&0) && share.views.iter().any(has_unblanked_keys) {
            history.blank_erased_events(stream, catalog).await?;
        }
        let table = OpenedTable::open(history, stream, share, catalog).await?;
        match &feed.patch_loads {
            Some(loads) => table.begin_patch(disk, &feed.loads, loads).await,
            None => table.begin_whole_build(disk, &feed.loads).await,
        }
    }
}

impl<'a> OpenedTable<'a> {
    async fn open(
        history: &'a History,
        stream: &'a CatalogView,
        share: &'a BuildShare,
        catalog: &'a Catalog,
    ) -> anyhow::Result<Self> {
        let origin = share.origin;
        let time = EventTime::saturating(history.clock.now().wall_micros);
        let mut reader = StreamReader::open(history, stream, catalog).await?;
        let mut unreadable_until = None;
        if let Err(error) = reader.include_store_of(origin, history, stream, catalog).await {
            let region = &catalog.registry().regions[&origin];
            tracing::warn!(
                "the history of region {} cannot be read: {error:#}",
                region.settings.name
            );
            let left_at = find_disruption(stream, region.state_revision, catalog);
            unreadable_until = Some(left_at.unwrap_or(time));
        }
        reader.include_stores_with_rivals(history, stream, catalog).await;
        let files = reader.list_files().await?;
        // A gap is published before the change of files that it describes.
        let mut gaps = read_gaps(&reader.roots, stream.definition.id).await?;
        gaps.retain(|gap| gap.origin == origin);
        let reader = Arc::new(reader);
        Ok(Self { history, catalog, share, stream, reader, time, files, gaps, unreadable_until })
    }

    /// Returns what the table lacks within a period, for each view of the share.
    async fn find_missing_events<'b>(
        &'b self,
        loads: &'b LoadTimeline,
        within: Period,
    ) -> anyhow::Result<Vec<Completeness<'b>>> {
        let origin = self.share.origin;
        let visible = VisibleEvents::new(stream_state(self.stream), loads, within);
        let surplus = self.reader.count_surplus_rows(origin, &visible, &self.files).await?;
        let mut all = Vec::new();
        for view in &self.share.views {
            let mut completeness = Completeness::new(view, loads, self.time);
            if let Some(left_at) = self.unreadable_until {
                let region = &self.catalog.registry().regions[&origin];
                completeness.add_unreadable_store(region.settings.name.as_str(), left_at);
            }
            self.gaps.iter().for_each(|gap| completeness.add_gap(gap));
            completeness.add_unselected_events(self.catalog.erasure_lead());
            completeness.add_lost_loads(origin, &visible, &self.files, &surplus);
            all.push(completeness);
        }
        Ok(all)
    }

    async fn select(
        &self,
        disk: Arc<dyn Disk>,
        built: Vec<BuiltView>,
    ) -> anyhow::Result<EarlierEvents> {
        let Self { history, catalog, share, stream, time, .. } = *self;
        let views: Vec<_> = built.iter().map(|built| Arc::clone(&built.view)).collect();
        let reader = Arc::clone(&self.reader);
        let mut events = StreamSelection::new(reader, &views, &share.slices, catalog, time)?;
        events.last_gap_end = self.gaps.iter().map(|gap| gap.end_millis).max();
        let erasures = StreamErasures::read(history, stream, catalog).await?;
        events.erasures = (!erasures.is_empty()).then(|| Arc::new(erasures));
        events.inject(history.injected_bug, catalog);
        let selection = Selection {
            origin: share.origin,
            time,
            max_bytes: 2 * history.config.batch_bytes,
            stream: Arc::new(events),
            patch: None,
        };
        Ok(EarlierEvents::new(history, disk, selection, built))
    }

    /// Leaves out the views that have to wait for missing events.
    async fn begin_whole_build(
        &self,
        disk: Arc<dyn Disk>,
        loads: &LoadTimeline,
    ) -> anyhow::Result<EarlierEvents> {
        let views = &self.share.views;
        let missing = self.find_missing_events(loads, find_reach(views, self.time)).await?;
        let mut built = Vec::new();
        let mut obstacles = Vec::new();
        for (view, completeness) in views.iter().zip(missing) {
            match completeness.check(|time| window_start(view, time)) {
                Ok(lacks_before_millis) => built.push(BuiltView::new(view, lacks_before_millis)),
                Err(error) => obstacles.push((window_start(view, self.time), error)),
            }
        }
        // The advice for the longest window helps all views.
        let obstacle =
            obstacles.into_iter().min_by_key(|(start, _)| *start).map(|(_, error)| error);
        match obstacle {
            Some(error) if built.is_empty() => Err(error.into()),
            obstacle => Ok(EarlierEvents { obstacle, ..self.select(disk, built).await? }),
        }
    }

    async fn begin_patch(
        &self,
        disk: Arc<dyn Disk>,
        before: &LoadTimeline,
        after: &LoadTimeline,
    ) -> anyhow::Result<EarlierEvents> {
        let views = &self.share.views;
        let mut build =
            self.select(disk, views.iter().map(|view| BuiltView::new(view, 0)).collect()).await?;
        let reach = find_reach(views, self.time);
        // An event can lose to a copy that is up to `max_late` older.
        let ids = self.stream.definition.event_ids();
        let max_late = ids.map_or_default(|ids| ids.max_late.duration());
        let mut changed = before.list_differences(after);
        changed.retain(|period| period.end.plus(max_late) > reach.start);
        let affected = changed.first().zip(changed.last()).and_then(|(first, last)| {
            intersect(Period { start: first.start, end: last.end.plus(max_late) }, reach)
        });
        let Some(affected) = affected else {
            build.next_hash = None;
            return Ok(build);
        };
        self.check_is_complete(before, affected).await?;
        self.check_is_complete(after, affected).await?;
        let all = Arc::clone(&build.selection.stream);
        let added = all.within(affected, after).only_in(&changed);
        self.check_room(added.count_at_most(&self.files) * views.len() as u64)?;
        let [old, new] = [before, after].map(|loads| all.within(affected, loads));
        match build.find_changed_keys(old, new, &changed).await? {
            None => build.reselect(added, PatchKind::Addition),
            Some(keys) if keys.is_empty() => build.next_hash = None,
            Some(keys) => {
                self.check_is_complete(after, reach).await?;
                let mut events = all.within(reach, after);
                events.changed_keys = Some(Arc::new(keys));
                build.reselect(events, PatchKind::Replacement);
            }
        }
        Ok(build)
    }

    /// A patch takes the history's word for what the served totals contain.
    async fn check_is_complete(&self, loads: &LoadTimeline, period: Period) -> anyhow::Result<()> {
        let missing = self.find_missing_events(loads, period).await?;
        let is_complete = missing.iter().all(|view| !view.lacks_events_in(period));
        ensure!(is_complete, PatchRefusedError("the history may lack some of their events"));
        Ok(())
    }

    /// A whole build that runs out of room frees its rows, which a patch cannot do.
    fn check_room(&self, new_rows: u64) -> anyhow::Result<()> {
        let store = self.history.shards.store();
        let needed =
            (new_rows * INDEX_ROW_BYTES) as f64 / store.settings().index_memory_bytes as f64;
        let has_room = new_rows == 0 || needed < store.room_for_generation(&[]);
        ensure!(
            has_room,
            PatchRefusedError("the load may bring more keys than a node has room for")
        );
        Ok(())
    }
}

impl BuiltView {
    pub(super) fn new(view: &Arc<CatalogView>, lacks_before_millis: u64) -> Self {
        Self { view: Arc::clone(view), lacks_before_millis, lists_with_long_texts: BTreeSet::new() }
    }
}

/// A time at or after both the stream's last disruption and the revision in which a region left.
fn find_disruption(
    stream: &CatalogView,
    left_at: Revision,
    catalog: &Catalog,
) -> Option<EventTime> {
    let revision = stream_state(stream).disrupted_at.max(left_at);
    let later = catalog.registry().history.iter().filter(|entry| entry.revision >= revision);
    later.map(|entry| EventTime::saturating(entry.at_millis * 1_000)).min()
}
