//! `lint`: runs the linters of Rust, and all others beside them. It changes no file that Git tracks.

use crate::{
    cargo::{WORKSPACE, cargo, kafka_tls_argument},
    crate_edges, shared_build,
    steps::{self, APT_OR_GO, BackgroundStep, GO, JDK, MAVEN, NPM, PYTHON, Steps, Tool, program},
};
use anyhow::Result;
use std::path::Path;

/// The name of each linter, its shell command, and what it needs.
const OTHER_LINTERS: [(&str, &str, &[Tool]); 14] = [
    ("typos", "deploy/dev/tool.sh typos", &[]),
    // The tests of the console follow the links of its templates.
    (
        "links",
        "deploy/dev/tool.sh lychee --offline --include-fragments --no-progress \
         --exclude-path console/templates .",
        &[],
    ),
    ("workflows", "deploy/dev/tool.sh actionlint", &[]),
    // The advisories change without a commit, so the nightly workflow checks them.
    ("cargo-deny", "deploy/dev/tool.sh cargo-deny --locked check bans licenses sources", &[]),
    ("clients/python", "clients/python/check.sh lint", &[PYTHON]),
    ("benches", "ATOLL_FOLDER=benches clients/python/check.sh lint", &[PYTHON]),
    ("clients/feast-atoll", "clients/feast-atoll/check.sh lint", &[PYTHON]),
    ("clients/go", "clients/go/check.sh lint", &[GO]),
    ("clients/java", "clients/java/check.sh lint", &[JDK, MAVEN]),
    (
        "alert rules",
        "deploy/observability/check.sh install && deploy/observability/check.sh rules",
        &[APT_OR_GO],
    ),
    ("console", "console/check.sh lint", &[PYTHON]),
    ("migrate/tests/releases", "migrate/tests/releases/check.sh lint", &[PYTHON]),
    ("deploy/helm", "deploy/helm/check.sh lint", &[PYTHON]),
    ("site", "site/check.sh build", &[NPM]),
];

pub fn run(root: &Path) -> Result<()> {
    let steps = Steps::default();
    let other_linters = OTHER_LINTERS.map(|(name, script, tools)| BackgroundStep {
        name: name.to_owned(),
        command: program(root, "sh", &["-c", script]),
        tools,
    });
    steps.run_beside(other_linters.into(), || lint_rust(root, &steps));
    steps.finish()
}

fn lint_rust(root: &Path, steps: &Steps) {
    steps.run("edges between crates", || crate_edges::check(root));
    steps.run("one build for the program and the tests", || shared_build::check(root));
    steps.run("rustfmt", || steps::run(&mut cargo(root, &["fmt", "--all", "--check"])));

    let mut clippy = cargo(root, &["clippy", "--all-targets", "--keep-going"]);
    clippy.args(WORKSPACE).args(kafka_tls_argument()).args(["--", "--deny", "warnings"]);
    steps.run("clippy", || steps::run(&mut clippy));
}
