//! Converts the registry's objects for listings and searches, with their definitions as in definition files.

use datapath::error::ApiError;
use proto::{id::ProjectId, name::Name, plural::counted, reason::ErrorReason};
use registry::{
    Registry,
    backfill::{Backfill, BackfillScope, Backfills},
    reference::FeatureReference,
    search::{RegistryItem, split_query},
    state::{Service, ServiceColumn, View},
    stream::{Stream, load::Load},
};
use serde::Serialize;
use std::collections::BTreeSet;
use wire::v1;

/// Each word is compared with all texts of the registry.
const MAX_WORDS: usize = 8;
const DEFAULT_HITS: u32 = 50;
const MAX_HITS: u32 = 1_000;
/// A stream can have thousands of loads, and every writer fetches its description.
const LISTED_LOADS: usize = 50;

/// Lists all projects.
pub fn projects(registry: &Registry) -> Vec<v1::RegistryObject> {
    let to_object = |(id, name): (&ProjectId, &Name)| {
        let views = registry.declared_views().filter(|view| view.project == *id);
        let revisions = views.clone().map(|view| view.revisions);
        let mut definition = serde_json::json!({ "name": name });
        let streams = views.clone().filter(|view| view.stream.is_some()).count();
        let mut summary = counted(views.count() - streams, "view version");
        if streams > 0 {
            summary += &format!(", {}", counted(streams, "stream"));
        }
        if let Some(files) = registry.project_files.get(id) {
            definition["files"] = files.as_str().into();
            summary += &format!("; managed by the files in {files}");
        }
        v1::RegistryObject {
            object: "project".into(),
            project: name.to_string(),
            name: name.to_string(),
            revision: revisions.clone().map(|revisions| revisions.created.0).min().unwrap_or(0),
            changed_revision: revisions.map(|revisions| revisions.changed.0).max().unwrap_or(0),
            definition: definition.to_string(),
            summary,
            ..Default::default()
        }
    };
    registry.projects.iter().map(to_object).collect()
}

/// Lists a project's entities, sources, streams, views and services; of every kind if `kind` is empty. Older view
/// versions come first.
pub fn list<'a>(registry: &'a Registry, project: ProjectId, kind: &str) -> Vec<RegistryItem<'a>> {
    let entities = registry.entities.values().filter(|entity| entity.declared_name().is_some());
    (entities.map(|entity| RegistryItem::Entity(entity)))
        .chain(registry.sources.values().map(|source| RegistryItem::Source(source)))
        .chain(registry.declared_views().map(|view| RegistryItem::view_or_stream(view)))
        .chain(registry.services.values().map(|service| RegistryItem::Service(service)))
        .filter(|item| item.project() == project && (kind.is_empty() || kind == item.kind()))
        .collect()
}

