//! Rules for every text file: whitespace, marks of unfinished work, paths of a particular machine.
//! Also the maximum size of any file.

use crate::finding::Finding;
use crate::tree::{READ_LIMIT_BYTES, RepositoryTree};

/// Data files are not checked, since a tab or a missing last newline may be intentional.
const DATA_ENDINGS: &[&str] = &[".csv", ".tsv", ".jsonl", ".snap", ".txt", ".lock"];

/// Files of languages that are indented with tabs.
const TAB_ENDINGS: &[&str] = &["go.mod", ".go", "Makefile", ".mk"];

/// Allowed large files, by folder and ending, with the reason.
const LARGE_FILES: &[(&str, &str, &str)] =
    &[("examples/data/", ".parquet", "the real data that the demo and the tests load")];

/// Marks of unfinished work. They are concatenated here, so that this file does not violate its own
/// rule.
const LEFTOVERS: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];

/// Paths that exist only on a particular machine. They are concatenated for the same reason.
const MACHINE_PATHS: &[&str] =
    &[concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!(".lib", "rary")];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for (path, text) in tree.texts() {
        if !is_data(path) {
            check_whitespace(path, text, findings);
            check_leftovers(path, text, findings);
        }
        check_machine_paths(path, text, findings);
    }
    check_sizes(tree, findings);
}

fn is_data(path: &str) -> bool {
    path.contains("/golden/") || DATA_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

fn check_whitespace(path: &str, text: &str, findings: &mut Vec<Finding>) {
    let may_have_tabs = TAB_ENDINGS.iter().any(|ending| path.ends_with(ending));
    // `lines()` would remove a carriage return at the end of a line.
    for (line, number) in text.split('\n').zip(1..) {
        if line.contains('\t') && !may_have_tabs {
            let message = "a tab: its width depends on the editor; use spaces";
            findings.push(Finding::for_line(path, number, message));
        }
        if line.ends_with([' ', '\t', '\r']) {
            let message =
                "trailing whitespace: remove it, since it is invisible and causes needless diffs";
            findings.push(Finding::for_line(path, number, message));
        }
    }
    if !text.is_empty() && (!text.ends_with('\n') || text.ends_with("\n\n")) {
        let message = "end the file with one newline: many tools process files by lines";
        findings.push(Finding::for_line(path, text.lines().count(), message));
    }
}

/// Markdown files may mention such marks; code, scripts and configuration may not contain them.
fn check_leftovers(path: &str, text: &str, findings: &mut Vec<Finding>) {
    if path.ends_with(".md") {
        return;
    }
    for (line, number) in text.lines().zip(1..) {
        for mark in LEFTOVERS.iter().filter(|mark| has_word(line, mark)) {
            let message = format!(
                "unfinished work ({mark}): finish it, or open an issue and describe the current behaviour in the code"
            );
            findings.push(Finding::for_line(path, number, message));
        }
    }
}

fn check_machine_paths(path: &str, text: &str, findings: &mut Vec<Finding>) {
    for (line, number) in text.lines().zip(1..) {
        for prefix in MACHINE_PATHS.iter().filter(|prefix| has_path(line, prefix)) {
            let message = format!(
                "`{prefix}` exists on one machine only: use a path relative to the repository, or a setting"
            );
            findings.push(Finding::for_line(path, number, message));
        }
    }
}

fn check_sizes(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for file in tree.files.iter().filter(|file| file.size_bytes > READ_LIMIT_BYTES) {
        let is_allowed = LARGE_FILES.iter().any(|(folder, ending, _reason)| {
            file.path.starts_with(folder) && file.path.ends_with(ending)
        });
        if !is_allowed {
            let message = format!(
                "{} bytes are more than 1 MiB, and every clone downloads them forever: make the file smaller, or list \
                 it with its reason in xtask/src/tidy/text.rs",
                file.size_bytes
            );
            findings.push(Finding::for_file(&file.path, message));
        }
    }
}

/// Whether the line contains `word` as a separate word.
fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(start, _)| {
        let before = line[..start].chars().next_back();
        let after = line[start + word.len()..].chars().next();
        !before.is_some_and(is_word_part) && !after.is_some_and(is_word_part)
    })
}

fn is_word_part(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Whether a path in the line starts with `prefix`.
fn has_path(line: &str, prefix: &str) -> bool {
    line.match_indices(prefix).any(|(start, _)| {
        let before = line[..start].chars().next_back();
        !before.is_some_and(|character| {
            is_word_part(character) || matches!(character, '.' | '-' | '}' | ')')
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;
    use crate::tree::FileContent;

    fn findings_in(path: &str, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(&[(path, text)]), &mut findings);
        findings
    }

    #[test]
    fn clean_text_has_no_findings() {
        expect(findings_in("a.rs", "//! one\n\nfn two() {}\n"), &[]);
        expect(findings_in("empty.toml", ""), &[]);
    }

    #[test]
    fn tabs_and_trailing_whitespace_are_found() {
        expect(
            findings_in("a.rs", "\tone\ntwo \n"),
            &["a.rs:1: a tab", "a.rs:2: trailing whitespace"],
        );
        expect(findings_in("a.yaml", "one\r\n"), &["a.yaml:1: trailing whitespace"]);
        expect(findings_in("main.go", "\tone\n"), &[]);
    }

    #[test]
    fn file_must_end_with_exactly_one_newline() {
        expect(findings_in("a.rs", "one"), &["a.rs:1: end the file with one newline"]);
        expect(findings_in("a.rs", "one\n\n"), &["a.rs:2: end the file with one newline"]);
    }

    #[test]
    fn data_files_are_not_checked() {
        expect(findings_in("rows.tsv", "one\ttwo "), &[]);
        expect(findings_in("proto/tests/golden/row.hex", "one\ttwo "), &[]);
    }

    #[test]
    fn leftover_marks_are_found_as_words() {
        for mark in LEFTOVERS {
            let expected = format!("a.rs:2: unfinished work ({mark})");
            expect(findings_in("a.rs", &format!("//! one\n// {mark}: two\n")), &[&expected]);
            expect(findings_in("a.rs", &format!("//! {mark}S a{mark}\n")), &[]);
            expect(findings_in("a.md", &format!("No {mark} in code.\n")), &[]);
        }
    }

    #[test]
    fn machine_paths_are_found_at_the_start_of_a_path() {
        for prefix in MACHINE_PATHS {
            let expected = format!("a.md:1: `{prefix}`");
            expect(findings_in("a.md", &format!("see `{prefix}notes`\n")), &[&expected]);
            expect(findings_in("a.md", &format!("see a{prefix}notes\n")), &[]);
        }
    }

    #[test]
    fn large_files_are_refused_unless_listed() {
        let tree = RepositoryTree::for_test(&[])
            .with("examples/data/retail.parquet", READ_LIMIT_BYTES + 1, FileContent::Data)
            .with("docs/small.png", READ_LIMIT_BYTES, FileContent::Data)
            .with("docs/large.png", READ_LIMIT_BYTES + 1, FileContent::Data);
        let mut findings = Vec::new();
        check(&tree, &mut findings);
        expect(findings, &["docs/large.png: 1048577 bytes are more than 1 MiB"]);
    }
}
