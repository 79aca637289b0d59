//! Crates that are built in two versions must be listed with a reason, and removed from the list
//! when there is only one version again.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::Graph;
use crate::finding::Finding;

pub fn check(graph: &Graph, allowed: &[(&str, &str)], findings: &mut Vec<Finding>) {
    let mut versions: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (id, package) in &graph.packages {
        let users: Vec<&str> = graph.users_of(id).into_iter().collect();
        let version = format!("{} for {}", package.version, users.join(", "));
        versions.entry(&package.name).or_default().push(version);
    }
    let duplicates: BTreeMap<&str, Vec<String>> =
        versions.into_iter().filter(|(_, versions)| versions.len() > 1).collect();
    let allowed: BTreeSet<&str> = allowed.iter().map(|(name, _reason)| *name).collect();
    for (name, versions) in duplicates.iter().filter(|(name, _)| !allowed.contains(*name)) {
        let message = format!(
            "is built in {} versions ({}): use a single version, or list the crate with a reason in DUPLICATE_VERSIONS in \
             xtask/src/deps.rs",
            versions.len(),
            versions.join("; ")
        );
        findings.push(Finding::for_file(*name, message));
    }
    for name in allowed.into_iter().filter(|name| !duplicates.contains_key(name)) {
        let message = "is listed in DUPLICATE_VERSIONS in xtask/src/deps.rs, but is built in one version only: remove \
                       it, so that a new duplicate is noticed";
        findings.push(Finding::for_file(name, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(allowed: &[(&str, &str)]) -> Vec<Finding> {
        let graph = Graph::for_test(&[
            ("a", &["rand 0.8.8"]),
            ("b", &["rand 0.9.5"]),
            ("c", &["bytes 1.0.0"]),
        ]);
        let mut findings = Vec::new();
        check(&graph, allowed, &mut findings);
        findings
    }

    #[test]
    fn new_duplicate_is_found_with_its_users() {
        expect(findings_in(&[]), &["rand: is built in 2 versions (0.8.8 for a; 0.9.5 for b)"]);
        expect(findings_in(&[("rand", "a is behind")]), &[]);
    }

    #[test]
    fn unneeded_entry_is_found() {
        let allowed = [("rand", "a is behind"), ("bytes", "c is behind"), ("gone", "was there")];
        expect(
            findings_in(&allowed),
            &["bytes: is listed in DUPLICATE_VERSIONS", "gone: is listed in DUPLICATE_VERSIONS"],
        );
    }
}
