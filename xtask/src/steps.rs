//! Runs the steps of a command. A failed step does not stop the others, so one run shows all problems.

use crate::cargo::remove_package_variables;
use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    num::NonZero,
    path::Path,
    process::{Command, Stdio},
    sync::{
        Mutex, MutexGuard,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// A command that runs beside other work. Its newest line of output shows its progress, and all of its
/// output is shown when it has ended.
pub struct BackgroundStep {
    pub name: String,
    pub command: Command,
    /// The step is skipped if the machine lacks one of these.
    pub tools: &'static [Tool],
}

/// Runs steps, from any thread, and collects their results.
#[derive(Default)]
pub struct Steps(Mutex<StepResults>);

#[derive(Default)]
struct StepResults {
    lines: Vec<String>,
    failed: Vec<String>,
    skipped: Vec<String>,
}

impl Steps {
    /// Runs a step, and returns its value unless it failed.
    pub fn run<T>(&self, name: &str, step: impl FnOnce() -> Result<T>) -> Option<T> {
        println!("--- {name}");
        let start = Instant::now();
        let result = step();
        let mut results = self.results();
        if let Err(error) = &result {
            println!("{name}: {error:#}");
            results.failed.push(name.to_owned());
        }
        let outcome = if result.is_ok() { "ok" } else { "FAILED" };
        results.lines.push(format!("{outcome:<7}{:>7.1} s  {name}", start.elapsed().as_secs_f64()));
        result.ok()
    }

    /// Calls `foreground` while the `background` steps run in their order, one for every two cores.
    /// Afterwards this thread helps with the steps that are left.
    pub fn run_beside<T>(
        &self,
        background: Vec<BackgroundStep>,
        foreground: impl FnOnce() -> T,
    ) -> T {
        let queue = Mutex::new(background.into_iter());
        let take_step = || queue.lock().expect("no thread panics with the lock").next();
        let work = || {
            while let Some(BackgroundStep { name, command, tools }) = take_step() {
                match find_missing(tools) {
                    Some(remedy) => self.skip(&name, remedy),
                    None => {
                        self.run(&name, || run_with_delayed_output(&name, command));
                    }
                }
            }
        };
        thread::scope(|threads| {
            for _ in 0..count_cores() / 2 {
                threads.spawn(work);
            }
            let value = foreground();
            work();
            value
        })
    }

    /// Records that something did not run. `remedy` says what to install.
    pub fn skip(&self, name: &str, remedy: &str) {
        self.results().skipped.push(format!("SKIPPED {name}: {remedy}"));
    }

    /// Prints the summary. With `CI=true`, a skip is a failure too.
    pub fn finish(self) -> Result<()> {
        let StepResults { lines, failed, skipped } = &*self.results();
        println!("\n{}", [&lines[..], skipped].concat().join("\n"));
        ensure!(failed.is_empty(), "these steps failed: {}", failed.join(", "));
        let is_ci = std::env::var("CI").as_deref() == Ok("true");
        ensure!(skipped.is_empty() || !is_ci, "CI may skip nothing");
        Ok(())
    }

    fn results(&self) -> MutexGuard<'_, StepResults> {
        self.0.lock().expect("no thread panics with the lock")
    }
}

pub fn count_cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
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

/// Runs a command, and returns its standard output.
pub fn read_output(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("start {name}"))?;
    ensure!(output.status.success(), "{name} ended with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn run_with_delayed_output(name: &str, mut command: Command) -> Result<()> {
    // A pipe would never end if a failed test left a server running.
    let log = tempfile::NamedTempFile::new()?;
    let file = log.as_file();
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
    let read_log = || fs::read(&log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (running, ended) = mpsc::channel::<()>();
    let result = thread::scope(|threads| {
        threads.spawn(move || {
            let mut shown = String::new();
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let output = read_log().unwrap_or_default();
                if let Some(line) = find_last_complete_line(&output)
                    && line != shown
                {
                    println!("{name}: {line}");
                    line.clone_into(&mut shown);
                }
            }
        });
        let result = run(&mut command);
        drop(running);
        result
    });
    let output = read_log()?;
    if !output.is_empty() {
        println!("--- output of {name}\n{}", output.trim_end());
    }
    result
}

fn find_last_complete_line(output: &str) -> Option<&str> {
    let (complete, _) = output.rsplit_once('\n')?;
    complete.trim_end().lines().next_back()
}

/// What to install for the first of these tools that the machine lacks.
fn find_missing(tools: &[Tool]) -> Option<&'static str> {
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

pub const JAVA: Tool = Tool { probe: &["java", "-version"], remedy: "install Java 25 or later" };
pub const JDK: Tool =
    Tool { probe: &["javac", "-version"], remedy: "install a JDK of Java 25 or later" };
pub const MAVEN: Tool = Tool { probe: &["mvn", "--version"], remedy: "install Maven" };
pub const GO: Tool = Tool { probe: &["go", "version"], remedy: "install Go 1.27 or later" };
pub const APT_OR_GO: Tool =
    Tool { probe: &["sh", "-c", "command -v apt-get || go version"], remedy: "install Go" };
pub const NPM: Tool =
    Tool { probe: &["npm", "--version"], remedy: "install Node.js 26 or later with npm" };
pub const MICROMAMBA: Tool =
    Tool { probe: &["micromamba", "--version"], remedy: "install micromamba" };
pub const CHROMIUM: Tool = Tool {
    probe: &["sh", "-c", "command -v \"${ATOLL_BROWSER:-chromium}\""],
    remedy: "install Chromium, or name it in ATOLL_BROWSER",
};
pub const PYTHON: Tool = Tool {
    probe: &["python3", "-c", "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 14))"],
    remedy: "install Python 3.14 or later with venv",
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_the_last_line_that_is_complete_and_not_empty() {
        assert_eq!(find_last_complete_line("... [ 10%]\n... [ 20%]\n\n.."), Some("... [ 20%]"));
        assert_eq!(find_last_complete_line(".."), None);
    }

    #[test]
    fn failed_or_skipped_background_step_is_reported_and_stops_no_other() {
        const ABSENT: Tool = Tool { probe: &["false"], remedy: "install it" };
        let step = |name: &str, tools| BackgroundStep {
            name: name.to_owned(),
            command: Command::new(name),
            tools,
        };
        let steps = Steps::default();
        steps.run_beside(
            vec![step("false", &[]), step("date", &[ABSENT]), step("true", &[])],
            || (),
        );
        assert_eq!(steps.results().lines.len(), 2);
        assert_eq!(steps.results().skipped, ["SKIPPED date: install it"]);
        assert_eq!(steps.finish().unwrap_err().to_string(), "these steps failed: false");
    }
}
