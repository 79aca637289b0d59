//! Builds, which compute a view of a stream again as a new [generation](crate::generation).
//!
//! Nobody asks for a build. After each command, the registry compares what each view serves with its
//! definition and with its stream's loads, and begins a build if they differ. New views, corrections,
//! loads, undos and data losses therefore all take the same path. If only the loads differ, the build is
//! a [patch](super::patch) of the served generation.

use super::{Stream, fields::FieldExpressions, keys::KeySources, patch::Patches};
use crate::{
    aggregation::{Aggregation, Computation, ComputationError},
    generation::{Generations, Replacement, Switch},
    state::{NextIds, Registry, View, feature_id},
};
use aggregate::{AggregateSchema, Precision};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets},
    format::ClusterFormat,
    id::{
        FeatureId, NodeId, RegionId, Revision, RowSetId, SchemaVersion, SourceId, SourcePartition,
        ViewId,
    },
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A build divides the keys into this many slices by their hashes. Each slice is computed by one
/// node, and is not computed again after a failure.
pub const SLICE_COUNT: u8 = 16;
/// Every stored generation costs an update for each event, so only the previous one stays for long.
const OLDER_GENERATION_MILLIS: u64 = 30_000;

/// Connects an aggregate view with its stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamInput {
    pub stream: ViewId,
    /// Whether the view declares its `events` itself, and [owns the stream](super::private).
    pub(crate) is_private: bool,
    /// See [`View::key_sources`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) keys: KeySources,

    /// The features before their last correction, for an undo. Empty if there is nothing to undo.
    pub before_correction: Vec<Computation>,
    /// The revision in which each corrected feature got its present meaning.
    pub corrected_at: BTreeMap<FeatureId, Revision>,
    /// Totals whose build began before this revision may contain erased values.
    pub erased_at: Revision,
    /// Whether a new window still lacked earlier events when the view was converted.
    pub has_unfinished_fill: bool,
}

impl StreamInput {
    pub(crate) const fn new(stream: ViewId) -> Self {
        Self {
            stream,
            is_private: false,
            keys: BTreeMap::new(),
            before_correction: Vec::new(),
            corrected_at: BTreeMap::new(),
            erased_at: Revision(0),
            has_unfinished_fill: false,
        }
    }
}

/// What one generation of a stream's view contains, and how far it is computed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Build {
    /// The revision that began the build. The generation gets the chunks of this revision and later
    /// ones from the stream's log, and earlier events and loads from the history.
    pub revision: Revision,
    pub began_at_millis: u64,
    /// The first features of the view. Lookups of further features are `UNAVAILABLE`.
    pub computations: Vec<Computation>,
    /// How the generation computes the stream's expression fields.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expressions: FieldExpressions,
    /// For each region that may have accepted events, the slices that still lack those events.
    pub pending_slices: BTreeMap<RegionId, BTreeSet<u8>>,
    /// Why the last attempt failed, unless a slice has been finished since.
    pub problem: Option<String>,
    /// The history lacked events up to this time, in milliseconds since 1970.
    pub lacks_before_millis: u64,
    /// The generation must not replace the served one before this time. It lacks the earlier events
    /// of a region without an object store, and is complete once its windows have passed them.
    pub ready_at_millis: u64,
    /// The fields whose erased values the generation may contain beyond `store.erase_within`.
    /// The features that read them are withheld: lookups report them as `UNAVAILABLE`.
    pub overdue_fields: BTreeSet<FeatureId>,
    /// Whether any slice was computed from the history. A region without an object store adds nothing.
    pub includes_history: bool,
    /// The last Kafka records that the stream had taken shortly after the build's barriers. All later
    /// records have reached the generation through the log, so its keys know their offsets.
    pub offsets_at_cut: BTreeMap<SourceId, KafkaOffsets>,
    /// Set by a recovery that had no history, and that repairs the totals from Kafka instead.
    pub takes_replays: bool,
    /// Whether such a recovery may have lost totals from the history, which Kafka cannot repair.
    pub has_lost_history: bool,
    /// Whether these are the rows of a converted view, in which features that were added later
    /// have totals of their own.
    pub has_old_layout: bool,
    /// The lists from which the build has left out events, because their texts are too long.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lists_with_long_texts: BTreeSet<FeatureId>,
    /// The node that had no room for the last attempt. Nobody computes slices while this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended_by: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Precision::is_rounded")]
    pub precision: Precision,
    #[serde(default, skip_serializing_if = "Patches::is_default")]
    pub patches: Patches,
}

