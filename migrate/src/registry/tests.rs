//! Replays old Raft logs, and upgrades the registries that they pass through.
//!
//! `tests/golden/raft-logs.txt` has three logs, with an empty line between them. The first begins in
//! format 4, uses every rule that has changed since, and then takes the steps of release 0.3.0's
//! conversion. The others restore a backup of format 4, into a cluster of format 4 and one of format 6.
//! Each line has the outcome, the digest of the state, and the command with its version. The planner
//! of release 0.3.0 gave these outcomes and digests, so never record them again.

use super::{
    apply,
    conversion::{ConversionPhase, ConversionStep, ConvertView, FinishedImport, conversion_phase},
};
use proto::{
    format::ClusterFormat,
    id::{RegionId, ViewId},
    state_machine::{StateMachine as _, VersionedCommand as _},
    time::EventTime,
};
use registry::{
    Catalog, Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    stream::{Stream, load::INHERITED_LOAD},
};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::Xxh3;

const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const UPGRADE_MILLIS: u64 = 1_800_000_000_000;

struct LogEntry {
    outcome: &'static str,
    digest: &'static str,
    command: RegistryCommand,
}

fn read_logs() -> Vec<Vec<LogEntry>> {
    let parse = |line: &'static str| {
        let [outcome, digest, version, json] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line} lacks a part")
        };
        let stored = format!("{}{json}", char::from(version.parse::<u8>().unwrap()));
        LogEntry { outcome, digest, command: RegistryCommand::decode(&stored).unwrap() }
    };
    let logs = include_str!("../../tests/golden/raft-logs.txt").split("\n\n");
    logs.map(|log| log.lines().map(parse).collect()).collect()
}

fn digest(registry: &Registry) -> String {
    let mut digest = Xxh3::new();
    for (key, json) in registry.entries() {
        digest.update(key.as_bytes());
        digest.update(&json);
    }
    format!("{:016x}", digest.digest())
}

fn describe(outcome: &RegistryOutcome) -> &'static str {
    match outcome {
        RegistryOutcome::Done { changed: true, .. } => "changed",
        RegistryOutcome::Done { changed: false, .. } => "same",
        RegistryOutcome::Refused { .. } => "refused",
    }
}

fn execute(registry: &mut Registry, request: RegistryRequest) -> &'static str {
    let author = "a person".into();
    let command =
        RegistryCommand { author, at_millis: UPGRADE_MILLIS, idempotency_key: None, request };
    describe(&apply(registry, command))
}

fn upgrade(registry: &mut Registry) {
    let request = RegistryRequest::RaiseFormat { format: ClusterFormat::SAFE_DEFAULTS };
    assert_eq!(execute(registry, request), "changed");
}

/// Replays the first log up to the first command that `is_next` accepts.
fn replay_until(is_next: impl Fn(&RegistryRequest) -> bool) -> Registry {
    let mut registry = Registry::default();
    for entry in read_logs().remove(0) {
        if is_next(&entry.command.request) {
            return registry;
        }
        apply(&mut registry, entry.command);
    }
    panic!("the log has no such command")
}

fn last_of_format_4() -> Registry {
    replay_until(|request| matches!(request, RegistryRequest::RaiseFormat { .. }))
}

/// The view with a Kafka source, a load, and a window that was added later.
fn find_view(registry: &Registry) -> ViewId {
    registry.view(registry.project("feed").unwrap(), "e", None).unwrap().id
}

fn find_stream(registry: &Registry) -> &Stream {
    let stream = registry.views[&find_view(registry)].stream_id().unwrap();
    registry.views[&stream].stream.as_ref().unwrap()
}

fn is_building(registry: &Registry) -> bool {
    registry.generations[&find_view(registry)].running_build().is_some()
}

fn finish_import(
    registry: &mut Registry,
    origin: RegionId,
    has_uncounted_events: bool,
) -> &'static str {
    let import = FinishedImport {
        origin,
        first_loaded_event: Some(EventTime::saturating(origin.0.into())),
        loaded_event_count: 10,
        last_offsets: BTreeMap::new(),
        has_uncounted_events,
    };
    let view = find_view(registry);
    execute(registry, ConvertView { view, step: ConversionStep::FinishImport(import) }.into())
}

#[test]
fn replay_reaches_the_state_of_the_old_release_after_every_command() {
    let logs = read_logs();
    assert_eq!(logs.len(), 3);
    for log in logs {
        let mut registry = Registry::default();
        for entry in log {
            let command = entry.command.encode();
            let outcome = apply(&mut registry, entry.command);
            assert_eq!(describe(&outcome), entry.outcome, "{command}\n{outcome:?}");
            assert_eq!(digest(&registry), entry.digest, "{command}");
        }
    }
}

#[test]
fn upgrade_at_any_point_of_a_log_leaves_no_view_with_an_open_old_table() {
    for log in read_logs() {
        let mut old = Registry::default();
        for entry in log {
            apply(&mut old, entry.command);
            let mut registry = old.clone();
            upgrade(&mut registry);
            assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);
            if registry.restore_progress.is_some() {
                continue;
            }
            for view in registry.views.values() {
                let phase = conversion_phase(&registry, view);
                assert!(
                    matches!(phase, None | Some(ConversionPhase::Importing { .. })),
                    "{view:?}"
                );
            }
        }
    }
}

