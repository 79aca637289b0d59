//! Runs the tests of the workspace. Many tests that depend on real time fail if they get no processor
//! for seconds, so at most two of them run at a time. Simulations and most unit tests only compute:
//! they run in the background, at the lowest priority, and use what the others leave.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    io::BufReader,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cargo_metadata::{Artifact, Message};

use crate::{
    cargo::{cargo, remove_package_variables, workspace_arguments},
    test_lists::{
        BACKGROUND_PACKAGES, EXCLUSIVE_TESTS, LARGE_PROGRAMS, LONG_TESTS, REAL_TIME_TESTS,
        find_unused_entries, includes,
    },
};

/// The packages whose integration tests start `atoll` processes.
const PROCESS_PACKAGES: [&str; 2] = ["chaos", "cli"];

/// Jobs that pass in less time are not printed, since hundreds of them would hide the slow ones.
const MIN_PRINTED_TIME: Duration = Duration::from_secs(3);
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
    package: String,
    /// The package and the target.
    name: String,
    executable: PathBuf,
    /// The working directory of the tests, as with `cargo test`.
    package_dir: PathBuf,
    starts_processes: bool,
    tests: Vec<String>,
}

impl TestBinary {
    /// Asks the program of an artifact for its tests.
    fn from_artifact(artifact: &Artifact, executable: PathBuf) -> Result<Self> {
        let package_dir = artifact.manifest_path.parent();
        let package_dir = package_dir.expect("a manifest is in a folder");
        let package = package_dir.file_name().expect("the folder has a name");
        let name = format!("{package} {}", artifact.target.name);
        let list = Command::new(&executable)
            .args(["--list", "--format=terse"])
            .output()
            .with_context(|| format!("list the tests of {name}"))?;
        ensure!(list.status.success(), "{name} cannot list its tests");
        let list = String::from_utf8_lossy(&list.stdout);
        let tests = list.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(Self {
            package: package.to_owned(),
            name,
            executable,
            package_dir: package_dir.into(),
            starts_processes: PROCESS_PACKAGES.contains(&package) && artifact.target.is_test(),
            tests: tests.map(str::to_owned).collect(),
        })
    }