/// A step of a build.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BuildChange {
    FinishSlices {
        origin: RegionId,
        slices: BTreeSet<u8>,
        lacks_before_millis: u64,
        includes_history: bool,
        /// The share of [`Build::offsets_at_cut`] in the stream's partitions that the proposer leads.
        offsets_at_cut: BTreeMap<SourceId, KafkaOffsets>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        lists_with_long_texts: BTreeSet<FeatureId>,
    },
    ReportProblem {
        message: String,
    },
    /// Drops the generation, because it does not fit on a node, and begins an empty one that waits for
    /// [`Self::Resume`].
    Suspend {
        node: NodeId,
        problem: String,
    },
    Resume,
    /// Ends a patch that cannot tell which keys have changed, or that would be too large. A whole build follows.
    GiveUpPatch {
        reason: String,
    },
    /// Switches to the generation. The proposer has checked that all regions have its rows.
    Complete {
        complete_at_millis: u64,
    },
    /// Says that the served generation may contain erased values, has lost other events with them, or
    /// has kept something of a duplicate. This leads to a new build.
    Erase,
    /// Says that an erasure which blanks these fields has reached its deadline. This concerns all
    /// generations of the view that began before the erasure, including one that is being built.
    Withhold {
        fields: BTreeSet<FeatureId>,
        erased_at_millis: u64,
    },
}

impl Build {
    /// The share of the slices that are computed, from 0 to 1.
    pub fn progress(&self) -> f64 {
        let total = self.pending_slices.len().max(1) as u32 * u32::from(SLICE_COUNT);
        let pending: usize = self.pending_slices.values().map(BTreeSet::len).sum();
        1.0 - f64::from(pending as u32) / f64::from(total)
    }

    /// Whether a Kafka record that may be a repeat can be added. Totals from the history have no
    /// offsets, so they would count an earlier record twice. An earlier record could also bring back
    /// the erased values that the generation has left out.
    pub fn can_take_repeat(
        &self,
        source: SourceId,
        partition: SourcePartition,
        record: KafkaOffset,
    ) -> bool {
        let at_cut = self.offsets_at_cut.get(&source);
        self.takes_replays && !at_cut.is_some_and(|offsets| offsets.covers(partition, record))
    }

    /// Whether a data loss or a restore may have taken events from the generation, so that it needs a build.
    pub fn is_damaged(&self, stream: &Stream) -> bool {
        self.revision < stream.damaged_at || self.has_lost_history
    }

    /// How far back the longest window can reach, since its start is rounded down to a hop.
    fn reach(&self) -> Duration {
        let windows = self.computations.iter().filter_map(|computation| match computation {
            Computation::Window(computation) => {
                computation.function.window(computation.window.duration()).ok()
            }
            Computation::Ratio(_) => None,
        });
        windows.map(|window| window.length() + window.hop()).max().unwrap_or_default()
    }

    pub fn has_all_slices(&self) -> bool {
        self.pending_slices.values().all(BTreeSet::is_empty)
    }
}

/// The row set with the overlays of a generation of an aggregate view.
pub const fn overlay_of(generation: RowSetId) -> RowSetId {
    RowSetId(generation.0 + 1)
}

impl NextIds {
    /// Assigns ids to a generation of an aggregate view, and to [its overlays](overlay_of).
    pub(crate) const fn take_generation(&mut self) -> RowSetId {
        let generation = self.take_row_set();
        self.take_row_set();
        generation
    }
}

impl Generations {
    pub fn with_build(generation: RowSetId, build: Build) -> Self {
        let mut generations = Self::new(generation);
        generations.current.built_from = Some(build.revision);
        generations.current.patch = Some(build.patches.served).filter(|cut| *cut > Revision(0));
        generations.current.precision = build.precision;
        generations.builds.insert(generation, build);
        generations
    }

