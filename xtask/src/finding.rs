//! A finding: a violated rule, with its location and how to correct it.
//!
//! Each message gives the reason for the rule.

use std::fmt;

/// A violated rule. Findings are sorted by location, so that the output of two runs can be
/// compared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    path: String,
    line: Option<usize>,
    message: String,
}

impl Finding {
    /// Creates a finding about a complete file, crate or folder.
    pub fn for_file(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), line: None, message: message.into() }
    }

    /// Creates a finding about one line, counted from 1.
    pub fn for_line(path: impl Into<String>, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.into(), line: Some(line), message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(out, "{}:{line}: {}", self.path, self.message),
            None => write!(out, "{}: {}", self.path, self.message),
        }
    }
}

/// "ok" or the number of findings.
pub fn count(findings: &[Finding]) -> String {
    match findings.len() {
        0 => "ok".to_owned(),
        1 => "1 finding".to_owned(),
        many => format!("{many} findings"),
    }
}

/// Asserts that the findings are exactly the expected ones. Each is given by the beginning of its
/// text: `path:line: message`.
#[cfg(test)]
#[track_caller]
pub fn expect(mut findings: Vec<Finding>, expected: &[&str]) {
    findings.sort();
    let messages: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert_eq!(messages.len(), expected.len(), "expected {expected:#?}, found {messages:#?}");
    for (line, start) in messages.iter().zip(expected) {
        assert!(line.starts_with(start), "expected `{start}…`, found `{line}`");
    }
}
