//! Runs a [`LogThread`]: on a thread of its own and a disk thread, or inline in one task for
//! simulations, where one seed decides every order of events.
//!
//! While the disk writes and syncs one batch, the driver collects the next one. This is group
//! commit without a timer. With `durability = "replicated"`, writes count as durable in memory, and
//! a third thread syncs what the disk thread has written. Two more read old log entries, and write the
//! clock's bound.

use super::{
    driver::ShardDriver, event::LogThreadEvent, log_reads::LogRead, log_thread::LogThread,
};
use crate::hlc_bound::BoundWrite;
use futures::FutureExt as _;
use proto::environment::Clock;
use runtime::BlockingExecutor;
use std::{
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
    task::{Context, Poll, Wake, Waker},
    thread::{self, JoinHandle, Thread},
    time::Duration,
};
use store::StoreWriteBatch;
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc},
    task,
    time::{Instant, sleep_until, timeout_at},
};

/// Capacity of the log thread's event queue. A sender waits while the queue is full.
pub const EVENT_QUEUE_CAPACITY: usize = 4_096;
/// The total [weight](LogThreadEvent::weight) of the events that the driver handles before it
/// hands the next batch to the disk. The limit keeps the disk and the peers busy while the queue is
/// long.
const MAX_TURN_WEIGHT: usize = 512;

/// The interval of [`LogThreadEvent::Tick`] while the driver is active.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(25);
/// The longest interval. It is a little longer than that of heartbeats, so that one is due with each
/// tick.
const IDLE_TICK_INTERVAL: Duration = Duration::from_millis(255);

/// Sends ticks to a driver that runs inline, until it stops. `activity` is notified when the driver
/// needs the next one soon.
pub async fn send_ticks(events: mpsc::Sender<LogThreadEvent>, activity: Arc<Notify>) {
    loop {
        let sent_at = Instant::now();
        if events.send(LogThreadEvent::Tick).await.is_err() {
            return;
        }
        let is_active = timeout_at(sent_at + IDLE_TICK_INTERVAL, activity.notified()).await;
        if is_active.is_ok() {
            sleep_until(sent_at + TICK_INTERVAL).await;
        }
    }
}

