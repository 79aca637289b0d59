//! Tests that a node restarts with the correct state, wherever the directory of its applied state
//! is corrupt.
#![expect(clippy::disallowed_methods, reason = "corrupts sled's files, which are on the real disk")]

use super::{entry, log_id, open};
use crate::{
    group::applied::{AppliedState, SledState, write_inventory},
    placement::Placement,
};
use openraft::{
    RaftLogReader, RaftSnapshotBuilder,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use store::disk::{Disk, FaultDisk};
use tempfile::TempDir;

const ENTRIES: u64 = 60;

/// A stopped node with a log, a snapshot in the middle of the log, and a closed applied state.
struct StoppedNode {
    disk: Arc<dyn Disk>,
    directory: TempDir,
    state: Placement,
}

impl StoppedNode {
    async fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
        let directory = TempDir::new().unwrap();
        let (mut log, mut machine) = open(&disk, open_sled(directory.path()));
        for index in 0..ENTRIES {
            log.blocking_append([entry(1, index)]).await.unwrap();
            machine.apply([entry(1, index)]).await.unwrap();
            if index == ENTRIES / 2 {
                machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
                log.purge(log_id(1, index)).await.unwrap();
            }
        }
        log.save_committed(Some(log_id(1, ENTRIES - 1))).await.unwrap();
        let state = Placement::clone(&machine.watch().borrow().state);
        Self { disk, directory, state }
    }

    fn sled_path(&self) -> PathBuf {
        self.directory.path().join("meta")
    }

    /// Starts the node, catches up from the log as openraft does, and compares the state. Returns
    /// the last entry that the state contained before it caught up.
    async fn check(&self, case: &str) -> u64 {
        let (mut log, mut machine) = open(&self.disk, open_sled(self.directory.path()));
        let applied_index = machine.last_applied().map_or(0, |last| last.index);
        assert!(applied_index >= ENTRIES / 2, "{case}: the state is older than the snapshot file");
        let missing = log.try_get_log_entries(applied_index + 1..ENTRIES).await.unwrap();
        machine.apply(missing).await.unwrap();
        assert_eq!(Placement::clone(&machine.watch().borrow().state), self.state, "{case}");
        applied_index
    }
}

fn open_sled(directory: &Path) -> Box<dyn AppliedState> {
    Box::new(SledState::new(directory.join("meta")))
}

fn files_under(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

#[tokio::test]
async fn clean_stop_saves_the_replay() {
    let stopped = StoppedNode::new().await;
    for round in 0..3 {
        assert_eq!(stopped.check("clean").await, ENTRIES - 1, "round {round}");
    }
}

#[tokio::test]
async fn corruption_anywhere_in_the_directory_is_detected_and_repaired() {
    let stopped = StoppedNode::new().await;
    let mut random = 7_u64;
    let mut random_below = |below: usize| {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(random >> 33).unwrap() % below
    };
    for round in 0..60 {
        let mut files = files_under(stopped.directory.path());
        files.retain(|path| fs::metadata(path).unwrap().len() > 0);
        let path = files[random_below(files.len())].clone();
        let mut bytes = fs::read(&path).unwrap();
        let offset = random_below(bytes.len());
        let kind = random_below(5);
        match kind {
            0 => fs::remove_file(&path).unwrap(),
            1 => fs::write(&path, &bytes[..offset]).unwrap(),
            2 => {
                bytes.insert(offset, 0);
                fs::write(&path, &bytes).unwrap();
            }
            _ => {
                bytes[offset] ^= 1 << random_below(8);
                fs::write(&path, &bytes).unwrap();
            }
        }
        let applied_index = stopped
            .check(&format!("round {round}: {kind} at {offset} of {}", path.display()))
            .await;
        assert!(
            applied_index < ENTRIES - 1,
            "round {round}: damaged files were opened: {kind} at {offset} of {}",
            path.display()
        );
    }
}

#[tokio::test]
async fn applied_state_is_discarded_after_a_crash() {
    let stopped = StoppedNode::new().await;
    fs::remove_file(stopped.sled_path().with_extension("closed")).unwrap();
    assert!(stopped.check("crashed").await < ENTRIES - 1);
    fs::remove_dir_all(stopped.sled_path()).unwrap();
    assert!(stopped.check("the directory was deleted").await < ENTRIES - 1);
}

#[tokio::test]
async fn checksum_detects_changed_and_lost_state_entries() {
    let stopped = StoppedNode::new().await;
    let db = sled::open(stopped.sled_path()).unwrap();
    let mut head = db.get("head").unwrap().unwrap().to_vec();
    let index = head.iter().position(u8::is_ascii_digit).unwrap();
    head[index] ^= 1;
    db.insert("head", head).unwrap();
    db.flush().unwrap();
    drop(db);
    write_inventory(&stopped.sled_path()).unwrap();
    assert!(stopped.check("a changed entry").await < ENTRIES - 1);

    let db = sled::open(stopped.sled_path()).unwrap();
    db.remove("head").unwrap();
    db.flush().unwrap();
    drop(db);
    write_inventory(&stopped.sled_path()).unwrap();
    assert!(stopped.check("a lost entry").await < ENTRIES - 1);
}

#[tokio::test]
async fn inventory_includes_what_sled_writes_after_it_was_dropped() {
    let stopped = StoppedNode::new().await;
    let db = sled::open(stopped.sled_path()).unwrap();
    // This thread stands for one of sled's own, which outlives the last handle of the caller.
    let late_writer = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        db.insert("late", "write").unwrap();
        db.remove("late").unwrap();
        db.flush().unwrap();
    });
    write_inventory(&stopped.sled_path()).unwrap();
    late_writer.join().unwrap();
    assert_eq!(stopped.check("a late write").await, ENTRIES - 1);
}

#[tokio::test]
async fn applied_state_of_another_log_is_discarded() {
    let stopped = StoppedNode::new().await;
    // The node has lost its log and joins again, but its old applied state still exists.
    let new_disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(2));
    let (_, machine) = open(&new_disk, open_sled(stopped.directory.path()));
    assert_eq!(machine.last_applied(), None);
    assert_eq!(Placement::clone(&machine.watch().borrow().state), Placement::default());
}
