//! Runs the tests of the workspace in two lanes at once. Tests of real processes mostly wait, and
//! many of them fail if a process gets no processor for seconds. Simulations only compute, and time
//! means nothing to them: they run at the lowest priority and use what the other lane leaves.

use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cargo_metadata::{Artifact, Message};

use crate::cargo::{cargo, remove_package_variables, workspace_arguments};

/// The packages whose tests do not depend on real time.
const SIMULATED_PACKAGES: [&str; 2] = ["sim", "replication"];

/// The tests that take minutes and run only with `--full`: the name of a program, and a part of the
/// names of its tests. The empty text is part of every name.
const LONG_TESTS: &[(&str, &[&str])] = &[
    ("chaos one_way", &[""]),
    ("chaos operations", &[""]),
    ("chaos regions", &[""]),
    ("chaos slow_clients", &[""]),
    ("chaos slow_disk", &[""]),
    ("cli ingest", &["failures::", "regions::"]),
    (
        "cli links",
        &[
            "concurrent_faults::",
            "consistency_check::",
            "deletions::",
            "failpoints::",
            "operations::",
            "snapshots::",
        ],
    ),
    // These search for a seed that exposes an injected bug.
    (
        "replication links",
        &["timestamps_are_closed_before", "rows_are_merged_before"],
    ),
    ("replication model", &["acknowledgement_of_old_epoch"]),
    (
        "sim region",
        &["no_seed_violates", "every_injected_bug", "equal_seeds"],
    ),
    ("sim regions", &["every_injected_bug", "equal_seeds"]),
];

/// How much of each panic message the summary repeats.
const PANIC_LINES: usize = 12;
const PANIC_LINE_CHARACTERS: usize = 300;

/// Which tests run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestScope {
    /// All except [`LONG_TESTS`].
    Short,
    Full,
}

/// A program with the tests of one cargo target.
struct TestBinary {
    /// The package and the target.
    name: String,
    executable: PathBuf,
    /// The working directory of the tests, as with `cargo test`.
    package_dir: PathBuf,
    is_simulated: bool,
}

impl TestBinary {
    /// Returns `None` for artifacts that contain no tests.
    fn from_artifact(artifact: Artifact) -> Option<Self> {
        let executable = artifact.executable.filter(|_| artifact.profile.test)?;
        let package_dir = artifact.manifest_path.parent()?.to_path_buf();
        let package = package_dir.file_name()?;
        Some(Self {
            name: format!("{package} {}", artifact.target.name),
            executable: executable.into(),
            is_simulated: SIMULATED_PACKAGES.contains(&package),
            package_dir: package_dir.into(),
        })
    }

    /// Runs the tests and prints the lines of their output that matter. If any failed, returns a
    /// summary of the reasons.
    fn run(&self, scope: TestScope) -> Result<Option<String>> {
        let mut command = if self.is_simulated {
            let mut command = Command::new("nice");
            command.args(["-n", "19"]).arg(&self.executable);
            command
        } else {
            Command::new(&self.executable)
        };
        let long_tests = LONG_TESTS.iter().find(|(name, _)| *name == self.name);
        if let Some((_, names)) = long_tests.filter(|_| scope == TestScope::Short) {
            command.args(names.iter().flat_map(|name| ["--skip", name]));
        }
        command.current_dir(&self.package_dir);
        remove_package_variables(&mut command);
        let start = Instant::now();
        let output = command
            .output()
            .with_context(|| format!("start the tests of {}", self.name))?;
        let mut text = format!(
            "     Running {} ({:.1} s)\n",
            self.name,
            start.elapsed().as_secs_f64()
        );
        for stream in [&output.stdout, &output.stderr] {
            let stream = String::from_utf8_lossy(stream);
            for line in stream.lines().filter(|line| is_shown(line)) {
                text.push_str(line);
                text.push('\n');
            }
        }
        // One call, so that the lines of the two lanes do not mix.
        print!("{text}");
        Ok((!output.status.success()).then(|| {
            let panics = extract_panics(&text);
            format!("{} ended with {}\n{panics}", self.name, output.status)
        }))
    }
}

