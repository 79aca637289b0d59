//! Checks that the clippy bans on clocks, threads, randomness and hash order apply to every core
//! crate.
//!
//! clippy only reads the nearest `clippy.toml` above a crate. Therefore each core crate has a link
//! to `clippy-core.toml`, which repeats the settings of the root's file and adds the bans.

use toml::{Table, Value};

use crate::finding::Finding;
use crate::tree::{FileContent, RepositoryTree};

const COMMON: &str = "clippy.toml";
const CORE: &str = "xtask/clippy-core.toml";

/// The link that each crate must have. `proto/wire` is in the folder of a core crate and would
/// inherit its bans, but its build script must read files.
const LINKS: &[(&str, &str)] = &[
    ("proto/clippy.toml", "../xtask/clippy-core.toml"),
    ("proto/wire/clippy.toml", "../../clippy.toml"),
    ("ingest/clippy.toml", "../xtask/clippy-core.toml"),
    ("store/clippy.toml", "../xtask/clippy-core.toml"),
    ("raft/clippy.toml", "../xtask/clippy-core.toml"),
    ("replication/clippy.toml", "../xtask/clippy-core.toml"),
    ("gateway/clippy.toml", "../xtask/clippy-core.toml"),
];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for (link, target) in LINKS {
        check_link(tree, link, target, findings);
    }
    check_settings(tree, findings);
}

fn check_link(tree: &RepositoryTree, link: &str, target: &str, findings: &mut Vec<Finding>) {
    let content = tree.file(link).map(|file| &file.content);
    if !matches!(content, Some(FileContent::Link(to)) if to == target) {
        let message = format!(
            "must be a symbolic link to {target}: clippy only reads the nearest file, so without the link \
             the wrong bans apply to this crate"
        );
        findings.push(Finding::for_file(link, message));
    }
}

/// Checks that the core file has every setting of the root's file with the same value.
fn check_settings(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    let (Some(common), Some(core)) = (parse(tree, COMMON, findings), parse(tree, CORE, findings))
    else {
        return;
    };
    for (key, value) in &common {
        if core.get(key) != Some(value) {
            let message = format!(
                "`{key} = {value}` of {COMMON} is missing here: clippy does not merge the two files, so the \
                 core crates would have different rules"
            );
            findings.push(Finding::for_file(CORE, message));
        }
    }
    for list in ["disallowed-methods", "disallowed-types"] {
        if !matches!(core.get(list), Some(Value::Array(bans)) if !bans.is_empty()) {
            let message = format!("`{list}` is empty, so the core crates would have no bans");
            findings.push(Finding::for_file(CORE, message));
        }
    }
}

fn parse(tree: &RepositoryTree, path: &str, findings: &mut Vec<Finding>) -> Option<Table> {
    let problem = match tree.text(path).map(str::parse::<Table>) {
        Some(Ok(table)) => return Some(table),
        Some(Err(error)) => format!("cannot be parsed as TOML: {}", error.message()),
        None => "is missing: clippy would use its defaults".to_owned(),
    };
    findings.push(Finding::for_file(path, problem));
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const BANS: &str = "limit = 70\n\
        disallowed-methods = [\"std::time::Instant::now\"]\n\
        disallowed-types = [\"std::fs::File\"]\n";

    fn tree_with_links(common: &str, core: &str) -> RepositoryTree {
        let tree = RepositoryTree::for_test(&[(COMMON, common), (CORE, core)]);
        LINKS.iter().fold(tree, |tree, (link, target)| {
            tree.with(link, 0, FileContent::Link((*target).to_owned()))
        })
    }

    fn findings_in(tree: &RepositoryTree) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(tree, &mut findings);
        findings
    }

    #[test]
    fn linked_crates_with_equal_settings_pass() {
        expect(findings_in(&tree_with_links("limit = 70\n", BANS)), &[]);
    }

    #[test]
    fn missing_copied_and_wrong_links_are_found() {
        let mut tree = tree_with_links("", BANS);
        tree.files.retain(|file| file.path != "store/clippy.toml");
        for file in &mut tree.files {
            match file.path.as_str() {
                "raft/clippy.toml" => file.content = FileContent::Text(BANS.to_owned()),
                "gateway/clippy.toml" => {
                    file.content = FileContent::Link("../clippy.toml".to_owned());
                }
                _ => {}
            }
        }
        expect(
            findings_in(&tree),
            &[
                "gateway/clippy.toml: must be a symbolic link",
                "raft/clippy.toml: must be a symbolic link",
                "store/clippy.toml: must be a symbolic link",
            ],
        );
    }

    #[test]
    fn different_settings_are_found() {
        let expected = &[
            "xtask/clippy-core.toml: `limit = 60` of clippy.toml",
            "xtask/clippy-core.toml: `other = true` of clippy.toml",
        ];
        expect(findings_in(&tree_with_links("limit = 60\nother = true\n", BANS)), expected);
    }

    #[test]
    fn files_without_bans_are_found() {
        expect(
            findings_in(&tree_with_links("", "disallowed-methods = []\n")),
            &[
                "xtask/clippy-core.toml: `disallowed-methods` is empty",
                "xtask/clippy-core.toml: `disallowed-types` is empty",
            ],
        );
        expect(
            findings_in(&tree_with_links("= 1", BANS)),
            &["clippy.toml: cannot be parsed as TOML"],
        );
    }
}
