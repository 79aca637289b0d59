//! Writes the log to standard error. The output of a command goes to standard output.

use node::config::{LogFormat, LogSection};
use runtime::RecentLog;
use std::io::IsTerminal as _;
use tracing_subscriber::{EnvFilter, fmt::writer::MakeWriterExt as _};

/// openraft's replication logs every message that an unreachable node does not answer. It also logs
/// refused changes of voters, which the node reports itself and tries again, and each call that
/// reaches a stopped group. If a group stops by a failure, the node exits with the reason.
pub const SERVER_FILTER: &str = "info,openraft=error,openraft::replication=off,\
    openraft::raft::impl_raft_blocking_write=off,openraft::raft::raft_inner=off,sled=warn,chitchat=error";

pub const COMMAND_FILTER: &str = "error,openraft=off";

/// Starts the log. `RUST_LOG` replaces `default_filter`.
pub fn init(default_filter: &str, format: LogFormat) {
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default_filter));
    // Recent lines go into debug bundles, which must not name keys or people.
    let recent = (|| RecentLog).with_filter(|event| event.target() != LogSection::AUDIT_TARGET);
    let log =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr.and(recent));
    match format {
        // Colour codes in a file would get in the way of searching it.
        LogFormat::Text => log.with_ansi(use_colors()).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
}

fn use_colors() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_disabled
}
