//! Which crates of the workspace may use each other.

use crate::{
    cargo::{WORKSPACE, cargo},
    steps::read_output,
};
use anyhow::{Result, ensure};
use std::path::Path;

/// Each crate with those directly below it. It may use these, and all that they may use. Tests may use any crate.
const LAYERS: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("net", &[]),
    ("wire", &["proto"]),
    ("columns", &["proto"]),
    ("aggregate", &["proto"]),
    ("expression", &["proto"]),
    ("statistics", &["proto"]),
    ("training", &["aggregate", "columns", "expression", "statistics"]),
    ("python-kernel", &["training"]),
    ("store", &["proto"]),
    ("replication", &["proto"]),
    ("registry", &["aggregate", "expression", "statistics"]),
    ("runtime", &["replication"]),
    ("raft", &["runtime", "store"]),
    ("peer", &["net", "registry"]),
    ("kafka", &["net", "registry"]),
    ("oidc", &["net", "registry"]),
    ("datapath", &["peer", "raft", "wire"]),
    ("gateway", &["datapath", "oidc"]),
    ("web-console", &["gateway"]),
    ("metadata", &["datapath"]),
    ("shards", &["kafka", "metadata"]),
    ("ingest", &["kafka", "metadata"]),
    ("history", &["columns", "shards"]),
    ("migrate", &["history"]),
    ("node", &["migrate", "ingest", "web-console"]),
    ("client", &["net", "wire"]),
    ("cli", &["client", "node"]),
    ("test-harness", &[]),
    ("sim", &["client", "node"]),
    ("chaos", &["sim", "test-harness"]),
    ("benches", &["cli", "test-harness"]),
    ("xtask", &[]),
];

/// The crates without an async runtime: production and simulation step through the same synchronous code.
const SYNCHRONOUS: [&str; 9] = [
    "proto",
    "columns",
    "aggregate",
    "expression",
    "statistics",
    "training",
    "store",
    "replication",
    "registry",
];

pub fn check(root: &Path) -> Result<()> {
    let mut tree = cargo(
        root,
        &["tree", "--all-features", "--edges=no-dev", "--depth=1", "--no-dedupe", "--prefix=none"],
    );
    let problems = find_forbidden_edges(&read_output(tree.args(WORKSPACE))?);
    ensure!(problems.is_empty(), "{}; see xtask/src/crate_edges.rs", problems.join(", "));
    Ok(())
}

/// `tree` has a paragraph for each crate of the workspace: its own line, and one for each dependency.
fn find_forbidden_edges(tree: &str) -> Vec<String> {
    let paragraphs: Vec<Vec<&str>> = tree
        .split("\n\n")
        .map(|paragraph| paragraph.lines().filter_map(|line| line.split(' ').next()).collect())
        .collect();
    let crates: Vec<_> = paragraphs.iter().filter_map(|names| names.split_first()).collect();
    let mut problems = Vec::new();
    for (user, dependencies) in &crates {
        for used in *dependencies {
            let is_ours = crates.iter().any(|(name, _)| *name == used);
            if is_ours && !may_use(user, used) || *used == "tokio" && SYNCHRONOUS.contains(user) {
                problems.push(format!("{user} may not use {used}"));
            }
        }
    }
    problems
}

fn may_use(user: &str, used: &str) -> bool {
    LAYERS
        .iter()
        .filter(|(name, _)| *name == user)
        .flat_map(|(_, below)| *below)
        .any(|below| *below == used || may_use(below, used))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_edges_are_found_in_the_output_of_cargo() {
        let tree = "proto v1.0.0 (/a/proto)\nbytes v1.0.0\nstore v1.0.0 (/a/store)\n\n\
                    store v1.0.0 (/a/store)\nproto v1.0.0 (/a/proto)\ntokio v1.0.0\n";
        assert_eq!(
            find_forbidden_edges(tree),
            ["proto may not use store", "store may not use tokio"]
        );
    }

    #[test]
    fn change_of_the_api_does_not_rebuild_storage_ingestion_or_history() {
        for user in ["shards", "ingest", "history"] {
            assert!(!may_use(user, "gateway"), "{user}");
        }
    }

    #[test]
    fn crate_may_use_those_below_it_and_no_others() {
        assert!(may_use("node", "proto"));
        assert!(!may_use("gateway", "shards"));
        assert!(!may_use("ingest", "shards"));
        assert!(!may_use("unlisted", "proto"));
    }
}