    /// The build of the generation that lookups read, if this is a view of a stream.
    pub fn served_build(&self) -> Option<&Build> {
        self.builds.get(&self.current.generation)
    }

    /// The whole build or the patch that is running, and the generation that it writes.
    pub fn running_build(&self) -> Option<(RowSetId, &Build)> {
        if let Some(patch) = &self.patch {
            return Some((self.current.generation, patch));
        }
        let generation = self.replacement?.generation;
        Some((generation, self.builds.get(&generation)?))
    }

    /// Ends the running replacement, build or patch.
    pub(crate) fn cancel_unfinished(&mut self) {
        self.replacement = None;
        self.patch = None;
    }

    fn switch_to_build(&mut self, next: Switch) {
        self.drop_retired_soon_after(next.at_millis);
        self.cancel_unfinished();
        self.switch_to(next, false);
    }

    fn drop_retired_soon_after(&mut self, millis: u64) {
        for retired in &mut self.retired {
            retired.drop_at_millis = retired.drop_at_millis.min(millis + OLDER_GENERATION_MILLIS);
        }
    }

    /// Returns whether any generation has got further [`Build::overdue_fields`].
    fn withhold(&mut self, fields: &BTreeSet<FeatureId>, erased_at_millis: u64) -> bool {
        let mut has_changed = false;
        for build in self.builds.values_mut() {
            if build.began_at_millis <= erased_at_millis {
                has_changed |= !fields.is_subset(&build.overdue_fields);
                build.overdue_fields.extend(fields);
            }
        }
        has_changed
    }

    pub(crate) fn forget_dropped_builds(&mut self) {
        let stored: BTreeSet<_> = self.stored().collect();
        self.builds.retain(|generation, _| stored.contains(generation));
    }
}

impl View {
    /// How each feature of an aggregate view is computed according to its definition.
    pub fn computations(&self) -> Vec<Computation> {
        self.features.iter().filter_map(|feature| feature.computation.clone()).collect()
    }

    /// What a generation stores if the view's first features have these computations.
    pub fn schema_of(
        &self,
        computations: &[Computation],
    ) -> Result<AggregateSchema, ComputationError> {
        self.schema_with_versions(computations, Precision::Full, |_| SchemaVersion(1))
    }

    /// What the generation of a build stores.
    pub fn stored_schema(&self, build: &Build) -> Result<AggregateSchema, ComputationError> {
        self.extended_schema(build, &build.computations)
    }

    /// What the generation of a build would have to store for its own features and for further ones.
    fn extended_schema(
        &self,
        build: &Build,
        computations: &[Computation],
    ) -> Result<AggregateSchema, ComputationError> {
        if build.has_old_layout {
            return self.schema_with_old_layout(computations);
        }
        self.schema_with_versions(computations, build.precision, |index| {
            SchemaVersion(if index < build.computations.len() { 1 } else { 2 })
        })
    }

    /// The layout of a converted view's first rows, which depends on the version that added each feature.
    pub(crate) fn schema_with_old_layout(
        &self,
        computations: &[Computation],
    ) -> Result<AggregateSchema, ComputationError> {
        let aggregation = self.aggregation.as_ref().ok_or(ComputationError::WithoutEvents)?;
        let mut schema = self.schema_with_versions(computations, Precision::Rounded, |index| {
            let first_type = self.features.get(index).and_then(|feature| feature.types.first());
            first_type.map_or(self.schema, |(version, _)| *version)
        })?;
        schema.forgotten_before = aggregation.forgotten_before;
        Ok(schema)
    }

