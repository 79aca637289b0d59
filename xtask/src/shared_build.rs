//! Checks that the tests can reuse what `cargo run --bin atoll` has compiled. If a test library turns
//! on one more feature of a crate such as tokio, Cargo silently compiles almost everything again.

use crate::{cargo::cargo, steps::read_output};
use anyhow::{Result, ensure};
use std::{collections::BTreeSet, path::Path};

pub fn check(root: &Path) -> Result<()> {
    let program = list_crates_with_features(root, &["--package=cli", "--edges=no-dev"])?;
    let tests = list_crates_with_features(root, &["--workspace"])?;
    let built_twice: Vec<&str> = program.difference(&tests).map(String::as_str).collect();
    ensure!(
        built_twice.is_empty(),
        "the tests need more features of these crates than the program does; find them with \
         `cargo tree --workspace --edges=features --invert CRATE`, and add them to cli/Cargo.toml:\n{}",
        built_twice.join("\n")
    );
    Ok(())
}

fn list_crates_with_features(root: &Path, selection: &[&str]) -> Result<BTreeSet<String>> {
    let mut tree =
        cargo(root, &["tree", "--locked", "--color=never", "--prefix=none", "--format={p} [{f}]"]);
    let text = read_output(tree.args(selection))?;
    Ok(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
