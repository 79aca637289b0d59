//! The conversion of an aggregate view that release 0.2.0 has created.

use super::{apply, check_refused, command, empty_registry, rollback};
use crate::{
    Catalog, Registry, RegistryOutcome, RegistryRequest,
    restore::RestoreSource,
    stream::{
        Stream,
        conversion::{ConversionPhase, ConversionStep, Cutover, FinishedImport},
        load::INHERITED_LOAD,
    },
    window_build::BuildProgress,
};
use proto::{
    format::ClusterFormat,
    id::{FeatureId, RegionId, ViewId},
    reason::ErrorReason,
    state_machine::StateMachine as _,
    time::EventTime,
};
use std::{collections::BTreeMap, sync::Arc};

const FEED: &str = "
project: feed
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
sources: [{ name: feed_eu, topic: feed, region: eu }]
views:
  - name: engagement
    entity: article
    events:
      sources: [feed_eu]
      since: 2023-11-14T00:00:00Z
      fields: [{ name: dwell, type: int32 }]
    features:
      - { name: views_7d, aggregate: count, window: 7d }
";
const VIEW: ViewId = ViewId(1);
const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const CUTOVER_MILLIS: u64 = 1_700_000_006_000;
const PREPARE: ConversionStep = ConversionStep::Prepare { cutover_millis: CUTOVER_MILLIS };

fn with_longer_window() -> String {
    format!("{FEED}      - {{ name: views_30d, aggregate: count, window: 30d }}\n")
}

/// Applies definitions by the rules of release 0.2.0, and then finalizes the upgrade.
fn upgrade_after(files: &[&str]) -> Registry {
    let mut registry = empty_registry();
    for file in files {
        apply(&mut registry, file).unwrap();
    }
    registry.apply(command(RegistryRequest::RaiseFormat { format: ClusterFormat::EVENT_STREAMS }));
    registry
}

/// Returns whether the step has changed anything. A node that restarts must find the same state.
fn take(registry: &mut Registry, step: ConversionStep) -> Result<bool, ErrorReason> {
    let outcome = registry.apply(command(RegistryRequest::ConvertView { view: VIEW, step }));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);
    match outcome {
        RegistryOutcome::Done { changed, .. } => Ok(changed),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].reason),
    }
}

fn plan_cutover(registry: &Registry) -> ConversionStep {
    ConversionStep::Convert(Cutover {
        at_millis: CUTOVER_MILLIS,
        checked_at: registry.revision,
        last_offsets: BTreeMap::new(),
        losses: [(EU, 1), (US, 0)].into(),
    })
}

fn convert_and_close(registry: &mut Registry) {
    for step in [PREPARE, plan_cutover(registry), ConversionStep::Close] {
        assert_eq!(take(registry, step), Ok(true));
    }
}

fn import_of(origin: RegionId) -> FinishedImport {
    FinishedImport {
        origin,
        first_loaded_event: Some(EventTime::saturating(origin.0.into())),
        loaded_event_count: 10,
        last_offsets: BTreeMap::new(),
        has_uncounted_events: false,
    }
}

fn stream(registry: &Registry) -> &Stream {
    registry.private_stream_of(&registry.views[&VIEW]).unwrap().stream.as_ref().unwrap()
}

fn phase(registry: &Registry) -> Option<ConversionPhase<'_>> {
    registry.conversion_phase(&registry.views[&VIEW])
}

fn is_building(registry: &Registry) -> bool {
    registry.generations[&VIEW].running_build().is_some()
}