/// Describes an object with its definition. That of a feature is its view's.
pub fn describe(registry: &Registry, object: RegistryItem<'_>) -> v1::RegistryObject {
    let mut described = v1::RegistryObject {
        object: object.kind().into(),
        project: registry.projects[&object.project()].to_string(),
        name: object.label(),
        summary: match (summarize(registry, object), object.info().owner.as_str()) {
            (summary, "") => summary,
            (summary, owner) => format!("{summary}; owner {owner}"),
        },
        ..Default::default()
    };
    let (definition, revisions) = match object {
        RegistryItem::Entity(entity) => {
            let views = registry.views.values().filter(|view| view.entity == entity.id);
            described.views = views.map(|view| view.label()).collect();
            (to_json(&entity.definition()), entity.revisions)
        }
        RegistryItem::Source(source) => {
            (to_json(&registry.source_definition(source)), source.revisions)
        }
        RegistryItem::Stream(stream) => {
            let views = || registry.views_of_stream(stream.id);
            let readers: BTreeSet<_> = views().flat_map(|view| registry.readers(view.id)).collect();
            described.read_by = readers.into_iter().collect();
            described.views = views().map(|view| view.label()).collect();
            described.loads =
                stream.stream.iter().flat_map(|stream| list_loads(registry, stream)).collect();
            (to_json(&registry.stream_definition(stream)), stream.revisions)
        }
        RegistryItem::View(view) | RegistryItem::Feature(view, _) => {
            described.read_by = registry.readers(view.id);
            if let Some(target) = registry.stored_view(view.write_target())
                && let Some(stream) = &target.stream
            {
                described.loads = list_loads(registry, stream);
            }
            described.backfills = list_backfills(&view.backfills);
            (to_json(&registry.view_definition(view)), view.revisions)
        }
        RegistryItem::Service(service) => {
            described.columns = list_columns(registry, &service.columns);
            described.columns.extend(service.trailing_labels());
            described.inputs = list_columns(registry, &service.inputs);
            described.inputs.extend(service.hidden_request_labels());
            described.computed = list_computed_columns(registry, service);
            (to_json(&registry.service_definition(service)), service.revisions)
        }
    };
    v1::RegistryObject {
        definition,
        revision: revisions.created.0,
        changed_revision: revisions.changed.0,
        ..described
    }
}

/// Describes a view for a client that matches the columns of scans with its features by position.
pub fn describe_in_stored_order(registry: &Registry, view: &View) -> v1::RegistryObject {
    let described = describe(registry, RegistryItem::View(view));
    if view.feature_order.is_empty() {
        return described;
    }
    let definition = to_json(&registry.view_definition_in_stored_order(view));
    v1::RegistryObject { definition, ..described }
}

fn list_columns(registry: &Registry, columns: &[ServiceColumn]) -> Vec<String> {
    registry.column_references(columns).iter().map(FeatureReference::without_role).collect()
}

fn list_computed_columns(registry: &Registry, service: &Service) -> Vec<v1::ComputedColumn> {
    // A service that does not compile can still be listed and exported. Its lookups show the error.
    let Ok(Some(program)) = registry.compile_service(service) else { return Vec::new() };
    let inputs = program.inputs();
    let features = service.computed.iter().zip(program.outputs());
    features
        .map(|(feature, output)| v1::ComputedColumn {
            name: feature.name.to_string(),
            r#type: output.ty.as_str().to_owned(),
            expression: feature.expression.clone(),
            inputs: output.inputs.iter().map(|index| inputs[*index].name.clone()).collect(),
        })
        .collect()
}

fn list_backfills(backfills: &Backfills) -> Vec<v1::CompletedBackfill> {
    let describe_backfill = |backfill: &Backfill| {
        let period = match backfill.scope {
            BackfillScope::Period(period) => Some(period),
            BackfillScope::Adds | BackfillScope::ReplacesRows => None,
        };
        v1::CompletedBackfill {
            id: backfill.id.0,
            revision: backfill.completed_in.0,
            start_us: period.map(|period| period.start.micros().cast_signed()),
            end_us: period.map(|period| period.end.micros().cast_signed()),
            is_undone: backfills.void.contains(&backfill.id),
        }
    };
    backfills.recent.iter().rev().take(LISTED_LOADS).map(describe_backfill).collect()
}

fn list_loads(registry: &Registry, stream: &Stream) -> Vec<v1::CompletedLoad> {
    let revision = registry.revision;
    let timeline = stream.timeline_at(revision);
    let describe_load = |load: &Load| {
        let request = &load.request;
        let state = match timeline.periods().find(|(_, id)| *id == request.id) {
            Some((period, _)) if period == request.period => "active",
            Some(_) => "partly replaced",
            None if load.counts_at(revision) => "replaced",
            None => "undone",
        };
        v1::CompletedLoad {
            revision: load.completed_at.0,
            start_us: request.period.start.micros().cast_signed(),
            end_us: request.period.end.micros().cast_signed(),
            events: request.event_count,
            known_after_us: request.known_after_micros,
            has_known_times: request.has_known_times,
            known_at_us: request.known_at().map(|time| time.micros().cast_signed()),
            state: state.to_owned(),
        }
    };
    let loads = stream.loads.iter().rev().filter(|load| load.completed_at <= revision);
    loads.take(LISTED_LOADS).map(describe_load).collect()
}

