//! Sources, and the views that they feed. All settings of a source can change, because it holds no
//! rows, unless it feeds an [aggregate view](super::aggregation).

use super::{
    super::{
        definition::{DefinitionFile, ViewDefinition},
        plan::DefinitionAction,
        source::{
            Source, SourceDefinition, SourceOptions, ViewSource, ViewSourceDefinition,
            is_schema_path,
        },
        state::View,
    },
    draft::PlanDraft,
};
use proto::{
    id::{ProjectId, RegionId, SourceId},
    name::Name,
    reason::ErrorReason,
    suggestion,
};
use std::sync::Arc;

impl PlanDraft {
    pub(super) fn plan_sources(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.sources {
            let object = format!("source {}", definition.name);
            if !self.register_object(project, &object) {
                continue;
            }
            if definition.schemas().any(is_schema_path) {
                let message = format!(
                    "{object} names a schema file that was not sent with the definitions; use \
                     `atoll apply`, which sends the file, or put the schema's text in the \
                     definition"
                );
                self.refuse(ErrorReason::InvalidDefinition, &object, message);
                continue;
            }
            if definition.dead_letter_topic.is_some() && !self.registry.has_safe_defaults() {
                let message = format!(
                    "{object}: dead_letter_topic needs cluster format 7; upgrade all nodes, and run \
                     `atoll upgrade finalize`"
                );
                self.refuse(ErrorReason::IncompatibleChange, &object, message);
            }
            let present = self.registry.source(project, definition.name.as_str());
            let present = present.cloned();
            let present_region = present.as_ref().map(|present| present.region);
            let Some(region) = self.find_source_region(definition, present_region, &object) else {
                continue;
            };
            match present {
                None => self.create_source(project, definition, region, object),
                Some(present) => self.alter_source(&present, definition, region, &object),
            }
        }
    }

    /// The region that reads the source: the one in the file, else the present one, else the only
    /// one. Refuses the source if there is none.
    fn find_source_region(
        &mut self,
        definition: &SourceDefinition,
        present: Option<RegionId>,
        object: &str,
    ) -> Option<RegionId> {
        let mut regions = self.registry.regions.values().filter(|region| region.state.holds_data());
        let names = || self.registry.regions.values().map(|region| region.settings.name.as_str());
        let message = match &definition.region {
            Some(name) => match regions.find(|region| region.settings.name == *name) {
                Some(region) => return Some(region.id),
                None => {
                    let hint = suggestion::suggest_names(name.as_str(), names(), "regions");
                    format!("{object}: there is no region {name}; {hint}")
                }
            },
            None => {
                let only_region =
                    regions.next().map(|region| region.id).filter(|_| regions.next().is_none());
                if let Some(region) = present.or(only_region) {
                    return Some(region);
                }
                let names: Vec<&str> = names().collect();
                format!(
                    "{object} does not say which region reads the topic; add region: {}",
                    names.join(" or ")
                )
            }
        };
        self.refuse(ErrorReason::InvalidDefinition, object, message);
        None
    }

    fn create_source(
        &mut self,
        project: ProjectId,
        definition: &SourceDefinition,
        region: RegionId,
        object: String,
    ) {
        let id = self.registry.next_ids.source;
        self.registry.next_ids.source = SourceId(id.0 + 1);
        let settings = self.resolve_source_options(definition, &SourceOptions::default());
        let mut summary = format!(
            "topic {}, read in {}, from {}",
            settings.topic,
            self.region_name(region),
            settings.start
        );
        if let Some(topic) = &settings.dead_letter_topic {
            summary = format!("{summary}, dead letters in {topic}");
        }
        self.add_change(project, DefinitionAction::Create, object).to = Some(summary);
        let source = Source {
            id,
            project,
            name: definition.name.clone(),
            region,
            value_region: region,
            settings,
            requires_time_zone: self.registry.has_safe_defaults(),
            topic_since_millis: None,
            qualified_name: None,
            positions: Vec::new(),
            has_moved_dead_letters: false,
            revisions: Default::default(),
        };
        self.registry.sources.insert(id, Arc::new(source));
    }

