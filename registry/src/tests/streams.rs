//! Streams, their loads, and when the registry builds their views.

use super::{
    apply, apply_with, check_refused, command, empty_registry, raise_format, registry_in_format,
    rollback,
};
use crate::{
    Catalog, OmittedObjects, Registry, RegistryOutcome, RegistryRequest,
    generation::GenerationChange,
    restore::RestoreSource,
    stream::{
        Recovery, Stream, StreamChange,
        build::BuildChange,
        load::{LoadRequest, Period},
    },
};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets, LoadId},
    format::ClusterFormat,
    id::{FeatureId, NodeId, RegionId, RowSetId, SourceId, SourcePartition, ViewId},
    reason::ErrorReason::{IncompatibleChange, InvalidDefinition},
    state_machine::StateMachine as _,
    time::EventTime,
};
use std::collections::{BTreeMap, BTreeSet};

const ENTITIES: &str = "
project: news
entities:
  - { name: article, keys: [{ name: article_id, type: int64 }] }
  - { name: user, keys: [{ name: user_id, type: int64 }] }
";
const STREAMS: &str = "
streams:
  - name: activity
    history: 90d
    regions: [eu, us]
    fields:
      - { name: user_id, type: int64 }
      - { name: article_id, type: int64, field: item.id }
      - { name: action, type: string }
      - { name: device, type: string, erase_with: user }
";
const VIEWS: &str = "
views:
  - name: popularity
    entity: article
    stream: activity
    features:
      - { name: total, aggregate: count, window: 7d }
      - { name: clicks, aggregate: count, window: 7d, where: { action: click } }
";
const LIKES: &str =
    "      - { name: likes, aggregate: count, window: 30d, where: { action: like } }\n";
const STREAM: ViewId = ViewId(1);
const VIEW: ViewId = ViewId(2);
/// The time of all commands.
const NOW_MILLIS: u64 = 1_700_000_000_000;

fn news() -> String {
    [ENTITIES, STREAMS, VIEWS].concat()
}

fn corrected_news() -> String {
    news().replace("action: click", "action: tap")
}

fn registry_with(yaml: &str) -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, yaml).unwrap();
    registry
}

/// Returns whether the request has changed anything. A node that restarts must find the same state.
fn execute(registry: &mut Registry, request: RegistryRequest) -> Result<bool, String> {
    let outcome = registry.apply(command(request));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);
    match outcome {
        RegistryOutcome::Done { changed, .. } => Ok(changed),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].message.clone()),
    }
}

fn stream(registry: &Registry) -> &Stream {
    registry.views[&STREAM].stream.as_ref().unwrap()
}

fn running(registry: &Registry) -> Option<RowSetId> {
    registry.generations[&VIEW].running_build().map(|(generation, _)| generation)
}

fn count_built_features(registry: &Registry) -> usize {
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    let view = catalog.current_view(VIEW).unwrap();
    (0..10).filter(|feature| view.is_built(FeatureId(*feature))).count()
}

fn change_build(registry: &mut Registry, generation: RowSetId, change: BuildChange) -> bool {
    let patch = registry.generations[&VIEW].patch.as_ref().map(|patch| patch.revision);
    let request = RegistryRequest::ChangeBuild { view: VIEW, generation, patch, change };
    execute(registry, request).unwrap()
}

/// Also checks that the view does not switch while the events of a region are missing.
fn finish_build(registry: &mut Registry) {
    let (generation, build) = registry.generations[&VIEW].running_build().unwrap();
    let pending_slices = build.pending_slices.clone();
    let complete = BuildChange::Complete { complete_at_millis: NOW_MILLIS };
    assert_eq!(pending_slices.len(), 2);
    for (origin, slices) in pending_slices {
        assert!(!change_build(registry, generation, complete.clone()));
        let finish = BuildChange::FinishSlices {
            origin,
            slices,
            lacks_before_millis: 0,
            includes_history: true,
            lists_with_long_texts: [].into(),
            offsets_at_cut: [(SourceId(1), KafkaOffsets([(SourcePartition(0), record(7))].into()))]
                .into(),
        };
        assert!(change_build(registry, generation, finish));
    }
    assert!(change_build(registry, generation, complete));
    assert_eq!(registry.current_generation(VIEW), generation);
}

const fn record(offset: u64) -> KafkaOffset {
    KafkaOffset { topic: 1, offset }
}

