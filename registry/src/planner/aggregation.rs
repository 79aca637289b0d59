//! Aggregate views and their sources.

use super::{
    super::{
        aggregation::Aggregation, definition::ViewDefinition, source::Source, state::View,
        stream::Stream,
    },
    draft::PlanDraft,
    stream_keys::list_key_sources,
};
use aggregate::FloatSums;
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
        let mut input = self.find_input(view.project, definition);
        if let Some(input) = &mut input {
            let entity = &self.registry.entities[&view.entity];
            input.keys = list_key_sources(&events, entity, &definition.keys);
        }
        view.aggregation = Some(Aggregation {
            events,
            input,
            conversion: None,
            float_sums: FloatSums::Reproducible,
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
        self.rules.complete_aggregate_view(self, view, object);
    }

    /// Keeps the rows of an aggregate view as long as its windows need them.
    pub fn fit_retention(&self, view: &mut View) {
        let schema = view.aggregate_schema().ok().flatten().expect("the file was validated");
        if let Some(aggregation) = &mut view.aggregation {
            aggregation.retention = schema.retention(self.registry.max_future());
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
        if view.is_unconverted() {
            self.rules.alter_unconverted_events(self, view, definition, object);
        }
    }

    /// Connects an aggregate view with the sources that its `events` name.
    pub fn resolve_event_sources(&mut self, view: &mut View, object: &str) {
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
        if present.is_unconverted() {
            return self.rules.check_unconverted_view(self, present, definition, object);
        }
        let Some(stream) = private_stream.as_ref().and_then(|view| view.stream.as_ref()) else {
            if definition.events.is_some() {
                self.require_new_version(present, object, "it cannot get `events`".into());
            }
            return definition.events.is_none();
        };
        if stream.is_importing() && self.registry.inline_events(present) != definition.events {
            let message = format!(
                "{object} is being upgraded, so its `events` cannot change now; try again when \
                 `atoll upgrade status` no longer lists the view"
            );
            self.refuse(ErrorReason::IncompatibleChange, object, message);
            return false;
        }
        self.check_same_private_stream(present, stream, definition, object)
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
}
