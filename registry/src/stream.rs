//! Event streams: named sequences of events that feed aggregate views.
//!
//! The registry stores a stream as a [`View`] without an entity and without features. A stream thus
//! gets a name, a residency, a row set and a table in the history in the same way as a view.
//! `docs/internals/streams.md` has the design.

pub mod build;
mod erasure;
pub mod fields;
pub mod ids;
pub mod inherited;
pub mod keys;
pub mod lineage;
pub mod load;
pub mod lookups;
pub mod patch;
pub mod private;

use self::{
    fields::StreamField,
    ids::EventIds,
    inherited::Inheritance,
    keys::KeyRole,
    load::{Load, LoadRequest},
};
use crate::{
    aggregation::{EventsDefinition, fields_schema, sources_schema},
    batch::BatchDefinition,
    definition::ViewResidency,
    duration::{DurationLimit, HumanDuration},
    region::RegionState,
    schema,
    source::EventTimeDefinition,
    state::{Entity, Registry, View},
};
pub use erasure::ErasureRule;
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, ResidencyId, Revision, SourceId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// An event stream. You write each event to it once, and all its views count the event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamDefinition {
    /// The name of the stream. No view may have the same name.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The Kafka sources whose records are events, usually one in each region. The write API takes events too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "sources_schema")]
    pub sources: Vec<Name>,
    /// The query from which `client.sync` loads each period of events; none by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchDefinition>,
    /// The field of a Kafka record with the event time; the record's timestamp by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<EventTimeDefinition>,
    /// The field that identifies an event. Events with the same id count once, and each event needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::name")]
    pub event_id: Option<Name>,
    /// How long the ids of events are kept, counted back from the slowest source; `24h` by default. Older events need a load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_late: Option<HumanDuration>,
    /// An alert fires if the stream's newest event is older than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<DurationLimit>,
    /// How long events are kept for training sets and for building views; `1y` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<DurationLimit>,
    /// The regions that hold the stream and its views; `all` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<ViewResidency>,
    /// The person or team to contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Labels for searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::tags")]
    pub tags: Option<Vec<String>>,
    /// The fields of an event, including the join keys of its views. Each field may be null.
    #[schemars(schema_with = "fields_schema")]
    pub fields: Vec<StreamField>,
}

/// What only a stream has. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stream {
    /// The sources and the fields. New fields are added at the end, and raise [`View::schema`].
    pub events: EventsDefinition,
    /// Set if this is the [private stream](private) of a view with inline `events`.
    pub owner: Option<ViewId>,
    /// The owner's entity, which erasures need even after the registry has dropped the owner.
    pub owner_entity: Option<Arc<Entity>>,
    /// Set if the owner is older than its stream.
    pub inherited: Option<Inheritance>,
    /// The ids of [`EventsDefinition::sources`].
    pub sources: BTreeSet<SourceId>,
    /// The source of each topic that has ever fed the stream. Another one would add its records again.
    pub topics: BTreeMap<String, SourceId>,
    /// When each field was added, so the first time is that of the stream itself. Only in a plan
    /// can some be missing.
    pub fields_added_at_millis: Vec<u64>,
    /// The regions that have archived the events of all regions since the stream began.
    pub complete_archives: BTreeSet<RegionId>,
    /// The completed loads, oldest first.
    pub loads: Vec<Load>,
    /// Only a load that was completed after this revision can be undone.
    pub undoable_after: Revision,
    /// The revision of the last restore, removal of a region or move of a source, after which every
    /// region recovers.
    pub disrupted_at: Revision,
    /// The last recovery of each region.
    pub recoveries: BTreeMap<RegionId, Recovery>,
    /// Totals whose build began before this revision may lack events.
    pub damaged_at: Revision,
    /// The revision in which the stream was restored from a backup.
    pub restored_at: Option<Revision>,
    /// The regions that were removed without an evacuation.
    pub lost_regions: BTreeMap<RegionId, LostPeriod>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids: Option<EventIds>,
    /// They stay when their views are removed, because the events still contain the keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub key_roles: BTreeSet<KeyRole>,
}

/// The events that a lost region accepted in this period may have reached no other region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostPeriod {
    /// `None` if nobody knows how far the region's events had arrived.
    pub start_millis: Option<u64>,
    pub end_millis: u64,
}

/// Says that a region has archived what was left of a stream after a data loss, a restore or the
/// removal of a region. Until then, the region neither reads the stream's sources nor builds its views.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    /// How often the region's shards had lost data when the recovery began.
    pub losses: u64,
    /// [`Stream::disrupted_at`] when the recovery began.
    pub disrupted_at: Revision,
    /// The last Kafka records in the history. The shards may have forgotten them, and must not add
    /// them again. `None` if the region has no history of the stream, so that nothing can be built again.
    pub archived_offsets: Option<BTreeMap<SourceId, KafkaOffsets>>,
}

