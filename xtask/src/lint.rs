//! `lint`: runs the linters, from the fastest to the slowest. It writes nothing to the tree.

use crate::{
    cargo::{cargo, workspace_arguments},
    crate_edges,
    steps::{self, CLIENTS, Steps, find_missing, program},
};
use anyhow::Result;
use std::path::Path;

/// Runs a linter, and installs it first if necessary.
const LINTER: &str = "deploy/dev/linter.sh";

pub fn run(root: &Path) -> Result<()> {
    let mut steps = Steps::default();
    steps.run("edges between crates", || crate_edges::check(root));
    let mut clippy = cargo(root, &["clippy", "--all-targets", "--keep-going"]);
    clippy.args(workspace_arguments()).args(["--", "--deny", "warnings"]);
    let mut rustdoc = cargo(root, &["doc", "--no-deps", "--keep-going"]);
    rustdoc.args(workspace_arguments()).env("RUSTDOCFLAGS", "--deny warnings");
    for (name, mut command) in [
        ("typos", program(root, LINTER, &["typos"])),
        // The tests of the console follow the links of its templates.
        (
            "links",
            program(
                root,
                LINTER,
                &[
                    "lychee",
                    "--offline",
                    "--include-fragments",
                    "--no-progress",
                    "--exclude-path",
                    "console/templates",
                    ".",
                ],
            ),
        ),
        ("workflows", program(root, LINTER, &["actionlint"])),
        // The advisories change without a commit, so the nightly workflow checks them.
        (
            "cargo-deny",
            program(
                root,
                LINTER,
                &["cargo-deny", "--locked", "check", "bans", "licenses", "sources"],
            ),
        ),
        ("rustfmt", cargo(root, &["fmt", "--all", "--check"])),
        ("clippy", clippy),
        ("rustdoc", rustdoc),
    ] {
        steps.run(name, || steps::run(&mut command));
    }
    match find_missing(&[steps::GO]) {
        Some(remedy) => steps.skip("alert rules", remedy),
        None => steps.run("alert rules", || {
            ["install", "rules"].into_iter().try_for_each(|step| {
                steps::run(&mut program(root, "deploy/observability/check.sh", &[step]))
            })
        }),
    }
    let clients = CLIENTS.map(|(client, tool)| (format!("clients/{client}"), tool));
    let others = ["console", "deploy/helm"].map(|name| (name.to_owned(), steps::PYTHON));
    for (name, tool) in clients.into_iter().chain(others) {
        match find_missing(&[tool]) {
            Some(remedy) => steps.skip(&name, remedy),
            None => steps.run(&name, || {
                steps::run(&mut program(root, &format!("{name}/check.sh"), &["lint"]))
            }),
        }
    }
    steps.finish()
}
