//! Development commands of the workspace. No other crate depends on this one, and it depends on none of them.

mod cargo;
mod crate_edges;
mod docs;
mod lint;
mod selection;
mod shared_build;
mod steps;
mod suites;
mod test;
mod test_lists;

use selection::Selection;
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};
use test_lists::TestLevel;

const USAGE: &str = "\
usage: cargo xtask <command>

  test            run the unit tests, the first seeds of each simulation, one test with real processes
                  for each subject, and the tests of the Python client
  test --all      also run the other tests with real processes, servers, clients and a browser
  test --since REVISION
                  run the quick level, and add each suite of --all whose folder differs from a Git
                  revision, as CI does; a change of the API's schema adds all suites
  test --full     also run the long tests
  test [--all | --full] NAME...
                  run only the Rust tests of that level whose names contain a NAME
  lint            check formats, lints, dependencies, spelling, links and workflows, and build the site
  docs            rewrite the reference of commands, settings and metrics from the code
  docs --serve    show the documentation site on this machine; needs Node.js 26 or later
";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let root = workspace_root();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let are_names = |words: &[&str]| !words.iter().any(|word| word.starts_with('-'));
    let test = |level, names| test::run(&root, Selection::Level(level), names);
    let result = match arguments.as_slice() {
        ["test", names @ ..] if are_names(names) => test(TestLevel::Quick, names),
        ["test", "--all", names @ ..] if are_names(names) => test(TestLevel::All, names),
        ["test", "--full", names @ ..] if are_names(names) => test(TestLevel::Full, names),
        ["test", "--since", revision] => test::run(&root, Selection::ChangedSince(revision), &[]),
        ["lint"] => lint::run(&root),
        ["docs"] => docs::run(&root),
        ["docs", "--serve"] => docs::serve(&root),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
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