/// A change of a stream that is no change of its definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StreamChange {
    /// The proposer has checked that the history contains exactly the load's events.
    CompleteLoad(LoadRequest),
    /// Precedes declaring a region lost, after which the others no longer measure their lag behind it.
    RecordLostRegion {
        region: RegionId,
        arrived_through_millis: Option<u64>,
    },
    RecordRecovery {
        region: RegionId,
        recovery: Recovery,
    },
    /// Reports the share of [`EventIds::earlier_offsets`] in some partitions of a region.
    RecordOffsetsBeforeIds {
        region: RegionId,
        partitions: BTreeSet<u8>,
        offsets: BTreeMap<SourceId, KafkaOffsets>,
    },
    /// Says that the sources are read, and the events exchanged between all regions, through a time.
    RaiseIdCutoff {
        complete_through: EventTime,
    },
}

impl Stream {
    /// Whether a region whose shards have lost data so many times still owes a [`Recovery`].
    pub fn needs_recovery(&self, region: RegionId, losses: u64) -> bool {
        match self.recoveries.get(&region) {
            Some(last) => last.losses != losses || last.disrupted_at != self.disrupted_at,
            None => losses > 0 || self.disrupted_at > Revision(0),
        }
    }

    /// Whether a region passes repeated Kafka records on to the views. It does so after a recovery
    /// without a history, because only Kafka can then give the views their lost events back. The keys
    /// of a stream with ids store no Kafka offsets, and could not recognize the repeats. With a lookup
    /// field, a repeat could reach another key than the original.
    pub fn replays_kafka_in(&self, region: RegionId) -> bool {
        self.ids.is_none()
            && !self.has_lookup_fields()
            && self.has_recovered_without_history(region)
    }

    pub fn has_recovered_without_history(&self, region: RegionId) -> bool {
        self.recoveries.get(&region).is_some_and(|last| last.archived_offsets.is_none())
    }

    /// The last records of a source that the recoveries have found in the history, that are imported
    /// from the owner's old table, or that precede the stream's ids.
    pub fn archived_offsets(&self, source: SourceId) -> impl Iterator<Item = &KafkaOffsets> {
        let recoveries = self.recoveries.values();
        let recovered = recoveries.filter_map(|recovery| recovery.archived_offsets.as_ref());
        let imported = self.inherited.iter().map(|inherited| &inherited.last_offsets);
        let before_ids = self.ids.iter().map(|ids| &ids.earlier_offsets);
        recovered.chain(imported).chain(before_ids).filter_map(move |offsets| offsets.get(&source))
    }
}

impl View {
    /// The stream that feeds this view.
    pub fn stream_id(&self) -> Option<ViewId> {
        Some(self.aggregation.as_ref()?.input.as_ref()?.stream)
    }

    /// The events of a stream or of an aggregate view.
    pub fn events(&self) -> Option<&EventsDefinition> {
        let of_view = self.aggregation.as_ref().map(|aggregation| &aggregation.events);
        self.stream.as_ref().map(|stream| &stream.events).or(of_view)
    }

    /// The name in plans and messages, such as `view popularity@1` or `stream activity`.
    pub fn object_name(&self) -> String {
        self.object_name_after("")
    }

    /// A private stream has the name of its owner.
    fn object_name_after(&self, prefix: &str) -> String {
        match self.stream {
            Some(Stream { owner: None, .. }) => format!("stream {prefix}{}", self.name),
            Some(_) | None => format!("view {prefix}{}", self.label()),
        }
    }

    /// Refuses to read features from a stream.
    pub fn check_has_features(&self) -> Result<(), RequestError> {
        if self.stream.is_none() {
            return Ok(());
        }
        let name = &self.name;
        let message = format!(
            "{name} is a stream, which has events but no features; name a view with `stream: {name}`"
        );
        Err(RequestError::for_field(ErrorReason::UnknownView, name.as_str(), message))
    }
}

impl Registry {
    /// Finds a view or a stream that is defined, or that was removed and still has its rows.
    pub fn stored_view(&self, id: ViewId) -> Option<&Arc<View>> {
        self.views.get(&id).or_else(|| Some(&self.removed_views.get(&id)?.view))
    }

    /// Names the views of a stream in a message, without mentioning a private stream.
    pub fn describe_views_of(&self, stream: &View) -> String {
        let project = &self.projects[&stream.project];
        match stream.owner_id() {
            Some(_) => format!("view {project}/{}", stream.label()),
            None => format!("the views of stream {project}/{}", stream.name),
        }
    }

    pub fn views_of_stream(&self, stream: ViewId) -> impl Iterator<Item = &Arc<View>> {
        self.views.values().filter(move |view| view.stream_id() == Some(stream))
    }

