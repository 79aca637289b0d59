//! Tests which changes make an expected revision fail, and what the refusal says about them.

use super::{apply, command, registry_in_format};
use crate::{
    BreakingChanges, Registry, RegistryOutcome, RegistryRequest,
    generation::GenerationChange,
    history::HISTORY_REVISIONS,
    parse_yaml,
    stream::{
        StreamChange,
        load::{LoadRequest, Period},
    },
};
use proto::{
    event_stream::LoadId,
    format::ClusterFormat,
    id::{RegionId, Revision, ViewId},
    time::EventTime,
};
use std::collections::BTreeSet;

const NEWS: &str = "
project: news
streams: [{ name: clicks, fields: [{ name: page, type: string }] }]
views: [{ name: traffic, stream: clicks, features: [{ name: total, aggregate: count, window: 7d }] }]
";

fn news_registry(format: ClusterFormat) -> Registry {
    let mut registry = registry_in_format(format);
    apply(&mut registry, NEWS).unwrap();
    registry
}

fn apply_expecting(registry: &Registry, revision: Revision) -> Result<(), String> {
    let outcome = registry.clone().apply(command(RegistryRequest::Apply {
        definitions: parse_yaml("news.yaml", NEWS).unwrap(),
        prune: false,
        expect_revision: Some(revision),
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    }));
    match outcome {
        RegistryOutcome::Done { .. } => Ok(()),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].message.clone()),
    }
}

fn load_clicks(registry: &mut Registry) {
    let days_ago = |days: u64| EventTime::saturating((1_700_000_000 - days * 86_400) * 1_000_000);
    let change = StreamChange::CompleteLoad(LoadRequest {
        id: LoadId(10),
        period: Period { start: days_ago(2), end: days_ago(1) },
        known_after_micros: 0,
        has_known_times: false,
        first_pass: None,
        holes: Vec::new(),
        synced: None,
        event_count: 1,
        region: RegionId(1),
        written_before: days_ago(0),
        abandoned_parts: BTreeSet::new(),
    });
    let outcome =
        registry.apply(command(RegistryRequest::ChangeStream { stream: ViewId(1), change }));
    assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
}

#[test]
fn only_a_change_of_the_own_project_fails_and_is_named() {
    let mut registry = news_registry(ClusterFormat::SAFE_DEFAULTS);
    let planned = registry.revision;
    load_clicks(&mut registry);
    apply(&mut registry, "project: secret\n").unwrap();
    assert_eq!(apply_expecting(&registry, planned), Ok(()));
    assert!(apply_expecting(&registry, Revision(100)).is_err());
    assert!(registry.check_revision(Some(planned)).is_err(), "a rollback concerns all projects");

    let both =
        NEWS.replace("name: traffic,", "name: traffic, owner: ann,") + "---\nproject: hidden\n";
    apply(&mut registry, &both).unwrap();
    assert_eq!(
        apply_expecting(&registry, planned).unwrap_err(),
        "the registry is at revision 6 and 3 was expected (revision 6 by a person: alter view \
         traffic@1: owner nothing → ann); plan again"
    );
}

#[test]
fn undo_of_a_correction_is_a_change() {
    let mut registry = news_registry(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &NEWS.replace("7d", "30d")).unwrap();
    let planned = registry.revision;
    registry.apply(command(RegistryRequest::ChangeGeneration {
        view: ViewId(2),
        change: GenerationChange::Undo,
    }));
    let message = apply_expecting(&registry, planned).unwrap_err();
    assert!(message.contains("undo the last correction of view news/traffic@1"), "{message}");
}

#[test]
fn revision_before_the_history_fails() {
    let mut registry = news_registry(ClusterFormat::SAFE_DEFAULTS);
    let planned = registry.revision;
    apply(&mut registry, &NEWS.replace("7d", "30d")).unwrap();
    for number in 0..HISTORY_REVISIONS {
        apply(&mut registry, &format!("project: p{number}\n")).unwrap();
    }
    assert!(apply_expecting(&registry, planned).unwrap_err().contains("too old"));
}

#[test]
fn change_of_any_project_fails_before_format_7_but_is_not_quoted() {
    let mut registry = news_registry(ClusterFormat::EVENT_STREAMS);
    let planned = registry.revision;
    apply(&mut registry, "project: secret\n").unwrap();
    assert_eq!(
        apply_expecting(&registry, planned).unwrap_err(),
        "the registry is at revision 3 and 2 was expected; plan again"
    );
}
