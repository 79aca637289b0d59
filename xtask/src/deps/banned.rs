//! Crates that must not be in the dependency graph, not even for tests or build scripts, and crates
//! that only one other crate may use.

use super::graph::Graph;
use crate::finding::Finding;

pub fn check(graph: &Graph, banned: &[(&str, &str)], findings: &mut Vec<Finding>) {
    for (id, package) in &graph.packages {
        let Some((name, reason)) = banned.iter().find(|(name, _)| *name == package.name) else {
            continue;
        };
        let users: Vec<&str> = graph.users_of(id).into_iter().collect();
        let message = format!("is banned but used by {}: {reason}", users.join(", "));
        findings.push(Finding::for_file(*name, message));
    }
}

pub fn check_restricted(
    graph: &Graph,
    restricted: &[(&str, &str, &str)],
    findings: &mut Vec<Finding>,
) {
    for (id, package) in &graph.packages {
        let Some((name, user, reason)) = restricted.iter().find(|(name, ..)| *name == package.name)
        else {
            continue;
        };
        let users = graph.users_of(id);
        for other in users.into_iter().filter(|other| other != user) {
            let message = format!("may only be used by {user}, but is used by {other}: {reason}");
            findings.push(Finding::for_file(*name, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    #[test]
    fn banned_crates_are_found_with_their_users() {
        let graph =
            Graph::for_test(&[("rustls", &["aws-lc-sys", "ring"]), ("node", &["~aws-lc-sys"])]);
        let mut findings = Vec::new();
        check(&graph, super::super::BANNED, &mut findings);
        expect(findings, &["aws-lc-sys: is banned but used by node, rustls: ring is the one"]);
    }

    #[test]
    fn restricted_crates_are_found_with_other_users() {
        let graph =
            Graph::for_test(&[("rdkafka-sys", &["openssl-sys"]), ("reqwest", &["openssl-sys"])]);
        let mut findings = Vec::new();
        check_restricted(&graph, super::super::RESTRICTED, &mut findings);
        expect(
            findings,
            &[
                "openssl-sys: may only be used by rdkafka-sys, but is used by reqwest: ring is the one",
            ],
        );
    }
}
