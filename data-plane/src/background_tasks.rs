//! The tasks and servers that run in the background until the node stops.

use futures::future::BoxFuture;
use std::{future::Future, time::Duration};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout_at},
};

/// How long a stop waits for running calls and for the disk.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Tasks that run in the background until the node stops.
pub struct BackgroundTasks {
    stop: watch::Sender<bool>,
    servers: Vec<JoinHandle<()>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Default for BackgroundTasks {
    fn default() -> Self {
        Self { stop: watch::Sender::new(false), servers: Vec::new(), tasks: Vec::new() }
    }
}

/// Tokio's task machinery is compiled again for each type of future. This makes it one type.
fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}

impl BackgroundTasks {
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(spawn_boxed(Box::pin(task)));
    }

    /// Runs a server. When the node stops, the server has to complete its running calls and return.
    pub fn serve(&mut self, server: impl Future<Output = ()> + Send + 'static) {
        self.servers.push(spawn_boxed(Box::pin(server)));
    }

    pub fn wait_for_stop(&self) -> BoxFuture<'static, ()> {
        let mut stop = self.stop.subscribe();
        Box::pin(async move {
            // A dropped sender means that the node stops, too.
            let _ = stop.wait_for(|stop| *stop).await;
        })
    }

    /// Stops the servers, waits for running calls, then aborts all tasks.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        let deadline = Instant::now() + STOP_TIMEOUT;
        for mut server in self.servers {
            if timeout_at(deadline, &mut server).await.is_err() {
                server.abort();
            }
        }
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