/// Day 100 is now.
fn day(number: u64) -> EventTime {
    EventTime::saturating((NOW_MILLIS + number * 86_400_000 - 100 * 86_400_000) * 1_000)
}

fn load(registry: &mut Registry, id: u64, start: u64, end: u64) -> Result<bool, String> {
    let change = StreamChange::CompleteLoad(LoadRequest {
        id: LoadId(id),
        period: Period { start: day(start), end: day(end) },
        known_after_micros: 0,
        has_known_times: false,
        first_pass: None,
        holes: Vec::new(),
        synced: None,
        event_count: 1,
        region: RegionId(1),
        written_before: day(100),
        abandoned_parts: BTreeSet::new(),
    });
    execute(registry, RegistryRequest::ChangeStream { stream: STREAM, change })
}

fn undo(registry: &mut Registry, view: ViewId) -> Result<bool, String> {
    execute(registry, RegistryRequest::ChangeGeneration { view, change: GenerationChange::Undo })
}

#[test]
fn only_a_correction_or_its_undo_marks_a_feature_as_corrected() {
    let corrections = |registry: &Registry| {
        let aggregation = registry.views[&VIEW].aggregation.as_ref().unwrap();
        aggregation.input.as_ref().unwrap().corrected_at.clone()
    };
    let mut registry = registry_with(&news());
    apply(&mut registry, &corrected_news()).unwrap();
    let expected = BTreeMap::from([(FeatureId(1), registry.revision)]);
    apply(&mut registry, &(corrected_news() + LIKES)).unwrap();
    assert_eq!(corrections(&registry), expected);
    undo(&mut registry, VIEW).unwrap();
    assert_eq!(corrections(&registry), BTreeMap::from([(FeatureId(1), registry.revision)]));
}

#[test]
fn undo_of_a_correction_respects_readers_and_definition_files() {
    let mut registry = registry_with(&news());
    apply(&mut registry, &corrected_news()).unwrap();
    for (feature, is_allowed) in [("total", true), ("clicks", false)] {
        let service =
            format!("services: [{{ name: {feature}, features: ['popularity:{feature}'] }}]");
        apply(&mut registry, &(corrected_news() + &service)).unwrap();
        let checked = registry.check_undo_breaks_no_readers(&registry.views[&VIEW]);
        assert_eq!(checked.is_ok(), is_allowed, "{feature}");
    }
    let project = registry.views[&VIEW].project;
    registry.project_files.insert(project, "features/".to_owned());
    assert!(undo(&mut registry, VIEW).unwrap_err().contains("managed by files"));
}

#[test]
fn only_a_view_that_is_created_with_its_stream_serves_at_once() {
    let registry = registry_with(&news());
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 2));

    let mut registry = registry_with(&[ENTITIES, STREAMS].concat());
    apply(&mut registry, &news()).unwrap();
    assert_eq!(count_built_features(&registry), 0);
    finish_build(&mut registry);
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 2));
}

#[test]
fn new_field_and_ratio_of_existing_counts_need_no_build() {
    let mut registry = registry_with(&news());
    let yaml = news().replace("fields:\n", "fields:\n      - { name: dwell, type: int64 }\n");
    apply(&mut registry, &(yaml + "      - { name: rate, ratio: [clicks, total] }\n")).unwrap();
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 3));
    let fields = &stream(&registry).events.fields;
    assert_eq!(fields[4].name.as_str(), "dwell", "stored events have their fields by position");
    assert_eq!(registry.views[&VIEW].events().unwrap().fields, *fields);
}

#[test]
fn change_during_a_build_joins_the_next_build_unless_the_first_one_is_stuck() {
    let mut registry = registry_with(&news());
    apply(&mut registry, &corrected_news()).unwrap();
    let first = running(&registry);
    apply(&mut registry, &(corrected_news() + LIKES)).unwrap();
    assert_eq!(running(&registry), first);
    finish_build(&mut registry);
    assert_eq!(count_built_features(&registry), 2);

    let second = running(&registry).unwrap();
    let problem = BuildChange::ReportProblem { message: "a file is damaged".into() };
    assert!(change_build(&mut registry, second, problem.clone()));
    assert_eq!(running(&registry), Some(second));
    load(&mut registry, 1, 80, 81).unwrap();
    assert_ne!(running(&registry), Some(second));
    assert!(!change_build(&mut registry, second, problem));
    finish_build(&mut registry);
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 3));
}

