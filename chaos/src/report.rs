//! The report of a run: messages, violations and the result.

use std::{fmt, path::PathBuf};

/// The maximum number of violations that are printed.
const MAX_PRINTED_VIOLATIONS: usize = 20;

/// The messages and the violations of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunReport {
    pub messages: Vec<String>,
    pub violations: Vec<String>,
    /// The folder with the logs and the history, if they were saved.
    pub artifacts: Option<PathBuf>,
}

impl RunReport {
    /// Prints a message and adds it to the report.
    pub fn print(&mut self, line: impl Into<String>) {
        let line = line.into();
        println!("{line}");
        self.messages.push(line);
    }

    /// Prints a violation and adds it to the report.
    pub fn add_violation(&mut self, violation: impl Into<String>) {
        let violation = violation.into();
        if self.violations.len() < MAX_PRINTED_VIOLATIONS {
            println!("VIOLATION: {violation}");
        }
        self.violations.push(violation);
    }

    /// The last lines of the output: the folder of the artifacts and the number of violations.
    pub fn summary(&self) -> String {
        let folder = self.artifacts.as_ref();
        let location = folder
            .map_or(String::new(), |folder| format!("logs and history: {}\n", folder.display()));
        match self.violations.len() {
            0 => format!("{location}result: no violations"),
            count => format!("{location}result: {count} violations"),
        }
    }

    /// Whether there are no violations.
    pub const fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.messages {
            writeln!(f, "{line}")?;
        }
        for violation in self.violations.iter().take(MAX_PRINTED_VIOLATIONS) {
            writeln!(f, "VIOLATION: {violation}")?;
        }
        f.write_str(&self.summary())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_counts_violations() {
        let mut report = RunReport::default();
        report.print("round 1");
        assert!(report.is_clean());
        assert!(report.to_string().ends_with("result: no violations"));
        report.add_violation("a gap of 30 s");
        let text = report.to_string();
        assert!(
            text.contains("VIOLATION: a gap of 30 s") && text.ends_with("result: 1 violations")
        );
    }
}
