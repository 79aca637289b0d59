//! Converts the registry to definition files, for `export` and for rollbacks.
//!
//! Settings with their default values are omitted, so that a file reads as a person would write it.
//! Applying the files with prune produces the same state again.

use super::{
    definition::{
        DefinitionFile, EntityDefinition, FeatureDefinition, KeyDefinition, ServiceDefinition,
        ViewDefinition, ViewResidency,
    },
    duration::DurationLimit,
    object::ObjectInfo,
    reference::FeatureReference,
    source::{Source, SourceDefinition, SourceOptions},
    state::{Entity, Feature, Registry, Service, View, ViewOptions},
    stream::StreamDefinition,
};
use proto::{id::ProjectId, name::Name, schema::Combine};
use std::collections::BTreeMap;

impl Registry {
    /// Exports the definitions of one project, with the objects in the order of their ids.
    pub fn export(&self, project: ProjectId) -> Option<DefinitionFile> {
        let name = self.projects.get(&project)?.clone();
        let entities = self
            .entities
            .values()
            .filter(|entity| entity.project == project && entity.declared_name().is_some());
        let sources = self.sources.values().filter(|source| source.project == project);
        let views = self.declared_views().filter(|view| view.project == project);
        let services = self.services.values().filter(|service| service.project == project);
        Some(DefinitionFile {
            project: name,
            entities: entities.map(|entity| entity.definition()).collect(),
            sources: sources.map(|source| self.source_definition(source)).collect(),
            streams: views.clone().filter_map(|view| self.stream_definition(view)).collect(),
            views: views
                .filter(|view| view.stream.is_none())
                .map(|view| self.view_definition(view))
                .collect(),
            services: services.map(|service| self.service_definition(service)).collect(),
        })
    }

    /// Exports the projects that differ in a later registry. Services include the columns that they have.
    pub(super) fn export_differences(&self, later: &Self) -> Vec<DefinitionFile> {
        let export = |project| {
            let mut file = self.export(project)?;
            for service in &mut file.services {
                let stored = self.service(project, service.name.as_str())?;
                service.columns = Some(self.column_references(&stored.columns));
                service.input_columns = self.input_columns(stored);
            }
            Some(file)
        };
        self.differing_projects(later).into_iter().filter_map(export).collect()
    }

    pub fn source_definition(&self, source: &Source) -> SourceDefinition {
        let defaults = SourceOptions::default();
        let SourceOptions {
            topic,
            brokers,
            format,
            registry,
            schema,
            key_format,
            key_schema,
            time_zone,
            start,
            dead_letter_topic,
        } = &source.settings;
        SourceDefinition {
            name: source.name.clone(),
            topic: topic.clone(),
            region: Some(self.regions[&source.region].settings.name.clone()),
            brokers: brokers.clone(),
            format: unless_default(format, &defaults.format),
            registry: registry.clone(),
            schema: schema.clone(),
            key_format: unless_default(key_format, &defaults.key_format),
            key_schema: key_schema.clone(),
            // A new source has no default zone, so a copy of an older source must name UTC.
            time_zone: if self.has_safe_defaults() {
                source.time_zone().map(str::to_owned)
            } else {
                time_zone.clone()
            },
            start: unless_default(start, &defaults.start),
            dead_letter_topic: dead_letter_topic.clone(),
        }
    }

    /// Returns `None` if the view is no stream.
    pub fn stream_definition(&self, view: &View) -> Option<StreamDefinition> {
        let stream = view.stream.as_ref()?;
        let events = stream.events.clone();
        let ViewDefinition {
            name,
            batch,
            freshness,
            history,
            regions,
            owner,
            description,
            tags,
            ..
        } = self.view_definition(view);
        Some(StreamDefinition {
            name,
            sources: events.sources,
            batch,
            event_time: events.event_time,
            event_id: stream.id_field().cloned(),
            max_late: stream.ids.as_ref().map(|ids| ids.max_late),
            freshness,
            history,
            regions,
            owner,
            description,
            tags,
            fields: events.fields.into_iter().map(Into::into).collect(),
        })
    }