#[test]
fn undo_of_a_correction_needs_a_build_only_if_the_earlier_totals_are_gone_or_outdated() {
    let mut registry = registry_with(&news());
    let original = registry.current_generation(VIEW);
    apply(&mut registry, &corrected_news()).unwrap();
    let building = registry.clone();
    finish_build(&mut registry);
    for mut registry in [building, registry.clone()] {
        undo(&mut registry, VIEW).unwrap();
        assert_eq!((running(&registry), registry.current_generation(VIEW)), (None, original));
        assert!(apply(&mut registry, &news()).unwrap().is_empty());
        assert!(undo(&mut registry, VIEW).unwrap_err().contains("no corrected feature"));
    }

    let mut purged = registry.clone();
    let purge = RegistryRequest::ChangeGeneration { view: VIEW, change: GenerationChange::Purge };
    execute(&mut purged, purge).unwrap();
    load(&mut registry, 1, 98, 99).unwrap();
    finish_build(&mut registry);
    for mut registry in [purged, registry] {
        undo(&mut registry, VIEW).unwrap();
        assert_ne!(registry.current_generation(VIEW), original);
        assert!(running(&registry).is_some());
    }
}

#[test]
fn newest_load_supplies_each_time_until_it_is_undone() {
    let mut registry = registry_with(&news());
    for (id, start, end) in [(1, 21, 27), (2, 23, 24), (3, 26, 28), (4, 21, 24)] {
        assert_eq!(load(&mut registry, id, start, end), Ok(true));
    }
    assert_eq!(load(&mut registry, 1, 21, 27), Ok(false), "a repeated completion changes nothing");
    assert_eq!(running(&registry), None, "no window reaches these days");
    let before_undo = registry.revision;
    undo(&mut registry, STREAM).unwrap();
    let loads_at = |revision| -> Vec<u64> {
        let timeline = stream(&registry).timeline_at(revision);
        (20..29).map(|number| timeline.load_at(day(number)).map_or(0, |load| load.0)).collect()
    };
    assert_eq!(loads_at(before_undo), [0, 4, 4, 4, 1, 1, 3, 3, 0]);
    assert_eq!(loads_at(registry.revision), [0, 1, 1, 2, 1, 1, 3, 3, 0]);
    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    let loads = &catalog.current_view(STREAM).unwrap().stream_loads;
    assert_eq!(loads.load_at(day(23)), Some(LoadId(2)));
    assert!(undo(&mut registry, STREAM).unwrap_err().contains("nothing to undo"));
}

#[test]
fn load_patches_the_served_generation_and_a_correction_builds_a_new_one() {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &news()).unwrap();
    let served = registry.current_generation(VIEW);
    load(&mut registry, 10, 98, 99).unwrap();
    assert_eq!(running(&registry), Some(served));
    let cut = registry.generations[&VIEW].patch.as_ref().unwrap().revision;
    assert!(registry.generations[&VIEW].builds[&served].loads_revision() < cut);
    finish_build(&mut registry);
    assert_eq!(registry.generations[&VIEW].builds[&served].loads_revision(), cut);
    assert_eq!(running(&registry), None);
    undo(&mut registry, STREAM).unwrap();
    assert_eq!(running(&registry), Some(served));
    finish_build(&mut registry);
    apply(&mut registry, &corrected_news()).unwrap();
    assert!(running(&registry).is_some_and(|generation| generation != served));
}

#[test]
fn invalid_loads_and_definitions_are_refused() {
    let mut registry = registry_with(&news());
    for (start, end, problem) in
        [(99, 98, "swap"), (99, 99, "empty"), (99, 101, "future"), (7, 99, "history")]
    {
        assert!(load(&mut registry, 1, start, end).unwrap_err().contains(problem));
    }
    for (from, to, reason, problem) in [
        ("action, type: string", "action, type: int64", IncompatibleChange, "cannot become"),
        (", erase_with: user", "", IncompatibleChange, "erase_with"),
        ("[eu, us]", "[eu]", IncompatibleChange, "regions"),
        ("window: 7d", "window: 100d", InvalidDefinition, "longer `history`"),
        ("history: 90d", "history: 1d", InvalidDefinition, "longer `history`"),
        ("stream: activity", "stream: activty", InvalidDefinition, "does not exist"),
        ("name: popularity", "name: activity", InvalidDefinition, "has the name of"),
        ("action: click", "gesture: click", InvalidDefinition, "gesture"),
    ] {
        check_refused(&mut registry, &news().replace(from, to), reason, &[problem]);
    }
    let refusals = apply_with(&mut registry, &[ENTITIES, VIEWS].concat(), true).unwrap_err();
    assert!(refusals[0].message.contains("cannot be removed"), "{refusals:?}");
}

