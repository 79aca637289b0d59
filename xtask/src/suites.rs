//! Lists the suites of tests that nextest does not run.

use crate::{
    cargo::{WORKSPACE, cargo, kafka_tls_argument},
    selection::Selection,
    steps::{
        BackgroundStep, CHROMIUM, GO, JAVA, JDK, MAVEN, MICROMAMBA, NPM, PYTHON, Tool, program,
    },
    test_lists::TestLevel,
};
use std::path::Path;

/// A suite that a `check.sh` runs. The script finds the server in `ATOLL_BINARY`.
struct Suite {
    /// The first folder contains the script. A change in any of them makes CI run the suite as `--all` does.
    folders: &'static [&'static str],
    /// The arguments of the script at each level, or `None` if that level leaves the suite out.
    quick: Arguments,
    all: Arguments,
    full: Arguments,
    tools: &'static [Tool],
    /// Whether the suite runs several of its tests at once, or a cluster and a browser.
    needs_all_cores: bool,
}

type Arguments = Option<&'static [&'static str]>;

const TEST: Arguments = Some(&["test"]);
const TEST_FULL: Arguments = Some(&["test", "--full"]);

impl Suite {
    const fn new(folders: &'static [&'static str], tools: &'static [Tool]) -> Self {
        Self { folders, quick: None, all: TEST, full: TEST, tools, needs_all_cores: false }
    }
}

/// The longest suites come first.
const SUITES: &[Suite] = &[
    Suite {
        quick: Some(&["test-quick"]),
        all: Some(&["test-all"]),
        full: Some(&["test-full"]),
        needs_all_cores: true,
        ..Suite::new(&["clients/python", "examples", "features"], &[PYTHON])
    },
    Suite {
        full: TEST_FULL,
        needs_all_cores: true,
        ..Suite::new(&["console"], &[PYTHON, NPM, CHROMIUM])
    },
    // An empty selection includes the tests that are marked as long.
    Suite {
        full: Some(&["test", "-m", ""]),
        needs_all_cores: true,
        ..Suite::new(&["migrate/tests/releases", "migrate"], &[PYTHON, JAVA, MAVEN])
    },
    Suite::new(&["clients/feast-atoll"], &[PYTHON]),
    Suite::new(&["site"], &[NPM, CHROMIUM]),
    Suite::new(&["clients/java"], &[JDK, MAVEN, PYTHON]),
    Suite::new(&["clients/go"], &[GO]),
    Suite { full: TEST_FULL, ..Suite::new(&["deploy/helm"], &[PYTHON, MICROMAMBA]) },
    Suite { all: None, ..Suite::new(&["benches"], &[PYTHON, MICROMAMBA]) },
];

/// Returns the steps that run the selected suites, and the names of the suites that `--all` would add.
pub fn select(
    root: &Path,
    selection: Selection<'_>,
    atoll: &Path,
) -> (Vec<BackgroundStep>, Vec<&'static str>) {
    let mut steps = Vec::new();
    let mut omitted = Vec::new();
    for suite in SUITES {
        let name = suite.folders[0];
        let level = selection.level_of(root, suite.folders);
        if level == TestLevel::Quick && suite.all.is_some() {
            omitted.push(name);
        }
        let arguments = match level {
            TestLevel::Quick => suite.quick,
            TestLevel::All => suite.all,
            TestLevel::Full => suite.full,
        };
        let Some(arguments) = arguments else { continue };
        let mut command = program(root, &format!("{name}/check.sh"), arguments);
        command.env("ATOLL_BINARY", atoll);
        steps.push(BackgroundStep { name: name.to_owned(), command, tools: suite.tools });
    }
    if selection.level_of(root, &[]) == TestLevel::Quick {
        omitted.extend(["the doctests", "rustdoc"]);
    } else {
        steps.extend(list_rust_documentation_steps(root));
    }
    (steps, omitted)
}

/// Whether a step keeps all cores busy by itself.
pub fn needs_all_cores(step: &BackgroundStep) -> bool {
    SUITES.iter().any(|suite| suite.needs_all_cores && suite.folders[0] == step.name)
}

fn list_rust_documentation_steps(root: &Path) -> [BackgroundStep; 2] {
    // The other cores belong to the tests that run at the same time.
    let doctests = cargo(root, &["test", "--doc", "--quiet", "--jobs=1"]);
    let mut rustdoc = cargo(root, &["doc", "--no-deps", "--keep-going", "--quiet", "--jobs=1"]);
    rustdoc.env("RUSTDOCFLAGS", "--deny warnings");
    [("Rust doctests", doctests), ("rustdoc", rustdoc)].map(|(name, mut command)| {
        command.args(WORKSPACE).args(kafka_tls_argument());
        BackgroundStep { name: name.to_owned(), command, tools: &[] }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suite_has_its_script_and_only_the_benchmarks_are_missing_from_all() {
        let root = crate::workspace_root();
        let list = |level| select(&root, Selection::Level(level), Path::new("atoll"));
        let (quick, omitted) = list(TestLevel::Quick);
        let (all, _) = list(TestLevel::All);
        let (full, _) = list(TestLevel::Full);
        assert_eq!(quick.iter().map(|step| &step.name).collect::<Vec<_>>(), ["clients/python"]);
        assert_eq!(all.len(), omitted.len());
        assert_eq!(all.len() + 1, full.len());
        for suite in SUITES {
            let folders = suite.folders;
            assert!(root.join(folders[0]).join("check.sh").is_file(), "{folders:?}");
            assert!(folders.iter().all(|folder| root.join(folder).is_dir()), "{folders:?}");
        }
    }
}
