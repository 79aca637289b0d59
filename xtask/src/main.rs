//! Development commands of the workspace. No other crate depends on this one, and it depends on none of them.

mod cargo;
mod crate_edges;
mod docs;
mod lint;
mod steps;
mod test;
mod test_lists;
mod test_run;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};
use test_run::TestScope;

const USAGE: &str = "\
usage: cargo xtask <command>

  test [--full]   fetch what the tests need, and run those of the server and the clients;
                  --full adds the long ones of xtask/src/test_lists.rs
  lint            check formats, lints, dependencies, spelling, links and workflows
  docs            rewrite the reference of commands, settings and metrics from the code
";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let root = workspace_root();
    let result = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["test"] => test::run(&root, TestScope::Short),
        ["test", "--full"] => test::run(&root, TestScope::Full),
        ["lint"] => lint::run(&root),
        ["docs"] => docs::run(&root),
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