#[test]
fn export_defines_the_same_stream_again_even_after_a_prune() {
    let mut registry = registry_with(&news());
    // Only `erase_with` needs the entity `user`.
    let without_entities = ["project: news", STREAMS, VIEWS].concat();
    assert!(apply_with(&mut registry, &without_entities, true).unwrap().is_empty());
    let project = registry.project("news").unwrap();
    let files = [registry.export(project).unwrap()];
    assert_eq!((files[0].streams.len(), files[0].views.len()), (1, 1));
    let plan = registry.plan(&files, OmittedObjects::Remove);
    assert!(plan.is_possible() && plan.changes.is_empty(), "{plan:?}");
    let copy = registry_with(&serde_json::to_string(&files[0]).unwrap());
    assert_eq!(copy.export(project).unwrap(), files[0]);
}

#[test]
fn rollback_brings_back_a_pruned_stream_with_its_later_loads() {
    let mut registry = registry_with(&news());
    let first = registry.revision.0;
    load(&mut registry, 1, 98, 99).unwrap();
    apply(&mut registry, &corrected_news()).unwrap();
    let abandoned = running(&registry);
    apply_with(&mut registry, ENTITIES, true).unwrap();
    assert!(registry.views.is_empty());

    let outcome = rollback(&mut registry, first);
    assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
    assert!(apply(&mut registry, &news()).unwrap().is_empty());
    assert_eq!((stream(&registry).loads.len(), count_built_features(&registry)), (1, 2));
    assert_ne!(running(&registry), abandoned, "that generation has missed events");
    finish_build(&mut registry);
    assert_eq!(running(&registry), None);
}

#[test]
fn restored_view_serves_its_backup_and_is_built_again_after_the_recovery() {
    let mut original = registry_with(&news());
    load(&mut original, 1, 98, 99).unwrap();
    finish_build(&mut original);
    apply(&mut original, &(news() + LIKES)).unwrap();
    let backup = original.with_generations_at(NOW_MILLIS + 1).unwrap().to_backup();

    let mut registry = empty_registry();
    let restore = RegistryRequest::Restore {
        source: RestoreSource { id: "first".into(), part_count: 1 },
        registry: Box::new(Registry {
            earlier_history: Some(std::sync::Arc::default()),
            ..Registry::from_backup(&backup).unwrap()
        }),
    };
    execute(&mut registry, restore).unwrap();
    let progress =
        RegistryRequest::RecordRestoreProgress { backup_id: "first".into(), loaded_parts: 1 };
    execute(&mut registry, progress).unwrap();
    assert_eq!(registry.current_generation(VIEW), original.current_generation(VIEW));
    assert_eq!(stream(&registry).loads, stream(&original).loads);
    assert_eq!(count_built_features(&registry), 2);

    for region in [RegionId(1), RegionId(2)] {
        assert!(stream(&registry).needs_recovery(region, 0));
        let premature = running(&registry);
        let disrupted_at = stream(&registry).disrupted_at;
        let recovery =
            Recovery { losses: 0, disrupted_at, archived_offsets: Some(BTreeMap::new()) };
        let change = StreamChange::RecordRecovery { region, recovery };
        execute(&mut registry, RegistryRequest::ChangeStream { stream: STREAM, change }).unwrap();
        assert!(!stream(&registry).needs_recovery(region, 0));
        assert_ne!(running(&registry), premature);
    }
    finish_build(&mut registry);
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 3));
}

#[test]
fn ratio_keeps_its_meaning_when_its_old_operand_is_corrected() {
    let ratio = |dividend: &str| format!("      - {{ name: ctr, ratio: [{dividend}, total] }}\n");
    let old_clicks =
        "      - { name: old, aggregate: count, window: 7d, where: { action: click } }\n";
    let mut registry = registry_with(&(news() + &ratio("clicks")));
    let meaning = |registry: &Registry| {
        let view = &registry.views[&VIEW];
        view.resolve_feature(&view.features[2]).unwrap()
    };
    let before = meaning(&registry);
    apply(&mut registry, &(corrected_news() + &ratio("old") + old_clicks)).unwrap();
    assert_eq!(meaning(&registry), before);
}

