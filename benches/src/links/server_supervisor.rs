//! For each `atoll` process, this program also runs as a parent process. It starts the node, reports
//! its CPU time, and stops it when the run ends for any reason.

use crate::{machine::read_process_cpu, server_process::run_control_loop};
use anyhow::Context as _;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use test_harness::process::command_without_settings;

/// Builds the `atoll` command in this program's build profile if it is not up to date. Returns its
/// path.
pub fn build_atoll() -> anyhow::Result<PathBuf> {
    test_harness::process::build_atoll(&["--package", "cli", "--package", "benches"])
}

/// Runs a node that listens on `address` until standard input is closed.
pub fn run_node(config_file: &Path, program: &Path, address: SocketAddr) -> anyhow::Result<()> {
    let mut command = command_without_settings(program);
    command.args(["serve", "--config"]).arg(config_file);
    run_until_stdin_closes(command, address)
}

/// Runs a cluster with one node, which listens on `port` and the next one, until standard input is
/// closed.
pub fn run_single_node(data_dir: &Path, program: &Path, port: u16) -> anyhow::Result<()> {
    let mut command = command_without_settings(program);
    command.args(["serve", "--single", "--port", &port.to_string()]);
    command.arg("--data-dir").arg(data_dir);
    run_until_stdin_closes(command, SocketAddr::from(([127, 0, 0, 1], port)))
}

fn run_until_stdin_closes(mut command: Command, address: SocketAddr) -> anyhow::Result<()> {
    let mut node = command
        .env("RUST_LOG", "error,openraft=off")
        .stdout(Stdio::null())
        .spawn()
        .with_context(|| format!("start {}", command.get_program().display()))?;
    let pid = node.id();
    let result = run_control_loop(address, || read_process_cpu(pid));
    // The data is deleted after the run, so a graceful stop is not necessary.
    node.kill().context("kill the node")?;
    node.wait().context("wait for the node to end")?;
    result
}
