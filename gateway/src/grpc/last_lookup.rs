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

/// The last lookup of a connection. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LastLookup(Arc<LastLookupState>);

#[derive(Default)]
struct LastLookupState {
    /// Whether the call that was announced last is a lookup.
    is_next: AtomicBool,
    call: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl LastLookup {
    /// Announces the next call by its path.
    pub(super) fn announce_call(&self, path: &str) {
        self.0
            .is_next
            .store(path == lookup::PATH, Ordering::Relaxed);
    }

    /// Continues a call that has started, now or when the connection's task is ready for it.
    pub(super) fn continue_call(&self, call: BoxFuture<'static, ()>) {
        let on_own_task = if self.0.is_next.load(Ordering::Relaxed) {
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
