//! Workers: the tasks that run in the background until the node stops. Each has a name, a state and its last
//! error, which `atoll status --workers` shows.

use futures::future::{BoxFuture, select};
use parking_lot::Mutex;
use proto::backoff::Backoff;
use serde::{Deserialize, Serialize};
use std::{fmt::Display, path::Path, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

/// How long a stop waits for running calls and for the disk.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the first restart. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// The longest pause. A worker that ran for longer than this starts with the shortest one again.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How often a step that does not end counts as an error. The alert on the errors of workers needs
/// one in every eleven minutes.
const HANG_INTERVAL: Duration = Duration::from_mins(5);

tokio::task_local! {
    static CURRENT: Arc<Mutex<Worker>>;
}

/// What a worker does now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerState {
    Running,
    /// It failed, and restarts after a pause.
    Backoff,
    /// It has completed its work.
    Done,
    /// It ended although the node needs it, and cannot restart.
    Failed,
}

impl WorkerState {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Backoff => "backoff",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}

/// The state of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    pub name: String,
    pub state: WorkerState,
    pub restart_count: u64,
    pub error_count: u64,
    /// The last error, and how long ago it happened.
    pub last_error: Option<(String, Duration)>,
}

struct Worker {
    name: String,
    state: WorkerState,
    restart_count: u64,
    error_count: u64,
    last_error: Option<(String, Instant)>,
}

/// Records an error after which the calling worker continues. Does nothing outside a worker.
pub fn record_error(error: impl Display) {
    let _ = CURRENT.try_with(|worker| {
        let mut worker = worker.lock();
        worker.error_count += 1;
        worker.last_error = Some((format!("{error:#}"), Instant::now()));
    });
}

/// Waits for a step that has no timeout and cannot be cancelled, such as disk IO. For as long as the
/// step hangs, the calling worker records errors, because nothing else would show that it has stopped.
pub async fn report_if_hanging<T>(step: impl Future<Output = T>) -> T {
    if CURRENT.try_with(|_| ()).is_err() {
        return step.await;
    }
    let mut step = pin!(step);
    let mut minutes = 0;
    loop {
        if let Ok(output) = timeout(HANG_INTERVAL, &mut step).await {
            return output;
        }
        minutes += HANG_INTERVAL.as_secs() / 60;
        record_hang(minutes);
    }
}

fn record_hang(minutes: u64) {
    let worker = CURRENT.with(|worker| worker.lock().name.clone());
    tracing::warn!(worker, minutes, "a worker hangs; check the node's disk");
    record_error(format!("a step has been hanging for {minutes} minutes; check the node's disk"));
}

/// Wraps the function of a thread that the calling worker starts, so that [`record_error`] works there too.
///
/// # Panics
///
/// Outside a worker.
pub fn as_part_of_worker(work: impl FnOnce() + Send) -> impl FnOnce() + Send {
    let worker = CURRENT.with(Arc::clone);
    move || CURRENT.sync_scope(worker, work)
}

/// Like [`tokio::spawn`], but the errors that the task records count for the calling worker, if there is one.
pub fn spawn_subtask(task: impl Future<Output = ()> + Send + 'static) {
    match CURRENT.try_with(Arc::clone) {
        Ok(worker) => tokio::spawn(CURRENT.scope(worker, task)),
        Err(_) => tokio::spawn(task),
    };
}

fn set_state(state: WorkerState) {
    CURRENT.with(|worker| worker.lock().state = state);
}

/// What the task of a worker returns: nothing, or the reason why it ended.
pub trait WorkerOutput {
    fn into_result(self) -> anyhow::Result<()>;
}

impl WorkerOutput for () {
    fn into_result(self) -> anyhow::Result<()> {
        Ok(())
    }
}

impl WorkerOutput for anyhow::Result<()> {
    fn into_result(self) -> Self {
        self
    }
}

/// Lists the workers of a node. Clones list the same ones.
#[derive(Clone, Default)]
pub struct WorkerTable(Arc<Mutex<Vec<Arc<Mutex<Worker>>>>>);

impl WorkerTable {
    /// The workers, in the order of their start.
    pub fn statuses(&self) -> Vec<WorkerStatus> {
        let status = |worker: &Worker| WorkerStatus {
            name: worker.name.clone(),
            state: worker.state,
            restart_count: worker.restart_count,
            error_count: worker.error_count,
            last_error: worker.last_error.clone().map(|(error, at)| (error, at.elapsed())),
        };
        self.0.lock().iter().map(|worker| status(&worker.lock())).collect()
    }
}

