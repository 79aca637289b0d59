//! Limits how many received bytes wait for the log thread. A reader pauses at the limit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The most bytes of one reader that may wait. This region's writes and messages queue behind them.
/// The log thread handles this much within milliseconds.
const MAX_BACKLOG_BYTES: usize = 512 << 10;

/// The bytes of one reader that wait for the log thread.
#[derive(Debug, Clone, Default)]
pub struct ReceiveBacklog(Arc<AtomicUsize>);

/// A share of the backlog, which is released when the permit is dropped.
#[derive(Debug)]
pub struct BacklogPermit {
    backlog: ReceiveBacklog,
    bytes: usize,
}

impl ReceiveBacklog {
    /// How long a reader pauses before it checks the backlog again.
    pub const PAUSE: Duration = Duration::from_millis(2);

    /// Whether the reader must pause.
    pub fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= MAX_BACKLOG_BYTES
    }

    /// Adds bytes to the backlog.
    #[must_use]
    pub fn add(&self, bytes: usize) -> BacklogPermit {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        BacklogPermit { backlog: self.clone(), bytes }
    }
}

impl BacklogPermit {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for BacklogPermit {
    fn drop(&mut self) {
        self.backlog.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