#[test]
fn converted_view_keeps_its_definition_its_rows_and_its_load_without_a_build() {
    let mut registry = upgrade_after(&[FEED, &with_longer_window()]);
    for origin in [EU, US] {
        let version = registry.views[&VIEW].schema;
        registry.record_window_build(VIEW, version, origin, BuildProgress::default());
    }
    let before = registry.clone();
    convert_and_close(&mut registry);
    for (origin, is_new) in [(US, true), (US, false), (EU, true)] {
        let step = ConversionStep::FinishImport(import_of(origin));
        assert_eq!(take(&mut registry, step), Ok(is_new));
    }
    assert_eq!(phase(&registry), None);
    assert!(!is_building(&registry));

    let [load] = &stream(&registry).loads[..] else { panic!("both regions share one load") };
    assert_eq!((load.request.id, load.request.event_count), (INHERITED_LOAD, 20));
    assert_eq!(load.request.period.start.micros(), 1);
    assert_eq!([1, 2].map(|losses| stream(&registry).needs_recovery(EU, losses)), [false, true]);

    let describe_rows = |registry: &Registry| {
        let catalog = Catalog::from_registry(registry, &Catalog::default());
        let view = catalog.current_view(VIEW).unwrap();
        let stored = &view.as_aggregate().unwrap().stored;
        (view.row_set, stored.overlay, Arc::clone(&stored.schema))
    };
    let (old_base, old_overlay, old_schema) = describe_rows(&before);
    let (base, overlay, schema) = describe_rows(&registry);
    assert_eq!((base, overlay), (old_base, old_overlay));
    assert!(schema.has_same_state(&old_schema));
    assert_eq!(schema.versions_of(FeatureId(1)), old_schema.versions_of(FeatureId(1)));

    assert_eq!(apply(&mut registry, &with_longer_window()).unwrap(), [""; 0]);
    let outcome = rollback(&mut registry, before.revision.0);
    assert!(matches!(outcome, RegistryOutcome::Done { changed: false, .. }), "{outcome:?}");
}

#[test]
fn cutover_needs_its_own_announcement_and_an_unchanged_view() {
    let mut registry = upgrade_after(&[FEED]);
    let cutover = plan_cutover(&registry);
    let later = ConversionStep::Prepare { cutover_millis: CUTOVER_MILLIS + 1 };
    for step in [later, ConversionStep::Cancel] {
        assert_eq!(take(&mut registry, PREPARE), Ok(true));
        assert_eq!(take(&mut registry, step), Ok(true));
        assert_eq!(take(&mut registry, cutover.clone()), Err(ErrorReason::RevisionChanged));
    }
    apply(&mut registry, &FEED.replace("sources: [feed_eu]", "sources: []")).unwrap();
    assert_eq!(take(&mut registry, PREPARE), Ok(true));
    assert_eq!(take(&mut registry, cutover), Err(ErrorReason::RevisionChanged));
    check_refused(&mut registry, FEED, ErrorReason::IncompatibleChange, &["being upgraded"]);
}

#[test]
fn steps_out_of_order_have_no_effect() {
    let mut registry = upgrade_after(&[FEED]);
    let cutover = plan_cutover(&registry);
    assert_eq!(take(&mut registry, PREPARE), Ok(true));
    assert_eq!(take(&mut registry, ConversionStep::Close), Ok(false));
    assert_eq!(take(&mut registry, cutover.clone()), Ok(true));
    let import = ConversionStep::FinishImport(import_of(EU));
    for step in [PREPARE, ConversionStep::Cancel, cutover, import] {
        assert_eq!(take(&mut registry, step), Ok(false));
    }
    assert_eq!(phase(&registry), Some(ConversionPhase::Closing { cutover_millis: CUTOVER_MILLIS }));
}

#[test]
fn unfinished_fill_becomes_a_build_and_keeps_its_warning() {
    let mut registry = upgrade_after(&[FEED, &with_longer_window()]);
    convert_and_close(&mut registry);
    assert!(is_building(&registry));
    assert_eq!(registry.warn_of_running_builds(&registry.views[&VIEW]).len(), 1);
}

#[test]
fn restored_view_is_converted_and_built_if_the_backup_lacks_events() {
    let mut original = empty_registry();
    apply(&mut original, FEED).unwrap();
    let mut registry = upgrade_after(&[]);
    registry.apply(command(RegistryRequest::Restore {
        source: RestoreSource { id: "first".into(), part_count: 1 },
        registry: Box::new(Registry::from_backup(&original.to_backup()).unwrap()),
    }));
    assert_eq!(take(&mut registry, PREPARE), Err(ErrorReason::NotReady));
    let backup_id = "first".into();
    registry.apply(command(RegistryRequest::RecordRestoreProgress { backup_id, loaded_parts: 1 }));

    convert_and_close(&mut registry);
    assert!(!is_building(&registry));
    let import = FinishedImport { has_uncounted_events: true, ..import_of(EU) };
    assert_eq!(take(&mut registry, ConversionStep::FinishImport(import)), Ok(true));
    assert!(is_building(&registry));
}