/// Starts, supervises and stops the workers of a node. A panic is no matter for it: that ends the process.
#[derive(Default)]
pub struct Workers {
    stop: watch::Sender<bool>,
    table: WorkerTable,
    servers: Mutex<Vec<JoinHandle<()>>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Workers {
    /// Runs `task` with a clone of `state` until the node stops. If it returns, that is logged as a failure, and it
    /// runs again after a pause.
    pub fn spawn<S, F>(
        &self,
        name: impl Into<String>,
        state: S,
        task: impl Fn(S) -> F + Send + 'static,
    ) where
        S: Clone + Send + 'static,
        F: Future<Output: WorkerOutput> + Send + 'static,
    {
        let start = move || erase(task(state.clone()));
        let task = Box::pin(restart_until_stop(Box::new(start), self.stop.subscribe()));
        self.tasks.lock().push(self.start(name.into(), task));
    }

    /// Runs a task that cannot be started again, because it owns the end of a queue or a socket. If it returns,
    /// the worker has failed.
    pub fn spawn_consumer(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = Box::pin(run_until_stop(erase(task), self.stop.subscribe()));
        self.tasks.lock().push(self.start(name.into(), task));
    }

    /// Like [`Self::spawn_consumer`], for a task that completes its running calls and returns when the node stops.
    pub fn spawn_server(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = Box::pin(run_until_stop(erase(task), self.stop.subscribe()));
        self.servers.lock().push(self.start(name.into(), task));
    }

    /// Runs a task that returns when it has completed its work.
    pub fn spawn_job(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = Box::pin(async {
            task.await;
            set_state(WorkerState::Done);
        });
        self.tasks.lock().push(self.start(name.into(), task));
    }

    fn start(&self, name: String, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let worker = Worker {
            name,
            state: WorkerState::Running,
            restart_count: 0,
            error_count: 0,
            last_error: None,
        };
        let worker = Arc::new(Mutex::new(worker));
        self.table.0.lock().push(Arc::clone(&worker));
        tokio::spawn(CURRENT.scope(worker, task))
    }

    pub fn table(&self) -> WorkerTable {
        self.table.clone()
    }

    /// Completes when the node begins to stop.
    pub fn wait_for_stop(&self) -> BoxFuture<'static, ()> {
        let mut stop = self.stop.subscribe();
        Box::pin(async move {
            // A dropped sender means that the node stops, too.
            let _ = stop.wait_for(|stop| *stop).await;
        })
    }

    /// Stops the servers, waits for their running calls, and then aborts all other workers.
    pub async fn stop(mut self) {
        self.stop_servers().await;
    }

    /// The first step of [`Self::stop`], after which the other workers still run.
    pub async fn stop_servers(&mut self) {
        self.stop.send_replace(true);
        let deadline = Instant::now() + STOP_TIMEOUT;
        for mut server in std::mem::take(self.servers.get_mut()) {
            if timeout_at(deadline, &mut server).await.is_err() {
                server.abort();
            }
        }
    }
}

/// A start that fails must release its ports and files too.
impl Drop for Workers {
    fn drop(&mut self) {
        self.tasks.get_mut().iter().for_each(JoinHandle::abort);
    }
}

type Task = BoxFuture<'static, anyhow::Result<()>>;

/// Gives all tasks one type, so that the code that runs them is compiled once.
fn erase(task: impl Future<Output: WorkerOutput> + Send + 'static) -> Task {
    fail_on_demand(Box::pin(async { task.await.into_result() }))
}

/// Lets a test break any worker of a debug build. The worker fails while the folder in `ATOLL_FAILPOINT_WORKERS` has a
/// file with its name.
fn fail_on_demand(task: Task) -> Task {
    let Some(folder) =
        std::env::var_os("ATOLL_FAILPOINT_WORKERS").filter(|_| cfg!(debug_assertions))
    else {
        return task;
    };
    let failure = Box::pin(async move {
        let file = CURRENT.with(|worker| Path::new(&folder).join(&worker.lock().name));
        while !file.exists() {
            sleep(MIN_BACKOFF).await;
        }
        anyhow::bail!("a test has broken this worker")
    });
    Box::pin(async { select(failure, task).await.factor_first().0 })
}

