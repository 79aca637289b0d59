//! Ends a command: chooses the exit status, and prints an error as one line on standard error.

use anstream::eprintln;
use std::process::ExitCode;

/// The arguments are invalid. The exit status is 2.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

/// Parts of the request were refused, and the output already names them. The exit status is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("parts of the request were refused")]
pub struct PartialFailureError;

const FAILURE_STATUS: u8 = 1;
const USAGE_STATUS: u8 = 2;

/// Prints the error, if there is one, and returns the exit status.
pub fn exit_code(result: &anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    if error.is::<PartialFailureError>() {
        return ExitCode::from(FAILURE_STATUS);
    }
    eprintln!("{}", format_error(error));
    ExitCode::from(exit_status(error))
}

fn exit_status(error: &anyhow::Error) -> u8 {
    if error.is::<UsageError>() { USAGE_STATUS } else { FAILURE_STATUS }
}

/// Joins the error and its causes into one line. Skips a cause whose text is already in the line.
fn format_error(error: &anyhow::Error) -> String {
    let mut line = String::from("atoll:");
    let mut printed_causes = String::new();
    for cause in error.chain() {
        let text = cause.to_string();
        // Other spaces stay, because they can be part of a name in a suggested command.
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let text = lines.join(" ");
        if printed_causes.contains(&text) {
            continue;
        }
        line.push_str(if printed_causes.is_empty() { " " } else { ": " });
        line.push_str(&text);
        printed_causes.push_str(&text);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::{Context as _, anyhow};

    #[test]
    fn error_is_one_line_with_its_causes() {
        let error = anyhow!("connection\nrefused").context("load the history");
        assert_eq!(format_error(&error), "atoll: load the history: connection refused");
    }

    #[test]
    fn repeated_cause_is_printed_once() {
        let inner: anyhow::Result<()> = Err(anyhow!("no gateway answers"));
        let error = inner.context("no gateway answers, so nothing was read").unwrap_err();
        assert_eq!(format_error(&error), "atoll: no gateway answers, so nothing was read");
    }

    #[test]
    fn usage_error_has_exit_status_2() {
        assert_eq!(exit_status(&UsageError("say k=v".to_owned()).into()), 2);
        assert_eq!(exit_status(&anyhow!("refused")), 1);
    }
}
