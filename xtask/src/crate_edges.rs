//! Which crates of the workspace may use each other.

use anyhow::{Result, ensure};
use cargo_metadata::{DependencyKind, MetadataCommand};
use std::path::Path;

/// Each crate with those directly below it. It may use these, and all that they may use. Tests may use any crate.
const LAYERS: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("net", &[]),
    ("wire", &["proto"]),
    ("aggregate", &["proto"]),
    ("store", &["proto"]),
    ("replication", &["proto"]),
    ("registry", &["aggregate"]),
    ("raft", &["store"]),
    ("peer", &["net", "registry", "replication"]),
    ("kafka", &["registry"]),
    ("oidc", &["net", "registry"]),
    ("runtime", &["replication"]),
    ("gateway", &["oidc", "peer", "raft", "wire"]),
    ("web-console", &["gateway"]),
    ("metadata", &["gateway", "runtime"]),
    ("shards", &["kafka", "metadata"]),
    ("ingest", &["kafka", "metadata"]),
    ("history", &["shards"]),
    ("node", &["history", "ingest", "web-console"]),
    ("client", &["net", "wire"]),
    ("cli", &["client", "node"]),
    ("test-harness", &[]),
    ("sim", &["client", "node"]),
    ("chaos", &["sim", "test-harness"]),
    ("benches", &["cli", "test-harness"]),
    ("xtask", &[]),
];

/// The crates without an async runtime: production and simulation step through the same synchronous code.
const SYNCHRONOUS: [&str; 5] = ["proto", "aggregate", "store", "replication", "registry"];

pub fn check(root: &Path) -> Result<()> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let mut problems = Vec::new();
    for package in &metadata.packages {
        let user = package.name.as_str();
        for used in
            package.dependencies.iter().filter(|used| used.kind != DependencyKind::Development)
        {
            if used.path.is_some() && !may_use(user, &used.name)
                || used.name == "tokio" && SYNCHRONOUS.contains(&user)
            {
                problems.push(format!("{user} may not use {}", used.name));
            }
        }
    }
    ensure!(problems.is_empty(), "{}; see xtask/src/crate_edges.rs", problems.join(", "));
    Ok(())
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
    fn crate_may_use_those_below_it_and_no_others() {
        assert!(may_use("node", "proto"));
        assert!(!may_use("gateway", "shards"));
        assert!(!may_use("ingest", "shards"));
        assert!(!may_use("unlisted", "proto"));
    }
}