    /// `version_of` returns the version that has added the feature at an index.
    fn schema_with_versions(
        &self,
        computations: &[Computation],
        precision: Precision,
        version_of: impl Fn(usize) -> SchemaVersion,
    ) -> Result<AggregateSchema, ComputationError> {
        let Aggregation { events, float_sums, .. } =
            self.aggregation.as_ref().ok_or(ComputationError::WithoutEvents)?;
        let mut schema =
            events.empty_schema().with_float_sums(*float_sums).with_precision(precision);
        for (index, computation) in computations.iter().enumerate() {
            schema.begin_version(version_of(index));
            let aggregate = events.resolve(computation, |name| {
                let (operand, _) = self.feature(name)?;
                computations.get(usize::from(operand.0)).cloned()
            })?;
            schema.add_feature(&aggregate)?;
        }
        Ok(schema)
    }

    /// Whether totals that were built for some features can serve all that the view defines. A new
    /// ratio of two existing counts, for example, needs no build.
    pub fn can_be_served_by(&self, build: &Build) -> bool {
        if !self.has_same_expressions(&build.computations, &build.expressions) {
            return false;
        }
        let defined = self.computations();
        if defined == build.computations {
            return true;
        }
        defined.starts_with(&build.computations)
            && self.stored_schema(build).is_ok_and(|before| {
                let after = self.extended_schema(build, &defined);
                after.is_ok_and(|after| before.has_same_state(&after))
            })
    }

    /// Whether a generation has standard deviations or percentiles that a build in format 7 would improve.
    pub fn has_rounded_statistics(&self, build: &Build) -> bool {
        build.precision.is_rounded()
            && self.stored_schema(build).is_ok_and(|schema| schema.depends_on_precision())
    }

    /// Whether a generation contains the events and the features that a new build would have.
    fn is_up_to_date(&self, build: &Build, stream: &Stream, now_millis: u64) -> bool {
        let earliest = self.earliest_stored_time(now_millis);
        !stream.has_other_loads_than(build.loads_revision(), earliest)
            && self.is_up_to_date_but_for_loads(build, stream)
    }

    pub(super) fn is_up_to_date_but_for_loads(&self, build: &Build, stream: &Stream) -> bool {
        let input = self.aggregation.as_ref().and_then(|aggregation| aggregation.input.as_ref());
        let Some(input) = input else { return true };
        let undercounts = build.has_old_layout && input.has_unfinished_fill;
        let has_other_id_rule = stream.ids.as_ref().is_some_and(|ids| {
            let revisions = [build.revision, build.loads_revision()];
            revisions.into_iter().any(|revision| ids.has_other_rule_than(revision, &stream.loads))
        });
        build.revision >= input.erased_at
            && !has_other_id_rule
            && !undercounts
            && !build.is_damaged(stream)
            && build.patches.unserved().is_none()
            && self.can_be_served_by(build)
    }

    /// No generation of this aggregate view needs earlier events.
    pub(super) fn earliest_stored_time(&self, now_millis: u64) -> EventTime {
        let retention =
            self.aggregation.as_ref().map_or_default(|aggregation| aggregation.retention);
        EventTime::saturating(now_millis * 1_000).minus(retention)
    }
}

impl Registry {
    /// The region that adds up the archived events which `origin` has accepted: the origin itself,
    /// or one heir if it was evacuated or removed.
    pub fn builder_of(&self, stream: &View, origin: RegionId) -> Option<RegionId> {
        let mut holders = self.residency_regions(stream.residency);
        holders.retain(|region| !self.regions[region].state.has_handed_over());
        let mut complete = holders.intersection(&stream.stream.as_ref()?.complete_archives);
        holders.get(&origin).or_else(|| complete.next()).or_else(|| holders.first()).copied()
    }

    /// The generations of a stream's views, including removed views, which a rollback can bring back.
    fn generations_of_stream(&mut self, stream: ViewId) -> impl Iterator<Item = &mut Generations> {
        let mut ids: BTreeSet<_> = self.generations.keys().copied().collect();
        ids.retain(|id| self.stored_view(*id).is_some_and(|view| view.stream_id() == Some(stream)));
        let selected = self.generations.iter_mut().filter(move |(id, _)| ids.contains(id));
        selected.map(|(_, generations)| Arc::make_mut(generations))
    }

    pub(super) fn builds_of_stream(&mut self, stream: ViewId) -> impl Iterator<Item = &mut Build> {
        self.generations_of_stream(stream).flat_map(|generations| generations.builds.values_mut())
    }

