//! Decides at which level each suite of tests runs. CI leaves out the slow suites whose code is unchanged.

use crate::{steps::program, test_lists::TestLevel};
use std::{path::Path, process::Stdio};

/// All clients and tools depend on the API, so a change of its schema selects every suite.
const API_SCHEMA: &str = "proto/atoll";

/// What a call of `cargo xtask test` asks for.
#[derive(Clone, Copy)]
pub enum Selection<'a> {
    Level(TestLevel),
    /// The quick level, and each suite of `--all` that differs from this Git revision.
    ChangedSince(&'a str),
}

impl Selection<'_> {
    /// The highest level of any suite. It decides how the tests are built, and which servers are installed.
    pub fn highest_level(self) -> TestLevel {
        match self {
            Self::Level(level) => level,
            Self::ChangedSince(_) => TestLevel::All,
        }
    }

    /// The level of the suite whose own code is in `folders`.
    pub fn level_of(self, root: &Path, folders: &[&str]) -> TestLevel {
        match self {
            Self::Level(level) => level,
            Self::ChangedSince(revision) if is_unchanged(root, revision, folders) => {
                TestLevel::Quick
            }
            Self::ChangedSince(_) => TestLevel::All,
        }
    }
}

/// If Git does not know the revision, as before the first run that passes, everything counts as changed.
fn is_unchanged(root: &Path, revision: &str, folders: &[&str]) -> bool {
    let mut diff = program(root, "git", &["diff", "--quiet", revision, "--", API_SCHEMA]);
    diff.args(folders).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::run;
    use tempfile::TempDir;

    /// A repository in `work`, and the copy of it that `.ci/run` checks.
    struct Checkouts(TempDir);

    impl Checkouts {
        fn new() -> Self {
            let checkouts = Self(TempDir::new().unwrap());
            std::fs::create_dir(checkouts.0.path().join("work")).unwrap();
            checkouts.run_in(
                "work",
                "mkdir -p proto/atoll/v1 datapath clients/go console
                 echo 1 | tee proto/atoll/v1/a.proto datapath/a.rs clients/go/a.go console/a.rs
                 git init --quiet
                 git add .
                 git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -qm first",
            );
            checkouts
        }

        fn run_in(&self, folder: &str, script: &str) {
            let mut shell = program(&self.0.path().join(folder), "sh", &["-ec", script]);
            run(shell.env("CI_SCRIPTS", crate::workspace_root().join(".ci"))).unwrap();
        }

        /// Changes the working tree, and returns the suites that a run of CI then adds.
        fn select_after(&self, change: &str) -> Vec<&'static str> {
            self.run_in("work", &format!("{change}\n\"$CI_SCRIPTS/update-copy\" ../copy"));
            let copy = self.0.path().join("copy");
            let selection = Selection::ChangedSince("refs/passed");
            let suites = ["clients/go", "console"].into_iter();
            suites.filter(|suite| selection.level_of(&copy, &[suite]) == TestLevel::All).collect()
        }

        /// Does what `.ci/run` does after a run has passed.
        fn record_pass(&self) {
            self.run_in("copy", "git update-ref refs/passed \"$(git write-tree)\"");
        }
    }

    #[test]
    fn all_suites_run_until_a_run_passes_and_after_a_change_of_the_schema() {
        let ci = Checkouts::new();
        assert_eq!(ci.select_after(""), ["clients/go", "console"]);
        assert_eq!(ci.select_after(""), ["clients/go", "console"]);
        ci.record_pass();
        assert!(ci.select_after("echo 2 >datapath/a.rs").is_empty());
        assert_eq!(ci.select_after("echo 2 >proto/atoll/v1/a.proto"), ["clients/go", "console"]);
    }

    #[test]
    fn suite_runs_from_a_change_of_its_folder_until_a_run_passes() {
        let ci = Checkouts::new();
        ci.select_after("");
        ci.record_pass();
        assert_eq!(ci.select_after("echo 1 >clients/go/untracked.go"), ["clients/go"]);
        assert_eq!(ci.select_after("echo 2 >datapath/a.rs"), ["clients/go"]);
        ci.record_pass();
        assert_eq!(ci.select_after("mv console/a.rs datapath/b.rs"), ["console"]);
    }
}
