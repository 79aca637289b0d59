//! Limits how many admitted calls start at the same time.
//!
//! If all admitted calls started together, the runtime could not read or reject other calls until
//! the last of them had finished. So each call waits for a start permit. There are as many permits
//! as worker threads. A call with a permit first yields to the tasks of connections. It returns the
//! permit when it waits for the first time, so calls that wait for other nodes or a disk block
//! nobody. The lookups that a connection answers itself share one permit.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::{Arc, OnceLock},
};
use tokio::{runtime::Handle, sync::Semaphore, task::yield_now};

/// Hands out the start permits. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct StartLimiter(Arc<OnceLock<Semaphore>>);

impl StartLimiter {
    /// Runs `work` once a start permit is free.
    pub async fn run<W: Future>(&self, work: W) -> W::Output {
        let mut permit = self.permits().acquire().await.ok();
        yield_now().await;
        let mut work = pin!(work);
        poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            permit = None;
            polled
        })
        .await
    }

    /// The permits. Callers get them in the order in which they ask.
    pub fn permits(&self) -> &Semaphore {
        self.0.get_or_init(|| {
            let threads = Handle::current().metrics().num_workers();
            Semaphore::new(threads)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::{Arc, Mutex},
        task::Poll,
    };

    #[tokio::test]
    async fn connection_tasks_run_before_the_next_call_starts() {
        let start_limiter = Arc::new(StartLimiter::default());
        let events = Arc::<Mutex<Vec<_>>>::default();
        let mut calls = Vec::new();
        for call in 0..3 {
            let start_limiter = Arc::clone(&start_limiter);
            let events = Arc::clone(&events);
            calls.push(tokio::spawn(async move {
                let record = |event| events.lock().unwrap().push(event);
                start_limiter
                    .run(async {
                        record(format!("call {call}"));
                        // The task of a connection that becomes ready while the call runs.
                        let events = Arc::clone(&events);
                        tokio::spawn(async move {
                            events.lock().unwrap().push(format!("connection {call}"));
                        });
                    })
                    .await;
            }));
        }
        for call in calls {
            call.await.unwrap();
        }
        let expected = (0..3).flat_map(|n| [format!("call {n}"), format!("connection {n}")]);
        assert_eq!(*events.lock().unwrap(), expected.collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn waiting_call_has_returned_its_start_permit() {
        let start_limiter = StartLimiter::default();
        let mut slow = pin!(start_limiter.run(std::future::pending::<()>()));
        let polled = poll_fn(|context| Poll::Ready(slow.as_mut().poll(context).is_ready()));
        assert!(!polled.await);
        yield_now().await;
        let polled = poll_fn(|context| Poll::Ready(slow.as_mut().poll(context).is_ready()));
        assert!(!polled.await, "the call has started and is waiting");
        assert_eq!(start_limiter.run(async { 7 }).await, 7);
    }
}