    fn alter_source(
        &mut self,
        present: &Arc<Source>,
        definition: &SourceDefinition,
        region: RegionId,
        object: &str,
    ) {
        let settings = self.resolve_source_options(definition, &present.settings);
        let has_same_topic = settings.topic == present.settings.topic;
        let source = Source {
            region,
            topic_since_millis: present.topic_since_millis.filter(|_| has_same_topic),
            positions: if has_same_topic { present.positions.clone() } else { Vec::new() },
            has_moved_dead_letters: present.has_moved_dead_letters
                || settings.dead_letter_topic != present.settings.dead_letter_topic,
            settings,
            ..Source::clone(present)
        };
        let from = self.describe_source(present);
        let to = self.describe_source(&source);
        for ((field, from), (_, to)) in from.into_iter().zip(to) {
            self.add_setting_change(present.project, object, field, from, to);
        }
        self.check_event_source_change(present, &source, object);
        if source != **present {
            self.registry.sources.insert(source.id, Arc::new(source));
        }
    }

    /// The settings of a source as text, in a fixed order.
    fn describe_source(&self, source: &Source) -> [(&'static str, String); 11] {
        let options = &source.settings;
        let key_format = serde_json::json!(options.key_format);
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        [
            ("region", self.region_name(source.region)),
            ("topic", options.topic.clone()),
            ("brokers", text(&options.brokers)),
            ("format", format!("{:?}", options.format).to_lowercase()),
            ("registry", text(&options.registry)),
            ("schema", text(&options.schema)),
            ("key_format", key_format.as_str().unwrap_or_default().to_owned()),
            ("key_schema", text(&options.key_schema)),
            ("time_zone", text(&self.registry.source_definition(source).time_zone)),
            ("start", options.start.to_string()),
            ("dead_letter_topic", text(&options.dead_letter_topic)),
        ]
    }

    fn resolve_source_options(
        &self,
        definition: &SourceDefinition,
        present: &SourceOptions,
    ) -> SourceOptions {
        let defaults = SourceOptions::default();
        let resolve_text = |requested: &Option<String>, present: &Option<String>| {
            self.resolve_setting(requested.is_some().then_some(requested), present, None)
        };
        SourceOptions {
            topic: definition.topic.clone(),
            brokers: resolve_text(&definition.brokers, &present.brokers),
            format: self.resolve_setting(
                definition.format.as_ref(),
                &present.format,
                defaults.format,
            ),
            registry: resolve_text(&definition.registry, &present.registry),
            schema: resolve_text(&definition.schema, &present.schema),
            key_format: self.resolve_setting(
                definition.key_format.as_ref(),
                &present.key_format,
                defaults.key_format,
            ),
            key_schema: resolve_text(&definition.key_schema, &present.key_schema),
            time_zone: resolve_text(&definition.time_zone, &present.time_zone),
            start: self.resolve_setting(definition.start.as_ref(), &present.start, defaults.start),
            dead_letter_topic: resolve_text(
                &definition.dead_letter_topic,
                &present.dead_letter_topic,
            ),
        }
    }

    /// Refuses a dead-letter topic that a source of any project reads, or that two sources name. Their
    /// `brokers` do not matter, because two names can stand for one Kafka cluster. Neither does the
    /// case of the topics, which Event Hubs ignores.
    pub(super) fn check_dead_letter_topics(&mut self) {
        let sources = self.registry.sources.clone();
        let receives_letters = |topic: &str, source: &Source| {
            let own = source.settings.dead_letter_topic.as_ref();
            own.is_some_and(|own| own.eq_ignore_ascii_case(topic))
        };
        for source in sources.values() {
            let original = self.original_registry.sources.get(&source.id);
            if original.is_some_and(|original| Arc::ptr_eq(original, source)) {
                continue;
            }
            let object = format!("source {}", source.name);
            let topic = &source.settings.topic;
            let message = if sources.values().any(|other| receives_letters(topic, other)) {
                format!(
                    "{object} would read {topic}, which is the dead_letter_topic of a source; change one of them"
                )
            } else if let Some(named) = &source.settings.dead_letter_topic
                && sources.values().any(|other| {
                    other.settings.topic.eq_ignore_ascii_case(named)
                        || other.id != source.id && receives_letters(named, other)
                })
            {
                format!(
                    "{object}: another source uses topic {named}; choose a dead_letter_topic that nothing else uses"
                )
            } else {
                continue;
            };
            self.refuse(ErrorReason::InvalidDefinition, &object, message);
        }
    }

    pub(super) fn region_name(&self, region: RegionId) -> String {
        self.registry.regions[&region].settings.name.to_string()
    }

    /// The source of a view after the plan. Refuses a view that names an unknown one.
    pub(super) fn resolve_view_source(
        &mut self,
        project: ProjectId,
        definition: &ViewDefinition,
        present: Option<&ViewSource>,
        object: &str,
    ) -> Option<ViewSource> {
        let Some(requested) = &definition.source else {
            return self.resolve_setting(None, &present.cloned(), None);
        };
        let source = self.find_source(project, &requested.source, object)?;
        Some(ViewSource { id: source.id, definition: requested.clone() })
    }

    /// Refuses the view `object` if the source does not exist.
    pub(super) fn find_source(
        &mut self,
        project: ProjectId,
        name: &Name,
        object: &str,
    ) -> Option<Arc<Source>> {
        if let Some(source) = self.registry.source(project, name.as_str()) {
            return Some(Arc::clone(source));
        }
        let sources = self.registry.sources.values();
        let names =
            sources.filter(|source| source.project == project).map(|source| source.name.as_str());
        let hint = self.suggest(|| suggestion::suggest_names(name.as_str(), names, "sources"));
        let message =
            format!("{object} names source {name}, which does not exist; define it ({hint})");
        self.refuse(ErrorReason::InvalidDefinition, object, message);
        None
    }

    /// Checks the views that are new or changed, or whose source is: the region that reads the source
    /// must hold the view, and the view must have the join keys and features that its mapping names.
    pub(super) fn check_view_sources(&mut self) {
        let registry = self.registry.clone();
        for view in registry.views.values() {
            for source in view.sources().filter_map(|id| registry.sources.get(&id)) {
                let original = &self.original_registry;
                let is_unchanged = original
                    .views
                    .get(&view.id)
                    .is_some_and(|old| Arc::ptr_eq(old, view))
                    && original.sources.get(&source.id).is_some_and(|old| Arc::ptr_eq(old, source));
                if let Some(mapping) = view.mapping(source).filter(|_| !is_unchanged) {
                    self.check_view_source(view, &mapping, source);
                }
                if view.events().is_some() {
                    self.check_event_source(view, source);
                }
            }
        }
    }

    fn check_view_source(
        &mut self,
        view: &View,
        definition: &ViewSourceDefinition,
        source: &Source,
    ) {
        let object = view.object_name();
        let regions = self.registry.residencies.get(&view.residency);
        if regions.is_some_and(|regions| !regions.contains(&source.region)) {
            let message = format!(
                "region {} reads source {} but does not hold {object}; set the source's `region` \
                 to a region that holds the view",
                self.region_name(source.region),
                source.name
            );
            self.refuse(ErrorReason::InvalidDefinition, &object, message);
        }
        let entity = self.registry.owner_of(view).map_or(view.entity, |owner| owner.entity);
        let entity = Arc::clone(&self.registry.entities[&entity]);
        let keys: Vec<&str> = entity.keys.iter().map(|key| key.name.as_str()).collect();
        let (section, features): (_, Vec<&str>) = match view.events() {
            Some(events) => {
                ("events", events.fields.iter().map(|field| field.name.as_str()).collect())
            }
            None => ("from", view.features.iter().map(|feature| feature.name.as_str()).collect()),
        };
        let named_keys = definition.keys.keys().map(|name| (name, &keys, "join keys"));
        let named_features = definition.features.keys().map(|name| (name, &features, "features"));
        for (name, known, kind) in named_keys.chain(named_features) {
            if !known.contains(&name.as_str()) {
                let hint = suggestion::suggest_names(name.as_str(), known.iter().copied(), kind);
                let message = format!(
                    "{section} names {name}, which is not one of the {kind} of {object}; {hint}"
                );
                self.refuse(ErrorReason::InvalidDefinition, &object, message);
            }
        }
    }
}

/// The source of a view as text. Different sources have different texts.
pub(super) fn describe_view_source(source: Option<&ViewSource>) -> String {
    source.map_or_else(String::new, |source| {
        serde_json::to_string(&source.definition).expect("a definition is plain data")
    })
}
