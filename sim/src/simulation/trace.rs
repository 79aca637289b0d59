//! The events of a run with simulated microseconds, and their hash.
//!
//! Two runs of a seed must have the same trace. It is not a log for people. It must not contain
//! anything that depends on the process, such as task ids, memory addresses or the real time.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceHash {
    /// The hash of all events in order.
    pub hash: u64,
    /// The number of events.
    pub event_count: usize,
}

impl fmt::Display for TraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} over {} events", self.hash, self.event_count)
    }
}

/// The trace of a run. Clones add events to the same trace.
#[derive(Debug, Clone, Default)]
pub struct RunTrace(Arc<Mutex<Vec<String>>>);

impl RunTrace {
    /// Adds an event with its time.
    pub fn add_event_at(&self, at: Duration, event: impl fmt::Display) {
        let line = format!("{} {event}", at.as_micros());
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(line);
    }

    /// The events so far. Each line has the microseconds and then the event.
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn hash(&self) -> TraceHash {
        let lines = self.lines();
        let hash = lines.iter().fold(0, |hash, line| xxh3_64_with_seed(line.as_bytes(), hash));
        TraceHash { hash, event_count: lines.len() }
    }
}
