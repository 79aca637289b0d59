//! Failpoints: places in the code where a test can crash the process, or stop some of its work.
//! `ATOLL_FAILPOINT=link-sent:7` kills a debug build when it reaches the failpoint `link-sent` for the
//! seventh time. A release build has no failpoints.

use std::sync::{
    LazyLock,
    atomic::{AtomicI64, Ordering},
};

/// Counts a visit. Returns whether `ATOLL_FAILPOINT` names this failpoint and its count is reached.
pub fn is_reached(name: &str) -> bool {
    static CONFIGURED: LazyLock<Option<(String, AtomicI64)>> = LazyLock::new(|| {
        let setting = std::env::var("ATOLL_FAILPOINT").ok()?;
        let (name, count) = setting.split_once(':')?;
        Some((name.to_owned(), AtomicI64::new(count.parse().ok()?)))
    });
    cfg!(debug_assertions)
        && CONFIGURED.as_ref().is_some_and(|(configured, remaining)| {
            configured == name && remaining.fetch_sub(1, Ordering::Relaxed) <= 1
        })
}

/// Kills the process if this failpoint [is reached](is_reached).
pub fn reach(name: &str) {
    if is_reached(name) {
        // SIGKILL leaves no time to flush anything, as in a power failure.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}
