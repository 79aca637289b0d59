//! Inline `events` as a shorthand for a private stream.

use super::{apply, apply_with, check_refused, command, empty_registry, rollback};
use crate::{
    Catalog, OmittedObjects, Registry, RegistryOutcome, RegistryRequest,
    generation::GenerationChange,
    stream::{
        StreamChange,
        load::{LoadRequest, Period},
    },
};
use proto::{
    event_stream::LoadId,
    id::{RegionId, ViewId},
    reason::ErrorReason::IncompatibleChange,
    time::EventTime,
};
use std::{collections::BTreeSet, time::Duration};

const FEED: &str = "
project: feed
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
sources: [{ name: feed_eu, topic: feed, region: eu }]
views:
  - name: engagement
    entity: article
    history: none
    regions: [eu]
    events:
      sources: [feed_eu]
      keys: { article_id: item.id }
      since: 2023-01-01T00:00:00Z
      fields: [{ name: action, type: string }]
    features:
      - { name: clicks, aggregate: count, window: 1h, where: { action: click } }
services: [{ name: ranker, features: ['engagement:clicks'] }]
";
const VIEW: ViewId = ViewId(1);
const STREAM: ViewId = ViewId(3);

fn feed_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, FEED).unwrap();
    registry
}

fn change_generation(registry: &mut Registry, change: GenerationChange) -> bool {
    let outcome = registry.apply(command(RegistryRequest::ChangeGeneration { view: VIEW, change }));
    matches!(outcome, RegistryOutcome::Done { changed: true, .. })
}

#[test]
fn plans_and_exports_are_the_same_as_without_a_stream() {
    let mut old = empty_registry();
    let mut new = empty_registry();
    assert_eq!(apply(&mut new, FEED), apply(&mut old, FEED));
    let project = new.project("feed").unwrap();
    assert_eq!(new.export(project), old.export(project));
    assert_eq!(new.plan(&[new.export(project).unwrap()], OmittedObjects::Remove).changes, []);

    assert_eq!(new.views[&VIEW].private_stream_id(), Some(STREAM));
    assert!(new.generations[&VIEW].running_build().is_none());
    let catalog = Catalog::from_registry(&new, &Catalog::default());
    for reference in ["engagement", "engagement@1"] {
        assert_eq!(catalog.project("feed").unwrap().view(reference).unwrap().definition.id, VIEW);
    }
}

#[test]
fn view_gets_a_field_and_a_correction_without_a_new_version() {
    let mut registry = feed_registry();
    let changed = FEED
        .replace("fields: [", "fields: [{ name: device, type: string }, ")
        .replace("1h, where: { action: click }", "2d, where: { device: phone }");
    apply(&mut registry, &changed).unwrap();
    assert_eq!(apply(&mut registry, &changed).unwrap(), [""; 0]);
    assert!(registry.generations[&VIEW].running_build().is_some());
    for id in [VIEW, STREAM] {
        let fields = registry.views[&id].events().unwrap().fields.iter();
        let names: Vec<_> = fields.map(|field| field.name.as_str()).collect();
        assert_eq!(names, ["action", "article_id", "device"]);
    }
    assert_eq!(registry.views[&STREAM].history(), Some(Duration::from_hours(48)));

    for (from, to, words) in [
        ("2023-01-01", "2023-01-02", "`events.since` cannot change"),
        ("item.id", "id", "`events.keys` cannot change"),
        ("action, type: string", "action, type: bytes", "cannot become bytes"),
    ] {
        check_refused(&mut registry, &changed.replace(from, to), IncompatibleChange, &[words]);
    }
}

#[test]
fn undo_takes_back_only_the_later_of_a_correction_and_a_load() {
    let mut registry = feed_registry();
    apply(&mut registry, &FEED.replace("action: click", "action: tap")).unwrap();
    let corrected = registry.views[&VIEW].computations();
    let now = EventTime::saturating(1_700_000_000_000_000);
    let change = StreamChange::CompleteLoad(LoadRequest {
        id: LoadId(77),
        period: Period { start: EventTime::default(), end: now },
        known_after_micros: 0,
        has_known_times: false,
        first_pass: None,
        holes: Vec::new(),
        synced: None,
        event_count: 1,
        region: RegionId(1),
        written_before: now,
        abandoned_parts: BTreeSet::new(),
    });
    registry.apply(command(RegistryRequest::ChangeStream { stream: STREAM, change }));
    assert!(change_generation(&mut registry, GenerationChange::Undo));
    assert!(!change_generation(&mut registry, GenerationChange::Undo));
    assert_eq!(registry.views[&VIEW].computations(), corrected);

    apply(&mut registry, FEED).unwrap();
    assert!(change_generation(&mut registry, GenerationChange::Undo));
    assert!(!registry.undoes_load(&registry.views[&VIEW]));
    assert_eq!(registry.views[&VIEW].computations(), corrected);
}

#[test]
fn stream_is_removed_brought_back_and_dropped_with_its_view() {
    let mut registry = feed_registry();
    let revision = registry.revision.0;
    let without_view = FEED.split_once("views:").unwrap().0;
    apply_with(&mut registry, without_view, true).unwrap();
    assert!(registry.views.is_empty());
    assert!(matches!(rollback(&mut registry, revision), RegistryOutcome::Done { .. }));
    assert_eq!(registry.views[&STREAM].sources().count(), 1);

    apply_with(&mut registry, without_view, true).unwrap();
    assert!(change_generation(&mut registry, GenerationChange::Purge));
    assert!(registry.removed_views.is_empty());
}

#[test]
fn changed_type_of_a_field_gets_only_one_refusal() {
    let with_sum = FEED.replace("fields: [", "fields: [{ name: dwell, type: float64 }, ").replace(
        "services:",
        "      - { name: time, aggregate: sum, of: dwell, window: 1h }\nservices:",
    );
    let mut registry = empty_registry();
    apply(&mut registry, &with_sum).unwrap();
    let changed = with_sum.replace("float64", "int64").replace(
        "services: [",
        "      - { name: all, aggregate: count, window: 1h }
services: [{ name: newer, features: ['engagement:all'] }, ",
    );
    let refusals = apply(&mut registry, &changed).unwrap_err();
    assert_eq!(refusals.len(), 1, "{refusals:?}");
    assert!(refusals[0].message.contains("add a field with another name"), "{refusals:?}");
}