pub fn search(
    registry: &Registry,
    projects: &BTreeSet<ProjectId>,
    request: &v1::SearchRequest,
) -> Result<v1::SearchResponse, ApiError> {
    let invalid = |field, message: String| {
        Err(ApiError::for_field(ErrorReason::InvalidRequest, field, message))
    };
    let words = split_query(&request.query);
    let kind = request.object.as_str();
    if words.len() > MAX_WORDS {
        return invalid("query", format!("a search has at most {MAX_WORDS} words; leave some out"));
    }
    if !kind.is_empty() && !RegistryItem::KINDS.contains(&kind) {
        return invalid(
            "object",
            format!(
                "{kind:?} is not a kind of object; choose one of {}",
                RegistryItem::KINDS.join(", ")
            ),
        );
    }
    let limit = match request.limit {
        0 => DEFAULT_HITS,
        limit @ ..=MAX_HITS => limit,
        _ => {
            return invalid(
                "limit",
                format!("a search returns at most {MAX_HITS} hits; get more with offset"),
            );
        }
    };
    let mut hits = registry.search(&words, |project| projects.contains(&project));
    let counts = RegistryItem::KINDS.map(|kind| v1::SearchCount {
        object: kind.into(),
        hits: hits.iter().filter(|hit| hit.kind() == kind).count() as u32,
    });
    hits.retain(|hit| match kind {
        "" => !words.is_empty() || !matches!(hit, RegistryItem::Feature(..)),
        kind => hit.kind() == kind,
    });
    let page = hits.iter().skip(request.offset as usize).take(limit as usize).map(|hit| {
        let info = hit.info();
        v1::SearchHit {
            object: hit.kind().into(),
            project: registry.projects[&hit.project()].to_string(),
            name: hit.label(),
            description: info.description,
            owner: info.owner,
            tags: info.tags,
            summary: summarize(registry, *hit),
        }
    });
    Ok(v1::SearchResponse { hits: page.collect(), total: hits.len() as u32, counts: counts.into() })
}

fn summarize(registry: &Registry, object: RegistryItem<'_>) -> String {
    match object {
        RegistryItem::Entity(entity) => {
            let keys = entity.keys.iter().map(|key| format!("{} {}", key.name, key.ty.as_str()));
            format!("keys {}", keys.into_iter().collect::<Vec<_>>().join(", "))
        }
        RegistryItem::Source(source) => format!("topic {}", source.settings.topic),
        RegistryItem::Stream(stream) => format!(
            "{}, {}",
            counted(stream.events().map_or(0, |events| events.fields.len()), "field"),
            counted(registry.views_of_stream(stream.id).count(), "view")
        ),
        RegistryItem::View(view) => {
            let entity =
                registry.entities[&view.entity].declared_name().map_or("no entity", Name::as_str);
            let mut summary = format!("{} of {entity}", counted(view.features.len(), "feature"));
            if let Some(stream) = registry.stream_setting(view) {
                summary += &format!(" from stream {stream}");
            }
            match view.features.iter().filter(|feature| feature.deprecated).count() {
                0 => summary,
                count => format!("{summary}, {count} deprecated"),
            }
        }
        RegistryItem::Service(service) => {
            counted(service.columns.len() + service.trailing_labels().count(), "column")
        }
        RegistryItem::Feature(_, feature) if feature.deprecated => {
            format!("{}, deprecated", feature.ty())
        }
        RegistryItem::Feature(_, feature) => feature.ty().to_string(),
    }
}

fn to_json(definition: &impl Serialize) -> String {
    serde_json::to_value(definition).expect("definitions are plain data").to_string()
}
