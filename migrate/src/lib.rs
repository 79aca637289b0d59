//! Opens the data of earlier releases. No other crate knows how they worked.
//!
//! Release 0.3.0 wrote format 6, which the server still reads and writes. Release 0.2.0 wrote
//! format 4, whose aggregate views had no streams and whose erasures had no lists. A cluster in that
//! format stops as a whole, and is migrated in these steps when it starts again:
//!
//! 1. [`registry::apply`] replays the Raft log by the rules under which each command was written.
//! 2. [`format::upgrade`] raises the format through Raft, which gives each aggregate view a stream.
//!    Nothing but the metadata groups runs before that.
//! 3. The node serves. In the background, [`erasures`] copies erasures from tombstones into lists,
//!    and [`events`] imports each view's old table into the table of its stream.
//!
//! The formats 3 and 5 of unreleased builds are treated like format 4. A restored backup takes the same
//! steps once its rows are loaded. Each step records its result in
//! one Raft command or Delta commit, so it can be interrupted and repeated.
//! `tests/releases` has data of each release, with the answers that it must give.

pub mod erasures;
pub mod events;
pub mod format;
pub mod registry;

use runtime::workers::record_error;
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two attempts at a step.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// At first, a step waits for the start of the other nodes and for other steps, which is no problem.
const PROBLEM_AFTER: Duration = Duration::from_secs(30);

/// Shows the failure of a background step in `atoll status`, unless the step has only just begun.
fn report_failure(result: anyhow::Result<()>, began: Instant) {
    let Err(error) = result else { return };
    tracing::debug!("a step of the migration waits: {error:#}");
    if began.elapsed() >= PROBLEM_AFTER {
        record_error(format!("{error:#}"));
    }
}
