//! `--smoke` shortens a benchmark, so that the tests can check that it still works.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Returns the amount of work to do: `measured` normally, and `brief` in a smoke test.
pub fn shorten<T>(measured: T, brief: T) -> T {
    if is_enabled() { brief } else { measured }
}
