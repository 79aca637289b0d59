//! Dependencies between workspace members: each member may only use those that the table lists for
//! it.

use super::graph::Graph;
use crate::finding::Finding;

pub fn check(graph: &Graph, allowed_dependencies: &[(&str, &[&str])], findings: &mut Vec<Finding>) {
    for member in graph.members() {
        let Some((_, allowed)) = allowed_dependencies.iter().find(|(name, _)| *name == member.name)
        else {
            let message = "is not listed in ALLOWED_DEPENDENCIES (xtask/src/deps.rs): add it with its dependencies";
            findings.push(Finding::for_file(&member.name, message));
            continue;
        };
        // A crate may depend on itself to enable one of its features for its tests.
        let others = member.declared.iter().filter(|name| **name != member.name);
        let used = others.filter(|name| graph.has_member(name));
        for name in used.filter(|name| !allowed.contains(&name.as_str())) {
            let message = format!(
                "may not use `{name}`: a crate may only depend on those that ARCHITECTURE.md lists for it, so that it can \
                 be read, tested and simulated without the rest; a new dependency needs a page in \
                 docs/decisions"
            );
            findings.push(Finding::for_file(&member.name, message));
        }
    }
    for (name, _) in allowed_dependencies.iter().filter(|(name, _)| !graph.has_member(name)) {
        let message = "is listed in ALLOWED_DEPENDENCIES (xtask/src/deps.rs), but is not a workspace member: remove it";
        findings.push(Finding::for_file(*name, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const TABLE: &[(&str, &[&str])] =
        &[("proto", &[]), ("store", &["proto"]), ("node", &["proto", "store"])];
    const MEMBERS: &[&str] = &["proto", "store", "node"];

    fn findings_in(packages: &[(&str, &[&str])], members: &[&str]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&Graph::for_test(packages).with_members(members), TABLE, &mut findings);
        findings
    }

    #[test]
    fn listed_and_external_dependencies_pass() {
        expect(findings_in(&[("store", &["proto", "bytes"]), ("node", &["store"])], MEMBERS), &[]);
    }

    #[test]
    fn crate_may_depend_on_itself_for_its_tests() {
        expect(findings_in(&[("store", &["~store"]), ("node", &["store", "proto"])], MEMBERS), &[]);
    }

    #[test]
    fn dependencies_on_higher_crates_are_found_in_tests_too() {
        expect(
            findings_in(&[("proto", &["store"]), ("store", &["~node"])], MEMBERS),
            &["proto: may not use `store`", "store: may not use `node`"],
        );
    }

    #[test]
    fn table_and_members_must_agree() {
        expect(
            findings_in(
                &[("proto", &[]), ("store", &[]), ("chaos", &[])],
                &["proto", "store", "chaos"],
            ),
            &[
                "chaos: is not listed in ALLOWED_DEPENDENCIES",
                "node: is listed in ALLOWED_DEPENDENCIES",
            ],
        );
    }
}
