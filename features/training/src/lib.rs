//! Computes training sets from the history, with the crates that lookups use.
//!
//! The crate knows neither Python nor the network. It takes and returns Arrow batches, and works in four steps:
//!
//! 1. **Select** reads each batch of a history separately. It drops the rows that count for no example, and gives
//!    the others the time from which examples see them.
//! 2. **Merge** combines the rows that cannot be judged alone: copies of one event, and backfills of one row.
//!    For a stream with ids, it can return records that need to be merged a second time.
//! 3. **Sweep** goes through the changes and the examples of each key in the order of time.
//! 4. **Assemble** turns the results of each example into columns.
//!
//! Between two steps, an engine must sort the records by their keys and places. A [`LocalJob`] does that on one
//! machine, within a memory limit. On a cluster, Spark sorts, and each of its tasks runs one step in a [`Task`].
//! `docs/internals/history.md` has the rules that decide what an example sees.

mod arrivals;
mod assemble;
mod coverage;
mod error;
mod events;
mod expressions;
mod local;
mod measure;
mod output;
mod plan;
mod record;
mod rows;
mod spec;
mod steps;
mod survey;
mod table;
mod task;
mod view;

pub use error::Error;
pub use expressions::Expressions;
pub use local::{LocalJob, LocalSettings};
pub use measure::measure;
pub use output::narrow;
pub use plan::Plan;
pub use task::Task;

/// All processes of one job must have this version, because their records have no stable format.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
