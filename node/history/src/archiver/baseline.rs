//! Decides which views of a shard get a gap because their tables lack changes, and writes their baselines.

use crate::{
    History,
    batch::{BatchWriter, PendingRows},
    collect::Collector,
    gap::{Baseline, Gap},
    list_removed_regions, run_in_background,
    stream_reader::stream_state,
};
use anyhow::Context as _;
use proto::{
    event_stream::StreamPartition,
    id::{Incarnation, RegionId, Revision, RowSetId, StreamId},
};
use raft::placement::archive::ArchivePosition;
use registry::{Catalog, catalog::CatalogView, duration::HumanDuration, state::View};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

pub(crate) const DATA_LOSS: &str = "the shard was recovered with data loss";
pub(crate) const LOST_REGION: &str = "a region was lost, and its last events may be missing";
const NO_HISTORY: &str = "the region had no history yet";
const NO_SPACE: &str = "the history had no space in the data directory";
const LOST_FILES: &str = "the history of the view was off, or its files were lost";
pub(crate) const REMOVED_REGION: &str =
    "a region was removed, and may not have archived its last writes";
/// Readers of the region's own tables lack nothing in such a gap. The Python client recognizes this text.
pub(crate) const EVACUATED_REGION: &str = "a region was removed after it had archived all writes";

/// What one batch adds for a shard besides its log.
pub(super) struct Repair<'a> {
    history: &'a History,
    collector: Collector,
    from: Option<&'a ArchivePosition>,
    has_space: bool,
    /// The generations that lack changes of this region.
    incomplete: BTreeMap<RowSetId, Lack>,
    /// See [`ArchivePosition::recovering_views`].
    recovering_views: BTreeMap<RowSetId, u64>,
}

#[derive(Clone, Copy)]
struct Lack {
    since_millis: u64,
    reason: &'static str,
}

/// What the shard's next batch must know.
pub(super) struct Repaired {
    pub paused_views: BTreeSet<RowSetId>,
    pub baseline_micros: Option<u64>,
    pub recovering_views: BTreeMap<RowSetId, u64>,
}

impl<'a> Repair<'a> {
    pub fn new(
        history: &'a History,
        collector: Collector,
        from: Option<&'a ArchivePosition>,
    ) -> Self {
        let has_space = history.check_space(0).is_ok();
        let recovering_views = from.map_or_default(|from| from.recovering_views.clone());
        let mut repair = Self {
            history,
            collector,
            from,
            has_space,
            recovering_views,
            incomplete: BTreeMap::new(),
        };
        if let Some(from) = from {
            repair.add(&from.skipped_views, 0, LOST_FILES);
            repair.add(&from.paused_views, from.complete_through_millis, NO_SPACE);
        }
        repair
    }

    pub fn is_needed(&self) -> bool {
        !self.incomplete.is_empty()
            || list_removed_regions(&self.collector.catalog)
                .into_iter()
                .any(|region| self.was_just_removed(region))
    }

    /// Without space, only erasures are archived.
    pub fn leave_out_if_paused(&mut self, rows: &mut PendingRows) {
        if !self.has_space {
            self.add(
                &self.collector.keep_only_erasures(rows),
                self.archived_through_millis(),
                NO_SPACE,
            );
        }
    }

    /// Lists the recovering generations for which the other regions have sent back all that they had.
    pub fn list_recovered_views(&self, incarnation: Incarnation) -> BTreeSet<RowSetId> {
        let Collector { catalog, shard, region, .. } = &self.collector;
        let is_recovered = |generation: &RowSetId| {
            catalog.view_or_successor(*generation).is_none_or(|view| {
                let stream = StreamId {
                    origin: *region,
                    shard: *shard,
                    residency: view.definition.residency,
                };
                self.history
                    .shards
                    .head(stream)
                    .is_some_and(|head| head.incarnation == incarnation && !head.needs_recovery())
            })
        };
        self.recovering_views.keys().copied().filter(is_recovered).collect()
    }

