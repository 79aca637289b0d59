//! Aggregate views and their sources. A view that is not [converted](crate::stream::conversion) yet
//! keeps the rules of release 0.2.0, because old nodes must reach the same registry.

use super::{
    super::{
        aggregation::{Aggregation, Computation},
        definition::ViewDefinition,
        source::Source,
        state::View,
        stream::Stream,
        window_build::RegionBuilds,
    },
    draft::PlanDraft,
};
use aggregate::{AggregateSchema, FloatSums};
use proto::{
    id::{ProjectId, SourceId},
    name::Name,
    reason::ErrorReason,
    time::EventTime,
    version::OrderBy,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

const FIXED_KEYS: &str =
    "`events.keys` cannot change, because a replay would count each record for another key too";

impl PlanDraft {
    /// Makes a new view an aggregate view, if its definition has events.
    pub(super) fn add_aggregation(
        &mut self,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let Some(events) = definition.events.clone() else {
            return;
        };
        let overlay = self.registry.next_ids.take_row_set();
        view.order_by = OrderBy::WriteTime;
        let float_sums = if self.registry.has_reproducible_training() {
            FloatSums::Reproducible
        } else {
            FloatSums::Plain
        };
        view.aggregation = Some(Aggregation {
            events,
            input: self.find_input(view.project, definition),
            conversion: None,
            float_sums,
            overlay,
            retention: Duration::ZERO,
            sources: BTreeSet::new(),
            topics: BTreeMap::new(),
            load: None,
            window_builds: BTreeMap::new(),
            forgotten_before: EventTime::default(),
            halted_watermark: EventTime::default(),
        });
        self.resolve_event_sources(view, object);
        if view.is_unconverted() && self.registry.has_private_streams() {
            self.registry.add_private_stream(view);
        }
        let schema = view.aggregate_schema().ok().flatten().expect("the file was validated");
        self.fit_rows(view, &schema, object);
    }

    /// Keeps the rows of a view as long as its windows need them, and refuses rows that could grow too large.
    fn fit_rows(&mut self, view: &mut View, schema: &AggregateSchema, object: &str) {
        let max_future = self.registry.max_future();
        view.aggregation
            .iter_mut()
            .for_each(|aggregation| aggregation.retention = schema.retention(max_future));
        // The views of streams are checked at the end of the plan.
        if view.stream_id().is_none()
            && let Some(problem) = view.describe_exceeded_limit(max_future)
        {
            self.refuse(ErrorReason::InvalidDefinition, object, format!("{object}: {problem}"));
        }
    }

    /// Gives an aggregate view the sources and the mapping of its definition.
    pub(super) fn alter_events(
        &mut self,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let Some(events) = &definition.events else { return };
        if let Some(stream) = self.registry.private_stream_of(view).cloned() {
            return self.alter_private_stream(view, &stream, events, object);
        }
        let Some(aggregation) = &mut view.aggregation else { return };
        let describe = |events| serde_json::to_string(events).expect("a definition is plain data");
        let from = describe(&aggregation.events);
        let to = describe(events);
        self.add_setting_change(view.project, object, "events", from, to);
        aggregation.events = events.clone();
        self.resolve_event_sources(view, object);
    }

    fn resolve_event_sources(&mut self, view: &mut View, object: &str) {
        let aggregation = view.aggregation.as_mut().expect("the view has events");
        let names = &aggregation.events.sources;
        aggregation.sources =
            self.find_event_sources(view.project, names, &mut aggregation.topics, object);
    }

    /// Finds the sources of a view or a stream, and adds them to the `topics` that have ever fed it.
    pub(super) fn find_event_sources(
        &mut self,
        project: ProjectId,
        names: &[Name],
        topics: &mut BTreeMap<String, SourceId>,
        object: &str,
    ) -> BTreeSet<SourceId> {
        let sources: Vec<_> =
            names.iter().filter_map(|name| self.find_source(project, name, object)).collect();
        for source in &sources {
            let brokers = source.settings.brokers.as_deref().unwrap_or_default();
            let topic =
                format!("{}/{brokers}/{}", self.region_name(source.region), source.settings.topic);
            if *topics.entry(topic).or_insert(source.id) != source.id {
                let (kind, successor) = if object.starts_with("stream") {
                    ("stream", "another stream")
                } else {
                    ("view", "the next version of the view")
                };
                let message = format!(
                    "{object}: another source feeds or used to feed this {kind} from topic {}, so \
                     source {} would count those records again; remove this source, or define \
                     {successor}",
                    source.settings.topic, source.name
                );
                self.refuse(ErrorReason::InvalidDefinition, object, message);
            }
        }
        sources.iter().map(|source| source.id).collect()
    }

    /// Checks a source that feeds an aggregate view. It may have to read its topic again, and each key must
    /// then meet the same records as before.
    pub(super) fn check_event_source(&mut self, view: &View, source: &Source) {
        let object = view.object_name();
        let name = &source.name;
        let fed_before: BTreeSet<_> =
            self.original_registry.views_of_source(source.id).map(|view| view.id).collect();
        let fed: Vec<_> = self.registry.views_of_source(source.id).collect();
        let is_joining = !fed_before.contains(&view.id)
            && fed.iter().any(|other| fed_before.contains(&other.id));
        let is_new_with_since = !self.original_registry.views.contains_key(&view.id)
            && view.events().is_some_and(|events| events.since.is_some());
        let message = if view.stream.is_some() && view.owner_id().is_none() && fed.len() > 1 {
            format!(
                "{object}: a source that feeds a stream can feed nothing else; define a second \
                 source with the same topic as {name}"
            )
        } else if let Some(other) = fed.iter().find(|other| other.events().is_none()) {
            format!(
                "{object}: source {name} also writes rows to view {}, but one source cannot feed \
                 both rows and events; define a second source with the same topic",
                other.label()
            )
        } else if is_joining && !is_new_with_since {
            format!(
                "{object}: source {name} is being read, and its other views would get no updates \
                 while it rereads the topic; define a second source with the same topic, which \
                 reads from its start, or give a new view an `events.since` in the future"
            )
        } else {
            return;
        };
        self.refuse(ErrorReason::InvalidDefinition, &object, message);
    }

    /// Refuses the changes of a source with which an aggregate view would count events twice, or lose them.
    pub(super) fn check_event_source_change(
        &mut self,
        present: &Source,
        source: &Source,
        object: &str,
    ) {
        // A view that has left the source still has its offsets, and may return.
        let was_fed = |view: &&Arc<View>| {
            view.aggregation
                .iter()
                .flat_map(|aggregation| aggregation.topics.values())
                .chain(view.stream.iter().flat_map(|stream| stream.topics.values()))
                .any(|id| *id == present.id)
        };
        let Some(view) =
            self.original_registry.views.values().find(was_fed).map(|view| view.object_name())
        else {
            return;
        };
        let old = &present.settings;
        let new = &source.settings;
        let region = &self.registry.regions[&present.region];
        let has_ended = region.state.has_handed_over();
        let message = if (&old.topic, &old.brokers, old.start)
            != (&new.topic, &new.brokers, new.start)
        {
            format!(
                "{object}: its topic, brokers and start cannot change, because {view} counts its records by their offsets; \
                 for a topic with other records, define another source"
            )
        } else if present.region != source.region && !has_ended {
            format!(
                "{object}: region {} may have events of {view} that the others lack; evacuate or decommission it \
                 before the source moves",
                region.settings.name
            )
        } else {
            return;
        };
        self.refuse(ErrorReason::IncompatibleChange, object, message);
    }

    /// Refuses to change the events of a view, or how its present features are computed. Returns whether
    /// they are the same.
    pub(super) fn check_same_computations(
        &mut self,
        present: &View,
        definition: &ViewDefinition,
        object: &str,
    ) -> bool {
        let stream = self.find_input(present.project, definition).map(|input| input.stream);
        let private_stream = self.registry.private_stream_of(present).cloned();
        if stream != present.stream_id().filter(|_| private_stream.is_none()) {
            let message = format!(
                "{object}: its `stream` cannot change; define the next version of the view, and switch services to it"
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
            return false;
        }
        if stream.is_some() {
            return true;
        }
        let private_stream = private_stream.as_ref().and_then(|view| view.stream.as_ref());
        let has_conversion =
            present.aggregation.as_ref().is_some_and(|old| old.conversion.is_some());
        if has_conversion
            && private_stream.is_none_or(Stream::is_importing)
            && self.registry.inline_events(present) != definition.events
        {
            let message = format!(
                "{object} is being upgraded, so its `events` cannot change now; try again when \
                 `atoll upgrade status` no longer lists the view"
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
            return false;
        }
        if let Some(stream) = private_stream {
            return self.check_same_private_stream(present, stream, definition, object);
        }
        let events = match (&present.aggregation, &definition.events) {
            (None, None) => return true,
            (Some(old), Some(new)) if !old.topics.is_empty() && old.events.keys != new.keys => {
                self.require_new_version(present, object, FIXED_KEYS.into());
                return false;
            }
            (Some(old), Some(new)) if old.events.has_same_events(new) => &old.events,
            _ => {
                let reason = "its `events` cannot change, except for the sources and where records have each field";
                self.require_new_version(present, object, reason.into());
                return false;
            }
        };
        let changed = definition.features.iter().find_map(|feature| {
            let mut names = [&feature.name].into_iter().chain(&feature.renamed_from);
            let old: Computation = names.find_map(|name| present.find_computation(name))?;
            let new = definition.find_computation(&feature.name)?;
            let is_same = events.resolve(&old, |name| present.find_computation(name))
                == events.resolve(&new, |name| definition.find_computation(name));
            (!is_same).then(|| format!("{} is {old}, and cannot become {new}", feature.name))
        });
        changed.map(|reason| self.require_new_version(present, object, reason)).is_none()
    }

    /// Refuses to change what is fixed about inline `events`. Returns whether that is the same.
    fn check_same_private_stream(
        &mut self,
        present: &View,
        stream: &Stream,
        definition: &ViewDefinition,
        object: &str,
    ) -> bool {
        let reason = match &definition.events {
            None => "its `events` cannot be removed",
            Some(events) if events.since != stream.events.since => {
                "`events.since` cannot change, and a load does not need it to"
            }
            Some(events) if events.keys != stream.events.keys && !stream.topics.is_empty() => {
                FIXED_KEYS
            }
            Some(_) => return true,
        };
        self.require_new_version(present, object, reason.into());
        false
    }

    /// Lets the history fill what the rows of a view lack for its new features, or refuses these.
    pub(super) fn plan_window_build(&mut self, present: &View, view: &mut View, object: &str) {
        let (Ok(Some(before)), Ok(Some(after))) =
            (present.aggregate_schema(), view.aggregate_schema())
        else {
            return;
        };
        if view.history().is_none() && !self.registry.warn_of_running_builds(present).is_empty() {
            let message = format!(
                "{object}: new features are still being computed from its history; set `history: \
                 none` after they are complete"
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        if before.has_same_state(&after) {
            return;
        }
        let has_history = present.history().and(view.history()).is_some();
        let aggregation = view.aggregation.as_mut().expect("it has a schema for aggregates");
        let obstacle = if !has_history {
            Some("the view has `history: none`".to_owned())
        } else if aggregation.load.as_ref().is_some_and(|load| load.was_repeated_late) {
            Some(
                "its backfill was repeated so late that the history may have those events twice"
                    .to_owned(),
            )
        } else {
            before.check_window_build(&after).err().map(|error| error.to_string())
        };
        if let Some(obstacle) = obstacle {
            let names = view
                .features
                .iter()
                .skip(present.features.len())
                .map(|feature| feature.name.as_str());
            let names = names.into_iter().collect::<Vec<_>>().join(", ");
            let reason =
                format!("the new features ({names}) cannot get the earlier events: {obstacle}");
            return self.require_new_version(present, object, reason);
        }
        aggregation.window_builds.insert(view.schema, RegionBuilds::new());
        if after.retention(self.registry.max_future()) > aggregation.retention
            && view.expiry_watermark > aggregation.halted_watermark
        {
            aggregation.forgotten_before =
                before.forgotten_by(view.expiry_watermark, self.registry.max_future());
            aggregation.halted_watermark = view.expiry_watermark;
        }
        self.fit_rows(view, &after, object);
    }
}
