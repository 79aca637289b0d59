//! Runs cargo commands in the root of the workspace.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// A command for the cargo that started this program, so that both use the same toolchain.
pub fn cargo(root: &Path, arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root).args(arguments);
    remove_package_variables(&mut command);
    command
}

/// The arguments that select the whole workspace. They include TLS to Kafka brokers if the machine
/// has OpenSSL; otherwise its test says that it is skipped.
pub fn workspace_arguments() -> Vec<&'static str> {
    let openssl = Command::new("pkg-config").args(["--exists", "openssl"]).status();
    let mut arguments = vec!["--locked", "--workspace"];
    if openssl.is_ok_and(|status| status.success()) {
        arguments.push("--features=kafka-tls");
    }
    arguments
}

/// Removes the variables that describe the package of this program from the command's environment.
/// The build script of `ring` depends on them, so `ring` and all that needs it would be built again.
pub fn remove_package_variables(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
}

/// The result of a command whose output was captured.
pub enum CargoOutcome {
    Passed,
    /// The complete output, with standard error first.
    Failed(String),
}

/// Runs the command, and returns its output if it fails.
pub fn run_capturing_output(command: &mut Command) -> Result<CargoOutcome> {
    let output = command.output().with_context(|| format!("start {}", describe(command)))?;
    if output.status.success() {
        return Ok(CargoOutcome::Passed);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let stdout = String::from_utf8_lossy(&output.stdout);
    Ok(CargoOutcome::Failed(format!("{errors}{stdout}")))
}

/// Runs the command with all its output shown; returns an error if it fails.
pub fn run_inheriting_output(command: &mut Command) -> Result<()> {
    let name = describe(command);
    let status = command.status().with_context(|| format!("start {name}"))?;
    ensure!(status.success(), "{name} failed");
    Ok(())
}

/// Applies the corrections that rustfmt and clippy can make automatically.
/// Formats again at the end, since clippy does not format the code that it rewrites.
pub fn fix(root: &Path) -> Result<()> {
    run_inheriting_output(&mut cargo(root, &["fmt", "--all"]))?;
    let clippy =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    run_inheriting_output(&mut cargo(root, &clippy))?;
    run_inheriting_output(&mut cargo(root, &["fmt", "--all"]))
}

fn describe(command: &Command) -> String {
    let arguments: Vec<_> = command.get_args().map(|argument| argument.to_string_lossy()).collect();
    format!("cargo {}", arguments.join(" "))
}
