//! Writes the log to standard error. The output of a command goes to standard output.

use node::config::{LogFormat, LogSection};
use runtime::RecentLog;
use std::io::IsTerminal as _;
use tracing_subscriber::{
    filter::{LevelFilter, ParseError, Targets},
    fmt::writer::MakeWriterExt as _,
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

/// openraft's replication logs every message that an unreachable node does not answer. It also logs
/// refused changes of voters, which the node reports itself and tries again, and each call that
/// reaches a stopped group. If a group stops by a failure, the node exits with the reason.
pub const SERVER_FILTER: &str = "info,openraft=error,openraft::replication=off,\
    openraft::raft::impl_raft_blocking_write=off,openraft::raft::raft_inner=off,sled=warn,chitchat=error";

pub const COMMAND_FILTER: &str = "error,openraft=off";

/// Starts the log. `RUST_LOG` replaces `default_filter`.
pub fn init(default_filter: &str, format: LogFormat) {
    let filter = choose_filter(default_filter);
    // Recent lines go into debug bundles, which must not name keys or people.
    let recent = (|| RecentLog).with_filter(|event| event.target() != LogSection::AUDIT_TARGET);
    let log = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(std::io::stderr.and(recent));
    match format {
        // Colour codes in a file would get in the way of searching it.
        LogFormat::Text => log.with_ansi(use_colors()).finish().with(filter).init(),
        LogFormat::Json => log.json().flatten_event(true).finish().with(filter).init(),
    }
}

fn choose_filter(default_filter: &str) -> Targets {
    let default = || default_filter.parse().expect("the default filters are valid");
    match std::env::var("RUST_LOG") {
        Ok(text) if !text.trim().is_empty() => parse_filter(&text).unwrap_or_else(|error| {
            anstream::eprintln!(
                "atoll: RUST_LOG is ignored ({error}); write it like this: info,shards=debug"
            );
            default()
        }),
        Ok(_) | Err(_) => default(),
    }
}

fn parse_filter(text: &str) -> Result<Targets, ParseError> {
    // `Targets` reads an empty directive as the level `error`, so "debug," would hide nearly everything.
    let directives: Vec<&str> =
        text.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    directives.join(",").parse()
}

fn use_colors() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_disabled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_comma_does_not_change_the_level() {
        let filter = parse_filter("debug,sled=warn,").unwrap();
        assert_eq!(filter.default_level(), Some(LevelFilter::DEBUG));
        assert!(parse_filter("sled=loud").is_err());
    }
}
