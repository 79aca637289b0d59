//! The `event_id` of a stream, and its cutoff.

use super::{apply, check_refused, command, registry_in_format};
use crate::{
    Catalog, Registry, RegistryOutcome, RegistryRequest,
    stream::{StreamChange, ids::EventIds},
};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets},
    format::ClusterFormat,
    id::{SourceId, SourcePartition, ViewId},
    reason::ErrorReason::{IncompatibleChange, InvalidDefinition},
    state_machine::StateMachine as _,
    time::EventTime,
};
use std::time::Duration;

const STREAM: ViewId = ViewId(1);
/// The time of all commands.
const NOW: EventTime = EventTime::saturating(1_700_000_000_000_000);

fn payments(settings: &str) -> String {
    format!(
        "
project: shop
sources: [{{ name: feed, topic: payments, region: eu }}]
streams:
  - {{ name: payments, {settings} fields: [{{ name: id, type: string }}, {{ name: shop, type: int64 }}, {{ name: amount, type: float64 }}] }}
"
    )
}

fn new_registry() -> Registry {
    registry_in_format(ClusterFormat::SAFE_DEFAULTS)
}

fn registry_with(settings: &str) -> Registry {
    let mut registry = new_registry();
    apply(&mut registry, &payments(settings)).unwrap();
    registry
}

fn ids(registry: &Registry) -> &EventIds {
    registry.views[&STREAM].event_ids().unwrap()
}

/// Returns whether the change had an effect.
fn change(registry: &mut Registry, change: StreamChange) -> bool {
    let outcome = registry.apply(command(RegistryRequest::ChangeStream { stream: STREAM, change }));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);
    matches!(outcome, RegistryOutcome::Done { changed: true, .. })
}

fn hours_ago(hours: u64) -> EventTime {
    NOW.minus(Duration::from_hours(hours))
}

#[test]
fn wrong_settings_are_refused_with_their_cause() {
    for (settings, words) in [
        ("event_id: ids,", "none of its fields"),
        ("event_id: amount,", "has the type float64"),
        ("max_late: 1h,", "add an event_id"),
        ("event_id: id, max_late: 10ms,", "at least 1s"),
    ] {
        check_refused(&mut new_registry(), &payments(settings), InvalidDefinition, &[words]);
    }
    for settings in ["event_id: id,", "freshness: 10m,"] {
        let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
        assert!(apply(&mut registry, &payments(settings)).is_err(), "{settings}");
    }
}

#[test]
fn id_stays_if_it_is_left_out_and_cannot_change() {
    let mut registry = registry_with("event_id: id,");
    assert_eq!(ids(&registry).max_late.duration(), Duration::from_hours(24));
    assert_eq!(ids(&registry).since_millis, 0);
    assert_eq!(apply(&mut registry, &payments("")).unwrap(), Vec::<String>::new());
    check_refused(
        &mut registry,
        &payments("event_id: shop,"),
        IncompatibleChange,
        &["cannot change"],
    );
    apply(&mut registry, &payments("event_id: id, max_late: 2h,")).unwrap();
    let exported = registry.stream_definition(&registry.views[&STREAM]).unwrap();
    assert_eq!(exported.event_id.unwrap().as_str(), "id");
    assert_eq!(exported.max_late.unwrap().duration(), Duration::from_hours(2));
}

#[test]
fn ids_are_dropped_one_step_behind_the_cutoff() {
    let mut registry = registry_with("sources: [feed], event_id: id,");
    let definitions_revision = registry.definitions_revision;
    assert_eq!(registry.views[&STREAM].id_cutoff(NOW), Some(EventTime::default()));
    let mut raise = |complete_through| {
        let has_risen = change(&mut registry, StreamChange::RaiseIdCutoff { complete_through });
        let catalog = Catalog::from_registry(&registry, &Catalog::default());
        let cutoff = registry.views[&STREAM].id_cutoff(NOW).unwrap();
        (has_risen, cutoff, catalog.expiry_watermark(ids(&registry).row_set))
    };
    assert_eq!(raise(hours_ago(10)), (true, hours_ago(34), EventTime::default()));
    assert_eq!(raise(hours_ago(9)), (false, hours_ago(34), EventTime::default()));
    assert_eq!(raise(EventTime::MAX), (true, hours_ago(24), hours_ago(34)));
    assert_eq!(registry.definitions_revision, definitions_revision);
}

#[test]
fn cutoff_follows_the_clock_without_sources() {
    let registry = registry_with("event_id: id, max_late: 2h,");
    assert_eq!(registry.views[&STREAM].id_cutoff(NOW), Some(hours_ago(2)));
}

#[test]
fn source_waits_until_all_partitions_have_reported_their_records_without_ids() {
    let mut registry = registry_with("sources: [feed],");
    apply(&mut registry, &payments("sources: [feed], event_id: id,")).unwrap();
    assert_eq!(ids(&registry).since_millis, NOW.micros() / 1_000);
    let (source, region) = (SourceId(1), registry.region("eu").unwrap().id);
    let report = |partitions: std::ops::Range<u8>, offset| {
        let last = (SourcePartition(partitions.start.into()), KafkaOffset { topic: 1, offset });
        let offsets = [(source, KafkaOffsets([last].into()))].into();
        StreamChange::RecordOffsetsBeforeIds { region, partitions: partitions.collect(), offsets }
    };
    for partitions in [0..8, 8..16] {
        assert!(ids(&registry).awaits_offsets_in(region));
        assert!(change(&mut registry, report(partitions, 40)));
    }
    assert!(!ids(&registry).awaits_offsets_in(region));
    assert!(!change(&mut registry, report(0..8, 50)), "these records may have had ids");

    let stream = registry.views[&STREAM].stream.as_ref().unwrap();
    let is_known = |offset| {
        let record = KafkaOffset { topic: 1, offset };
        stream.archived_offsets(source).any(|offsets| offsets.covers(SourcePartition(8), record))
    };
    assert_eq!([40, 41].map(is_known), [true, false]);
}
