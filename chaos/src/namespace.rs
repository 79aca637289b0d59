//! Linux namespaces for a run. The mounts and network devices in them disappear when the last
//! process of the namespace ends, even if it is killed.

use anyhow::{Context as _, Result, bail, ensure};
use std::{os::unix::process::CommandExt as _, process::Command};

/// The environment variable that tells a process that it runs in its own namespaces.
const OWN_NAMESPACE_VARIABLE: &str = "CHAOS_INSIDE";

/// Whether this process runs in its own namespaces.
pub fn is_in_own_namespace() -> bool {
    std::env::var_os(OWN_NAMESPACE_VARIABLE).is_some()
}

/// Restarts this program in new namespaces, unless it already runs in its own. `unshare_flags` are the
/// flags of `unshare` that select the namespaces. `requirements` lists the requirements, for the error
/// message.
pub fn enter_new_namespaces(unshare_flags: &[&str], requirements: &str) -> Result<()> {
    if is_in_own_namespace() {
        return Ok(());
    }
    ensure!(rustix::process::geteuid().is_root(), "{requirements}");
    let program = std::env::current_exe().context("find this program")?;
    let mut command = Command::new("unshare");
    command.args(unshare_flags).arg("--").arg(program);
    command.args(std::env::args_os().skip(1)).env(OWN_NAMESPACE_VARIABLE, "1");
    // `exec` returns only if it failed.
    Err(command.exec()).with_context(|| format!("start unshare: {requirements}"))
}

/// Runs a program that changes a namespace. If it fails, the error message contains `requirements`, the
/// requirements.
pub fn run_program(program: &str, arguments: &[&str], requirements: &str) -> Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("start {program}: {requirements}"))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).into_owned();
    bail!("{program} {}: {}; {requirements}", arguments.join(" "), reason.trim())
}
