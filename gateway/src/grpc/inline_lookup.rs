//! Lets the task of a connection answer a few lookups itself.
//!
//! A connection starts all calls that have arrived, so that admission control sees them before any
//! of them runs. Then it answers the first lookups, and sends their responses together. This
//! saves changes of thread and system calls. All other calls continue on tasks of
//! their own, so a busy connection still uses all threads.

use super::lookup;
use crate::admission::{InlineOffer, StartLimiter};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::{
    mem::take,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tokio::{sync::SemaphorePermit, task::yield_now};

/// The number of lookups that a connection answers before it reads again.
const MAX_INLINE_LOOKUPS: usize = 8;

/// The lookups that wait for the connection's own task. Clones share them.
#[derive(Clone, Default)]
pub(super) struct InlineLookups {
    calls: Arc<Mutex<Vec<BoxFuture<'static, ()>>>>,
    offer: InlineOffer,
}

impl InlineLookups {
    /// Returns the offer for the call that starts next, if it may run on the connection's task.
    pub(super) fn offer_for(&self, path: &str) -> Option<InlineOffer> {
        let may_run = path == lookup::PATH && self.calls.lock().len() < MAX_INLINE_LOOKUPS;
        may_run.then(|| self.offer.clone())
    }

    /// Starts a call. If it has accepted the offer, it waits for [`InlineRunner::run`]; otherwise
    /// it gets a task of its own. Returns `false` if the call completed at once.
    pub(super) fn start(&self, mut call: BoxFuture<'static, ()>) -> bool {
        let is_inline = self.offer.take_acceptance();
        if !is_pending(&mut call) {
            return false;
        }
        if is_inline {
            self.calls.lock().push(call);
        } else {
            tokio::spawn(call);
        }
        true
    }

    fn is_empty(&self) -> bool {
        self.calls.lock().is_empty()
    }
}

/// Polls a call without a waker. Whoever continues the call polls it again and registers one.
fn is_pending(call: &mut BoxFuture<'static, ()>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    call.as_mut().poll(&mut context).is_pending()
}

/// Runs the inline lookups of a connection when it is their turn.
pub(super) struct InlineRunner<'a> {
    lookups: &'a InlineLookups,
    limiter: &'a StartLimiter,
    /// Whether the previous poll of the connection's task answered lookups.
    has_just_run: bool,
    next_turn: Option<BoxFuture<'a, Option<SemaphorePermit<'a>>>>,
}

impl<'a> InlineRunner<'a> {
    pub(super) fn new(lookups: &'a InlineLookups, limiter: &'a StartLimiter) -> Self {
        Self {
            lookups,
            limiter,
            has_just_run: false,
            next_turn: None,
        }
    }

    /// Runs each lookup on this task until it is answered or has to wait. In that case it gets a task
    /// of its own. Returns whether any lookup ran.
    pub(super) fn run(&mut self, context: &mut Context<'_>) -> bool {
        let has_just_run = take(&mut self.has_just_run);
        if self.lookups.is_empty() {
            return false;
        }
        let Poll::Ready(_permit) = self.poll_turn(has_just_run, context) else {
            return false;
        };
        let calls = take(&mut *self.lookups.calls.lock());
        for mut call in calls {
            if is_pending(&mut call) {
                tokio::spawn(call);
            }
        }
        self.has_just_run = true;
        true
    }

    /// Makes the task run again if lookups have arrived since [`Self::run`] answered some.
    pub(super) fn wake_for_next(&self, context: &Context<'_>) {
        if self.has_just_run && !self.lookups.is_empty() {
            context.waker().wake_by_ref();
        }
    }

    /// Waits for a start permit. Unless the gateway is idle, it also waits until the runtime has
    /// polled its sockets, so that other connections are read and their calls admitted or rejected.
    fn poll_turn(
        &mut self,
        has_just_run: bool,
        context: &mut Context<'_>,
    ) -> Poll<Option<SemaphorePermit<'a>>> {
        let permits = self.limiter.permits();
        if !has_just_run
            && self.next_turn.is_none()
            && let Ok(permit) = permits.try_acquire()
        {
            return Poll::Ready(Some(permit));
        }
        let next_turn = self.next_turn.get_or_insert_with(|| {
            Box::pin(async move {
                let permit = permits.acquire().await.ok();
                // A yield ends at the next poll, and the connection's task is polled for many
                // reasons. A separate task is polled again only after the sockets.
                let _ = tokio::spawn(yield_now()).await;
                permit
            })
        });
        let permit = ready!(next_turn.as_mut().poll(context));
        self.next_turn = None;
        Poll::Ready(permit)
    }
}

/// Drops the lookups of a connection that has ended. Each of them refers to the list that contains
/// it, so they would otherwise keep their admission permits forever.
impl Drop for InlineRunner<'_> {
    fn drop(&mut self) {
        let calls = take(&mut *self.lookups.calls.lock());
        drop(calls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{future::poll_fn, sync::mpsc};

    /// Starts lookups that send their numbers when they run. Returns how many had an offer.
    fn start_lookups(lookups: &InlineLookups, count: usize, ran: &mpsc::Sender<usize>) -> usize {
        let start = |number: &usize| {
            let offer = lookups.offer_for(lookup::PATH);
            let (number, ran) = (*number, ran.clone());
            let is_inline = offer.as_ref().map(InlineOffer::accept).is_some();
            assert!(lookups.start(Box::pin(async move {
                futures::pending!();
                ran.send(number).unwrap();
            })));
            is_inline
        };
        (0..count).filter(start).count()
    }

    #[tokio::test]
    async fn only_the_first_lookups_run_on_the_task_of_the_connection() {
        let (lookups, limiter) = (InlineLookups::default(), StartLimiter::default());
        let (sender, ran) = mpsc::channel();
        assert!(lookups.offer_for("/other").is_none());
        let inline_count = start_lookups(&lookups, MAX_INLINE_LOOKUPS + 1, &sender);
        assert_eq!(inline_count, MAX_INLINE_LOOKUPS);
        let mut runner = InlineRunner::new(&lookups, &limiter);
        assert!(runner.run(&mut Context::from_waker(Waker::noop())));
        assert!(ran.try_iter().eq(0..MAX_INLINE_LOOKUPS));
        yield_now().await;
        assert!(ran.try_iter().eq([MAX_INLINE_LOOKUPS]));
    }

    #[tokio::test]
    async fn inline_lookups_do_not_overtake_calls_that_wait_for_a_permit() {
        let (lookups, limiter) = (InlineLookups::default(), StartLimiter::default());
        let (sender, ran) = mpsc::channel();
        let only_permit = limiter.permits().acquire().await.unwrap();
        let (other_limiter, other_sender) = (limiter.clone(), sender.clone());
        tokio::spawn(async move {
            other_limiter
                .run(async move { other_sender.send(99) })
                .await
        });
        yield_now().await;
        start_lookups(&lookups, 2, &sender);
        drop(only_permit);
        let mut runner = InlineRunner::new(&lookups, &limiter);
        poll_fn(|context| match runner.run(context) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
        assert!(ran.try_iter().eq([99, 0, 1]));
    }
}