    /// Drops the generations of a stream's views that are being built, so that new builds begin.
    pub(super) fn cancel_builds(&mut self, stream: ViewId) {
        for generations in self.generations_of_stream(stream) {
            generations.cancel_unfinished();
            generations.forget_dropped_builds();
        }
    }

    /// Notes that the stored totals of a stream's views may lack events up to now.
    pub(super) fn mark_totals_incomplete(&mut self, stream: ViewId, now_millis: u64) {
        for build in self.builds_of_stream(stream) {
            build.lacks_before_millis = build.lacks_before_millis.max(now_millis);
        }
    }

    /// Begins and cancels builds as necessary. Returns whether it has changed anything.
    pub(super) fn schedule_builds(&mut self, now_millis: u64) -> bool {
        let mut has_changed = false;
        let views = self.views.values().filter(|view| view.stream_id().is_some());
        for view in views.cloned().collect::<Vec<_>>() {
            let generations = self.schedule_build(&view, now_millis);
            self.keep_rows_of_all_generations(&view, &generations);
            if self.generations.get(&view.id).is_none_or(|before| **before != generations) {
                self.generations.insert(view.id, Arc::new(generations));
                has_changed = true;
            }
        }
        has_changed
    }

    fn schedule_build(&mut self, view: &View, now_millis: u64) -> Generations {
        let revision = self.next_revision();
        let stream_id = view.stream_id().expect("only views of streams are built");
        let stream_view = Arc::clone(&self.views[&stream_id]);
        let stream = stream_view.stream.as_ref().expect("the planner has checked the stream");
        let mut generations = match self.generations.get(&view.id) {
            Some(generations) => Generations::clone(generations),
            None => self.first_generations(view, &stream_view, now_millis),
        };
        if generations.running_build().is_some_and(|(_, build)| {
            // A stuck build must not hold up the load or the correction that would help it.
            let is_stuck =
                build.problem.is_some() && !view.is_up_to_date(build, stream, now_millis);
            let has_undone_load = stream
                .loads
                .iter()
                .any(|load| load.undone_at.is_some() && load.counts_at(build.revision));
            is_stuck
                || has_undone_load
                || build.revision < stream.damaged_at.max(stream.disrupted_at)
                || generations.patch.is_some() && !self.has_own_builders(view)
        }) {
            generations.cancel_unfinished();
        }

        let retired = generations.retired.iter().map(|retired| retired.switch);
        let up_to_date = [generations.current].into_iter().chain(retired).find(|switch| {
            view.is_up_to_date(&generations.builds[&switch.generation], stream, now_millis)
        });
        if let Some(switch) = up_to_date {
            // The rounded totals keep serving all features meanwhile, because without a history this takes long.
            let needs_precision = self.precision() == Precision::Full
                && view.has_rounded_statistics(&generations.builds[&switch.generation]);
            let adds_precision = generations.running_build().is_some_and(|(_, build)| {
                build.precision == Precision::Full && view.is_up_to_date(build, stream, now_millis)
            });
            if !(needs_precision && adds_precision) {
                generations.cancel_unfinished();
            }
            if switch != generations.current {
                generations.switch_to_build(Switch { at_millis: now_millis, revision, ..switch });
            }
            let served = generations.builds.get_mut(&switch.generation);
            let served = served.expect("each generation has a build");
            served.computations = view.computations();
            served.expressions = view.expressions();
            if needs_precision && generations.replacement.is_none() {
                self.begin_build(view, &mut generations, now_millis);
            }
        } else if generations.running_build().is_none() {
            let served = &generations.builds[&generations.current.generation];
            if self.can_patch(view, served, stream, now_millis) {
                self.begin_patch(view, &mut generations, now_millis);
            } else {
                self.begin_build(view, &mut generations, now_millis);
            }
        }
        generations.forget_dropped_builds();
        generations
    }

    /// A view that is created with its stream has missed no event, and serves at once. Any other
    /// view begins with a generation that has no features.
    fn first_generations(&self, view: &View, stream: &View, now_millis: u64) -> Generations {
        let mut build = self.new_build(view, now_millis);
        if stream.revisions.created != build.revision {
            build.computations.clear();
        }
        Generations::with_build(view.id.first_generation(), build)
    }

