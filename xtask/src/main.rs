//! Development commands of the workspace: `cargo xtask check | test | fix | docs | tidy | deps`.
//!
//! `check` runs all checks, locally and in CI, and writes nothing to the tree. `fix` applies
//! automatic corrections, and `docs` rewrites generated pages. `tidy` and `deps` are two of the
//! checks, and fast enough to run on every save. This crate is not part of the product: no other
//! crate depends on it, and it depends on none of them.

mod cargo;
mod check;
mod deps;
mod docs;
mod finding;
mod test_lists;
mod test_run;
mod tidy;
mod tree;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;

use crate::finding::Finding;
use crate::test_run::TestScope;

const USAGE: &str = "\
usage: cargo xtask <command>

  check   run all checks: tidy, deps, fmt, clippy, tests, docs; writes nothing to the tree
  test    run the tests
          both leave out the long tests of xtask/src/test_lists.rs, unless --full follows
  fix     apply the corrections of rustfmt and clippy
  docs    rewrite the reference of commands, settings and metrics from the code
  tidy    check file headers, file and function lengths, unfinished code, links, lint exceptions, terms
  deps    check dependencies between crates, licences, duplicate versions, banned crates
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (command, scope) = match arguments[..] {
        [command] => (command, TestScope::Short),
        [command @ ("check" | "test"), "--full"] => (command, TestScope::Full),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    let root = workspace_root();
    let outcome = match command {
        "check" => check::run(&root, scope),
        "test" => test_run::run(&root, scope),
        "fix" => cargo::fix(&root).map(|()| true),
        "docs" => docs::run(&root).map(|()| true),
        "tidy" => tidy::run(&root).map(|findings| print_all("tidy", &findings)),
        "deps" => deps::run(&root).map(|findings| print_all("deps", &findings)),
        unknown => {
            eprint!("unknown command `{unknown}`\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome.with_context(|| format!("run xtask {command}")) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The parent folder of this crate's manifest, which cargo passes at runtime. The path at compile
/// time may belong to another checkout, since checkouts can share a target directory and with it
/// this program.
fn workspace_root() -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR");
    manifest
        .as_deref()
        .map_or(Path::new(env!("CARGO_MANIFEST_DIR")), Path::new)
        .parent()
        .expect("the manifest is in a folder of the workspace")
        .to_path_buf()
}

/// Prints the findings of one command; returns true if there are none.
fn print_all(command: &str, findings: &[Finding]) -> bool {
    for finding in findings {
        println!("{finding}");
    }
    println!("{command}: {}", finding::count(findings));
    findings.is_empty()
}
