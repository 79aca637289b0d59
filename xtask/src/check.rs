//! `check`: runs all checks, from the fastest to the slowest. A failed step does not stop the
//! others, so one run shows all problems. Nothing is written to the tree: cargo must not change the
//! lock file, and build results go to the target directory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cargo::{self, CargoOutcome, cargo, workspace_arguments};
use crate::finding::{self, Finding};
use crate::test_run::{self, TestScope};
use crate::{deps, tidy};

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StepResult {
    Passed,
    Failed,
    /// The step was skipped, since it could only repeat the error of an earlier step.
    NotRun {
        because: &'static str,
    },
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    run: fn(&Path) -> Result<StepResult>,
    /// What the step needs to run.
    needs: StepInput,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepInput {
    Files,
    Workspace,
}

struct StepReport {
    name: &'static str,
    result: StepResult,
    elapsed: Duration,
}

const DEPS: &str = "deps";

/// The steps before the tests.
const STEPS: &[Step] = &[
    Step { name: "tidy", run: run_tidy, needs: StepInput::Files },
    Step { name: DEPS, run: run_deps, needs: StepInput::Files },
    Step { name: "fmt", run: run_fmt, needs: StepInput::Workspace },
    Step { name: "clippy", run: run_clippy, needs: StepInput::Workspace },
    Step { name: "docs", run: run_docs, needs: StepInput::Workspace },
];

/// Runs every step; returns true if all passed.
pub fn run(root: &Path, scope: TestScope) -> Result<bool> {
    let mut steps = STEPS.to_vec();
    steps.push(Step {
        name: "tests",
        run: match scope {
            TestScope::Short => |root| run_tests(root, TestScope::Short),
            TestScope::Full => |root| run_tests(root, TestScope::Full),
        },
        needs: StepInput::Workspace,
    });
    let reports = run_steps(&steps, root);
    print!("{}", summary(&reports));
    Ok(reports.iter().all(|step| step.result == StepResult::Passed))
}

fn run_steps(steps: &[Step], root: &Path) -> Vec<StepReport> {
    let mut reports = Vec::new();
    let mut is_readable = true;
    for step in steps {
        let start = Instant::now();
        let result = if step.needs == StepInput::Workspace && !is_readable {
            StepResult::NotRun { because: "cargo cannot read the workspace, see deps" }
        } else {
            (step.run)(root).unwrap_or_else(|error| {
                println!("{}: {error:#}", step.name);
                // `deps` returns an error only if cargo cannot read the dependency graph. All later
                // steps would print the same error.
                is_readable &= step.name != DEPS;
                StepResult::Failed
            })
        };
        let step = StepReport { name: step.name, result, elapsed: start.elapsed() };
        println!("{}", format_line(&step));
        reports.push(step);
    }
    reports
}

fn format_line(report: &StepReport) -> String {
    let StepReport { name, result, elapsed } = report;
    let seconds = elapsed.as_secs_f64();
    match result {
        StepResult::Passed => format!("[check] {name:<6} ok      {seconds:>7.1} s"),
        StepResult::Failed => format!("[check] {name:<6} FAILED  {seconds:>7.1} s"),
        StepResult::NotRun { because } => format!("[check] {name:<6} NOT RUN: {because}"),
    }
}

/// Repeats the lines of all steps below the output of the tests, and adds the overall result.
fn summary(reports: &[StepReport]) -> String {
    let mut text = String::from("\n");
    for step in reports {
        text.push_str(&format_line(step));
        text.push('\n');
    }
    let failed: Vec<&str> = reports
        .iter()
        .filter(|step| step.result != StepResult::Passed)
        .map(|step| step.name)
        .collect();
    let total: Duration = reports.iter().map(|step| step.elapsed).sum();
    let seconds = total.as_secs_f64();
    if failed.is_empty() {
        text.push_str(&format!("[check] passed in {seconds:.1} s\n"));
    } else {
        text.push_str(&format!("[check] failed after {seconds:.1} s: {}\n", failed.join(", ")));
    }
    text
}

fn run_tidy(root: &Path) -> Result<StepResult> {
    Ok(report_findings(&tidy::run(root)?))
}

fn run_deps(root: &Path) -> Result<StepResult> {
    Ok(report_findings(&deps::run(root)?))
}

fn run_fmt(root: &Path) -> Result<StepResult> {
    run_quietly(root, &["fmt", "--all", "--", "--check"], &[])
}

/// Continues after a crate that fails, so that one run shows as many problems as possible.
fn run_clippy(root: &Path) -> Result<StepResult> {
    let options = ["--all-targets", "--keep-going", "--", "--deny", "warnings"];
    let arguments = [&["clippy"][..], &workspace_arguments(), &options].concat();
    run_quietly(root, &arguments, &[])
}

fn run_docs(root: &Path) -> Result<StepResult> {
    let options = ["--no-deps", "--keep-going"];
    let arguments = [&["doc"][..], &workspace_arguments(), &options].concat();
    run_quietly(root, &arguments, &[("RUSTDOCFLAGS", "--deny warnings")])
}

fn run_tests(root: &Path, scope: TestScope) -> Result<StepResult> {
    Ok(from_success(test_run::run(root, scope)?))
}

fn run_quietly(root: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Result<StepResult> {
    let mut command = cargo(root, arguments);
    command.envs(variables.iter().copied());
    Ok(match cargo::run_capturing_output(&mut command)? {
        CargoOutcome::Passed => StepResult::Passed,
        CargoOutcome::Failed(output) => {
            println!("{}", output.trim_end());
            StepResult::Failed
        }
    })
}

fn report_findings(findings: &[Finding]) -> StepResult {
    for finding in findings {
        println!("{finding}");
    }
    if !findings.is_empty() {
        println!("{}", finding::count(findings));
    }
    from_success(findings.is_empty())
}

fn from_success(is_success: bool) -> StepResult {
    if is_success { StepResult::Passed } else { StepResult::Failed }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    fn passes(_: &Path) -> Result<StepResult> {
        Ok(StepResult::Passed)
    }

    fn fails(_: &Path) -> Result<StepResult> {
        Ok(StepResult::Failed)
    }

    fn breaks(_: &Path) -> Result<StepResult> {
        bail!("no graph")
    }

    #[track_caller]
    fn check(deps: fn(&Path) -> Result<StepResult>, expected: [StepResult; 3], closing: &str) {
        let steps = [
            Step { name: "tidy", run: fails, needs: StepInput::Files },
            Step { name: DEPS, run: deps, needs: StepInput::Files },
            Step { name: "tests", run: passes, needs: StepInput::Workspace },
        ];
        let reports = run_steps(&steps, Path::new("."));
        let results: Vec<_> = reports.iter().map(|step| step.result.clone()).collect();
        assert_eq!(results, expected);
        assert!(summary(&reports).ends_with(closing), "{}", summary(&reports));
    }

    #[test]
    fn failed_step_does_not_stop_the_others() {
        check(
            fails,
            [StepResult::Failed, StepResult::Failed, StepResult::Passed],
            ": tidy, deps\n",
        );
    }

    #[test]
    fn steps_that_would_repeat_an_error_are_not_run() {
        let because = "cargo cannot read the workspace, see deps";
        let expected = [StepResult::Failed, StepResult::Failed, StepResult::NotRun { because }];
        check(breaks, expected, ": tidy, deps, tests\n");
    }

    #[test]
    fn summary_passes_only_if_all_steps_passed() {
        let report_with =
            |result| StepReport { name: "fmt", result, elapsed: Duration::from_millis(1_540) };
        let text = summary(&[report_with(StepResult::Passed)]);
        assert_eq!(text, "\n[check] fmt    ok          1.5 s\n[check] passed in 1.5 s\n");
        let text = summary(&[report_with(StepResult::Passed), report_with(StepResult::Failed)]);
        assert!(text.ends_with("[check] failed after 3.1 s: fmt\n"), "{text}");
    }
}