    /// The precision of new builds, which all nodes must be able to read.
    pub fn precision(&self) -> Precision {
        if self.format >= ClusterFormat::SAFE_DEFAULTS {
            Precision::Full
        } else {
            Precision::Rounded
        }
    }

    pub fn new_build(&self, view: &View, now_millis: u64) -> Build {
        Build {
            revision: self.next_revision(),
            began_at_millis: now_millis,
            computations: view.computations(),
            expressions: view.expressions(),
            pending_slices: BTreeMap::new(),
            problem: None,
            ready_at_millis: 0,
            overdue_fields: BTreeSet::new(),
            lacks_before_millis: 0,
            includes_history: false,
            offsets_at_cut: BTreeMap::new(),
            takes_replays: false,
            has_lost_history: false,
            has_old_layout: false,
            lists_with_long_texts: BTreeSet::new(),
            suspended_by: None,
            precision: self.precision(),
            patches: Patches::default(),
        }
    }

    /// A build that lacks all slices of all regions.
    pub(super) fn new_unfinished_build(&self, view: &View, now_millis: u64) -> Build {
        let mut build = self.new_build(view, now_millis);
        let residency = self.residencies.get(&view.residency);
        for origin in self.regions.keys() {
            if residency.is_none_or(|regions| regions.contains(origin)) {
                build.pending_slices.insert(*origin, (0..SLICE_COUNT).collect());
            }
        }
        build
    }

