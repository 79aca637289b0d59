//! `test`: fetches what the tests need, and runs those of the server, the clients, the console and the chart.

use crate::{
    cargo::{WORKSPACE, kafka_tls_argument},
    docs::REWRITE_VARIABLE,
    selection::Selection,
    steps::{
        self, APT_OR_GO, BackgroundStep, GO, JAVA, MAVEN, MICROMAMBA, NPM, Steps, Tool, program,
    },
    suites,
    test_lists::{self, TestLevel},
};
use anyhow::{Context as _, Result, ensure};
use std::{collections::BTreeMap, fs, path::Path, process::Command};

/// `test_harness::ports` has ports for this number of tests at a time.
const MAX_PARALLEL_TESTS: usize = 12;

/// The crates whose tests start real processes. The quick level runs only a few of these tests.
const PROCESS_TEST_FOLDERS: [&str; 2] = ["chaos", "cli"];

/// A real server that tests use: its name, the command that installs it once, and what that needs.
type Server = (&'static str, &'static [&'static str], &'static [Tool]);

const SERVERS: [Server; 6] = [
    ("Kafka", &["deploy/dev/kafka.sh", "install"], &[JAVA, MAVEN]),
    ("a schema registry", &["deploy/dev/schema_registry.sh", "install"], &[JAVA, MAVEN]),
    ("an S3 server", &["deploy/dev/object-store.sh", "install", "s3"], &[GO]),
    ("an Azure server", &["deploy/dev/object-store.sh", "install", "azure"], &[NPM]),
    ("an OpenTelemetry Collector", &["deploy/dev/collector.sh", "install"], &[GO]),
    ("promtool", &["deploy/observability/check.sh", "install"], &[APT_OR_GO]),
];
const SERVERS_OF_LONG_TESTS: [Server; 4] = [
    ("Valkey, Kvrocks and fio", &["deploy/dev/peers.sh"], &[MICROMAMBA]),
    ("SeaweedFS", &["deploy/dev/object-store.sh", "install", "seaweedfs"], &[MICROMAMBA]),
    ("Keycloak", &["deploy/dev/keycloak.sh", "install"], &[JAVA, MAVEN]),
    ("release 0.3.0", &["deploy/dev/previous-release.sh", "install", "0.3.0"], &[]),
];

/// Runs the selected tests. If there are `names`, only the Rust tests that contain one of them run.
pub fn run(root: &Path, selection: Selection<'_>, names: &[&str]) -> Result<()> {
    let level = selection.highest_level();
    let rust_level = selection.level_of(root, &PROCESS_TEST_FOLDERS);
    // Cargo puts all programs of a profile into one folder.
    let atoll = std::env::current_exe().context("find this program")?.with_file_name("atoll");
    let steps = Steps::default();
    let build = || steps.run("build the Rust tests", || build_and_classify_tests(root, level));
    let Some(test_levels) = steps.run_beside(list_installations(root, level), build) else {
        return steps.finish();
    };
    let test_rust = || {
        let tests = nextest(root, level, &["run", "--filterset", &rust_level.to_filterset()]);
        steps.run("Rust", || run_rust_tests(tests, names, &atoll, &steps));
    };
    if !names.is_empty() {
        test_rust();
        return steps.finish();
    }
    let (suites, omitted_suites) = suites::select(root, selection, &atoll);
    // Many clusters at once would starve each other until their calls time out. So a suite that
    // needs all cores shares them only with the quick Rust tests, which start few of them.
    let (alone, beside): (Vec<_>, Vec<_>) = suites
        .into_iter()
        .partition(|step| rust_level > TestLevel::Quick && suites::needs_all_cores(step));
    if level == TestLevel::Full {
        // The fault scenarios observe how a cluster reacts to a slow node, so nothing else may slow it down.
        test_rust();
        steps.run_beside(beside, || ());
    } else {
        steps.run_beside(beside, test_rust);
    }
    for step in alone {
        steps.run_beside(vec![step], || ());
    }
    let result = steps.finish();
    print_omissions(rust_level, &test_levels, &omitted_suites);
    result
}

fn list_installations(root: &Path, level: TestLevel) -> Vec<BackgroundStep> {
    let servers = match level {
        TestLevel::Quick => Vec::new(),
        TestLevel::All => SERVERS.to_vec(),
        TestLevel::Full => [&SERVERS[..], &SERVERS_OF_LONG_TESTS].concat(),
    };
    let to_step = |(server, install, tools): Server| BackgroundStep {
        name: format!("install {server}"),
        command: program(root, install[0], &install[1..]),
        tools,
    };
    servers.into_iter().map(to_step).collect()
}

fn nextest(root: &Path, level: TestLevel, arguments: &[&str]) -> Command {
    let mut command = program(root, "deploy/dev/tool.sh", &["cargo-nextest", "nextest"]);
    command.args(arguments).args(WORKSPACE);
    // The quick level adds no feature, so that it reuses the build of the demo.
    if level != TestLevel::Quick {
        command.args(kafka_tls_argument());
    }
    command
}

/// Builds the Rust tests, and returns the lowest level of each of them.
fn build_and_classify_tests(root: &Path, level: TestLevel) -> Result<Vec<TestLevel>> {
    let mut list = nextest(root, level, &["list", "--message-format=oneline", "--color=never"]);
    let list = steps::read_output(&mut list)?;
    let tests: Vec<_> = list.lines().filter_map(|line| line.split_once(' ')).collect();
    let unused = test_lists::find_unused_entries(&tests);
    ensure!(
        unused.is_empty(),
        "these entries of xtask/src/test_lists.rs match no test; correct or remove them: {}",
        unused.join(", ")
    );
    Ok(tests.iter().map(|(program, test)| TestLevel::of_test(program, test)).collect())
}

fn run_rust_tests(mut tests: Command, names: &[&str], atoll: &Path, steps: &Steps) -> Result<()> {
    // `test_harness::skip` lists the tests that lacked a prerequisite in this file.
    let skipped_file = tempfile::NamedTempFile::new()?;
    let parallel_tests = steps::count_cores().min(MAX_PARALLEL_TESTS);
    tests
        .arg(format!("--test-threads={parallel_tests}"))
        .args(names)
        .env("ATOLL_SKIPPED_TESTS", skipped_file.path())
        // Otherwise a test of `chaos` may build the program again while another test uses it.
        .env("CARGO_BIN_EXE_atoll", atoll)
        // Java's optimizing compiler would occupy a whole core for as long as a test's broker runs.
        .env("ATOLL_KAFKA_JAVA_OPTION", "-XX:TieredStopAtLevel=1")
        .env_remove(REWRITE_VARIABLE);
    let result = steps::run(&mut tests);
    let skipped = fs::read_to_string(skipped_file.path())?;
    let skipped: BTreeMap<_, _> =
        skipped.lines().filter_map(|line| line.split_once('\t')).collect();
    for (test, reason) in skipped {
        steps.skip(test, reason);
    }
    result
}

fn print_omissions(level: TestLevel, test_levels: &[TestLevel], suites: &[&str]) {
    let count = |wanted| test_levels.iter().filter(|level| **level == wanted).count();
    println!("\nThis run left out:");
    if level < TestLevel::All {
        println!(
            "- {} Rust tests with real processes, Kafka and object stores: cargo xtask test --all",
            count(TestLevel::All)
        );
    }
    if !suites.is_empty() {
        println!("- some or all tests of {}: cargo xtask test --all", suites.join(", "));
    }
    if level < TestLevel::Full {
        println!(
            "- {} long Rust tests (more seeds, fault scenarios, Flink, an upgrade, benchmarks), and the tests of\n  \
             Kubernetes, single sign-on and the server's wheel: cargo xtask test --full",
            count(TestLevel::Full)
        );
    }
    println!("- fuzzing and soak tests: see docs/internals/testing.md");
}
