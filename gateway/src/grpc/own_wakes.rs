//! Lets a task poll again at once when it wakes itself.
//!
//! A connection that answers a lookup on its own task wakes that task. The runtime takes this for further work, and
//! wakes an idle thread to share it. With one call in flight, that thread finds nothing to do, and its system calls
//! are a quarter of the lookup's CPU time.

use futures::task::AtomicWaker;
use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// After this many polls in a row, the task lets others run.
const MAX_POLLS: usize = 3;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
struct WakeFilter {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for WakeFilter {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake();
        }
    }
}

/// Like [`poll_fn`]. A wake during `poll` repeats it, instead of reaching the runtime.
pub(super) async fn poll_until_quiet<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    let filter = Arc::new(WakeFilter::default());
    let waker = Waker::from(Arc::clone(&filter));
    poll_fn(|context| {
        filter.task.register(context.waker());
        for _ in 0..MAX_POLLS {
            filter.state.swap(POLLING, Ordering::AcqRel);
            let result = poll(&mut Context::from_waker(&waker));
            let was_woken = filter.state.swap(IDLE, Ordering::AcqRel) == WOKEN;
            if result.is_ready() || !was_woken {
                return result;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::RefCell, pin::pin, sync::atomic::AtomicUsize};

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_later_wakes_and_endless_ones_reach_the_runtime() {
        for (own_wakes, expected_polls, expected_wakes) in [(0, 1, 0), (2, 3, 0), (99, 3, 1)] {
            let count = Arc::new(WakeCount::default());
            let wakers = RefCell::new(Vec::new());
            let future = pin!(poll_until_quiet(|context| {
                wakers.borrow_mut().push(context.waker().clone());
                if wakers.borrow().len() <= own_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let waker = Waker::from(Arc::clone(&count));
            assert!(future.poll(&mut Context::from_waker(&waker)).is_pending());
            let wakes = || count.0.load(Ordering::Relaxed);
            assert_eq!((wakers.borrow().len(), wakes()), (expected_polls, expected_wakes));
            wakers.borrow()[0].wake_by_ref();
            assert_eq!(wakes(), expected_wakes + 1);
        }
    }
}
