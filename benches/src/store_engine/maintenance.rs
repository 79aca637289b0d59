//! Runs the background steps of the store on a thread next to the writer, as a node does. Without
//! them the store writes no hint files, and has no spare segment file when the writer needs one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use store::Store;

/// The pause after a round without work.
const IDLE_PAUSE: Duration = Duration::from_millis(5);
/// Maximum number of bytes that one compaction step copies.
const COMPACT_STEP_BYTES: u64 = 4 << 20;
/// The number of bytes that the writer appends per segment. Compaction must keep pace with this.
const SEGMENT_BYTES: u64 = 64 << 20;

pub struct MaintenanceThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl MaintenanceThread {
    /// Starts the thread.
    pub fn start(store: Arc<Store>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !should_stop.load(Ordering::Acquire) {
                if !run_steps(&store) {
                    thread::sleep(IDLE_PAUSE);
                }
            }
        });
        Self { stop, thread }
    }

    /// Stops the thread after its current step.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Release);
        self.thread.join().expect("the maintenance thread does not panic");
    }
}

/// Runs one round of steps. Returns whether there was work. Failed steps are retried in the next
/// round.
fn run_steps(store: &Store) -> bool {
    let has_prepared_segment = store.prepare_spare_step().unwrap_or(false);
    let has_written_hint = store.hint_step().unwrap_or(false);
    // The store writes a hint file when a segment is full. Compaction may then copy as many bytes
    // as it needs to keep pace with the appends of one segment.
    let mut remaining_bytes =
        if has_written_hint { store.compaction_budget(SEGMENT_BYTES) } else { 0 };
    while remaining_bytes > 0 {
        let budget = remaining_bytes.min(COMPACT_STEP_BYTES);
        match store.compact_step(budget) {
            Ok(done) if done.copied_bytes > 0 => {
                remaining_bytes = remaining_bytes.saturating_sub(done.copied_bytes);
            }
            Ok(_) | Err(_) => break,
        }
    }
    has_prepared_segment || has_written_hint
}