#[test]
fn backup_that_outlasts_a_generation_has_the_view_without_totals() {
    let mut registry = registry_with(&news());
    apply(&mut registry, &corrected_news()).unwrap();
    finish_build(&mut registry);
    let purge = RegistryRequest::ChangeGeneration { view: VIEW, change: GenerationChange::Purge };
    assert!(execute(&mut registry, purge).unwrap());
    let backup = registry.with_generations_at(NOW_MILLIS - 1).unwrap();
    assert_eq!(count_built_features(&backup), 0);
    assert!(backup.current_generation(VIEW) >= registry.next_ids.row_set());
}

#[test]
fn overdue_erasure_withholds_the_affected_features_until_a_later_build() {
    const MORE: &str = "
      - { name: phones, aggregate: count, window: 7d, where: { device: phone } }
      - { name: share, ratio: [phones, total] }
      - { name: readers, aggregate: last_n, of: user_id, n: 2, window: 7d }
      - { name: actions, aggregate: last_n, of: action, n: 2, window: 7d }
";
    let list_unavailable = |registry: &Registry| -> Vec<u16> {
        let catalog = Catalog::from_registry(registry, &Catalog::default());
        let view = catalog.current_view(VIEW).unwrap();
        (0..6).filter(|feature| !view.is_available(FeatureId(*feature))).collect()
    };
    let withhold = |registry: &mut Registry, field, erased_at_millis| {
        let served = registry.current_generation(VIEW);
        let fields = [FeatureId(field)].into();
        change_build(registry, served, BuildChange::Withhold { fields, erased_at_millis });
        list_unavailable(registry)
    };
    let [user_id, article_id, device] = [0, 1, 3];
    let mut registry = registry_with(&(news() + MORE));
    assert!(withhold(&mut registry, device, NOW_MILLIS - 1).is_empty(), "the view is newer");
    assert_eq!(withhold(&mut registry.clone(), user_id, NOW_MILLIS), [4, 5]);
    assert_eq!(withhold(&mut registry.clone(), article_id, NOW_MILLIS).len(), 6);

    load(&mut registry, 1, 98, 99).unwrap();
    assert_eq!(withhold(&mut registry, device, NOW_MILLIS), [2, 3]);
    finish_build(&mut registry);
    assert_eq!(list_unavailable(&registry), [2, 3], "that build began before the erasure");
    let served = registry.current_generation(VIEW);
    assert!(change_build(&mut registry, served, BuildChange::Erase));
    finish_build(&mut registry);
    assert!(list_unavailable(&registry).is_empty());
}

#[test]
fn recovery_without_a_history_replays_only_what_a_generation_has_got_from_the_log() {
    let recover = |mut registry: Registry| {
        let disrupted_at = stream(&registry).disrupted_at;
        let recovery = Recovery { losses: 1, disrupted_at, archived_offsets: None };
        let change = StreamChange::RecordRecovery { region: RegionId(1), recovery };
        execute(&mut registry, RegistryRequest::ChangeStream { stream: STREAM, change }).unwrap();
        let served = registry.generations[&VIEW].served_build().unwrap();
        let takes_repeats = [6, 7, 8]
            .map(|offset| served.can_take_repeat(SourceId(1), SourcePartition(0), record(offset)));
        (takes_repeats, served.is_damaged(stream(&registry)))
    };
    let mut registry = registry_with(&news());
    assert_eq!(recover(registry.clone()), ([true, true, true], false));

    load(&mut registry, 1, 98, 99).unwrap();
    finish_build(&mut registry);
    assert_eq!(recover(registry), ([false, false, true], true));
}

#[test]
fn build_without_a_history_is_served_once_its_longest_window_has_passed() {
    for (first_day, is_served) in [(93, false), (92, true)] {
        let mut registry = registry_with(&news());
        apply(&mut registry, &corrected_news()).unwrap();
        let (generation, build) = registry.generations[&VIEW].running_build().unwrap();
        let pending_slices = build.pending_slices.clone();
        for (origin, slices) in pending_slices {
            let finish = BuildChange::FinishSlices {
                origin,
                slices,
                lacks_before_millis: day(first_day).micros() / 1_000,
                includes_history: false,
                lists_with_long_texts: [].into(),
                offsets_at_cut: BTreeMap::new(),
            };
            change_build(&mut registry, generation, finish);
        }
        let complete = BuildChange::Complete { complete_at_millis: NOW_MILLIS };
        assert_eq!(change_build(&mut registry, generation, complete), is_served);
    }
}