/// The events of the log thread: those of its queue, and ticks. The thread times the ticks itself, so
/// an idle node without peers wakes up only one thread for each tick.
struct EventSource {
    queue: mpsc::Receiver<LogThreadEvent>,
    sender: mpsc::Sender<LogThreadEvent>,
    runtime: Handle,
    /// The task that passes the latest tick through the runtime.
    tick_task: Option<task::JoinHandle<()>>,
    waker: Waker,
    /// Notified when the driver needs the next tick soon.
    activity: Arc<Notify>,
    ticked_at: Instant,
    tick_interval: Duration,
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl EventSource {
    /// Must be called on the thread that waits for the events.
    fn new(
        queue: mpsc::Receiver<LogThreadEvent>,
        sender: mpsc::Sender<LogThreadEvent>,
        runtime: Handle,
        activity: Arc<Notify>,
    ) -> Self {
        Self {
            queue,
            sender,
            runtime,
            tick_task: None,
            waker: Arc::new(ThreadWaker(thread::current())).into(),
            activity,
            ticked_at: Instant::now(),
            tick_interval: Duration::ZERO,
        }
    }

    /// The messages of peers pass through the runtime. If it stalls, ticks must be late too: a
    /// primary then does not count that time as silence of its secondaries. At most one tick waits.
    fn send_tick_through_runtime(&mut self) {
        if self.tick_task.as_ref().is_none_or(task::JoinHandle::is_finished) {
            let sender = self.sender.clone();
            self.tick_task = Some(self.runtime.spawn(async move {
                // This fails only after the log thread has ended.
                let _ = sender.send(LogThreadEvent::Tick).await;
            }));
        }
    }

    /// Waits for the next event. Returns `None` if the queue is closed.
    fn wait(&mut self, driver: &ShardDriver) -> Option<LogThreadEvent> {
        if self.activity.notified().now_or_never().is_some() {
            self.tick_interval = self.tick_interval.min(TICK_INTERVAL);
        }
        loop {
            let remaining = self.tick_interval.saturating_sub(self.ticked_at.elapsed());
            if remaining.is_zero() {
                self.ticked_at = Instant::now();
                self.tick_interval = IDLE_TICK_INTERVAL;
                if !driver.has_peers() {
                    return Some(LogThreadEvent::Tick);
                }
                self.send_tick_through_runtime();
                continue;
            }
            match self.queue.poll_recv(&mut Context::from_waker(&self.waker)) {
                Poll::Ready(event) => return event,
                Poll::Pending => thread::park_timeout(remaining),
            }
        }
    }
}

/// Starts the log thread. The callback runs when it stops, and receives the fatal error if there was
/// one.
pub fn spawn(
    log: LogThread,
    event_sender: mpsc::Sender<LogThreadEvent>,
    events: mpsc::Receiver<LogThreadEvent>,
    clock: Arc<dyn Clock>,
    executor: BlockingExecutor,
    on_stop: Box<dyn FnOnce(Option<String>) + Send>,
) {
    match executor {
        BlockingExecutor::Threads => run_on_threads(log, event_sender, events, clock, on_stop),
        BlockingExecutor::Inline => {
            tokio::spawn(run_inline(log, events, clock, on_stop));
        }
    }
}

/// A job for one of the threads that wait for the disk.
enum DiskJob {
    WriteAndSync(StoreWriteBatch),
    Write(StoreWriteBatch),
    Sync(StoreWriteBatch),
    Read(LogRead),
    WriteBound(BoundWrite),
}

impl DiskJob {
    /// Creates the job that the driver's sync policy asks for.
    fn from_batch(batch: StoreWriteBatch, driver: &ShardDriver) -> Self {
        if driver.reports_written_batches() {
            Self::Write(batch)
        } else {
            Self::WriteAndSync(batch)
        }
    }

    fn run(self) -> LogThreadEvent {
        match self {
            Self::WriteAndSync(mut batch) => {
                let written = batch.write();
                LogThreadEvent::Synced(written.and_then(|()| batch.sync()))
            }
            Self::Write(mut batch) => LogThreadEvent::Written(batch.write().map(|()| batch)),
            Self::Sync(batch) => LogThreadEvent::Synced(batch.sync()),
            Self::WriteBound(write) => LogThreadEvent::BoundWritten(write.run()),
            Self::Read(read) => LogThreadEvent::LogRead(read.run()),
        }
    }
}

fn run_on_threads(
    mut log: LogThread,
    event_sender: mpsc::Sender<LogThreadEvent>,
    events: mpsc::Receiver<LogThreadEvent>,
    clock: Arc<dyn Clock>,
    on_stop: Box<dyn FnOnce(Option<String>) + Send>,
) {
    let (disk_jobs, disk_thread) = spawn_disk_thread("disk", event_sender.clone());
    let (sync_jobs, sync_thread) = spawn_disk_thread("sync", event_sender.clone());
    let (read_jobs, read_thread) = spawn_disk_thread("log-read", event_sender.clone());
    let (bound_jobs, bound_thread) = spawn_disk_thread("clock-bound", event_sender.clone());
    let runtime = Handle::current();
    let run_log_thread = move || {
        let mut events = EventSource::new(events, event_sender, runtime, log.shards.activity());
        while let Some(first) = events.wait(&log.shards) {
            let mut turn = DriverTurn::default();
            turn.handle_event(&mut log, first, &*clock);
            while turn.weight < MAX_TURN_WEIGHT
                && let Ok(event) = events.queue.try_recv()
            {
                turn.handle_event(&mut log, event, &*clock);
            }
            if log.shards.fatal_error().is_some() || turn.is_last {
                break;
            }
            if let Some(batch) = log.shards.take_batch() {
                let job = DiskJob::from_batch(batch, &log.shards);
                disk_jobs.send(job).expect("the disk thread outlives the log thread");
            }
            if let Some(batch) = log.shards.take_batch_to_sync() {
                sync_jobs
                    .send(DiskJob::Sync(batch))
                    .expect("the sync thread outlives the log thread");
            }
            if let Some(write) = log.shards.take_bound_write() {
                bound_jobs
                    .send(DiskJob::WriteBound(write))
                    .expect("the thread of the bound outlives the log thread");
            }
            if let Some(read) = log.shards.take_log_read() {
                read_jobs
                    .send(DiskJob::Read(read))
                    .expect("the reading thread outlives the log thread");
            }
        }
        // After a fatal error the disk may hang, so the driver reports the error without waiting
        // for the disk threads. After a normal stop it first syncs everything that it acknowledged.
        if log.shards.fatal_error().is_none() {
            drop((disk_jobs, sync_jobs, read_jobs, bound_jobs, events));
            let _ =
                (disk_thread.join(), sync_thread.join(), read_thread.join(), bound_thread.join());
            sync_remaining_writes(&mut log.shards);
        }
        on_stop(log.shards.fatal_error().map(str::to_owned));
    };
    spawn_thread("log", run_log_thread);
}

/// Starts a thread that executes disk jobs and sends their results to the driver.
fn spawn_disk_thread(
    name: &str,
    event_sender: mpsc::Sender<LogThreadEvent>,
) -> (SyncSender<DiskJob>, JoinHandle<()>) {
    let (job_sender, jobs) = sync_channel::<DiskJob>(1);
    let work = move || {
        for job in jobs {
            // Sending fails only after the log thread has ended. Then nobody needs the result.
            let _ = event_sender.blocking_send(job.run());
        }
    };
    (job_sender, spawn_thread(name, work))
}

/// Starts a named thread, so that profiles show its name. These threads only wait for each other
/// and for the disk.
fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(work).expect("the operating system can start a thread")
}