async fn restart_until_stop(start: Box<dyn Fn() -> Task + Send>, stop: watch::Receiver<bool>) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        let started_at = Instant::now();
        let result = start().await;
        if is_stopping(&stop) {
            return set_state(WorkerState::Done);
        }
        if started_at.elapsed() > MAX_BACKOFF {
            backoff.reset();
        }
        record_end(result, WorkerState::Backoff);
        sleep(backoff.next_pause()).await;
        CURRENT.with(|worker| worker.lock().restart_count += 1);
        set_state(WorkerState::Running);
    }
}

async fn run_until_stop(task: Task, stop: watch::Receiver<bool>) {
    let result = task.await;
    if is_stopping(&stop) {
        set_state(WorkerState::Done);
    } else {
        record_end(result, WorkerState::Failed);
    }
}

fn is_stopping(stop: &watch::Receiver<bool>) -> bool {
    *stop.borrow() || stop.has_changed().is_err()
}

fn record_end(result: anyhow::Result<()>, state: WorkerState) {
    let error = result.map_or_else(|error| format!("{error:#}"), |()| "it ended".to_owned());
    let worker = CURRENT.with(|worker| worker.lock().name.clone());
    if state == WorkerState::Backoff {
        tracing::warn!(worker, error, "a worker failed, and restarts after a pause");
    } else {
        tracing::warn!(worker, error, "a worker failed, and cannot restart; restart the node");
    }
    record_error(error);
    set_state(state);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::sync::mpsc;

    #[tokio::test(start_paused = true)]
    async fn failing_worker_restarts_after_pauses_that_grow_up_to_a_limit() {
        let workers = Workers::default();
        let started_at = Instant::now();
        let (sender, mut starts) = mpsc::unbounded_channel();
        workers.spawn("upload", sender, |sender| async move {
            sender.send(Instant::now())?;
            anyhow::bail!("no bucket")
        });
        let mut millis = Vec::new();
        for _ in 0..10 {
            millis.push((starts.recv().await.unwrap() - started_at).as_millis());
        }
        assert_eq!(millis, [0, 250, 750, 1_750, 3_750, 7_750, 15_750, 31_750, 61_750, 91_750]);
        sleep(Duration::from_secs(2)).await;
        let expected = WorkerStatus {
            name: "upload".into(),
            state: WorkerState::Backoff,
            restart_count: 9,
            error_count: 10,
            last_error: Some(("no bucket".into(), Duration::from_secs(2))),
        };
        assert_eq!(workers.table().statuses(), [expected]);
    }

    #[tokio::test(start_paused = true)]
    async fn workers_end_with_their_supervisor() {
        let workers = Workers::default();
        let (sender, mut receiver) = mpsc::channel::<()>(1);
        workers.spawn("holder", sender, |_sender| pending::<()>());
        drop(workers);
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn worker_that_ends_while_the_node_stops_has_not_failed() {
        let workers = Workers::default();
        workers.spawn("follower", (), |()| sleep(Duration::from_secs(1)));
        workers.spawn_server("slow server", sleep(Duration::from_secs(2)));
        let table = workers.table();
        workers.stop().await;
        let follower = &table.statuses()[0];
        assert_eq!((follower.state, follower.error_count), (WorkerState::Done, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_job_may_end_before_the_node_stops() {
        let workers = Workers::default();
        workers.spawn_job("job", async {});
        workers.spawn_consumer("consumer", async {});
        workers.spawn_server("server", workers.wait_for_stop());
        workers.spawn("retrying", (), |()| async {
            record_error("disk full");
            pending::<()>().await;
        });
        sleep(Duration::from_secs(1)).await;
        let table = workers.table();
        let states = || {
            table
                .statuses()
                .iter()
                .map(|status| (status.state.name(), status.error_count))
                .collect::<Vec<_>>()
        };
        assert_eq!(states(), [("done", 0), ("failed", 1), ("running", 0), ("running", 1)]);
        workers.stop().await;
        assert_eq!(states()[2], ("done", 0));
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_step_counts_as_errors_until_it_ends() {
        let workers = Workers::default();
        workers.spawn_job("quick", report_if_hanging(sleep(Duration::from_mins(4))));
        workers.spawn_job("hanging", report_if_hanging(sleep(Duration::from_mins(12))));
        sleep(Duration::from_mins(30)).await;
        let statuses = workers.table().statuses();
        assert_eq!((statuses[0].error_count, statuses[1].error_count), (0, 2));
        let (error, _) = statuses[1].last_error.clone().unwrap();
        assert!(error.contains("hanging for 10 minutes"), "{error}");
        assert_eq!(statuses[1].state, WorkerState::Done);
    }
}
