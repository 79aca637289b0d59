//! Checks the licences of all dependencies, including those of tests and build scripts.

use super::graph::{Graph, Package};
use super::spdx;
use crate::finding::Finding;

pub fn check(
    graph: &Graph,
    allowed: &[&str],
    exceptions: &[(&str, &str, &str)],
    findings: &mut Vec<Finding>,
) {
    let mut needed_exceptions = Vec::new();
    for package in graph.packages.values() {
        if is_allowed(package, &|licence| allowed.contains(&licence), findings) {
            continue;
        }
        let is_allowed_or_excepted = |licence: &str| {
            let is_exception = |(name, excepted, _): &(&str, &str, &str)| {
                *name == package.name && *excepted == licence
            };
            allowed.contains(&licence) || exceptions.iter().any(is_exception)
        };
        if is_allowed(package, &is_allowed_or_excepted, &mut Vec::new()) {
            needed_exceptions.push(package.name.as_str());
        } else if let Some(licence) = &package.license {
            let message = format!(
                "its licence `{licence}` is not on the list in xtask/src/deps.rs, so Atoll could not be distributed \
                 under Apache-2.0: use another crate, or list it with its reason"
            );
            findings.push(Finding::for_file(&package.name, message));
        }
    }
    for (name, licence, _) in
        exceptions.iter().filter(|(name, _, _)| !needed_exceptions.contains(name))
    {
        let message =
            format!("has an unneeded exception for {licence} in xtask/src/deps.rs: remove it");
        findings.push(Finding::for_file(*name, message));
    }
}

fn is_allowed(
    package: &Package,
    is_listed: &dyn Fn(&str) -> bool,
    findings: &mut Vec<Finding>,
) -> bool {
    let Some(licence) = &package.license else {
        let message =
            "has no licence, so it must not be used: ask its author, or use another crate";
        findings.push(Finding::for_file(&package.name, message));
        return false;
    };
    spdx::allows(licence, is_listed).unwrap_or_else(|error| {
        let message = format!("its licence `{licence}` is not a valid SPDX expression: {error}");
        findings.push(Finding::for_file(&package.name, message));
        false
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const SHIELD_EXCEPTION: &[(&str, &str, &str)] = &[("shield", "MPL-2.0", "used unchanged")];

    fn findings_in(licence: Option<&str>, exceptions: &[(&str, &str, &str)]) -> Vec<Finding> {
        let graph = Graph::for_test(&[("node", &["shield"])]).with_license("shield", licence);
        let mut findings = Vec::new();
        check(&graph, &["MIT", "Apache-2.0"], exceptions, &mut findings);
        findings
    }

    #[test]
    fn listed_licences_pass_and_others_are_found() {
        expect(findings_in(Some("MIT OR GPL-3.0"), &[]), &[]);
        expect(
            findings_in(Some("MPL-2.0"), &[]),
            &["shield: its licence `MPL-2.0` is not on the list"],
        );
    }

    #[test]
    fn missing_licences_are_found_once() {
        expect(findings_in(None, &[]), &["shield: has no licence"]);
    }

    #[test]
    fn invalid_expressions_are_found() {
        let findings = findings_in(Some("MIT AND"), &[]);
        assert!(findings[0].to_string().contains("is not a valid SPDX expression"), "{findings:?}");
    }

    #[test]
    fn exception_applies_to_one_crate_and_licence_and_must_be_needed() {
        expect(findings_in(Some("MPL-2.0 AND MIT"), SHIELD_EXCEPTION), &[]);
        expect(
            findings_in(Some("MIT"), SHIELD_EXCEPTION),
            &["shield: has an unneeded exception for MPL-2.0"],
        );
        let other = &[("other", "MPL-2.0", "used unchanged")];
        expect(
            findings_in(Some("MPL-2.0"), other),
            &["other: has an unneeded exception for MPL-2.0", "shield: its licence `MPL-2.0`"],
        );
    }
}
