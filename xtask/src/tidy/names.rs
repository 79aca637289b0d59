//! Rules for public type names: each exists once in the workspace, and says what the type is.

use std::collections::BTreeMap;

use super::scan::scan;
use crate::finding::Finding;
use crate::tree::RepositoryTree;

/// Type names that say nothing without their module.
const VAGUE_TYPES: &[&str] = &[
    "Answer", "Asked", "Came", "Held", "Item", "Kept", "Parts", "Place", "Run", "Shared", "Told",
    "World",
];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    let mut places: BTreeMap<String, Vec<(&str, usize)>> = BTreeMap::new();
    for (path, text) in tree.texts_ending(".rs") {
        // `source` reports files that cannot be scanned.
        let Ok(scanned) = scan(text) else {
            continue;
        };
        for (name, line) in scanned.public_types {
            places.entry(name).or_default().push((path, line));
        }
    }
    for (name, places) in &places {
        let &[(first, _), ..] = places.as_slice() else {
            continue;
        };
        for (path, line) in &places[1..] {
            let message = format!(
                "`{name}` is also a public type in {first}: give it a name of its own, or use that type"
            );
            findings.push(Finding::for_line(*path, *line, message));
        }
        if VAGUE_TYPES.contains(&name.as_str()) {
            for (path, line) in places {
                let message = format!("`{name}` says nothing outside its file: name what it is");
                findings.push(Finding::for_line(*path, *line, message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(files: &[(&str, &str)]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(files), &mut findings);
        findings
    }

    #[test]
    fn public_type_names_exist_once() {
        let files = [
            ("a/src/lib.rs", "pub struct Row;\npub use b::Cell;\nstruct Local;\n"),
            ("b/src/lib.rs", "pub struct Cell;\n\npub enum Row {}\nstruct Local;\n"),
            ("c/src/lib.rs", "#[cfg(test)]\nmod tests {\n    pub struct Row;\n}\n"),
        ];
        expect(
            findings_in(&files),
            &["b/src/lib.rs:3: `Row` is also a public type in a/src/lib.rs"],
        );
    }

    #[test]
    fn vague_type_names_are_found() {
        let files = [("a/src/lib.rs", "pub trait Told {}\npub(crate) struct Kept;\n")];
        expect(findings_in(&files), &["a/src/lib.rs:1: `Told` says nothing"]);
    }
}