#[test]
fn erasure_that_blanks_the_key_of_another_entity_also_blanks_its_fields() {
    let definitions = "project: lab
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: session, keys: [{ name: session_id, type: int64 }] }
streams:
  - name: visits
    fields:
      - { name: address, type: string, erase_with: session }
      - { name: session_id, type: int64, erase_with: user }
      - { name: user_id, type: int64 }
      - { name: page, type: string }";
    let format = ClusterFormat::EVENT_STREAMS;
    let catalog = crate::testing::catalog_in_format(format, &["eu"], definitions);
    let rules = catalog.registry().erasure_rules(&catalog.streams().next().unwrap().definition);
    let count_blanked_fields = |entity: &str| {
        let rule = rules.iter().find(|rule| rule.list.entity.name.as_str() == entity);
        rule.unwrap().blanked_fields.len()
    };
    assert_eq!(["user", "session"].map(count_blanked_fields), [3, 2]);
}

#[test]
fn suspended_build_frees_its_rows_and_older_generations_and_can_be_resumed() {
    let mut registry = registry_with(&news());
    load(&mut registry, 1, 95, 96).unwrap();
    finish_build(&mut registry);
    load(&mut registry, 2, 96, 97).unwrap();
    let too_large = running(&registry).unwrap();
    let soon = NOW_MILLIS + 31_000;
    assert_eq!(registry.views_with_expired_generations(soon), []);

    let suspend = BuildChange::Suspend { node: NodeId(3), problem: "no room".into() };
    assert!(change_build(&mut registry, too_large, suspend.clone()));
    assert!(!change_build(&mut registry, too_large, suspend), "a second node reports it too");
    assert!(!registry.row_sets(&registry.views[&VIEW]).contains(&too_large));
    assert_eq!(registry.views_with_expired_generations(soon), [VIEW]);
    let (waiting, build) = registry.generations[&VIEW].running_build().unwrap();
    assert_eq!((build.suspended_by, build.problem.as_deref()), (Some(NodeId(3)), Some("no room")));
    assert_eq!(registry.definitions_revision, build.revision, "followers name this revision");

    assert!(change_build(&mut registry, waiting, BuildChange::Resume));
    assert!(!change_build(&mut registry, waiting, BuildChange::Resume));
    let (_, build) = registry.generations[&VIEW].running_build().unwrap();
    assert_eq!((build.suspended_by, &build.problem), (None, &None));
    finish_build(&mut registry);
    assert_eq!(running(&registry), None);
}

const MEDIAN: &str =
    "      - { name: median, aggregate: percentile, of: user_id, p: 0.5, window: 7d }\n";

fn upgraded_registry(yaml: &str) -> Registry {
    let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
    apply(&mut registry, yaml).unwrap();
    assert_eq!(running(&registry), None);
    raise_format(&mut registry, ClusterFormat::SAFE_DEFAULTS);
    registry
}

#[test]
fn upgrade_builds_only_the_views_whose_results_depend_on_the_precision() {
    assert_eq!(running(&upgraded_registry(&news())), None);
    let spread = "      - { name: spread, aggregate: stddev, of: user_id, window: 7d }\n";
    for feature in [MEDIAN, spread] {
        let mut registry = upgraded_registry(&(news() + feature));
        assert_eq!(count_built_features(&registry), 3);
        finish_build(&mut registry);
        assert_eq!(running(&registry), None);
        let switches = registry.generations[&VIEW].switches();
        assert!(switches.map(|switch| switch.precision.is_rounded()).eq([true, false]));
    }
}

#[test]
fn rounded_totals_serve_a_new_percentile_while_the_precise_ones_are_built() {
    let mut registry = upgraded_registry(&(news() + MEDIAN));
    let building = running(&registry).unwrap();
    let tail = MEDIAN.replace("median", "tail").replace("0.5", "0.9");
    apply(&mut registry, &(news() + MEDIAN + &tail)).unwrap();
    assert_eq!((running(&registry), count_built_features(&registry)), (Some(building), 4));
    finish_build(&mut registry);
    assert_eq!((running(&registry), count_built_features(&registry)), (None, 4));
}