/// Builds and runs all tests. Returns true if all passed.
pub fn run(root: &Path, scope: TestScope) -> Result<bool> {
    let binaries = build(root)?;
    for (name, _) in LONG_TESTS {
        let exists = binaries.iter().any(|binary| binary.name == *name);
        ensure!(exists, "LONG_TESTS names {name}, which does not exist");
    }
    let (simulated, real): (Vec<_>, Vec<_>) =
        binaries.iter().partition(|binary| binary.is_simulated);
    let run_lane = |binaries: Vec<&TestBinary>| -> Result<Vec<String>> {
        let results = binaries.iter().map(|binary| binary.run(scope));
        results.filter_map(Result::transpose).collect()
    };
    let (simulated, real) = thread::scope(|scope| {
        let simulated = scope.spawn(|| run_lane(simulated));
        let real = run_lane(real);
        (simulated.join().expect("the lane does not panic"), real)
    });
    let documentation = cargo(root, &["test", "--doc", "--quiet"])
        .args(workspace_arguments())
        .status()
        .context("run the tests in the documentation")?;
    if scope == TestScope::Short {
        println!("The tests that are filtered out take minutes each; --full runs them too.");
    }
    // A test of real processes prints hundreds of lines, so its reason is repeated at the end.
    let failures = [real?, simulated?].concat();
    print!("{}", failures.concat());
    Ok(failures.is_empty() && documentation.success())
}

/// Builds the tests and returns the programs that contain them.
fn build(root: &Path) -> Result<Vec<TestBinary>> {
    let arguments = [
        "test",
        "--no-run",
        "--message-format=json-render-diagnostics",
    ];
    let mut build = cargo(root, &arguments)
        .args(workspace_arguments())
        .stdout(Stdio::piped())
        .spawn()
        .context("start the build of the tests")?;
    let stdout = build.stdout.take().expect("standard output is piped");
    let mut binaries = Vec::new();
    for message in Message::parse_stream(BufReader::new(stdout)) {
        if let Message::CompilerArtifact(artifact) = message.context("read the output of cargo")? {
            binaries.extend(TestBinary::from_artifact(artifact));
        }
    }
    let status = build.wait().context("wait for the build of the tests")?;
    ensure!(status.success(), "the tests do not compile");
    ensure!(!binaries.is_empty(), "the workspace contains no tests");
    binaries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(binaries)
}

/// Hides the lines of passed tests, since thousands of them would hide the failed ones.
fn is_shown(line: &str) -> bool {
    let is_pass = line.starts_with("test ") && line.ends_with(" ... ok");
    let is_start = line.starts_with("running ") && line.trim_end_matches('s').ends_with(" test");
    !line.is_empty() && !is_pass && !is_start
}

/// The first lines of each panic message in the output of tests.
fn extract_panics(output: &str) -> String {
    let mut text = String::new();
    let mut remaining_lines = 0;
    for line in output.lines() {
        if line.starts_with("thread '") && line.contains(" panicked at ") {
            remaining_lines = PANIC_LINES;
        } else if ["---- ", "failures:", "note: run with"]
            .iter()
            .any(|end| line.starts_with(end))
        {
            remaining_lines = 0;
        }
        if remaining_lines > 0 {
            remaining_lines -= 1;
            text.extend(line.chars().take(PANIC_LINE_CHARACTERS));
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_panics_without_the_other_output() {
        let first = "thread 'a' panicked at a.rs:1:1:\nno leader\n";
        let second = "thread 'b' (7) panicked at b.rs:2:1:\n";
        let long = "x\n".repeat(100);
        let output = format!("$ atoll status\n{first}---- b stdout ----\nlog\n{second}{long}");
        let shortened = "x\n".repeat(PANIC_LINES - 1);
        assert_eq!(
            extract_panics(&output),
            format!("{first}{second}{shortened}")
        );
    }

    #[test]
    fn only_lines_of_passed_tests_are_hidden() {
        for hidden in [
            "",
            "running 1 test",
            "running 12 tests",
            "test merge::ties ... ok",
        ] {
            assert!(!is_shown(hidden), "{hidden}");
        }
        for shown in [
            "test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out",
            "test merge::ties ... FAILED",
            "running a cluster of 3",
            "---- merge::ties stdout ----",
            "assertion failed: ok",
        ] {
            assert!(is_shown(shown), "{shown}");
        }
    }
}
