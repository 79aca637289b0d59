//! The `atoll` command.

use cli::commands::{
    dispatch::{self, Command},
    exit_status,
    help::parse_command_line,
};
use runtime::{RecentLog, runtime_builder};
use std::{io::IsTerminal as _, process::ExitCode};
use tracing_subscriber::{EnvFilter, fmt::writer::MakeWriterExt as _};

fn main() -> ExitCode {
    cli::panic_hook::install();
    let cli = parse_command_line();
    init_logging(matches!(cli.command, Command::Serve(_)));
    let result = match runtime_builder().build() {
        Ok(runtime) => runtime.block_on(dispatch::run(cli)),
        Err(error) => Err(anyhow::Error::from(error).context("start the runtime")),
    };
    exit_status::exit_code(&result)
}

fn use_colors() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_disabled
}

/// Writes the log to standard error. `RUST_LOG` sets the level. The output of a command goes to
/// standard output.
fn init_logging(is_server: bool) {
    // openraft's replication logs every message that an unreachable node does not answer. It also
    // logs refused changes of voters, which the node reports itself and tries again.
    let default = if is_server {
        "info,openraft=error,openraft::replication=off,openraft::raft::impl_raft_blocking_write=off,\
         sled=warn,chitchat=error"
    } else {
        "error,openraft=off"
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr.and(|| RecentLog))
        // Colour codes in a file would get in the way of searching it.
        .with_ansi(use_colors())
        .init();
}