    /// Like [`View::object_name`], with the project.
    pub fn qualified_name(&self, view: &View) -> String {
        view.object_name_after(&format!("{}/", self.projects[&view.project]))
    }

    /// Creates a stream without fields, whose events all present regions will archive.
    pub(crate) fn new_stream(&self, residency: ResidencyId) -> Stream {
        let mut complete_archives = self.residency_regions(residency);
        complete_archives
            .retain(|region| self.regions[region].state.can_have_unreplicated_writes());
        Stream { complete_archives, ..Stream::default() }
    }

    pub const fn next_revision(&self) -> Revision {
        Revision(self.revision.0 + 1)
    }

    pub fn stream_mut(&mut self, id: ViewId) -> Result<&mut Stream, RequestError> {
        let stream = self.views.get_mut(&id).and_then(|view| Arc::make_mut(view).stream.as_mut());
        stream.ok_or_else(|| RequestError::new(ErrorReason::UnknownView, "the stream was removed"))
    }

    /// All streams that have rows, including removed ones, which a rollback can bring back.
    fn streams_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        let removed =
            self.removed_views.values_mut().filter(|removed| removed.view.stream.is_some());
        let removed = removed.map(|removed| &mut Arc::make_mut(removed).view);
        let defined = self.views.values_mut().filter(|view| view.stream.is_some());
        defined.chain(removed).filter_map(|view| Arc::make_mut(view).stream.as_mut())
    }

    pub(crate) fn change_stream(
        &mut self,
        id: ViewId,
        change: StreamChange,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        let has_earlier_history = self.earlier_history.is_some();
        let revision = self.next_revision();
        let stream = self.stream_mut(id)?;
        let action = match change {
            StreamChange::CompleteLoad(request) => {
                if stream.loads.iter().any(|load| load.request.id == request.id) {
                    return Ok(Vec::new());
                }
                let action = format!("load the events {} into", request.period);
                self.add_load(id, request, now_millis)?;
                action
            }
            StreamChange::RecordLostRegion { region, arrived_through_millis: start_millis } => {
                let period = LostPeriod { start_millis, end_millis: now_millis };
                stream.lost_regions.insert(region, period);
                "accept the loss of a region's last events in".to_owned()
            }
            StreamChange::RecordRecovery { region, mut recovery } => {
                let is_outdated = recovery.disrupted_at != stream.disrupted_at;
                if is_outdated || !stream.needs_recovery(region, recovery.losses) {
                    return Ok(Vec::new());
                }

                let known_losses = stream.recoveries.get(&region).map_or(0, |last| last.losses);
                let follows_loss = recovery.losses != known_losses;
                let follows_restore =
                    !follows_loss && stream.restored_at == Some(recovery.disrupted_at);
                // Without the old history, a build would find fewer events than the backup has counted.
                let keeps_totals = follows_restore && !has_earlier_history;
                if keeps_totals {
                    recovery.archived_offsets = None;
                }
                let has_history = recovery.archived_offsets.is_some();
                stream.recoveries.insert(region, recovery);
                self.cancel_builds(id);
                if follows_loss || follows_restore {
                    self.mark_totals_incomplete(id, now_millis);
                }
                if has_history {
                    self.stream_mut(id)?.damaged_at = revision;
                } else {
                    for build in self.builds_of_stream(id) {
                        build.takes_replays = true;
                        build.has_lost_history |= !keeps_totals && build.includes_history;
                    }
                }
                "recover".to_owned()
            }
            StreamChange::RecordOffsetsBeforeIds { region, partitions, offsets } => {
                let ids = stream.ids.as_mut();
                if !ids.is_some_and(|ids| ids.record_earlier_offsets(region, &partitions, offsets))
                {
                    return Ok(Vec::new());
                }
                "note the last Kafka records without ids in".to_owned()
            }
            StreamChange::RaiseIdCutoff { complete_through } => {
                // One node with a wrong clock must not make the stream reject all events.
                let now = EventTime::saturating(now_millis.saturating_mul(1_000));
                let ids = stream.ids.as_mut();
                if !ids.is_some_and(|ids| ids.raise_cutoff(complete_through.min(now))) {
                    return Ok(Vec::new());
                }
                "forget old event ids of".to_owned()
            }
        };
        Ok(vec![format!("{action} {}", self.qualified_name(&self.views[&id]))])
    }

    /// The backup's totals lack the later events of the history, and its regions may have other ids here.
    pub(crate) fn adopt_restored_streams(&mut self, region_ids: &BTreeMap<RegionId, RegionId>) {
        let revision = self.next_revision();
        for stream in self.streams_mut() {
            stream.disrupted_at = revision;
            stream.recoveries.clear();
            stream.restored_at = Some(revision);
            stream.lost_regions.clear();
            stream.complete_archives.clear();
            if let Some(Inheritance { pending_imports, imported_by, .. }) = &mut stream.inherited {
                let to_own_id = |origin: &RegionId| *region_ids.get(origin).unwrap_or(origin);
                *pending_imports = pending_imports.iter().map(to_own_id).collect();
                *imported_by = imported_by
                    .iter()
                    .map(|(origin, heir)| (to_own_id(origin), to_own_id(heir)))
                    .collect();
            }
            if let Some(EventIds { unreported_partitions, .. }) = &mut stream.ids {
                *unreported_partitions = std::mem::take(unreported_partitions)
                    .into_iter()
                    .map(|(region, rest)| (*region_ids.get(&region).unwrap_or(&region), rest))
                    .collect();
            }
            for Load { request, .. } in &mut stream.loads {
                request.region = region_ids.get(&request.region).copied().unwrap_or(request.region);
            }
        }
    }

    /// Ends the [`LostPeriod`]s of a region that has just stopped sending events.
    fn settle_lost_periods(&mut self, region: RegionId, now_millis: u64) {
        let is_evacuated = self.regions[&region].state == RegionState::Evacuated;
        for stream in self.streams_mut() {
            if is_evacuated {
                // An attempt to declare the region lost may have failed halfway.
                stream.lost_regions.remove(&region);
            } else if let Some(period) = stream.lost_regions.get_mut(&region) {
                period.end_millis = now_millis;
            }
        }
        let affected = self.views.values().filter(|view| {
            view.stream.as_ref().is_some_and(|stream| stream.lost_regions.contains_key(&region))
        });
        for stream in affected.map(|view| view.id).collect::<Vec<_>>() {
            self.mark_totals_incomplete(stream, now_millis);
        }
    }

    /// Notes who owes a recovery after a region was added or a source has moved.
    fn settle_recoveries(&mut self, previous: &Self) {
        // A new region has nothing to recover from earlier disruptions.
        let added = self.regions.values().filter(|region| {
            region.state.holds_data() && !previous.regions.contains_key(&region.id)
        });
        for region in added.map(|region| region.id).collect::<Vec<_>>() {
            for stream in self.streams_mut() {
                let recovery = Recovery {
                    losses: 0,
                    disrupted_at: stream.disrupted_at,
                    archived_offsets: Some(BTreeMap::new()),
                };
                stream.recoveries.insert(region, recovery);
            }
        }
        // An evacuated region may have appended records that it has not counted. The source's new
        // region will skip them, so only a build can count them.
        let moved = self.sources.values().filter(|source| {
            previous.sources.get(&source.id).is_some_and(|before| {
                before.region != source.region
                    && previous.regions[&before.region].state.holds_data()
            })
        });
        let moved: BTreeSet<_> = moved.map(|source| source.id).collect();
        let revision = self.next_revision();
        if !moved.is_empty() {
            for stream in self.streams_mut() {
                if stream.topics.values().any(|source| moved.contains(source)) {
                    stream.disrupted_at = revision;
                }
            }
        }
    }

    /// Brings streams and builds in line with a command that has led from `previous` to this
    /// registry. Returns whether readers of the definitions must notice.
    pub(crate) fn settle_streams(&mut self, previous: &Self, now_millis: u64) -> bool {
        let revision = self.next_revision();
        let mut has_changed = false;
        for (id, before) in &previous.regions {
            let state = self.regions[id].state;
            if state == before.state || state.can_have_unreplicated_writes() {
                continue;
            }
            self.settle_lost_periods(*id, now_millis);
            for stream in self.streams_mut() {
                // The other regions no longer keep their chunks until this one has them.
                stream.complete_archives.remove(id);
                // An evacuated region may have appended events or retractions that it has not counted.
                // With ids, other regions drop the repeats of those events, so only a build counts them.
                if !state.holds_data() || stream.ids.is_some() {
                    stream.disrupted_at = revision;
                }
                has_changed = true;
            }
        }
        self.settle_recoveries(previous);
        let has_new_fields =
            |stream: &Stream| stream.fields_added_at_millis.len() < stream.events.fields.len();
        for view in self.views.values_mut() {
            if previous.views.get(&view.id).is_some_and(|before| before.event_ids().is_none())
                && view.event_ids().is_some()
                && let Some(Stream { ids: Some(ids), .. }) = &mut Arc::make_mut(view).stream
            {
                ids.since_millis = now_millis;
            }
            if view.stream.as_ref().is_some_and(has_new_fields)
                && let Some(stream) = &mut Arc::make_mut(view).stream
            {
                stream.fields_added_at_millis.resize(stream.events.fields.len(), now_millis);
            }
        }
        let has_new_builds = self.schedule_builds(now_millis);
        has_changed || has_new_builds
    }
}