    /// Repeats the baselines of recovered generations with the shard's tombstone watermark. No region had dropped a
    /// later tombstone, so a later deletion that has not returned is lost. The watermark has waited for this.
    pub fn end_lost_deletions(&mut self, recovered: &BTreeSet<RowSetId>, gaps: &mut Vec<Gap>) {
        let Collector { catalog, shard, store, .. } = &self.collector;
        let tombstone_watermark = store.tombstone_watermarks(*shard).collected.0.cast_signed();
        for &generation in recovered {
            if let Some(micros) = self.recovering_views.remove(&generation)
                && let Some(view) = catalog.view_or_successor(generation)
            {
                // This moment is part of the baseline's own gap, so no further examples are refused.
                let millis = (micros / 1_000).saturating_sub(self.margin_millis());
                gaps.push(Gap {
                    start_millis: Some(millis),
                    end_millis: millis,
                    baseline: Some(Baseline {
                        generation,
                        micros: micros.cast_signed(),
                        tombstone_watermark,
                    }),
                    ..self.new_gap(view, self.history.region, DATA_LOSS)
                });
            }
        }
    }

    /// Adds the views that may have had changes in a part of the log that is gone.
    pub fn add_missing_log(&mut self, is_data_loss: bool) -> anyhow::Result<()> {
        let Collector { catalog, shard, region, store, .. } = &self.collector;
        let sharding = catalog.sharding()?;
        let reason = match self.from {
            _ if is_data_loss => DATA_LOSS,
            Some(_) => "the log was deleted before it was archived",
            None => NO_HISTORY,
        };
        let is_affected = |view: &&Arc<CatalogView>| {
            if view.is_stream() {
                let mut shards =
                    StreamPartition::all().map(|partition| partition.shard(view.row_set, sharding));
                // The head of a log stays when its chunks are deleted.
                let has_rows = !store.is_loaded(*shard)
                    || store.row_set_contents(*shard, view.row_set).usage.rows > 0;
                // A converted view had events before its stream had any rows.
                let is_inherited = stream_state(view).inherited.is_some();
                return view.regions.contains(region)
                    && shards.any(|other| other == *shard)
                    && (is_data_loss || has_rows || is_inherited);
            }
            let [first, last] =
                [0, u64::MAX].map(|hash| sharding.shard_of_hash(hash, view.entity.distribution));
            // After a data loss, nothing tells which views had writes.
            view.regions.contains(region)
                && (first..=last).contains(shard)
                && (is_data_loss || self.may_have_had_rows(view))
        };
        let affected = catalog.views().filter(is_affected).map(|view| view.row_set).collect();
        self.add(&affected, self.archived_through_millis(), reason);
        Ok(())
    }

    /// A row that was written since the last batch is still stored, unless it has expired or was replaced. So is a
    /// tombstone, because those stay until they are archived.
    fn may_have_had_rows(&self, view: &CatalogView) -> bool {
        let since_millis = self.archived_through_millis().saturating_sub(self.margin_millis());
        let Collector { store, shard, .. } = &self.collector;
        let has_rows = |row_set| store.row_set_contents(*shard, row_set).usage.rows > 0;
        let served_millis = match view.as_aggregate() {
            // Totals are dated when they are updated.
            Some(_) => 0,
            None => view.definition.ttl_at(since_millis).span().map_or(0, HumanDuration::millis),
        };
        !store.is_loaded(*shard)
            || has_rows(view.row_set)
            || view.overlay().is_some_and(has_rows)
            || view.expiry_watermark.micros() / 1_000 + served_millis >= since_millis
            || view
                .generations
                .as_ref()
                .is_some_and(|generations| generations.current.at_millis >= since_millis)
    }

