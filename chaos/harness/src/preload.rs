//! Compiles small libraries that override functions of the C library. A process that preloads them
//! has a slow disk or a wrong clock.

use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Compiles the library `name` from C source code in `folder`, and returns its path.
pub fn build_library(name: &str, source: &str, folder: &Path) -> Result<PathBuf> {
    let source_file = folder.join(format!("{name}.c"));
    let library = folder.join(format!("{name}.so"));
    fs::write(&source_file, source)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"]);
    compiler.arg(&library).arg(&source_file).arg("-ldl");
    let output = compiler.output().context("start cc; install a C compiler")?;
    ensure!(
        output.status.success(),
        "{name}.c could not be compiled: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(library)
}
