//! Rules for Rust files: a header, maximum lengths, no unfinished code, no ignored tests, test
//! names that are sentences.

use super::scan::{Function, Role, ScannedFile, scan};
use crate::finding::Finding;
use crate::tree::RepositoryTree;

const FILE_LINES: usize = 600;
const TEST_FILE_LINES: usize = 1_200;
const FUNCTION_LINES: usize = 120;

/// Lints that protect invariants of the project. An exception must give its reason.
const GUARDED_LINTS: &[&str] = &[
    "clippy::disallowed_methods",
    "clippy::disallowed_types",
    "clippy::iter_over_hash_type",
    "clippy::too_many_lines",
    "clippy::unwrap_used",
    "unsafe_code",
];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for (path, text) in tree.texts_ending(".rs") {
        check_header(path, text, findings);
        check_file_length(path, text, findings);
        match scan(text) {
            Ok(scan) => check_tokens(path, &scan, findings),
            Err((line, error)) => {
                let message =
                    format!("cannot be parsed as Rust ({error}), so no rule can be checked");
                findings.push(Finding::for_line(path, line, message));
            }
        }
    }
}

/// Whether all of the file is test code, according to its path.
fn is_test_file(path: &str) -> bool {
    let mut parts = path.rsplit('/');
    let name = parts.next().unwrap_or_default();
    name == "tests.rs" || name.ends_with("_tests.rs") || parts.any(|folder| folder == "tests")
}

fn check_header(path: &str, text: &str, findings: &mut Vec<Finding>) {
    if !text.starts_with("//!") {
        let message = "open the file with `//!` and describe its subject: a file whose \
                       subject does not fit into two lines should be two files";
        findings.push(Finding::for_line(path, 1, message));
    }
}

fn check_file_length(path: &str, text: &str, findings: &mut Vec<Finding>) {
    let limit = if is_test_file(path) { TEST_FILE_LINES } else { FILE_LINES };
    let lines = text.lines().count();
    if lines > limit {
        let message = format!(
            "{lines} lines, at most {limit}: split it by subject, so that each file has one"
        );
        findings.push(Finding::for_file(path, message));
    }
}

fn check_tokens(path: &str, scan: &ScannedFile, findings: &mut Vec<Finding>) {
    for function in &scan.functions {
        check_function_length(path, function, findings);
        check_test_name(path, function, findings);
    }
    for (name, line) in &scan.unfinished {
        let message = format!("`{name}!` marks unfinished code: finish it or remove it");
        findings.push(Finding::for_line(path, *line, message));
    }
    for line in &scan.ignored {
        let message = "an ignored test checks nothing: repair it or delete it";
        findings.push(Finding::for_line(path, *line, message));
    }
    for (lint, line) in &scan.lints_without_reason {
        if GUARDED_LINTS.contains(&lint.as_str()) {
            let message = format!(
                "`{lint}` protects an invariant of the project: add `reason = \"…\"` that explains why this exception is correct"
            );
            findings.push(Finding::for_line(path, *line, message));
        }
    }
}

fn check_function_length(path: &str, function: &Function, findings: &mut Vec<Finding>) {
    let is_product = function.role == Role::Product && !is_test_file(path);
    if is_product && function.lines > FUNCTION_LINES {
        let message = format!(
            "`{}` has {} lines, at most {FUNCTION_LINES}: a function should fit on \
             one screen; move a part of it to another function",
            function.name, function.lines
        );
        findings.push(Finding::for_line(path, function.first_line, message));
    }
}

fn check_test_name(path: &str, function: &Function, findings: &mut Vec<Finding>) {
    if function.role == Role::Test && function.name.starts_with("test_") {
        let message = format!(
            "`{}`: name the test with a sentence about what it checks, without the prefix `test_`",
            function.name
        );
        findings.push(Finding::for_line(path, function.first_line, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(path: &str, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(&[(path, text)]), &mut findings);
        findings
    }

    fn function_with_lines(lines: usize) -> String {
        format!("fn long() {{\n{}}}\n", "    step();\n".repeat(lines - 2))
    }

    #[test]
    fn file_must_start_with_its_subject() {
        expect(findings_in("a.rs", "//! A thing.\n"), &[]);
        expect(findings_in("a.rs", "// A thing.\n"), &["a.rs:1: open the file with `//!`"]);
    }

    #[test]
    fn files_and_test_files_have_a_maximum_length() {
        let file = |lines: usize| format!("//! A thing.\n{}", "\n".repeat(lines - 1));
        expect(findings_in("a.rs", &file(600)), &[]);
        expect(findings_in("a.rs", &file(601)), &["a.rs: 601 lines, at most 600"]);
        for path in ["store/tests/crash.rs", "src/tests.rs", "src/merge_tests.rs"] {
            expect(findings_in(path, &file(1_200)), &[]);
            expect(
                findings_in(path, &file(1_201)),
                &[&format!("{path}: 1201 lines, at most 1200")],
            );
        }
    }

    #[test]
    fn functions_outside_tests_have_a_maximum_length() {
        let text = |lines: usize| format!("//! A thing.\n{}", function_with_lines(lines));
        expect(findings_in("a.rs", &text(120)), &[]);
        expect(findings_in("a.rs", &text(121)), &["a.rs:2: `long` has 121 lines, at most 120"]);
        expect(findings_in("tests/a.rs", &text(121)), &[]);
        let within_tests =
            format!("//! A thing.\n#[cfg(test)] mod tests {{\n{}}}\n", function_with_lines(90));
        expect(findings_in("a.rs", &within_tests), &[]);
    }

    #[test]
    fn unfinished_code_is_found() {
        let text = "//! A thing.\nfn a() {\n    todo!();\n    dbg!(1);\n    unimplemented!()\n}\n";
        expect(
            findings_in("a.rs", text),
            &["a.rs:3: `todo!`", "a.rs:4: `dbg!`", "a.rs:5: `unimplemented!`"],
        );
    }

    #[test]
    fn ignored_tests_and_prefixed_names_are_found() {
        let text = "//! A thing.\n#[test]\n#[ignore]\nfn test_a() {}\nfn test_of_time() {}\n";
        expect(findings_in("a.rs", text), &["a.rs:3: an ignored test", "a.rs:4: `test_a`"]);
    }

    #[test]
    fn exceptions_to_guarded_lints_need_a_reason() {
        for lint in GUARDED_LINTS {
            let text = format!("//! A thing.\n#![allow({lint})]\n");
            expect(findings_in("a.rs", &text), &[&format!("a.rs:2: `{lint}` protects")]);
            let text =
                format!("//! A thing.\n#![expect({lint}, reason = \"only used in tests\")]\n");
            expect(findings_in("a.rs", &text), &[]);
        }
        expect(findings_in("a.rs", "//! A thing.\n#![allow(clippy::other)]\n"), &[]);
    }

    #[test]
    fn invalid_rust_is_found() {
        expect(findings_in("a.rs", "//! A thing.\nfn a() {\n"), &["a.rs:"]);
    }
}
