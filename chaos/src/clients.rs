//! Runs the clients of a load as tasks on their own runtime until they are stopped.

use anyhow::{Context as _, Result, bail};
use std::{future::Future, time::Duration};
use tokio::{runtime::Runtime, sync::watch, task::JoinHandle, time::timeout};

/// How long clients may take to finish after they received the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// The clients of a load, with their runtime.
pub struct LoadClients {
    // This field is declared before the runtime, so tasks are dropped first.
    tasks: Vec<JoinHandle<Result<()>>>,
    stop: watch::Sender<bool>,
    runtime: Runtime,
}

impl LoadClients {
    /// Creates the runtime without any client.
    pub fn new() -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        Ok(Self { tasks: Vec::new(), stop: watch::Sender::new(false), runtime })
    }

    /// Returns a signal that becomes `true` when clients must stop.
    pub fn stop_signal(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Starts a client.
    pub fn spawn(&mut self, client: impl Future<Output = Result<()>> + Send + 'static) {
        self.tasks.push(self.runtime.spawn(client));
    }

    /// Runs a future to its end on the same runtime, while the clients continue.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Sends the stop signal to all clients, and waits until they have finished their current
    /// operation.
    pub fn stop(&mut self) -> Result<()> {
        self.stop.send_replace(true);
        let tasks = std::mem::take(&mut self.tasks);
        self.runtime.block_on(async {
            for task in tasks {
                match timeout(STOP_TIMEOUT, task).await {
                    Ok(result) => result.context("a client of the load panicked")??,
                    Err(_) => bail!("a client of the load did not stop within {STOP_TIMEOUT:?}"),
                }
            }
            Ok(())
        })
    }
}
