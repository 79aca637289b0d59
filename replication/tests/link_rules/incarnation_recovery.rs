//! Recovery of a lost incarnation, which must finish before the new one closes timestamps.

use super::harness::stream_position;
use proto::id::{Incarnation, RegionId};
use replication::link::{IncarnationRecovery, IncarnationRecoveryEffect, IncarnationRecoveryEvent};

const US: RegionId = RegionId(2);
const ASIA: RegionId = RegionId(3);

fn step(
    recovery: &mut IncarnationRecovery,
    event: IncarnationRecoveryEvent,
) -> Vec<IncarnationRecoveryEffect> {
    let mut effects = Vec::new();
    recovery.step(event, &mut effects);
    effects
}

#[test]
fn timestamps_can_be_closed_once_every_region_applied_the_start_and_was_merged() {
    let mut recovery = IncarnationRecovery::new(Incarnation(2), [US, ASIA]);
    assert_eq!(
        step(&mut recovery, IncarnationRecoveryEvent::Reported(US, stream_position(1, 500))),
        []
    );
    let effects =
        step(&mut recovery, IncarnationRecoveryEvent::Reported(US, stream_position(2, 1)));
    assert_eq!(effects, [IncarnationRecoveryEffect::MergeFrom(US)]);
    assert_eq!(
        step(&mut recovery, IncarnationRecoveryEvent::Reported(US, stream_position(2, 2))),
        [],
        "the merge is already running"
    );
    step(&mut recovery, IncarnationRecoveryEvent::Merged(US));
    assert_eq!(
        (recovery.can_close_timestamps(), recovery.unmerged_regions().collect::<Vec<_>>()),
        (false, vec![ASIA])
    );
    step(&mut recovery, IncarnationRecoveryEvent::Removed(ASIA));
    assert!(recovery.can_close_timestamps());
}

#[test]
fn failed_merge_is_repeated() {
    let mut recovery = IncarnationRecovery::new(Incarnation(2), [US]);
    step(&mut recovery, IncarnationRecoveryEvent::Reported(US, stream_position(2, 1)));
    step(&mut recovery, IncarnationRecoveryEvent::Failed(US));
    let effects =
        step(&mut recovery, IncarnationRecoveryEvent::Reported(US, stream_position(2, 1)));
    assert_eq!(effects, [IncarnationRecoveryEffect::MergeFrom(US)]);
}

#[test]
fn merge_from_before_the_start_entry_does_not_count() {
    let mut recovery = IncarnationRecovery::new(Incarnation(2), [US]);
    step(&mut recovery, IncarnationRecoveryEvent::Merged(US));
    assert!(!recovery.can_close_timestamps());
}

#[test]
fn first_incarnation_waits_for_no_region() {
    assert!(IncarnationRecovery::new(Incarnation(1), []).can_close_timestamps());
}
