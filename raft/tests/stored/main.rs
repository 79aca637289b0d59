//! Commands, logs and snapshots that an earlier build has stored can still be read, and damaged ones
//! cause no panic. The files in `golden/` never change. The fuzz targets start from them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod checks;

use checks::{apply_commands, read_snapshot, replay_log};
use proptest::{prelude::*, sample::Index};
use proto::{id::Revision, state_machine::StateMachine};
use raft::{group::snapshot, placement::Placement};
use registry::Registry;

fn check_commands<S: StateMachine>(lines: &str) {
    assert!(apply_commands::<S>(lines).unwrap().revision() > Revision(1));
    let digits: Vec<usize> =
        lines.match_indices(|letter: char| letter.is_ascii_digit()).map(|(at, _)| at).collect();
    proptest!(|(at in any::<Index>(), digits_there in "[0-9]{1,20}")| {
        let mut damaged = lines.to_owned();
        let at = *at.get(&digits);
        damaged.replace_range(at..=at, &digits_there);
        apply_commands::<S>(&damaged);
    });
}

#[test]
fn stored_commands_are_applied() {
    check_commands::<Placement>(include_str!("../golden/placement-commands-v1.txt"));
    check_commands::<Registry>(include_str!("../golden/registry-commands-v1.txt"));
    check_commands::<Registry>(include_str!("../golden/restore-commands-v1.txt"));
    assert_eq!(apply_commands::<Placement>("\u{1}{}"), None);
}

#[test]
fn stored_log_is_replayed_and_a_truncated_record_is_refused() {
    let lines = include_bytes!("../golden/log-records-v1.txt");
    assert!(replay_log(lines));
    assert!(!replay_log(&lines[..lines.len() - 2]));
}

#[test]
fn stored_snapshot_is_read_and_any_changed_byte_is_detected() {
    let file = include_bytes!("../golden/snapshot-v1.bin");
    assert_eq!(read_snapshot(file).unwrap().nodes.len(), 2);
    for at in 0..file.len() {
        let mut damaged = file.to_vec();
        damaged[at] ^= 1;
        assert!(snapshot::decode(&damaged).is_err(), "byte {at}");
        read_snapshot(&damaged);
    }
}
