//! Runs the steps of a command. A failed step does not stop the others, so one run shows all problems.

use crate::cargo::remove_package_variables;
use anyhow::{Context as _, Result, ensure};
use std::{
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

/// The results of the steps so far.
#[derive(Default)]
pub struct Steps {
    lines: Vec<String>,
    failed: Vec<String>,
    skipped: Vec<String>,
}

impl Steps {
    pub fn run(&mut self, name: &str, step: impl FnOnce() -> Result<()>) {
        println!("--- {name}");
        let start = Instant::now();
        let outcome = match step() {
            Ok(()) => "ok",
            Err(error) => {
                println!("{name}: {error:#}");
                self.failed.push(name.to_owned());
                "FAILED"
            }
        };
        self.lines.push(format!("{outcome:<7}{:>7.1} s  {name}", start.elapsed().as_secs_f64()));
    }

    /// Records that something did not run. `remedy` says what to install.
    pub fn skip(&mut self, name: &str, remedy: &str) {
        self.skipped.push(format!("SKIPPED {name}: {remedy}"));
    }

    /// Prints the summary. With `CI=true`, a skip is a failure too.
    pub fn finish(self) -> Result<()> {
        println!("\n{}", [&self.lines[..], &self.skipped].concat().join("\n"));
        ensure!(self.failed.is_empty(), "these steps failed: {}", self.failed.join(", "));
        let is_ci = std::env::var("CI").as_deref() == Ok("true");
        ensure!(self.skipped.is_empty() || !is_ci, "CI may skip nothing");
        Ok(())
    }
}

/// A program that runs in the root of the workspace. A name with a slash is a file of the workspace.
pub fn program(root: &Path, name: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(if name.contains('/') { root.join(name) } else { name.into() });
    command.current_dir(root).args(arguments);
    remove_package_variables(&mut command);
    command
}

/// Runs a command with its output shown.
pub fn run(command: &mut Command) -> Result<()> {
    let name = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("start {name}"))?;
    ensure!(status.success(), "{name} ended with {status}");
    Ok(())
}

/// What to install for the first of these tools that the machine lacks.
pub fn find_missing(tools: &[Tool]) -> Option<&'static str> {
    let is_missing = |tool: &&Tool| {
        let status = Command::new(tool.probe[0])
            .args(&tool.probe[1..])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        !status.is_ok_and(|status| status.success())
    };
    tools.iter().find(is_missing).map(|tool| tool.remedy)
}

/// A program that the developer installs.
pub struct Tool {
    /// A command that succeeds if it is there.
    probe: &'static [&'static str],
    remedy: &'static str,
}

pub const JAVA: Tool = Tool { probe: &["java", "-version"], remedy: "install Java 17 or later" };
pub const MAVEN: Tool = Tool { probe: &["mvn", "--version"], remedy: "install Maven" };
pub const GO: Tool = Tool { probe: &["go", "version"], remedy: "install Go" };
pub const NPM: Tool = Tool { probe: &["npm", "--version"], remedy: "install Node.js with npm" };
pub const MICROMAMBA: Tool =
    Tool { probe: &["micromamba", "--version"], remedy: "install micromamba" };
pub const CHROMIUM: Tool = Tool {
    probe: &["sh", "-c", "command -v \"${ATOLL_BROWSER:-chromium}\""],
    remedy: "install Chromium, or name it in ATOLL_BROWSER",
};
pub const PYTHON: Tool = Tool {
    probe: &["python3", "-c", "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 10))"],
    remedy: "install Python 3.10 or later with venv",
};

/// The folders in `clients` that have a `check.sh`, with what it needs.
pub const CLIENTS: [(&str, Tool); 3] = [("python", PYTHON), ("feast-atoll", PYTHON), ("go", GO)];
