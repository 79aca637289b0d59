//! Decides when the followers of one stream on this node deliver their chunks, and which do so together.
//!
//! A write to a shard costs about the same for one event as for ten. So one delivery is in flight at
//! a time, and the next one takes the chunks that all partitions have got meanwhile. If a delivery
//! fails, each of its followers goes on alone until it succeeds, so that one cannot stop the others.

use super::{
    FollowerEnvironment, Running, activity::StreamCounters, delivery::deliver, follower::Follower,
};
use datapath::write::writer::ReaderToken;
use futures::{StreamExt as _, stream::FuturesUnordered};
use proto::{event_stream::StreamPartition, id::RowSetId};
use registry::Catalog;
use runtime::{wait_for_next_period, workers::record_error};
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, sleep, sleep_until},
};

/// How often the followers look for chunks whose writers have stopped waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The other partitions wait no longer than this for a delivery, which may be waiting for a failover.
const MAX_WAIT_FOR_DELIVERY: Duration = Duration::from_millis(25);
const FIRST_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Shorter failures are usual while a shard fails over, or while new definitions spread.
const REPORT_FAILURES_AFTER: Duration = Duration::from_secs(5);

/// What the followers of one stream on this node share.
pub(super) struct StreamState {
    pub counters: Arc<StreamCounters>,
    /// Has a permit for each row that the followers of all streams may have in flight.
    pub row_permits: Arc<Semaphore>,
    /// One bit for each partition that may have new chunks.
    due: AtomicU16,
    has_due: Notify,
}

impl StreamState {
    pub fn new(counters: Arc<StreamCounters>, row_permits: Arc<Semaphore>) -> Self {
        Self { counters, row_permits, due: AtomicU16::new(0), has_due: Notify::new() }
    }

    /// Says that a partition has chunks to deliver.
    pub fn wake_up(&self, partition: StreamPartition) {
        if self.due.fetch_or(bit_of(partition), Ordering::AcqRel) & bit_of(partition) == 0 {
            self.has_due.notify_one();
        }
    }

    /// Takes out the idle followers that are due, and whose shards have new entries.
    fn take_due(&self, idle: &mut Vec<Arc<Follower>>) -> Vec<Arc<Follower>> {
        let bits = |follower: &Follower| bit_of(follower.assignment.partition);
        let of_idle = idle.iter().fold(0, |all, follower| all | bits(follower));
        let due = self.due.fetch_and(!of_idle, Ordering::AcqRel);
        idle.extract_if(.., |follower| due & bits(follower) != 0 && follower.may_have_chunks())
            .collect()
    }
}

const fn bit_of(partition: StreamPartition) -> u16 {
    1 << partition.0
}

pub(super) struct Dispatcher {
    pub environment: Arc<FollowerEnvironment>,
    pub stream: RowSetId,
    pub state: Arc<StreamState>,
    pub running: watch::Receiver<Running>,
}

impl Dispatcher {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut catalogs = self.environment.catalogs.clone();
        let mut running = self.running.clone();
        loop {
            let followers =
                running.borrow_and_update().followers_of(self.stream).cloned().collect();
            let revision = catalogs.borrow().definitions_revision();
            // Primaries would keep refusing the events of a generation that was dropped meanwhile.
            let outdated = async {
                catalogs.wait_for(|newest| newest.definitions_revision() != revision).await.is_ok()
            };
            tokio::select! {
                biased;
                () = self.dispatch(followers) => {}
                true = outdated => {}
                Ok(()) = running.changed() => {}
            }
        }
    }

    /// Runs until it is dropped.
    async fn dispatch(&self, mut idle: Vec<Arc<Follower>>) {
        let due = &self.state.due;
        due.store(u16::MAX, Ordering::Release);
        let mut together = FuturesUnordered::new();
        let mut alone = FuturesUnordered::new();
        let mut overdue_at = Instant::now();
        let mut poll = pin!(wait_for_next_period(POLL_INTERVAL));
        loop {
            let mut may_deliver = together.is_empty() || Instant::now() >= overdue_at;
            let followers = if may_deliver { self.state.take_due(&mut idle) } else { Vec::new() };
            if !followers.is_empty() {
                if let Some(reader) = self.find_common_token(&followers) {
                    together.push(self.deliver_together(followers, reader));
                    overdue_at = Instant::now() + MAX_WAIT_FOR_DELIVERY;
                    may_deliver = false;
                } else {
                    alone
                        .extend(followers.into_iter().map(|follower| self.deliver_alone(follower)));
                }
            }
            tokio::select! {
                biased;
                Some((followers, is_delivered)) = together.next() => {
                    if is_delivered {
                        // Those that a full delivery has left out come first in the next one.
                        idle.extend(followers.into_iter().rev());
                    } else {
                        alone.extend(followers.into_iter().map(|follower| self.deliver_alone(follower)));
                    }
                }
                Some(follower) = alone.next() => idle.push(follower),
                () = &mut poll => {
                    due.store(u16::MAX, Ordering::Release);
                    poll.set(wait_for_next_period(POLL_INTERVAL));
                }
                () = self.state.has_due.notified(), if may_deliver => {}
                () = sleep_until(overdue_at), if !may_deliver => {}
            }
        }
    }

    /// Returns `None` while nodes of the previous release would refuse a token for several shards.
    fn find_common_token(&self, followers: &[Arc<Follower>]) -> Option<ReaderToken> {
        if let [only] = followers {
            return Some(only.assignment.token);
        }
        let running = self.running.borrow();
        // The token must come from a placement in which this node leads all these shards.
        let are_current = followers.iter().all(|follower| running.contains(follower));
        let is_understood = self.environment.catalogs.borrow().registry().has_safe_defaults();
        if are_current && is_understood { running.all_shards } else { None }
    }

    async fn deliver_together(
        &self,
        followers: Vec<Arc<Follower>>,
        reader: ReaderToken,
    ) -> (Vec<Arc<Follower>>, bool) {
        let is_delivered = deliver(&followers, reader, &self.catalog()).await.is_ok();
        (followers, is_delivered)
    }

    async fn deliver_alone(&self, follower: Arc<Follower>) -> Arc<Follower> {
        let started = Instant::now();
        let followers = std::slice::from_ref(&follower);
        while let Err(error) = deliver(followers, follower.assignment.token, &self.catalog()).await
        {
            if started.elapsed() > REPORT_FAILURES_AFTER {
                record_error(error.context("count the events of a stream"));
            }
            sleep(started.elapsed().clamp(FIRST_BACKOFF, MAX_BACKOFF)).await;
        }
        follower
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.environment.catalogs.borrow())
    }
}