    pub fn view_definition(&self, view: &View) -> ViewDefinition {
        let stream = view
            .stream_id()
            .and_then(|id| self.stored_view(id))
            .filter(|stream| stream.owner_id().is_none());
        let defaults = ViewOptions::default();
        let options = &view.settings;
        ViewDefinition {
            name: view.name.clone(),
            version: view.version,
            entity: self.entities[&view.entity].declared_name().cloned(),
            ttl: unless_default(&options.ttl, &defaults.ttl),
            purge_after: unless_default(&options.purge_after, &defaults.purge_after),
            history: unless_default(&options.history, &defaults.history),
            order_by: unless_default(&view.order_by, &Default::default())
                .filter(|_| view.aggregation.is_none()),
            max_late: unless_default(&view.max_late, &DurationLimit::Unlimited),
            regions: self.view_regions(view).filter(|_| stream.is_none()),
            remote_reads: unless_default(&options.remote_reads, &defaults.remote_reads),
            owner: unless_default(&options.owner, &defaults.owner),
            description: unless_default(&options.description, &defaults.description),
            tags: unless_default(&options.tags, &defaults.tags),
            freshness: unless_default(&options.freshness, &defaults.freshness),
            source: options.source.as_ref().map(|source| source.definition.clone()),
            batch: options.batch.clone(),
            stream: stream.map(|stream| stream.name.clone()),
            keys: view.renamed_keys(),
            events: self.inline_events(view),
            features: view
                .listed_features()
                .map(|(_, feature)| feature_definition(feature))
                .collect(),
        }
    }

    /// Like [`Self::view_definition`], with the features in the order of their ids. Scans and
    /// statistics have that order, and clients match them with the definition by position.
    pub fn view_definition_in_stored_order(&self, view: &View) -> ViewDefinition {
        let features = view.features.iter().map(feature_definition).collect();
        ViewDefinition { features, ..self.view_definition(view) }
    }

    pub fn service_definition(&self, service: &Service) -> ServiceDefinition {
        let (owner, description, tags) = object_info_definition(&service.info);
        let is_outdated = !self.is_expansion_current(service);
        ServiceDefinition {
            name: service.name.clone(),
            features: service.references.clone(),
            inputs: service.input_references.clone(),
            request: service.request.clone(),
            computed: service.computed.clone(),
            columns: is_outdated.then(|| self.column_references(&service.columns)),
            input_columns: self.input_columns(service).filter(|_| is_outdated),
            types: self.narrower_column_types(service),
            category_counts: service.category_counts.clone(),
            add_columns: false,
            log: Some(service.log).filter(|share| !share.is_zero()),
            owner,
            description,
            tags,
        }
    }

    fn input_columns(&self, service: &Service) -> Option<Vec<FeatureReference>> {
        (!service.input_references.is_empty()).then(|| self.column_references(&service.inputs))
    }

    /// Returns `None` if all regions hold the view.
    pub(super) fn view_regions(&self, view: &View) -> Option<ViewResidency> {
        let set = self.residencies.get(&view.residency)?;
        let names: Vec<Name> =
            set.iter().map(|id| self.regions[id].settings.name.clone()).collect();
        Some(ViewResidency::Only(names))
    }
}

fn unless_default<T: PartialEq + Clone>(present: &T, default: &T) -> Option<T> {
    (present != default).then(|| present.clone())
}

fn object_info_definition(
    info: &ObjectInfo,
) -> (Option<String>, Option<String>, Option<Vec<String>>) {
    (
        unless_default(&info.owner, &String::new()),
        unless_default(&info.description, &String::new()),
        unless_default(&info.tags, &Vec::new()),
    )
}

impl Entity {
    pub fn definition(&self) -> EntityDefinition {
        let is_key_order =
            self.shard_by.iter().map(|index| usize::from(*index)).eq(0..self.keys.len());
        let (owner, description, tags) = object_info_definition(&self.info);
        let key_name = |index: &u8| self.keys[usize::from(*index)].name.clone();
        let no_owner = self
            .has_no_owner
            .then(|| Name::new(crate::erasure_list::NO_OWNER).expect("it is a valid name"));
        EntityDefinition {
            name: self.name.clone(),
            keys: self
                .keys
                .iter()
                .map(|key| KeyDefinition { name: key.name.clone(), ty: key.ty })
                .collect(),
            part_of: self.part_of.clone().or(no_owner),
            // The default of a part is the key of its owner.
            shard_by: (!is_key_order || self.part_of.is_some())
                .then(|| self.shard_by.iter().map(key_name).collect()),
            copies: self.distribution,
            owner,
            description,
            tags,
        }
    }
}

fn feature_definition(feature: &Feature) -> FeatureDefinition {
    FeatureDefinition {
        name: feature.name.clone(),
        renamed_from: feature.former_names().cloned().collect(),
        ty: Some(feature.ty()),
        aggregate: None,
        of: None,
        window: None,
        filters: BTreeMap::new(),
        n: None,
        p: None,
        half_life: None,
        ratio: None,
        default: feature.default.clone(),
        default_for_null: feature.default_for_null.then_some(true),
        categories: unless_default(&feature.categories, &Vec::new()),
        checks: unless_default(&feature.checks, &Default::default()),
        combine: unless_default(&feature.combine, &Combine::Latest),
        deprecated: feature.deprecated.then_some(true),
        description: unless_default(&feature.description, &String::new()),
    }
    .with_computation(feature.computation.clone())
}
