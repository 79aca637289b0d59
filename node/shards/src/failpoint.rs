//! Failpoints: places in the code where a test can crash the process. `ATOLL_FAILPOINT=link-sent:7`
//! kills a debug build when it reaches the failpoint `link-sent` for the seventh time. A release
//! build has no failpoints.

/// Kills the process if `ATOLL_FAILPOINT` names this failpoint and its count is reached.
#[cfg(debug_assertions)]
pub fn reach(name: &str) {
    use std::sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    };
    static CONFIGURED: LazyLock<Option<(String, AtomicU64)>> = LazyLock::new(|| {
        let setting = std::env::var("ATOLL_FAILPOINT").ok()?;
        let (name, count) = setting.split_once(':')?;
        Some((name.to_owned(), AtomicU64::new(count.parse().ok()?)))
    });
    let Some((configured, remaining)) = &*CONFIGURED else {
        return;
    };
    if configured == name && remaining.fetch_sub(1, Ordering::Relaxed) == 1 {
        // SIGKILL leaves no time to flush anything, as in a power failure.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

/// Does nothing: a release build has no failpoints.
#[cfg(not(debug_assertions))]
pub const fn reach(_: &str) {}
