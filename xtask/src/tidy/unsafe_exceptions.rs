//! The list of files that may contain `unsafe`, each with its reason. An entry that is no longer
//! needed is reported too.

use super::scan::scan;
use crate::{finding::Finding, tree::RepositoryTree};

/// A file that may contain `unsafe`, and why it needs it.
pub struct UnsafeException {
    pub path: &'static str,
    pub reason: &'static str,
}

/// This list must stay as short as possible. Each entry is a small module with a Miri test, if Miri
/// can run it.
pub const UNSAFE: &[UnsafeException] = &[
    UnsafeException {
        path: "sim/src/entropy.rs",
        reason: "defines getrandom and clock_gettime of the C library, whose arguments are raw pointers; \
                 Miri has both of its own and calls neither",
    },
    UnsafeException {
        path: "node/ingest/src/topic/native.rs",
        reason: "asks librdkafka for the id of a topic and the headers of a record; Miri cannot \
                 call C code, and the test with a real broker does",
    },
];

pub fn check(tree: &RepositoryTree, exceptions: &[UnsafeException], findings: &mut Vec<Finding>) {
    for (path, text) in tree.texts_ending(".rs") {
        let is_exception = exceptions.iter().any(|exception| exception.path == path);
        // The rules for Rust files report a file that cannot be parsed.
        let lines = scan(text).map(|scan| scan.unsafe_lines).unwrap_or_default();
        if is_exception && lines.is_empty() {
            let message = "listed as an exception in xtask/src/tidy/unsafe_exceptions.rs, but contains no \
                           `unsafe`: remove it from the list";
            findings.push(Finding::for_file(path, message));
        }
        for line in lines.into_iter().filter(|_| !is_exception) {
            let message = "`unsafe` outside the list in xtask/src/tidy/unsafe_exceptions.rs: the compiler cannot check \
                           it; use safe code, or a small listed module with a reason and a Miri test";
            findings.push(Finding::for_line(path, line, message));
        }
    }
    for exception in exceptions {
        if tree.text(exception.path).is_none() {
            let message =
                format!("listed as an exception ({}), but does not exist", exception.reason);
            findings.push(Finding::for_file(exception.path, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const ENTROPY: &[UnsafeException] =
        &[UnsafeException { path: "sim/src/entropy.rs", reason: "replaces a function of libc" }];

    fn findings_in(files: &[(&str, &str)], exceptions: &[UnsafeException]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(files), exceptions, &mut findings);
        findings
    }

    #[test]
    fn unsafe_is_found_outside_the_list_only() {
        let files = [("sim/src/entropy.rs", "fn a() {\n    unsafe { b() }\n}\n")];
        expect(findings_in(&files, &[]), &["sim/src/entropy.rs:2: `unsafe` outside the list"]);
        expect(findings_in(&files, ENTROPY), &[]);
    }

    #[test]
    fn stale_entries_are_found() {
        let files = [("sim/src/entropy.rs", "fn a() {}\n")];
        expect(findings_in(&files, ENTROPY), &["sim/src/entropy.rs: listed as an exception in"]);
        expect(
            findings_in(&[], ENTROPY),
            &["sim/src/entropy.rs: listed as an exception (replaces"],
        );
    }
}