    fn lane_of(&self, test: &str) -> TestLane {
        let is_scenario = self.package == "chaos" && includes(LONG_TESTS, &self.name, test);
        if is_scenario || includes(EXCLUSIVE_TESTS, &self.name, test) {
            TestLane::Exclusive
        } else if BACKGROUND_PACKAGES.contains(&self.package.as_str())
            && !includes(REAL_TIME_TESTS, &self.name, test)
        {
            TestLane::Background
        } else if self.starts_processes {
            TestLane::Processes
        } else {
            TestLane::RealTime
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TestLane {
    Background,
    /// Tests that need both cores. They run first, one after the other.
    Exclusive,
    /// Tests with real timers, but without processes. They run before the clusters, which they would
    /// slow down.
    RealTime,
    /// The other tests that start `atoll`.
    Processes,
}

/// The tests that one process runs.
struct TestJob<'a> {
    binary: &'a TestBinary,
    tests: Vec<&'a str>,
}

/// Where a job runs.
#[derive(Debug, Clone, Copy)]
enum TestSlot {
    Background,
    First,
    Second,
}

/// The results of the build.
pub struct TestBuild {
    binaries: Vec<TestBinary>,
    pub atoll: PathBuf,
}

/// The tests that did not pass.
pub struct TestReport {
    /// The reasons of each failed job.
    pub failures: Vec<String>,
    /// Each test that lacked a prerequisite, with what to do about it.
    pub skipped: Vec<(String, String)>,
}

impl TestBuild {
    /// The file in which `test_harness::skip` lists the tests that did not run.
    fn skipped_file(&self) -> PathBuf {
        self.atoll.with_file_name(format!("skipped-tests-{}", std::process::id()))
    }
}

pub fn run(root: &Path, build: &TestBuild, scope: TestScope) -> Result<TestReport> {
    fs::write(build.skipped_file(), "")?;
    let mut tests = Vec::new();
    for binary in &build.binaries {
        tests.extend(binary.tests.iter().map(|test| (&*binary.name, &**test)));
    }
    let unused = find_unused_entries(&tests);
    ensure!(
        unused.is_empty(),
        "these entries of xtask/src/test_lists.rs match no test; correct or remove them: {}",
        unused.join(", ")
    );
    let jobs = |lane| plan_jobs(&build.binaries, scope, lane);
    let (background, real_time) = thread::scope(|threads| {
        let background = threads.spawn(|| {
            let jobs = jobs(TestLane::Background);
            run_jobs(jobs, TestSlot::Background, build)
        });
        let exclusive = run_jobs(jobs(TestLane::Exclusive), TestSlot::First, build);
        let units = run_in_two_slots(jobs(TestLane::RealTime), build);
        let processes = run_in_two_slots(jobs(TestLane::Processes), build);
        let background = background.join().expect("the lane does not panic");
        (background, [exclusive, units, processes].concat())
    });
    let documentation = cargo(root, &["test", "--doc", "--quiet"])
        .args(workspace_arguments())
        .status()
        .context("run the tests in the documentation")?;
    let mut failures = [real_time, background].concat();
    if !documentation.success() {
        failures.push("a test in the documentation failed\n".to_owned());
    }
    let skipped = fs::read_to_string(build.skipped_file())?;
    fs::remove_file(build.skipped_file())?;
    let skipped: BTreeMap<_, _> = skipped
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .map(|(test, reason)| (test.to_owned(), reason.to_owned()))
        .collect();
    let is_left_out = |(program, test): &&(&str, &str)| {
        scope == TestScope::Short && includes(LONG_TESTS, program, test)
    };
    let long_count = tests.iter().filter(is_left_out).count();
    println!(
        "{} tests ran, {} were skipped, and {long_count} long ones run only with --full.",
        tests.len() - long_count - skipped.len(),
        skipped.len()
    );
    Ok(TestReport { failures, skipped: skipped.into_iter().collect() })
}

/// Builds the tests and returns the programs that contain them, with [`LARGE_PROGRAMS`] first.
pub fn build(root: &Path) -> Result<TestBuild> {
    let arguments = ["test", "--no-run", "--message-format=json-render-diagnostics"];
    let mut build = cargo(root, &arguments)
        .args(workspace_arguments())
        .stdout(Stdio::piped())
        .spawn()
        .context("start the build of the tests")?;
    let stdout = build.stdout.take().expect("standard output is piped");
    let mut artifacts = Vec::new();
    for message in Message::parse_stream(BufReader::new(stdout)) {
        if let Message::CompilerArtifact(artifact) = message.context("read the output of cargo")? {
            artifacts.push(artifact);
        }
    }
    let status = build.wait().context("wait for the build of the tests")?;
    ensure!(status.success(), "the tests do not compile");
    let (mut binaries, mut atoll) = (Vec::new(), None);
    for artifact in &artifacts {
        let Some(executable) = artifact.executable.clone() else {
            continue;
        };
        if artifact.profile.test {
            binaries.push(TestBinary::from_artifact(artifact, executable.into())?);
        } else if artifact.target.name == "atoll" {
            atoll = Some(executable.into());
        }
    }
    binaries.sort_by_key(|binary| {
        let rank = LARGE_PROGRAMS.iter().position(|name| *name == binary.name);
        (rank.unwrap_or(usize::MAX), binary.name.clone())
    });
    let atoll = atoll.context("cargo did not build the program atoll with the tests")?;
    Ok(TestBuild { binaries, atoll })
}

/// Returns the jobs of a lane. Each test of real processes is a job of its own, so that no slot
/// waits for the last test of a program.
fn plan_jobs(binaries: &[TestBinary], scope: TestScope, lane: TestLane) -> Vec<TestJob<'_>> {
    let mut jobs = Vec::new();
    for binary in binaries {
        let tests: Vec<&str> = binary
            .tests
            .iter()
            .map(String::as_str)
            .filter(|test| scope == TestScope::Full || !includes(LONG_TESTS, &binary.name, test))
            .filter(|test| binary.lane_of(test) == lane)
            .collect();
        let tests_per_job = if binary.starts_processes { 1 } else { usize::MAX };
        jobs.extend(
            tests.chunks(tests_per_job).map(|tests| TestJob { binary, tests: tests.to_vec() }),
        );
    }
    jobs
}

/// Runs two jobs at a time, and returns the summaries of the failed ones. The slots take jobs from
/// opposite ends of the queue, so a large cluster usually shares the processors with a small test.
fn run_in_two_slots(jobs: Vec<TestJob>, build: &TestBuild) -> Vec<String> {
    let queue = Mutex::new(VecDeque::from(jobs));
    let lock = || queue.lock().expect("no thread panics with the lock");
    let from_front = std::iter::from_fn(|| lock().pop_front());
    let from_back = std::iter::from_fn(|| lock().pop_back());
    thread::scope(|threads| {
        let second = threads.spawn(|| run_jobs(from_back, TestSlot::Second, build));
        let first = run_jobs(from_front, TestSlot::First, build);
        [first, second.join().expect("the slot does not panic")].concat()
    })
}

/// Runs the jobs one after the other, and returns the summaries of the failed ones.
fn run_jobs<'a>(
    jobs: impl IntoIterator<Item = TestJob<'a>>,
    slot: TestSlot,
    build: &TestBuild,
) -> Vec<String> {
    let start = Instant::now();
    let failures = jobs.into_iter().filter_map(|job| job.run(slot, build)).collect();
    if start.elapsed() >= MIN_PRINTED_TIME {
        let seconds = start.elapsed().as_secs_f64();
        println!("{seconds:>7.1} s  all jobs of the slot {slot:?}");
    }
    failures
}