    fn add(&mut self, generations: &BTreeSet<RowSetId>, since_millis: u64, reason: &'static str) {
        let since_millis = since_millis.saturating_sub(self.margin_millis());
        for generation in generations {
            if let Some(view) = self.collector.catalog.view_or_successor(*generation)
                && view.history().is_some()
            {
                let lack =
                    self.incomplete.entry(view.row_set).or_insert(Lack { since_millis, reason });
                // A training plan looks for this reason. The build of a stream's view accepts it, so
                // it must not hide that files were lost.
                if reason == DATA_LOSS && !view.is_stream() {
                    lack.reason = reason;
                }
            }
        }
    }

    /// Writes that were in progress, and the clock of the last archiver, may precede the archived time by this much.
    fn margin_millis(&self) -> u64 {
        2 * self.collector.catalog.max_offset().as_millis() as u64
    }

    fn archived_through_millis(&self) -> u64 {
        self.from.map_or(0, |from| from.complete_through_millis)
    }

    fn was_just_removed(&self, region: RegionId) -> bool {
        let earlier = self.collector.catalog.registry().earlier_history.as_ref();
        // A region that gets its first store late may have outlived others by then.
        let is_first_store_late = self.history.store_epoch > 0;
        self.from.map_or(is_first_store_late, |from| !from.removed_regions.contains(&region))
            && !earlier.is_some_and(|earlier| earlier.is_only_in_backup(region))
    }

    /// Adds the baselines and their gaps to `rows`, or uploads them if they are many. Without space, the gaps are
    /// extended by each batch, and the baselines wait.
    pub async fn write(
        mut self,
        batch: &mut BatchWriter<'_>,
        rows: &mut PendingRows,
    ) -> anyhow::Result<Repaired> {
        let history = self.history;
        let catalog = Arc::clone(&self.collector.catalog);
        let is_stream = |id: RowSetId| catalog.view(id).is_some_and(|view| view.is_stream());
        let (mut views, paused_views): (BTreeSet<_>, BTreeSet<_>) = self
            .incomplete
            .keys()
            .partition(|view| self.has_space || view.is_erasure_list() || is_stream(**view));
        if !views.is_empty() {
            let after_all_writes = (history.now_millis() + self.margin_millis()) * 1_000;
            let previous = self.collector.baseline_micros.unwrap_or(0);
            self.collector.baseline_micros = Some(after_all_writes.max(previous + 1));
        }
        write_baseline(history, &self.collector, history.region, views.clone(), batch, rows)
            .await?;
        // These baselines already contain the rows of all origins.
        views.retain(|view| !view.is_erasure_list() && !is_stream(*view));
        for origin in list_removed_regions(&catalog) {
            let held = if self.was_just_removed(origin) {
                rows.gaps.extend(
                    catalog.views().filter_map(|view| self.find_missing_copies(view, origin)),
                );
                rows.gaps
                    .extend(catalog.views().filter_map(|view| self.find_lost_period(view, origin)));
                list_held_views(&catalog, origin)
            } else {
                BTreeSet::new()
            };
            write_baseline(history, &self.collector, origin, &views | &held, batch, rows).await?;
            for view in held.iter().filter_map(|generation| catalog.view(*generation)) {
                rows.gaps.extend(self.find_gap_of_removal(view, origin));
            }
        }
        for (generation, lack) in mem::take(&mut self.incomplete) {
            // A baseline has all that an erasure list ever had.
            if let Some(view) = catalog.view(generation).filter(|view| !view.is_erasure_list()) {
                if view.is_stream() {
                    self.add_stream_gaps(view, lack, &mut rows.gaps);
                } else {
                    self.add_gaps(view, lack, &mut rows.gaps);
                }
            }
        }
        Ok(Repaired {
            paused_views,
            recovering_views: self.recovering_views,
            baseline_micros: self.collector.baseline_micros,
        })
    }

