//! Tests of the checkpoints and the state of sources.

use super::{apply_successfully, policy, region, replica};
use crate::placement::{
    Placement, PlacementCommand, ShardChange,
    source::{
        CheckpointUpdate, ReadMark, SourceCheckpoint, SourceCommand, SourcePause, SourceState,
        TopicIdentity, WriteBound,
    },
};
use proto::{
    id::{Epoch, Incarnation, ProcessRunId, ShardId, SourceId, SourcePartition},
    state_machine::StateMachine,
};

const SOURCE: SourceId = SourceId(2);
const PARTITION: SourcePartition = SourcePartition(3);
const INCARNATION: Incarnation = Incarnation(1);
const FIRST: Epoch = Epoch(1);
const SECOND: Epoch = Epoch(2);

/// A region with one shard, whose primary reads the partition in its second epoch.
fn placement_with_reader() -> Placement {
    let mut placement = region(2, policy(1, 2, 1));
    for (expected, change) in [
        (
            None,
            ShardChange::Create {
                primary: replica(1, 101),
                process_run: ProcessRunId(201),
                members: [replica(1, 101), replica(2, 102)].into(),
            },
        ),
        (Some((INCARNATION, FIRST)), ShardChange::Renew { process_run: ProcessRunId(201) }),
    ] {
        let shard = ShardId(0);
        apply_successfully(&mut placement, PlacementCommand::Change { shard, expected, change });
    }
    placement
}

fn save(placement: &mut Placement, epoch: Epoch, next_offset: u64) {
    save_with_mark(placement, epoch, next_offset, None);
}

fn save_with_mark(
    placement: &mut Placement,
    epoch: Epoch,
    next_offset: u64,
    read_mark: Option<ReadMark>,
) {
    let update = CheckpointUpdate {
        source: SOURCE,
        partition: PARTITION,
        fence: (INCARNATION, epoch),
        checkpoint: SourceCheckpoint {
            read_mark,
            key_checks: Default::default(),
            seen_features: Default::default(),
            whole_rows: Default::default(),
            events: None,
            topic: TopicIdentity::default(),
            next_offset,
            replay: 0,
            known_partitions: 4,
        },
    };
    let checkpoints = vec![update];
    apply_successfully(placement, PlacementCommand::SaveCheckpoints { checkpoints });
}

fn change(placement: &mut Placement, command: SourceCommand) {
    let source = SOURCE;
    apply_successfully(placement, PlacementCommand::ChangeSource { source, command });
}

fn stop(epoch: Epoch) -> SourceCommand {
    SourceCommand::Stop {
        partition: PARTITION,
        fence: (INCARNATION, epoch),
        reason: "wrong schema".into(),
    }
}

fn state(placement: &Placement) -> &SourceState {
    &placement.sources[&SOURCE]
}

#[test]
fn only_the_present_reader_saves_checkpoints_and_stops_a_source() {
    let mut placement = placement_with_reader();
    save(&mut placement, SECOND, 70);
    save(&mut placement, FIRST, 50);
    assert_eq!(state(&placement).checkpoints[&PARTITION].next_offset, 70);
    change(&mut placement, stop(FIRST));
    assert_eq!(state(&placement).pause, None);
    change(&mut placement, stop(SECOND));
    let reason = "wrong schema".to_owned();
    assert_eq!(state(&placement).pause, Some(SourcePause::Refused { reason }));

    let restored = Placement::from_entries(&placement.entries()).unwrap();
    assert_eq!(restored, placement);
}

#[test]
fn delayed_checkpoint_does_not_lower_the_bound_of_written_records() {
    let mut placement = placement_with_reader();
    for (next_offset, epoch, saved_offset) in [(70, 4, 70), (50, 3, 70), (20, 4, 20)] {
        let bound = WriteBound { leader_epoch: Some(epoch), ..WriteBound::default() };
        let mark = ReadMark { bound, ..ReadMark::default() };
        save_with_mark(&mut placement, SECOND, next_offset, Some(mark));
        assert_eq!(state(&placement).checkpoints[&PARTITION].next_offset, saved_offset);
    }
}

#[test]
fn operator_pauses_resumes_and_replays_a_source() {
    let mut placement = placement_with_reader();
    change(&mut placement, SourceCommand::Pause);
    assert_eq!(state(&placement).pause, Some(SourcePause::Requested));
    let accepted_refusals = [(PARTITION, 9)].into();
    change(&mut placement, SourceCommand::Resume { accepted_refusals });
    assert_eq!(state(&placement).pause, None);
    assert_eq!(state(&placement).accepted_refusals[&PARTITION], 9);
    for number in 1..=2 {
        change(&mut placement, SourceCommand::Replay { from_millis: 5 });
        assert_eq!(state(&placement).replay.unwrap().number, number);
    }
    change(&mut placement, SourceCommand::Forget);
    assert!(placement.sources.is_empty());
}
