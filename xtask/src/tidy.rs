//! `tidy`: checks the style rules that rustfmt and clippy do not cover, each with its reason.
//!
//! The rules only read text. Rules that need types belong to clippy (`clippy.toml`,
//! `clippy-core.toml`), and those that need the dependency graph belong to `deps`.

mod clippy_bans;
mod import_circles;
mod markdown;
mod names;
mod scan;
mod source;
mod text;
mod unsafe_exceptions;
mod vocabulary;

use std::path::Path;

use anyhow::Result;

use crate::finding::Finding;
use crate::tree::RepositoryTree;

/// Reads the repository and returns all findings, sorted by location.
pub fn run(root: &Path) -> Result<Vec<Finding>> {
    let tree = RepositoryTree::read(root)?;
    let mut findings = Vec::new();
    text::check(&tree, &mut findings);
    markdown::check(&tree, &mut findings);
    source::check(&tree, &mut findings);
    names::check(&tree, &mut findings);
    import_circles::check(&tree, &mut findings);
    vocabulary::check(&tree, &mut findings);
    unsafe_exceptions::check(&tree, unsafe_exceptions::UNSAFE, &mut findings);
    clippy_bans::check(&tree, &mut findings);
    findings.sort();
    Ok(findings)
}
