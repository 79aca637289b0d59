//! The dependency graph for the rules: a subset of the output of `cargo metadata` that tests can
//! create easily.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub struct Graph {
    /// The key is cargo's package id, so that two versions of a crate are two entries.
    pub packages: BTreeMap<String, Package>,
}

pub struct Package {
    pub name: String,
    pub version: String,
    /// An SPDX expression, if the crate has one.
    pub license: Option<String>,
    /// The path of the manifest, for workspace members.
    pub manifest: Option<PathBuf>,
    /// All dependencies in the manifest, of all kinds and platforms, whether they are built or not.
    pub declared: BTreeSet<String>,
    /// The dependencies that are really built for it.
    pub edges: Vec<Edge>,
}

pub struct Edge {
    pub to: String,
    pub purpose: EdgeKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgeKind {
    /// A normal dependency.
    Normal,
    /// A dependency of tests or the build script only.
    TestOrBuild,
}

impl Graph {
    pub fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.values().filter(|package| package.manifest.is_some())
    }

    pub fn has_member(&self, name: &str) -> bool {
        self.members().any(|member| member.name == name)
    }

    /// Everything that is built into a member, each with its path of crate names from the member.
    pub fn built_into(&self, member: &str) -> BTreeMap<&str, Vec<&str>> {
        let start = self.packages.iter().find(|(_, package)| package.name == member);
        let mut paths: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let mut queue: Vec<(&str, Vec<&str>)> =
            start.map(|(id, _)| (id.as_str(), Vec::new())).into_iter().collect();
        let mut seen = BTreeSet::new();
        while let Some((id, path)) = queue.pop() {
            if !seen.insert(id) {
                continue;
            }
            let package = &self.packages[id];
            let path = [path, vec![package.name.as_str()]].concat();
            let normal = package.edges.iter().filter(|edge| edge.purpose == EdgeKind::Normal);
            queue.extend(normal.map(|edge| (edge.to.as_str(), path.clone())));
            paths.insert(&package.name, path);
        }
        paths
    }

    /// The names of the crates that depend on this one directly.
    pub fn users_of(&self, id: &str) -> BTreeSet<&str> {
        let uses = |package: &&Package| package.edges.iter().any(|edge| edge.to == id);
        self.packages.values().filter(uses).map(|package| package.name.as_str()).collect()
    }
}

#[cfg(test)]
impl Graph {
    /// Creates a graph for tests of rules from packages `name version` and their dependencies. A
    /// dependency that starts with `~` is for tests or build scripts. Packages that only occur as a
    /// dependency are added.
    pub fn for_test(packages: &[(&str, &[&str])]) -> Self {
        let mut graph = Self { packages: BTreeMap::new() };
        for (id, dependencies) in packages {
            let package_id = |named: &&str| named.trim_start_matches('~').to_owned();
            for id in dependencies.iter().map(package_id) {
                graph.packages.entry(id.clone()).or_insert_with(|| simple_package(&id));
            }
            let mut package = simple_package(id);
            package.declared =
                dependencies.iter().map(|named| simple_package(&package_id(named)).name).collect();
            package.edges = dependencies
                .iter()
                .map(|named| Edge {
                    to: package_id(named),
                    purpose: if named.starts_with('~') {
                        EdgeKind::TestOrBuild
                    } else {
                        EdgeKind::Normal
                    },
                })
                .collect();
            graph.packages.insert((*id).to_owned(), package);
        }
        graph
    }

    /// Makes these packages workspace members.
    pub fn with_members(mut self, names: &[&str]) -> Self {
        for package in self.packages.values_mut() {
            if names.contains(&package.name.as_str()) {
                package.manifest = Some(PathBuf::from(&package.name).join("Cargo.toml"));
            }
        }
        self
    }

    pub fn with_license(mut self, id: &str, licence: Option<&str>) -> Self {
        self.packages.get_mut(id).unwrap().license = licence.map(str::to_owned);
        self
    }
}

#[cfg(test)]
fn simple_package(id: &str) -> Package {
    let (name, version) = id.split_once(' ').unwrap_or((id, "1.0.0"));
    Package {
        name: name.to_owned(),
        version: version.to_owned(),
        license: Some("MIT".to_owned()),
        manifest: None,
        declared: BTreeSet::new(),
        edges: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_of_tests_and_build_scripts_are_not_built_in() {
        let graph = Graph::for_test(&[("a", &["b", "~c"]), ("b", &["d", "~e"]), ("d", &["b"])]);
        let built = graph.built_into("a");
        assert_eq!(built.keys().copied().collect::<Vec<_>>(), ["a", "b", "d"]);
        assert_eq!(built["d"], ["a", "b", "d"]);
    }

    #[test]
    fn users_are_named_per_version() {
        let graph =
            Graph::for_test(&[("a", &["x 1.0.0"]), ("b", &["x 2.0.0"]), ("c", &["~x 1.0.0"])]);
        assert_eq!(graph.users_of("x 1.0.0"), BTreeSet::from(["a", "c"]));
    }
}
