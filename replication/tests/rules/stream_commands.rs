//! Entries other than writes that a primary appends to its region's own streams. After a loss the
//! streams restart, lost rows are shipped again, and then the recovery is complete.

use super::harness::{
    RESIDENCY, ReplicaHarness, appended_headers, configuration, padded_row, request_id,
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{Incarnation, ResidencyId},
};
use replication::{
    ReplicaEvent, StreamCommand,
    codec::{decode_checkpoint, encode_checkpoint},
};

const OTHER_RESIDENCY: ResidencyId = ResidencyId(4);

/// A primary in its second incarnation, with one stream from the first.
fn in_second_incarnation() -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1]));
    harness.complete_syncs();
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    let mut next = configuration(3, 1, &[1]);
    next.fence.incarnation = Incarnation(2);
    harness.configure(next);
    harness.complete_syncs();
    harness
}

fn append_command(
    harness: &mut ReplicaHarness,
    residency: ResidencyId,
    command: StreamCommand,
) -> Vec<(EntryKind, u64)> {
    let effects = harness.step(ReplicaEvent::StreamCommand(residency, command));
    appended_headers(&effects).into_iter().map(|header| (header.kind, header.sequence.0)).collect()
}

fn lost_row() -> StreamCommand {
    StreamCommand::ReissueRows { hlc: Hlc(7), rows: vec![[padded_row(4)].into_iter().collect()] }
}

#[test]
fn stream_without_entries_starts_its_incarnation_once() {
    let mut harness = in_second_incarnation();
    assert!(
        harness.replica.has_started_stream(RESIDENCY)
            && !harness.replica.has_started_stream(OTHER_RESIDENCY)
    );
    assert_eq!(
        append_command(&mut harness, OTHER_RESIDENCY, StreamCommand::StartIncarnation),
        [(EntryKind::Start, 1)]
    );
    assert_eq!(append_command(&mut harness, OTHER_RESIDENCY, StreamCommand::StartIncarnation), []);
    assert_eq!(append_command(&mut harness, RESIDENCY, StreamCommand::StartIncarnation), []);
}

#[test]
fn lost_rows_are_shipped_again_once_the_stream_has_started() {
    let mut harness = in_second_incarnation();
    assert_eq!(
        append_command(&mut harness, OTHER_RESIDENCY, lost_row()),
        [],
        "the stream has not started"
    );
    append_command(&mut harness, OTHER_RESIDENCY, StreamCommand::StartIncarnation);
    let reissued = (EntryKind::Reissued, 2);
    assert_eq!(append_command(&mut harness, OTHER_RESIDENCY, lost_row()), [reissued]);
    assert_eq!(append_command(&mut harness, RESIDENCY, lost_row()), [reissued]);
}

#[test]
fn recovery_stays_complete_until_the_next_incarnation() {
    let mut harness = in_second_incarnation();
    let needs_recovery =
        |harness: &ReplicaHarness| harness.replica.head(RESIDENCY).unwrap().needs_recovery();
    assert!(needs_recovery(&harness));
    assert_eq!(
        append_command(&mut harness, RESIDENCY, StreamCommand::CompleteRecovery),
        [(EntryKind::RecoveryComplete, 0)]
    );
    assert_eq!(
        append_command(&mut harness, RESIDENCY, StreamCommand::CompleteRecovery),
        [],
        "the recovery is already complete"
    );
    harness.complete_syncs();
    assert!(!needs_recovery(&harness));
    let base = harness.replica.checkpoint();
    assert_eq!(decode_checkpoint(&encode_checkpoint(base)).as_ref(), Ok(base));

    let mut next = configuration(4, 1, &[1]);
    next.fence.incarnation = Incarnation(3);
    harness.configure(next);
    harness.complete_syncs();
    assert!(needs_recovery(&harness));
    assert_eq!(harness.replica.head(RESIDENCY).unwrap().ended_incarnations.len(), 2);
}
