//! Runs a simulation on its own thread, under its seed, and always from the same tokio task list.
//!
//! Two things must not carry over from earlier runs: the hash keys of the standard library, which
//! are drawn once per thread, and tokio's task ids, which are counted per process. tokio keeps the
//! tasks of a runtime in four lists by task id and drops them list by list. The order in which the
//! connections of a crashed host close therefore depends on the task id at which the run started.
//!
//! The runs of one process are serial. If other code spawned tokio tasks during a run, it would
//! shift the task ids of the run. Tests with simulations are therefore programs of their own, in
//! which only runs spawn tasks. To run seeds in parallel, start several processes.

use crate::entropy::{self, ClockValues};
use std::{
    panic::resume_unwind,
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

/// When each run starts: 21 September 2026, which is late enough for every event time of the
/// workloads.
pub const EPOCH: Duration = Duration::from_secs(1_790_000_000);

/// The number of task lists in a single-threaded tokio runtime. The version of tokio is pinned.
const TASK_LISTS: u64 = 4;

/// The stack of a run holds the futures of a whole cluster.
const STACK_BYTES: usize = 16 << 20;

static RUN_LOCK: Mutex<()> = Mutex::new(());

/// Runs `work` under `seed` and returns its result. No other run is active meanwhile. The clocks
/// start at [`EPOCH`]; `work` advances them with [`entropy::set_clocks`].
pub fn run_seeded<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> T {
    // A run that panicked leaves no shared state, because all its state belonged to its thread.
    let _guard = RUN_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    // The first use of the API's schema creates hash maps, which would shift the hash keys of the first run only.
    wire::admin::METHODS[0].descriptor();
    align_task_ids();
    on_fresh_thread(seed, clocks_at(Duration::ZERO), work)
}

/// The values of a run's clocks when `elapsed` has passed since its start.
pub fn clocks_at(elapsed: Duration) -> ClockValues {
    ClockValues { monotonic: elapsed, wall: EPOCH + elapsed }
}

/// Runs `work` on a new thread that is seeded before it does anything else. A panic propagates to
/// the caller.
pub fn on_fresh_thread<T: Send>(
    seed: u64,
    clocks: ClockValues,
    work: impl FnOnce() -> T + Send,
) -> T {
    let seeded_work = || {
        entropy::seed_thread(seed, clocks);
        work()
    };
    let result = thread::scope(|scope| {
        thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, seeded_work)
            .expect("the operating system can start one more thread")
            .join()
    });
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Spawns empty tasks until the next one goes to the first task list. It uses its own thread,
/// because creating a runtime draws hash keys, and the thread of the run must draw its first keys
/// under its seed.
fn align_task_ids() {
    let spawning_thread = thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime without IO drivers needs no system resources");
        while runtime.block_on(spawn_empty_task()) % TASK_LISTS != TASK_LISTS - 1 {}
    });
    spawning_thread.join().expect("empty tasks do not panic");
}

async fn spawn_empty_task() -> u64 {
    let task = tokio::spawn(async {});
    let id = task.id().to_string().parse().expect("tokio prints a task's id as a number");
    task.await.expect("an empty task ends");
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_run_starts_at_the_same_task_list_and_time() {
        let first_task = || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            (runtime.block_on(spawn_empty_task()) % TASK_LISTS, std::time::Instant::now())
        };
        let runs: Vec<_> = (0..5).map(|seed| run_seeded(seed, first_task)).collect();
        assert!(runs.iter().all(|run| run.0 == 0 && run.1 == runs[0].1), "{runs:?}");
    }

    #[test]
    fn panic_in_a_run_reaches_the_caller_and_later_runs_work() {
        let panicked = std::panic::catch_unwind(|| run_seeded(1, || panic!("on purpose")));
        assert_eq!(panicked.unwrap_err().downcast_ref(), Some(&"on purpose"));
        assert_eq!(run_seeded(1, || 7), 7);
    }
}
