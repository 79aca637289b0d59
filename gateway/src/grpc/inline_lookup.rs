//! Lets the task of a connection answer one lookup itself.
//!
//! A connection starts all calls that have arrived, so that admission control sees them before any
//! of them runs. Then each call continues on a task of its own, and several threads answer them.
//! Only the last lookup does not need that: the connection's task has nothing else to do, and to
//! wake another thread can take as long as the lookup.

use super::lookup;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Waker},
};

/// The most recently received lookup, which runs on the connection's own task. Clones share it.
#[derive(Clone, Default)]
pub(super) struct InlineLookup(Arc<InlineLookupState>);

#[derive(Default)]
struct InlineLookupState {
    /// Whether the call that starts next is a lookup.
    next_call_is_lookup: AtomicBool,
    call: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl InlineLookup {
    /// Notes the path of the call that starts next.
    pub(super) fn set_next_call_path(&self, path: &str) {
        self.0
            .next_call_is_lookup
            .store(path == lookup::PATH, Ordering::Relaxed);
    }

    /// Spawns a call that has started. A lookup is kept for [`Self::run`] instead, and the one that
    /// was kept before is spawned.
    pub(super) fn spawn_or_defer(&self, call: BoxFuture<'static, ()>) {
        let on_own_task = if self.0.next_call_is_lookup.load(Ordering::Relaxed) {
            self.0.call.lock().replace(call)
        } else {
            Some(call)
        };
        if let Some(call) = on_own_task {
            tokio::spawn(call);
        }
    }

    /// Whether a lookup waits for [`Self::run`].
    pub(super) fn is_waiting(&self) -> bool {
        self.0.call.lock().is_some()
    }

    /// Runs the lookup on this task until it is answered or has to wait. In that case it gets a task
    /// of its own. Returns whether there was a lookup.
    pub(super) fn run(&self) -> bool {
        let Some(mut call) = self.0.call.lock().take() else {
            return false;
        };
        // A spawned task polls again at once and registers its own waker.
        let mut context = Context::from_waker(Waker::noop());
        if call.as_mut().poll(&mut context).is_pending() {
            tokio::spawn(call);
        }
        true
    }
}
