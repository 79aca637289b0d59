//! Runs work that blocks its thread, such as disk IO, in a way that the simulator can reproduce.

use crate::workers::report_if_hanging;
use std::any::Any;

/// Where blocking work runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockingExecutor {
    /// On tokio's thread pool for blocking work.
    Threads,
    /// On the calling task. The simulator's disk does not block, and its order of operations must
    /// not depend on threads.
    Inline,
}

impl BlockingExecutor {
    /// Runs `work` and waits for its result.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Inline => work(),
            Self::Threads => {
                let result = run_on_thread(Box::new(move || Box::new(work()))).await;
                *result.downcast().expect("it is the result of `work`")
            }
        }
    }
}

/// Not generic, because tokio's task machinery is compiled again for each type of work.
async fn run_on_thread(work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
    match report_if_hanging(tokio::task::spawn_blocking(work)).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime shuts down, and nothing waits for the result.
        Err(_) => std::future::pending().await,
    }
}

type AnyResult = Box<dyn Any + Send>;
