//! Keeps one task running for each key of a set that changes, such as the partitions that a node leads.
//!
//! A worker computes the wanted keys whenever their inputs change, and passes them to [`Jobs::update`].

use crate::workers::spawn_subtask;
use futures::{
    FutureExt as _,
    future::{AbortHandle, abortable},
};
use std::collections::{BTreeMap, BTreeSet};

/// The running jobs of a worker, by key. `S` is what the worker shares with each job, if anything.
///
/// A job is stopped at its next `await`, so it must be safe to stop it at any moment. On another
/// thread, it can briefly overlap with its successor. Dropping this value stops all jobs.
pub struct Jobs<K, S = ()> {
    running: BTreeMap<K, Job<S>>,
}

struct Job<S> {
    state: S,
    task: AbortHandle,
}

impl<S> Drop for Job<S> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<K, S> Default for Jobs<K, S> {
    fn default() -> Self {
        Self { running: BTreeMap::new() }
    }
}

impl<K: Ord> Jobs<K> {
    /// Stops the jobs that are no longer wanted, and then starts the missing ones. Both happen in the
    /// order of the keys, so that simulations repeat exactly.
    ///
    /// A job that has ended by itself is not started again while its key stays wanted.
    pub fn update<F>(&mut self, wanted: impl IntoIterator<Item = K>, mut start: impl FnMut(&K) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.update_with_state(wanted, |key| ((), start(key)));
    }
}

impl<K: Ord, S> Jobs<K, S> {
    /// Like [`Jobs::update`], but `start` also returns the job's state for [`Self::states`].
    pub fn update_with_state<F>(
        &mut self,
        wanted: impl IntoIterator<Item = K>,
        mut start: impl FnMut(&K) -> (S, F),
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let wanted: BTreeSet<K> = wanted.into_iter().collect();
        self.running.retain(|key, _| wanted.contains(key));
        for key in wanted {
            self.running.entry(key).or_insert_with_key(|key| {
                let (state, job) = start(key);
                let (job, task) = abortable(job);
                spawn_subtask(job.map(drop));
                Job { state, task }
            });
        }
    }

    /// The key and the state of each wanted job.
    pub fn states(&self) -> impl Iterator<Item = (&K, &S)> {
        self.running.iter().map(|(key, job)| (key, &job.state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::sync::{mpsc, oneshot};

    /// A job that never ends by itself, and a receiver that fails once the job was stopped.
    fn endless_job() -> (oneshot::Receiver<()>, impl Future<Output = ()>) {
        let (alive, stopped) = oneshot::channel();
        let job = async move {
            let _alive = alive;
            pending::<()>().await;
        };
        (stopped, job)
    }

    #[tokio::test]
    async fn missing_jobs_start_once_in_the_order_of_their_keys() {
        let (sender, mut started) = mpsc::unbounded_channel();
        let mut jobs = Jobs::default();
        for wanted in [vec![3, 1, 3], vec![4, 3, 2, 1]] {
            jobs.update(wanted, |&key| {
                let sender = sender.clone();
                async move { sender.send(key).unwrap() }
            });
        }
        drop(sender);
        let mut keys = Vec::new();
        while let Some(key) = started.recv().await {
            keys.push(key);
        }
        assert_eq!(keys, [1, 3, 2, 4]);
    }

    #[tokio::test]
    async fn job_stops_when_its_key_is_no_longer_wanted_or_its_owner_ends() {
        let mut receivers = Vec::new();
        let mut jobs = Jobs::default();
        for wanted in [vec![1, 2], vec![2]] {
            jobs.update(wanted, |_| {
                let (stopped, job) = endless_job();
                receivers.push(stopped);
                job
            });
        }
        let [first, mut second] = receivers.try_into().unwrap();
        first.await.unwrap_err();
        assert_eq!(second.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        drop(jobs);
        second.await.unwrap_err();
    }

    #[tokio::test]
    async fn ended_job_starts_again_only_after_its_key_was_absent() {
        let mut starts = 0;
        let mut jobs = Jobs::default();
        for wanted in [vec!['a', 'b'], vec!['a'], vec!['a', 'b']] {
            jobs.update_with_state(wanted, |_| {
                starts += 1;
                (starts, ready(()))
            });
            tokio::task::yield_now().await;
        }
        assert_eq!(jobs.states().collect::<Vec<_>>(), [(&'a', &1), (&'b', &3)]);
    }
}
