//! Checks that the manifests of workspace members inherit versions, lints and package metadata from
//! the root.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use toml::{Table, Value};

use super::graph::Graph;
use crate::finding::Finding;

const DEPENDENCY_SECTIONS: &[&str] = &["dependencies", "dev-dependencies", "build-dependencies"];
const INHERITED_KEYS: &[&str] = &["version", "edition", "rust-version", "license", "publish"];

pub fn check(root: &Path, graph: &Graph, findings: &mut Vec<Finding>) -> Result<()> {
    for manifest in graph.members().filter_map(|member| member.manifest.as_deref()) {
        let text =
            fs::read_to_string(manifest).with_context(|| format!("read {}", manifest.display()))?;
        let path = manifest.strip_prefix(root).unwrap_or(manifest);
        check_text(&path.to_string_lossy(), &text, findings);
    }
    Ok(())
}

fn check_text(path: &str, text: &str, findings: &mut Vec<Finding>) {
    let manifest: Table = match text.parse() {
        Ok(manifest) => manifest,
        Err(error) => {
            let message = format!("cannot be parsed as TOML: {}", error.message());
            findings.push(Finding::for_file(path, message));
            return;
        }
    };
    if !inherits(manifest.get("lints")) {
        let message = "write `[lints] workspace = true`: otherwise the lints of the workspace do not apply here";
        findings.push(Finding::for_file(path, message));
    }
    let package = manifest.get("package").and_then(Value::as_table);
    for key in INHERITED_KEYS {
        if !inherits(package.and_then(|package| package.get(*key))) {
            let message =
                format!("write `{key}.workspace = true`: it is defined once, in the root manifest");
            findings.push(Finding::for_file(path, message));
        }
    }
    check_dependencies(path, &manifest, findings);
    let targets = manifest.get("target").and_then(Value::as_table);
    for target in targets.into_iter().flat_map(Table::values).filter_map(Value::as_table) {
        check_dependencies(path, target, findings);
    }
}

fn check_dependencies(path: &str, section: &Table, findings: &mut Vec<Finding>) {
    for kind in DEPENDENCY_SECTIONS {
        let used = section.get(*kind).and_then(Value::as_table);
        for (name, dependency) in used.into_iter().flatten() {
            if !inherits(Some(dependency)) {
                let message = format!(
                    "write `{name} = {{ workspace = true }}` in [{kind}]: versions are defined in the root \
                     manifest, so that all crates use the same"
                );
                findings.push(Finding::for_file(path, message));
            }
        }
    }
}

fn inherits(value: Option<&Value>) -> bool {
    value.and_then(|value| value.get("workspace")).and_then(Value::as_bool) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const PACKAGE: &str = "[package]\nname = \"a\"\nversion.workspace = true\n\
        edition.workspace = true\nrust-version.workspace = true\nlicense.workspace = true\n\
        publish.workspace = true\n[lints]\nworkspace = true\n";

    fn findings_in(text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        check_text("a/Cargo.toml", text, &mut findings);
        findings
    }

    #[test]
    fn manifest_that_inherits_everything_passes() {
        let uses =
            "[dependencies]\nb = { workspace = true, features = [\"x\"] }\nc.workspace = true\n";
        expect(findings_in(&format!("{PACKAGE}{uses}")), &[]);
    }

    #[test]
    fn own_versions_are_found_in_every_section() {
        let uses = "[dependencies]\nb = \"1\"\n[dev-dependencies]\nc = { path = \"../c\" }\n\
            [build-dependencies]\nd = { version = \"1\" }\n\
            [target.'cfg(unix)'.dependencies]\ne = { workspace = false, version = \"1\" }\n";
        expect(
            findings_in(&format!("{PACKAGE}{uses}")),
            &[
                "a/Cargo.toml: write `b = { workspace = true }` in [dependencies]",
                "a/Cargo.toml: write `c = { workspace = true }` in [dev-dependencies]",
                "a/Cargo.toml: write `d = { workspace = true }` in [build-dependencies]",
                "a/Cargo.toml: write `e = { workspace = true }` in [dependencies]",
            ],
        );
    }

    #[test]
    fn own_lints_and_package_metadata_are_found() {
        let text = PACKAGE
            .replace("edition.workspace = true", "edition = \"2021\"")
            .replace("[lints]\nworkspace = true\n", "");
        expect(
            findings_in(&text),
            &[
                "a/Cargo.toml: write `[lints] workspace = true`",
                "a/Cargo.toml: write `edition.workspace = true`",
            ],
        );
        expect(findings_in("= 1"), &["a/Cargo.toml: cannot be parsed as TOML"]);
    }
}