    /// Returns the gap that begins where the tables of a removed region end. A view that was created
    /// after the region's evacuation has none.
    fn find_gap_of_removal(&self, view: &CatalogView, removed: RegionId) -> Option<Gap> {
        let reason = match self.collector.catalog.registry().regions[&removed].fully_archived_at {
            Some(revision) if view.definition.revisions.created > revision => return None,
            Some(_) => EVACUATED_REGION,
            None => REMOVED_REGION,
        };
        Some(Gap { start_millis: None, ..self.new_gap(view, removed, reason) })
    }

    /// Chunks stay until they are archived, so a baseline normally contains all that a missing log did.
    fn add_stream_gaps(&self, stream: &CatalogView, lack: Lack, gaps: &mut Vec<Gap>) {
        let may_lack_restored_events = !self.collector.has_earlier_history(stream.definition.id)
            && stream
                .definition
                .stream
                .as_ref()
                .is_some_and(|state| state.disrupted_at > Revision(0));
        let lacks_beginning = lack.reason == LOST_FILES
            || self.from.is_none() && (self.history.store_epoch > 0 || may_lack_restored_events);
        let may_have_forgotten_batches =
            self.archived_through_millis() < self.collector.forgotten_before_millis;
        // A build accepts a data loss, which therefore must not hide that the beginning is missing.
        let reason = if lacks_beginning && self.from.is_none() { NO_HISTORY } else { lack.reason };
        let new_gap = |origin| Gap {
            start_millis: Some(lack.since_millis),
            ..self.new_gap(stream, origin, reason)
        };
        if lacks_beginning || may_have_forgotten_batches || lack.reason == DATA_LOSS {
            gaps.push(new_gap(self.history.region));
        }
        if lack.reason == LOST_FILES {
            let removed = list_removed_regions(&self.collector.catalog).into_iter();
            gaps.extend(removed.filter(|origin| self.is_heir(stream, *origin)).map(new_gap));
        }
    }

    /// Whether this region adds up the events that a removed region has accepted for a stream.
    fn is_heir(&self, stream: &CatalogView, removed: RegionId) -> bool {
        let registry = self.collector.catalog.registry();
        let residency = registry.residencies.get(&stream.definition.residency);
        residency.is_none_or(|regions| regions.contains(&removed))
            && registry.builder_of(&stream.definition, removed) == Some(self.history.region)
    }

    /// Returns a gap for the events of a stream that a lost region may not have sent to anybody.
    /// Every region of the stream records it, because any of them may be lost next.
    fn find_lost_period(&self, view: &CatalogView, lost: RegionId) -> Option<Gap> {
        let period = view.definition.stream.as_ref()?.lost_regions.get(&lost)?;
        view.regions.contains(&self.history.region).then(|| Gap {
            start_millis: period.start_millis,
            end_millis: period.end_millis,
            ..self.new_gap(view, lost, LOST_REGION)
        })
    }

    /// Returns a gap if this region may lack copies of a stream's events from a removed region. The
    /// gap is empty for readers who find these events in the removed region's own table.
    fn find_missing_copies(&self, view: &CatalogView, removed: RegionId) -> Option<Gap> {
        let stream = view.definition.stream.as_ref().filter(|_| self.is_heir(view, removed))?;
        let region = self.history.region;
        let gap = self.find_gap_of_removal(view, removed)?;
        let copying_since = if stream.complete_archives.contains(&region) {
            // Imported events have no copies.
            let converted = self.collector.catalog.registry().converted_view_of(&view.definition);
            converted.and_then(View::imported_through_millis).unwrap_or(0)
        } else {
            let earlier = self.collector.catalog.registry().earlier_history.as_ref();
            earlier
                .filter(|earlier| earlier.first_regions.contains(&region))
                .and_then(|earlier| earlier.restored_at_millis)
                .unwrap_or(gap.end_millis)
        };
        // An origin deletes a chunk once it has arrived here, so a baseline does not replace copies.
        let end_millis = copying_since.max(self.collector.baseline_micros.unwrap_or(0) / 1_000);
        (end_millis > *stream.fields_added_at_millis.first()?).then_some(Gap { end_millis, ..gap })
    }

