//! Rules for names and words: a public type name exists once in the workspace, and neither names nor
//! texts use a word for which `docs/reference/glossary.md` has a standard term.

use std::collections::BTreeMap;

use super::scan::scan;
use crate::finding::Finding;
use crate::tree::RepositoryTree;

/// Type names that say nothing without their module.
const VAGUE_TYPES: &[&str] = &[
    "Answer", "Asked", "Came", "Held", "Item", "Kept", "Parts", "Place", "Run", "Shared", "Told",
    "World",
];

/// Words that Atoll does not use, with the standard term for each.
const WORDS: &[(&[&str], &str)] = &[
    (&["desk", "desks"], "handler"),
    (&["detour", "detours"], "failover"),
    (&["door", "doors"], "gateway or listener"),
    (&["floor", "floors"], "expiry watermark"),
    (&["gather", "gathers", "gathered"], "assemble"),
    (&["hearsay"], "gossip"),
    (&["judge", "judges", "judged"], "check or checker"),
    (&["lineage", "lineages"], "incarnations"),
    (&["mend", "mends", "mended", "mending"], "repair"),
    (&["observer", "observers"], "read replica"),
    (&["papers"], "credentials"),
    (&["patrol", "patrols"], "scrubber"),
    (&["planted"], "injected"),
    (&["regain", "regained", "regaining"], "catch up"),
    (&["rot", "rots", "rotten"], "corruption"),
    (&["trail", "trails"], "audit log"),
];

/// Files that list the words themselves, or data that other programs wrote.
const EXCLUDED_FILES: &[&str] = &["xtask/src/tidy/names.rs", "Cargo.lock", "LICENSE"];

const TEXT_ENDINGS: &[&str] = &[
    ".md", ".proto", ".py", ".rs", ".sh", ".toml", ".yaml", ".yml",
];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    check_types(tree, findings);
    for (path, text) in tree.texts() {
        let is_text = TEXT_ENDINGS.iter().any(|ending| path.ends_with(ending));
        if is_text && !EXCLUDED_FILES.contains(&path) {
            check_words(path, text, findings);
        }
    }
}

fn check_types(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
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

fn check_words(path: &str, text: &str, findings: &mut Vec<Finding>) {
    for (line, number) in text.lines().zip(1..) {
        let mut rest = line;
        while let Some(start) = rest.find(|one: char| one.is_alphabetic()) {
            let word_start = &rest[start..];
            let end = word_start
                .find(|one: char| !one.is_alphanumeric() && one != '_')
                .unwrap_or(word_start.len());
            let (word, after) = word_start.split_at(end);
            // Calls such as `floor()` are functions of the standard library.
            if !after.starts_with('(')
                && let Some(term) = find_term(word)
            {
                let message = format!(
                    "`{word}`: the field's term, and ours, is {term}; see docs/reference/glossary.md"
                );
                findings.push(Finding::for_line(path, number, message));
            }
            rest = after;
        }
    }
}

fn find_term(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let found = WORDS.iter().find(|(words, _)| words.contains(&&*word));
    found.map(|(_, term)| *term)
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
            (
                "a/src/lib.rs",
                "pub struct Row;\npub use b::Cell;\nstruct Local;\n",
            ),
            (
                "b/src/lib.rs",
                "pub struct Cell;\n\npub enum Row {}\nstruct Local;\n",
            ),
            (
                "c/src/lib.rs",
                "#[cfg(test)]\nmod tests {\n    pub struct Row;\n}\n",
            ),
        ];
        expect(
            findings_in(&files),
            &["b/src/lib.rs:3: `Row` is also a public type in a/src/lib.rs"],
        );
    }

    #[test]
    fn vague_type_names_are_found() {
        let files = [(
            "a/src/lib.rs",
            "pub trait Told {}\npub(crate) struct Kept;\n",
        )];
        expect(
            findings_in(&files),
            &["a/src/lib.rs:1: `Told` says nothing"],
        );
    }

    #[test]
    fn words_with_a_standard_term_are_found() {
        let text = "Rows Mended by\nthe scrubber\n";
        expect(findings_in(&[("a.md", text)]), &["a.md:1: `Mended`"]);
        let code = "let floor = x.floor();\nlet recommended = 1;\n";
        expect(findings_in(&[("a.rs", code)]), &["a.rs:1: `floor`"]);
        expect(findings_in(&[("a.parquet", text)]), &[]);
    }
}
