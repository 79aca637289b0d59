//! Pure crates must not depend on an async runtime or a thread pool, so that they cannot block or
//! run in the background.

use super::graph::Graph;
use crate::finding::Finding;

pub fn check(graph: &Graph, pure: &[&str], runtimes: &[&str], findings: &mut Vec<Finding>) {
    for member in pure {
        let built = graph.built_into(member);
        for path in runtimes.iter().filter_map(|runtime| built.get(runtime)) {
            let message = format!(
                "must not depend on runtimes or threads, but builds {}: keep the decisions here and move \
                 the execution into a driver, or disable the feature that needs it",
                path.join(" → ")
            );
            findings.push(Finding::for_file(*member, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(packages: &[(&str, &[&str])]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&Graph::for_test(packages), &["proto", "store"], &["tokio", "rayon"], &mut findings);
        findings
    }

    #[test]
    fn indirect_runtimes_are_found() {
        expect(
            findings_in(&[("proto", &["bytes"]), ("bytes", &["tokio"]), ("store", &["rayon"])]),
            &[
                "proto: must not depend on runtimes or threads, but builds proto → bytes → tokio",
                "store: must not depend on runtimes or threads, but builds store → rayon",
            ],
        );
    }

    #[test]
    fn tests_and_build_scripts_may_have_a_runtime() {
        expect(findings_in(&[("proto", &["~tokio", "bytes"]), ("node", &["tokio", "proto"])]), &[]);
    }
}