    fn add_gaps(&mut self, view: &CatalogView, lack: Lack, gaps: &mut Vec<Gap>) {
        let mut gap = self.new_gap(view, self.history.region, lack.reason);
        gap.start_millis = Some(lack.since_millis);
        if !self.has_space && lack.reason == NO_SPACE {
            // A pause can last for many batches, so the shards of a batch share one row.
            gap.shard = None;
            for other in gaps.extract_if(.., |other| {
                other.view == view.definition.id
                    && other.reason == NO_SPACE
                    && other.shard.is_none()
            }) {
                gap.start_millis = gap.start_millis.min(other.start_millis);
            }
        }
        let is_only_holder = view.regions.len() == 1;
        // Totals have no events, so an aggregate view has no baseline that could take their place.
        if let Some(micros) = self.collector.baseline_micros
            && self.has_space
            && view.as_aggregate().is_none()
        {
            let is_data_loss = lack.reason == DATA_LOSS;
            // A deletion whose tombstone is gone must still hide backfills, and the changes of other regions.
            let keeps_deletions =
                view.definition.longest_lateness().is_some() && !(is_only_holder && is_data_loss);
            if keeps_deletions && is_data_loss {
                self.recovering_views.insert(view.row_set, micros);
            }
            gap.baseline = Some(Baseline {
                generation: view.row_set,
                micros: micros.cast_signed(),
                tombstone_watermark: if keeps_deletions {
                    Baseline::KEEPS_ALL_DELETIONS
                } else {
                    Baseline::KEEPS_NO_DELETIONS
                },
            });
        }
        if is_only_holder && gap.baseline.is_some() {
            let removed = list_removed_regions(&self.collector.catalog).into_iter();
            gaps.extend(removed.map(|origin| Gap { origin, ..gap.clone() }));
        }
        gaps.push(gap);
    }

    fn new_gap(&self, view: &CatalogView, origin: RegionId, reason: &'static str) -> Gap {
        Gap {
            shard: Some(self.collector.shard),
            ..Gap::until(view.definition.id, origin, self.history.now_millis(), reason)
        }
    }
}

/// The views with a history that a region held before it was removed.
fn list_held_views(catalog: &Catalog, region: RegionId) -> BTreeSet<RowSetId> {
    let views = catalog.views().filter(|view| {
        let residency = catalog.registry().residencies.get(&view.definition.residency);
        view.history().is_some()
            && !view.is_erasure_list()
            && !view.is_stream()
            && residency.is_none_or(|regions| regions.contains(&region))
    });
    views.map(|view| view.row_set).collect()
}

/// Adds the stored cells of one origin in these views, and uploads whenever there are enough.
async fn write_baseline(
    history: &History,
    collector: &Collector,
    origin: RegionId,
    views: BTreeSet<RowSetId>,
    batch: &mut BatchWriter<'_>,
    rows: &mut PendingRows,
) -> anyhow::Result<()> {
    if views.is_empty() {
        return Ok(());
    }
    let store = Arc::clone(&collector.store);
    let shard = collector.shard;
    let open = move || Ok(store.scan_row_sets(shard, views)?.with_tombstones());
    let mut scan = run_in_background(history.blocking, open).await?;
    loop {
        if rows.bytes >= history.config.batch_bytes {
            let changes = mem::take(&mut rows.changes);
            batch.write(PendingRows { changes, ..PendingRows::default() }).await?;
            rows.bytes = 0;
        }
        let collector = collector.clone();
        let space = history.config.batch_bytes - rows.bytes;
        let read = move || Ok((collector.read_baseline(&mut scan, origin, space)?, scan));
        let read = run_in_background(history.blocking, read).await;
        let (Some(new_rows), rest) =
            read.with_context(|| format!("read the rows of shard {shard}"))?
        else {
            return Ok(());
        };
        rows.append(new_rows);
        scan = rest;
    }
}