#[test]
fn converted_view_keeps_its_definition_its_rows_and_its_load_without_a_build() {
    let before = last_of_format_4();
    let mut registry = before.clone();
    upgrade(&mut registry);
    assert!(find_stream(&registry).is_importing());
    for (origin, outcome) in [(US, "changed"), (US, "same"), (EU, "changed")] {
        assert_eq!(finish_import(&mut registry, origin, false), outcome);
    }
    let view = find_view(&registry);
    assert_eq!(conversion_phase(&registry, &registry.views[&view]), None);
    assert!(!is_building(&registry));

    let stream = find_stream(&registry);
    let [load] = &stream.loads[..] else { panic!("both regions share one load") };
    assert_eq!((load.request.id, load.request.event_count), (INHERITED_LOAD, 20));
    assert_eq!(load.request.period.start.micros(), 1);
    assert_eq!([0, 1].map(|losses| stream.needs_recovery(EU, losses)), [false, true]);

    let describe_rows = |registry: &Registry| {
        let catalog = Catalog::from_registry(registry, &Catalog::default());
        let view = catalog.current_view(view).unwrap();
        let stored = &view.as_aggregate().unwrap().stored;
        // The events of a stream also have the join keys among their fields. Rows do not store fields.
        let schema = format!("{:?}", stored.schema);
        let (_, layout) = schema.split_once("float_sums").unwrap();
        (view.row_set, stored.overlay, layout.to_owned())
    };
    assert_eq!(describe_rows(&registry), describe_rows(&before));
    let project = registry.project("feed").unwrap();
    assert_eq!(registry.export(project).unwrap().views, before.export(project).unwrap().views);
}

#[test]
fn only_lists_of_data_from_before_the_upgrade_inherit_erasures() {
    let mut registry = last_of_format_4();
    assert!(registry.erasure_lists.is_empty());
    upgrade(&mut registry);
    let old_list_count = registry.erasure_lists.len();
    let yaml = "project: new\nentities: [{ name: user, keys: [{ name: id, type: int64 }] }]";
    let request = RegistryRequest::Apply {
        definitions: registry::parse_yaml("new.yaml", yaml).unwrap(),
        prune: false,
        expect_revision: None,
        breaking_changes: Default::default(),
        keeps_removed_rows: true,
    };
    assert_eq!(execute(&mut registry, request), "changed");
    let inheriting = registry.erasure_lists.values().filter(|list| list.is_inheriting);
    assert_eq!(inheriting.count(), old_list_count);
    assert_eq!(registry.erasure_lists.len(), old_list_count + 1);
}

#[test]
fn unfinished_fill_becomes_a_build_and_keeps_its_warning() {
    let mut registry =
        replay_until(|request| matches!(request, RegistryRequest::RecordWindowBuild(_)));
    upgrade(&mut registry);
    assert!(is_building(&registry));
    let warnings = registry.warn_of_running_builds(&registry.views[&find_view(&registry)]);
    assert!(warnings[0].contains("still computing m from its history"), "{warnings:?}");
}

#[test]
fn rollback_converts_the_view_that_it_brings_back() {
    let mut registry = last_of_format_4();
    let target_revision = proto::id::Revision(registry.revision.0 - 1);
    upgrade(&mut registry);
    let breaking_changes = Default::default();
    let request =
        RegistryRequest::Rollback { target_revision, expect_revision: None, breaking_changes };
    assert_eq!(execute(&mut registry, request), "changed");
    let view = registry.view(registry.project("other").unwrap(), "a", None).unwrap();
    assert!(matches!(conversion_phase(&registry, view), Some(ConversionPhase::Importing { .. })));
}

#[test]
fn restored_view_is_converted_with_its_last_part_and_built_if_the_backup_lacks_events() {
    let mut log = read_logs().remove(2);
    let last_part = log.pop().unwrap().command;
    let mut registry = Registry::default();
    for entry in log {
        apply(&mut registry, entry.command);
    }
    upgrade(&mut registry);
    assert!(registry.views[&find_view(&registry)].is_unconverted());
    apply(&mut registry, last_part);
    assert!(find_stream(&registry).restored_at.is_some());
    assert!(!is_building(&registry));
    assert_eq!(finish_import(&mut registry, EU, true), "changed");
    assert!(is_building(&registry));
}

#[test]
fn view_that_release_0_3_0_has_not_converted_takes_no_changes_until_the_upgrade_is_final() {
    let mut registry = replay_until(|request| matches!(request, RegistryRequest::ConvertView(_)));
    let check = |registry: &Registry| {
        let catalog = Catalog::from_registry(registry, &Catalog::default());
        let project = catalog.project("feed").unwrap();
        let deletion = catalog.check_can_delete(project.view("e").unwrap());
        [project.view_to_write("e").map(drop), deletion]
            .map(|result| result.err().map(|error| error.reason))
    };
    assert_eq!(check(&registry), [Some(proto::reason::ErrorReason::NotReady); 2]);
    upgrade(&mut registry);
    assert_eq!(check(&registry), [None; 2]);
}
