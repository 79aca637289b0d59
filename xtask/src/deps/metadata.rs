//! Creates the dependency graph from the output of `cargo metadata`, without dependencies that are
//! never built.
//!
//! cargo also lists optional dependencies that no feature enables if a weak feature (`rand?/std`)
//! mentions them. They are only in the lock file, so rules that considered them would need
//! pointless exceptions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use cargo_metadata as cargo;
use cargo_metadata::{CargoOpt, Dependency, DependencyKind, Metadata, MetadataCommand, PackageId};

use super::graph::{Edge, EdgeKind, Graph, Package};

/// Only one platform is considered: others would add crates that are never built here.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";

/// Runs `cargo metadata`. It must not change the lock file, since a check writes nothing.
pub fn read(root: &Path) -> Result<Graph> {
    let options = ["--locked", "--filter-platform", PLATFORM];
    let metadata = MetadataCommand::new()
        .current_dir(root)
        .features(CargoOpt::AllFeatures)
        .other_options(options.map(str::to_owned))
        .exec()
        .context("read the dependency graph with cargo metadata")?;
    build_graph(&metadata)
}

fn build_graph(metadata: &Metadata) -> Result<Graph> {
    let packages_by_id: BTreeMap<&PackageId, &cargo::Package> =
        metadata.packages.iter().map(|package| (&package.id, package)).collect();
    let resolve =
        metadata.resolve.as_ref().context("cargo metadata returned no dependency graph")?;
    let mut packages = BTreeMap::new();
    for node in &resolve.nodes {
        let package = packages_by_id
            .get(&node.id)
            .context("cargo metadata does not describe a package of the graph")?;
        let is_member = metadata.workspace_members.contains(&node.id);
        let mut edges = Vec::new();
        for dependency in &node.deps {
            let target = packages_by_id
                .get(&dependency.pkg)
                .context("cargo metadata does not describe a package of the graph")?;
            let kinds = dependency.dep_kinds.iter().map(|kind| kind.kind);
            let built = kinds.filter(|kind| is_built(package, node, target, *kind));
            edges.extend(built.map(|kind| edge(&dependency.pkg, kind)));
        }
        packages.insert(node.id.repr.clone(), create_package(package, is_member, edges));
    }
    let roots: Vec<&str> = metadata.workspace_members.iter().map(|id| id.repr.as_str()).collect();
    Ok(remove_unreachable(packages, &roots))
}

fn create_package(package: &cargo::Package, is_member: bool, edges: Vec<Edge>) -> Package {
    Package {
        name: package.name.to_string(),
        version: package.version.to_string(),
        license: package.license.clone(),
        manifest: is_member.then(|| package.manifest_path.clone().into_std_path_buf()),
        declared: package.dependencies.iter().map(|used| used.name.clone()).collect(),
        edges,
    }
}

fn edge(to: &PackageId, kind: DependencyKind) -> Edge {
    let purpose = match kind {
        DependencyKind::Normal => EdgeKind::Normal,
        _ => EdgeKind::TestOrBuild,
    };
    Edge { to: to.repr.clone(), purpose }
}

fn remove_unreachable(mut packages: BTreeMap<String, Package>, roots: &[&str]) -> Graph {
    let mut reached = BTreeSet::new();
    let mut queue: Vec<&str> = roots.to_vec();
    while let Some(id) = queue.pop() {
        if reached.insert(id.to_owned()) {
            queue.extend(packages[id].edges.iter().map(|edge| edge.to.as_str()));
        }
    }
    packages.retain(|id, _| reached.contains(id));
    Graph { packages }
}

/// Whether the package, with its enabled features, builds the other one for this purpose. An edge
/// that the manifest does not explain counts as built.
fn is_built(
    package: &cargo::Package,
    node: &cargo::Node,
    used: &cargo::Package,
    kind: DependencyKind,
) -> bool {
    let is_declaration = |declared: &&Dependency| {
        declared.name == used.name.as_str()
            && declared.kind == kind
            && declared.req.matches(&used.version)
    };
    let declared: Vec<&Dependency> = package.dependencies.iter().filter(is_declaration).collect();
    let is_enabled =
        |declared: &&Dependency| !declared.optional || enables_dependency(package, node, declared);
    declared.is_empty() || declared.iter().any(is_enabled)
}

fn enables_dependency(package: &cargo::Package, node: &cargo::Node, declared: &Dependency) -> bool {
    let name = declared.rename.as_ref().unwrap_or(&declared.name);
    let enabled_by_features =
        node.features.iter().filter_map(|on| package.features.get(on.as_str()));
    enabled_by_features.flatten().any(|consequence| enables(consequence, name))
}

/// Whether a feature's entry enables the dependency. `dep:name` and `name/feature` do.
/// `name?/feature` only enables the feature if something else enables the dependency, and `name`
/// alone is another feature.
fn enables(consequence: &str, name: &str) -> bool {
    consequence.strip_prefix("dep:").is_some_and(|dependency| dependency == name)
        || consequence.split_once('/').is_some_and(|(dependency, _)| dependency == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_strong_references_enable_a_dependency() {
        assert!(enables("dep:rand-0_9", "rand-0_9"));
        assert!(enables("rand-0_9/std", "rand-0_9"));
        assert!(!enables("rand-0_9?/std", "rand-0_9"));
        assert!(!enables("dep:rand-0_8", "rand-0_9"));
        assert!(!enables("rand-0_9", "rand-0_9"));
    }

    #[test]
    fn unreachable_packages_are_removed() {
        let graph = Graph::for_test(&[("a", &["b"]), ("c", &["b", "d"])]);
        let reachable = remove_unreachable(graph.packages, &["a"]);
        assert_eq!(reachable.packages.keys().collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn graph_of_this_workspace_can_be_read() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let graph = read(root).unwrap();
        assert!(graph.has_member("xtask") && graph.has_member("proto"));
        let built = graph.built_into("xtask");
        assert!(built.contains_key("serde_json") && !built.contains_key("tempfile"), "{built:?}");
    }
}