    fn begin_build<'a>(
        &mut self,
        view: &View,
        generations: &'a mut Generations,
        now_millis: u64,
    ) -> &'a mut Build {
        let generation = self.next_ids.take_generation();
        let build = self.new_unfinished_build(view, now_millis);
        generations.replacement = Some(Replacement {
            generation,
            revision: build.revision,
            lease_millis: 0,
            expires_at_millis: u64::MAX,
            began_at_millis: None,
        });
        generations.builds.entry(generation).or_insert(build)
    }

    /// Also makes room by dropping the generations that any view of a stream has served before.
    fn suspend_build(&mut self, id: ViewId, node: NodeId, problem: String, now_millis: u64) {
        let view = Arc::clone(&self.views[&id]);
        let mut generations = Generations::clone(&self.generations[&id]);
        generations.cancel_unfinished();
        generations.forget_dropped_builds();
        let build = self.begin_build(&view, &mut generations, now_millis);
        build.problem = Some(problem);
        build.suspended_by = Some(node);
        self.generations.insert(id, Arc::new(generations));
        for generations in self.generations.values_mut() {
            if !generations.builds.is_empty() && !generations.retired.is_empty() {
                let switched_at = generations.current.at_millis;
                Arc::make_mut(generations).drop_retired_soon_after(switched_at);
            }
        }
    }

    /// All generations share one expiry watermark, so the longest window of any of them decides.
    fn keep_rows_of_all_generations(&mut self, view: &View, generations: &Generations) {
        let max_future = self.max_future();
        let builds = generations.builds.values().filter(|build| !build.computations.is_empty());
        let schemas = builds.filter_map(|build| view.stored_schema(build).ok());
        let retention: Option<Duration> = schemas.map(|schema| schema.retention(max_future)).max();
        if let Some(retention) = retention.filter(|needed| view.retention() != Some(*needed))
            && let Some(view) = self.views.get_mut(&view.id)
            && let Some(aggregation) = &mut Arc::make_mut(view).aggregation
        {
            aggregation.retention = retention;
        }
    }

    /// Takes a step of a build, or of the patch with this cut. A step of one that has ended has no effect.
    pub(crate) fn change_build(
        &mut self,
        id: ViewId,
        generation: RowSetId,
        patch: Option<Revision>,
        change: BuildChange,
        now_millis: u64,
    ) -> Option<String> {
        let revision = self.next_revision();
        // An event can be dated ahead, and its primary, the builder and a reader have three clocks.
        let max_offset = Duration::from_millis(self.cluster_settings.as_ref()?.max_offset_millis);
        let lead = self.max_future() + 3 * max_offset;
        // A rollback must not bring a removed view back with its erased values.
        let is_withholding = matches!(change, BuildChange::Withhold { .. });
        let view = if is_withholding { self.stored_view(id)? } else { self.views.get(&id)? };
        let label = format!("view {}/{}", self.projects[&view.project], view.label());
        let generations = Arc::make_mut(self.generations.get_mut(&id)?);
        let running = generations.replacement.map(|replacement| replacement.generation);
        let replaces_features = !generations.served_build()?.computations.is_empty();
        let build = match patch {
            Some(cut) => generations.patch.as_mut().filter(|patch| patch.revision == cut)?,
            None => generations.builds.get_mut(&generation)?,
        };
        match change {
            BuildChange::Erase => {
                let built_from = build.revision;
                if running.is_some() || generations.current.generation != generation {
                    return None;
                }
                let view = Arc::make_mut(self.views.get_mut(&id)?);
                let erased_at = &mut view.aggregation.as_mut()?.input.as_mut()?.erased_at;
                // The build that an earlier request has asked for may be waiting for a patch.
                if *erased_at > built_from {
                    return None;
                }
                *erased_at = revision;
                Some(format!("build {label} again without erased or duplicate events"))
            }
            BuildChange::Withhold { fields, erased_at_millis } => generations
                .withhold(&fields, erased_at_millis)
                .then(|| format!("withhold the features of {label} that contain erased values")),
            _ if patch.is_none() && running != Some(generation) => None,
            BuildChange::GiveUpPatch { reason } => {
                generations.patch.take()?;
                Some(format!("build all keys of {label}, because {reason}"))
            }
            BuildChange::FinishSlices {
                origin,
                slices,
                lacks_before_millis,
                includes_history,
                offsets_at_cut,
                lists_with_long_texts,
            } => {
                build.lists_with_long_texts.extend(lists_with_long_texts);
                build.includes_history |= includes_history;
                for (source, offsets) in offsets_at_cut {
                    let known = build.offsets_at_cut.entry(source).or_default();
                    // The first report is the closest to the cut.
                    for (partition, last) in offsets.0 {
                        known.0.entry(partition).or_insert(last);
                    }
                }
                build.pending_slices.get_mut(&origin)?.retain(|slice| !slices.contains(slice));
                build.lacks_before_millis = build.lacks_before_millis.max(lacks_before_millis);
                if replaces_features && !includes_history {
                    let passed_at = lacks_before_millis + (lead + build.reach()).as_millis() as u64;
                    build.ready_at_millis = build.ready_at_millis.max(passed_at);
                }
                build.problem = None;
                Some(format!("continue to build {label}"))
            }
            BuildChange::ReportProblem { message } => {
                let earlier = build.problem.replace(message);
                (earlier != build.problem).then(|| format!("fail to build {label}"))
            }
            BuildChange::Suspend { node, problem } => {
                self.suspend_build(id, node, problem, now_millis);
                Some(format!("suspend the build of {label}"))
            }
            BuildChange::Resume => {
                build.suspended_by.take()?;
                build.problem = None;
                Some(format!("resume the build of {label}"))
            }
            BuildChange::Complete { complete_at_millis } => {
                if !build.has_all_slices() || now_millis < build.ready_at_millis {
                    return None;
                }
                build.problem = None;
                let switch = Switch {
                    at_millis: now_millis,
                    revision,
                    complete_at_millis: Some(complete_at_millis),
                    built_from: Some(build.revision),
                    precision: build.precision,
                    ..Switch::initial(generation)
                };
                if patch.is_some() {
                    generations.switch_to_patch(switch);
                    return Some(format!("serve the changed keys of {label}"));
                }
                generations.switch_to_build(switch);
                Some(format!("serve the new build of {label}"))
            }
        }
    }

    /// Gives the features of a view the definitions that they had before their last correction.
    /// Lookups return to the earlier generation at once if it is still stored, which it is for
    /// ten minutes, and otherwise after a build.
    pub(crate) fn undo_correction(&mut self, id: ViewId) -> Result<Vec<String>, RequestError> {
        let present = &self.views[&id];
        self.check_not_managed_by_files(self.projects[&present.project].as_str())?;
        let mut view = present.without_last_correction();
        let label = view.label();
        let changed_features = view.list_changed_features(present);
        let input = view.aggregation.as_mut().and_then(|aggregation| aggregation.input.as_mut());
        let input = input.expect("the caller has checked that the view has a stream");
        let stream = &self.views[&input.stream];
        let refuse =
            |message| RequestError::for_field(ErrorReason::InvalidRequest, "view", message);
        if input.before_correction.is_empty() {
            return Err(refuse(format!(
                "view {label} has no corrected feature to undo, and only the last change can be \
                 undone; apply the earlier definition, or load the period again"
            )));
        }
        input.before_correction.clear();
        for feature in changed_features {
            input.corrected_at.insert(feature, self.next_revision());
        }
        if let Some(problem) = view.find_obstacle_to_build(stream, self.max_future()) {
            return Err(refuse(format!(
                "the correction of view {label} cannot be undone: {problem}"
            )));
        }
        view.revisions.changed = self.next_revision();
        self.update_private_stream(&view);
        let project = &self.projects[&view.project];
        self.views.insert(id, Arc::new(view));
        Ok(vec![format!("undo the last correction of view {project}/{label}")])
    }

    /// Refuses to undo a view's last correction if a service reads a feature that would change.
    pub fn check_undo_breaks_no_readers(&self, view: &View) -> Result<(), RequestError> {
        if self.undoes_load(view) {
            return Ok(());
        }
        for feature in view.without_last_correction().list_changed_features(view) {
            if let Some(service) = self.readers_of_feature(view.id, feature).first() {
                let message = format!(
                    "the undo changes feature {}:{}, and the model of service {service} may have \
                     been trained on its present values; if that is intended, add --break-readers \
                     (break_readers)",
                    view.label(),
                    view.features[usize::from(feature.0)].name
                );
                return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
            }
        }
        Ok(())
    }
}