impl TestJob<'_> {
    /// Runs the tests. If any failed, prints their output and returns a summary of the reasons.
    fn run(&self, slot: TestSlot, build: &TestBuild) -> Option<String> {
        let name = match self.tests[..] {
            [test] => format!("{} {test}", self.binary.name),
            _ => format!("{} ({} tests)", self.binary.name, self.tests.len()),
        };
        let start = Instant::now();
        let output = match self.command(slot, build).output() {
            Ok(output) => output,
            Err(error) => return Some(format!("{name} cannot be started: {error}\n")),
        };
        let elapsed = start.elapsed();
        let mut text = format!("{:>7.1} s  {name}\n", elapsed.as_secs_f64());
        if output.status.success() {
            if elapsed >= MIN_PRINTED_TIME {
                print!("{text}");
            }
            return None;
        }
        for stream in [&output.stdout, &output.stderr] {
            let stream = String::from_utf8_lossy(stream);
            for line in stream.lines().filter(|line| is_shown(line)) {
                text.push_str(line);
                text.push('\n');
            }
        }
        // One call, so that the lines of the slots do not mix.
        print!("{text}");
        let panics = extract_panics(&text);
        Some(format!("{name} ended with {}\n{panics}", output.status))
    }

    fn command(&self, slot: TestSlot, build: &TestBuild) -> Command {
        let executable = &self.binary.executable;
        // `test_harness::ports` gives each of the two slots its own ports.
        let in_slot = |index| {
            let mut command = Command::new(executable);
            command.arg("--test-threads=1").env("TEST_SLOT", index);
            command
        };
        let mut command = match slot {
            TestSlot::First => in_slot("0"),
            TestSlot::Second => in_slot("1"),
            TestSlot::Background => {
                let mut command = Command::new("nice");
                command.args(["-n", "19"]).arg(executable);
                command
            }
        };
        command.arg("--exact").args(&self.tests);
        command.current_dir(&self.binary.package_dir);
        remove_package_variables(&mut command);
        command.env_remove(crate::docs::REWRITE_VARIABLE);
        // Otherwise a test of `chaos` may build the program again while another test uses it.
        command
            .env("CARGO_BIN_EXE_atoll", &build.atoll)
            .env("ATOLL_SKIPPED_TESTS", build.skipped_file());
        command
    }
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
        } else if ["---- ", "failures:", "note: run with"].iter().any(|end| line.starts_with(end)) {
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

    fn binary(name: &str, tests: &[&str]) -> TestBinary {
        let package = name.split(' ').next().unwrap();
        TestBinary {
            package: package.to_owned(),
            name: name.to_owned(),
            executable: PathBuf::new(),
            package_dir: PathBuf::new(),
            starts_processes: PROCESS_PACKAGES.contains(&package),
            tests: tests.iter().map(|test| (*test).to_owned()).collect(),
        }
    }

    #[test]
    fn each_test_of_the_scope_is_in_one_job() {
        let binaries = [
            binary("chaos regions", &["faults"]),
            binary("cli links", &["streams::a", "streams::b", "snapshots::c"]),
            binary("raft raft", &["group::d", "registry::e", "registry::f"]),
        ];
        let plan = |scope| {
            let lanes = [
                TestLane::Exclusive,
                TestLane::RealTime,
                TestLane::Processes,
                TestLane::Background,
            ];
            lanes.map(|lane| {
                let jobs = plan_jobs(&binaries, scope, lane);
                let jobs: Vec<_> = jobs.iter().map(|job| job.tests.join(" ")).collect();
                jobs.join(", ")
            })
        };
        let background = "registry::e registry::f";
        let processes = "streams::a, streams::b";
        assert_eq!(plan(TestScope::Short), ["", "group::d", processes, background]);
        let processes = "streams::a, streams::b, snapshots::c";
        assert_eq!(plan(TestScope::Full), ["faults", "group::d", processes, background]);
    }

    #[test]
    fn summary_has_the_panics_without_the_other_output() {
        let first = "thread 'a' panicked at a.rs:1:1:\nno leader\n";
        let second = "thread 'b' (7) panicked at b.rs:2:1:\n";
        let long = "x\n".repeat(100);
        let output = format!("$ atoll status\n{first}---- b stdout ----\nlog\n{second}{long}");
        let shortened = "x\n".repeat(PANIC_LINES - 1);
        assert_eq!(extract_panics(&output), format!("{first}{second}{shortened}"));
    }

    #[test]
    fn only_lines_of_passed_tests_are_hidden() {
        for hidden in ["", "running 1 test", "running 12 tests", "test merge::ties ... ok"] {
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