/// Syncs writes that were acknowledged before they were synced.
fn sync_remaining_writes(driver: &mut ShardDriver) {
    if let Some(batch) = driver.take_unsynced_batch()
        && let Err(error) = batch.sync()
    {
        tracing::error!(%error, "the last acknowledged writes could not be synced to this disk");
    }
}

pub(super) async fn run_inline(
    mut log: LogThread,
    mut events: mpsc::Receiver<LogThreadEvent>,
    clock: Arc<dyn Clock>,
    on_stop: Box<dyn FnOnce(Option<String>) + Send>,
) {
    while let Some(first) = events.recv().await {
        let mut turn = DriverTurn::default();
        turn.handle_event(&mut log, first, &*clock);
        while turn.weight < MAX_TURN_WEIGHT
            && let Ok(event) = events.try_recv()
        {
            turn.handle_event(&mut log, event, &*clock);
        }
        while let Some(job) = next_inline_job(&mut log.shards) {
            log.handle_event(job.run(), clock.now());
        }
        if let Some(batch) = log.shards.take_batch_to_sync() {
            log.handle_event(DiskJob::Sync(batch).run(), clock.now());
        }
        if turn.is_last {
            sync_remaining_writes(&mut log.shards);
        }
        if log.shards.fatal_error().is_some() || turn.is_last {
            break;
        }
    }
    on_stop(log.shards.fatal_error().map(str::to_owned));
}

fn next_inline_job(driver: &mut ShardDriver) -> Option<DiskJob> {
    if let Some(write) = driver.take_bound_write() {
        return Some(DiskJob::WriteBound(write));
    }
    match driver.take_log_read() {
        Some(read) => Some(DiskJob::Read(read)),
        None => {
            let batch = driver.take_batch()?;
            Some(DiskJob::from_batch(batch, driver))
        }
    }
}

/// The events that the driver handles between two batches.
#[derive(Default)]
struct DriverTurn {
    weight: usize,
    /// Whether the driver stops after these events.
    is_last: bool,
}

impl DriverTurn {
    fn handle_event(&mut self, log: &mut LogThread, event: LogThreadEvent, clock: &dyn Clock) {
        self.weight += event.weight();
        self.is_last |= matches!(event, LogThreadEvent::Stop(_));
        log.handle_event(event, clock.now());
    }
}