impl View {
    fn without_last_correction(&self) -> Self {
        let input = self.aggregation.as_ref().and_then(|aggregation| aggregation.input.as_ref());
        let earlier = input.into_iter().flat_map(|input| &input.before_correction);
        let mut view = self.clone();
        for (feature, computation) in view.features.iter_mut().zip(earlier) {
            feature.computation = Some(computation.clone());
        }
        view
    }

    /// The features of `before` that mean something else now, including ratios of such features.
    pub(crate) fn list_changed_features(&self, before: &Self) -> Vec<FeatureId> {
        let (Ok(Some(old_schema)), Ok(Some(new_schema))) =
            (before.aggregate_schema(), self.aggregate_schema())
        else {
            return Vec::new();
        };
        let mut changed = Vec::new();
        for (index, (old, new)) in before.features.iter().zip(&self.features).enumerate() {
            let id = feature_id(index);
            if before.resolve_feature(old) != self.resolve_feature(new)
                || old_schema.list_columns(id) != new_schema.list_columns(id)
            {
                changed.push(id);
            }
        }
        changed
    }

    /// Says why the features of this view cannot be computed from its stream, if they cannot.
    pub(crate) fn find_obstacle_to_build(
        &self,
        stream: &Self,
        max_future: Duration,
    ) -> Option<String> {
        if let Err(error) = self.aggregate_schema() {
            return Some(error.to_string());
        }
        if let Some(problem) = self.describe_exceeded_limit(max_future) {
            return Some(problem);
        }
        // The history of a private stream grows with the windows.
        if stream.owner_id().is_some() {
            return None;
        }
        self.features.iter().find_map(|feature| {
            let Some(Computation::Window(computation)) = &feature.computation else { return None };
            (Some(computation.window.duration()) > stream.history()).then(|| {
                format!(
                    "the window of {} is {}, but stream {} keeps its events for only {}; give the stream a longer `history`",
                    feature.name, computation.window, stream.name, stream.settings.history
                )
            })
        })
    }
}
