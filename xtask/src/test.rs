//! `test`: fetches what the tests need, and runs those of the server, the clients, the console and the chart.

use crate::{
    steps::{
        self, CHROMIUM, CLIENTS, GO, JAVA, MAVEN, MICROMAMBA, NPM, PYTHON, Steps, Tool,
        find_missing, program,
    },
    test_run::{self, TestScope},
};
use anyhow::{Result, ensure};
use std::path::Path;

/// A real server that tests use: its name, the command that installs it once, and what that needs.
type Server = (&'static str, &'static [&'static str], &'static [Tool]);

const SERVERS: [Server; 5] = [
    ("Kafka", &["deploy/dev/kafka.sh", "install"], &[JAVA, MAVEN]),
    ("a schema registry", &["deploy/dev/schema_registry.sh", "install"], &[JAVA, MAVEN]),
    ("an S3 server", &["deploy/dev/object-store.sh", "install", "s3"], &[GO]),
    ("an Azure server", &["deploy/dev/object-store.sh", "install", "azure"], &[NPM]),
    ("promtool", &["deploy/observability/check.sh", "install"], &[GO]),
];
const SERVERS_OF_LONG_TESTS: [Server; 3] = [
    ("SeaweedFS", &["deploy/dev/object-store.sh", "install", "seaweedfs"], &[MICROMAMBA]),
    ("Keycloak", &["deploy/dev/keycloak.sh", "install"], &[JAVA, MAVEN]),
    ("the previous release", &["deploy/dev/previous-release.sh", "install"], &[]),
];

pub fn run(root: &Path, scope: TestScope) -> Result<()> {
    let mut steps = Steps::default();
    let more_servers = SERVERS_OF_LONG_TESTS.into_iter().filter(|_| scope == TestScope::Full);
    for (server, install, tools) in SERVERS.into_iter().chain(more_servers) {
        let name = format!("install {server}");
        match find_missing(tools) {
            Some(remedy) => steps.skip(&name, remedy),
            None => steps.run(&name, || steps::run(&mut program(root, install[0], &install[1..]))),
        }
    }

    let build = test_run::build(root)?;
    let mut skipped_tests = Vec::new();
    steps.run("Rust", || {
        let report = test_run::run(root, &build, scope)?;
        skipped_tests = report.skipped;
        ensure!(report.failures.is_empty(), "tests failed:\n{}", report.failures.concat());
        Ok(())
    });
    for (test, reason) in skipped_tests {
        steps.skip(&test, &reason);
    }

    for (client, tool) in CLIENTS {
        let name = format!("clients/{client}");
        let mut tests = program(root, &format!("{name}/check.sh"), &["test"]);
        if scope == TestScope::Full && client == "python" {
            // An empty selection includes the tests that are marked as long.
            tests.args(["-m", ""]);
        }
        match find_missing(&[tool]) {
            Some(remedy) => steps.skip(&name, remedy),
            None => steps.run(&name, || steps::run(tests.env("ATOLL_BINARY", &build.atoll))),
        }
    }
    let suites: [(&str, &[Tool]); 2] =
        [("console", &[PYTHON, NPM, CHROMIUM]), ("deploy/helm", &[PYTHON, MICROMAMBA])];
    for (name, tools) in suites {
        let mut tests = program(root, &format!("{name}/check.sh"), &["test"]);
        tests
            .args((scope == TestScope::Full).then_some("--full"))
            .env("ATOLL_BINARY", &build.atoll);
        match find_missing(tools) {
            Some(remedy) => steps.skip(name, remedy),
            None => steps.run(name, || steps::run(&mut tests)),
        }
    }
    steps.finish()
}
