//! What all parts of a node run on: the clock, the async runtime and its supervised workers.

mod blocking;
pub mod clock;
mod executor;
mod jobs;
mod memory;
pub mod monitored_clock;
mod recent_log;
pub mod workers;

pub use blocking::BlockingExecutor;
pub use executor::{runtime_builder, wait_for_next_period};
pub use jobs::Jobs;
pub use memory::detect_memory_limit;
pub use recent_log::RecentLog;
