//! Rules for Markdown: relative links have a target, and every decision is in the list of
//! decisions.

use std::collections::BTreeMap;

use crate::finding::Finding;
use crate::tree::RepositoryTree;

const DECISIONS: &str = "docs/decisions/";
const DECISIONS_LIST: &str = "docs/decisions/README.md";

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for (path, text) in tree.texts_ending(".md") {
        for (line, target) in find_links(text) {
            check_link(tree, path, line, &target, findings);
        }
    }
    check_decisions(tree, findings);
}

fn check_link(
    tree: &RepositoryTree,
    path: &str,
    line: usize,
    target: &str,
    findings: &mut Vec<Finding>,
) {
    let file = target.split(['#', '?']).next().unwrap_or_default();
    if file.is_empty() || has_scheme(target) {
        return;
    }
    let folder = path.rfind('/').map_or("", |end| &path[..end]);
    let target_exists = resolve(folder, file).is_some_and(|resolved| tree.has_path(&resolved));
    if !target_exists {
        let message =
            format!("the link `{target}` has no target in the repository: correct or remove it");
        findings.push(Finding::for_line(path, line, message));
    }
}

/// Whether the target has a scheme such as `https:` or `mailto:`. These are not checked.
fn has_scheme(target: &str) -> bool {
    let Some((scheme, _)) = target.split_once(':') else {
        return false;
    };
    !scheme.is_empty()
        && scheme
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "+-.".contains(character))
}

/// The path relative to the root, or `None` if the link is absolute or leaves the repository.
fn resolve(folder: &str, target: &str) -> Option<String> {
    if target.starts_with('/') {
        return None;
    }
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The line and the target of each link, `[text](target)` or `[label]: target`, outside of code.
fn find_links(text: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    let mut fence: Option<&str> = None;
    for (line, number) in text.lines().zip(1..) {
        let opening = line.trim_start();
        let mark = ["```", "~~~"].into_iter().find(|mark| opening.starts_with(mark));
        match (fence, mark) {
            (None, Some(_)) => fence = mark,
            (Some(open), Some(close)) if open == close => fence = None,
            (Some(_), _) => {}
            (None, None) => {
                let targets = links_of_line(&without_code(line));
                links.extend(targets.into_iter().map(|target| (number, target)));
            }
        }
    }
    links
}

fn links_of_line(line: &str) -> Vec<String> {
    let inline = line.match_indices("](").filter_map(|(start, opening)| {
        let rest = &line[start + opening.len()..];
        closing_parenthesis(rest).map(|end| target_of(&rest[..end]))
    });
    let definition = line
        .strip_prefix('[')
        .and_then(|rest| rest.split_once("]:"))
        .map(|(_, target)| target_of(target));
    inline.chain(definition).collect()
}

fn closing_parenthesis(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, character) in text.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 0 => return Some(at),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// The target without angle brackets and without a title.
fn target_of(text: &str) -> String {
    let text = text.trim();
    match text.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
        Some((target, _)) => target.to_owned(),
        None => text.split_whitespace().next().unwrap_or_default().to_owned(),
    }
}

/// Removes the code spans from a line, since they contain no links.
fn without_code(line: &str) -> String {
    let mut result = String::new();
    let mut remaining = line;
    while let Some(start) = remaining.find('`') {
        let ticks = remaining[start..].len() - remaining[start..].trim_start_matches('`').len();
        let (before, span) = remaining.split_at(start);
        let Some(end) = span[ticks..].find(&span[..ticks]) else {
            break;
        };
        result.push_str(before);
        remaining = &span[ticks + end + ticks..];
    }
    result.push_str(remaining);
    result
}

fn check_decisions(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    let list = tree.text(DECISIONS_LIST).unwrap_or_default();
    let listed: Vec<String> = find_links(list).into_iter().map(|(_, target)| target).collect();
    let mut numbers: BTreeMap<&str, &str> = BTreeMap::new();
    for file in &tree.files {
        let Some(name) = file.path.strip_prefix(DECISIONS).filter(|_| file.path != DECISIONS_LIST)
        else {
            continue;
        };
        if !listed.iter().any(|target| target == name) {
            let message = format!(
                "not linked in {DECISIONS_LIST}: add a link, so that readers find the decision"
            );
            findings.push(Finding::for_file(&file.path, message));
        }
        let Some(number) = decision_number(name) else {
            let message = "name a decision NNNN-title.md: decisions are cited by their number";
            findings.push(Finding::for_file(&file.path, message));
            continue;
        };
        if let Some(first) = numbers.insert(number, name) {
            let message = format!(
                "the number {number} is already used by {first}: choose another, so that citations are unambiguous"
            );
            findings.push(Finding::for_file(&file.path, message));
        }
    }
}

fn decision_number(name: &str) -> Option<&str> {
    let (number, title) = name.strip_suffix(".md")?.split_once('-')?;
    let is_number = number.len() == 4 && number.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && !title.is_empty()).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(files: &[(&str, &str)]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(files), &mut findings);
        findings
    }

    #[test]
    fn links_to_files_and_folders_are_valid() {
        let text = "See [map](../ARCHITECTURE.md#arrows), [here](#top), [out](https://example.org/a),\n\
                    [code](../store) and [both](<write-path.md> \"title\").\n\n[map]: write-path.md\n";
        expect(
            findings_in(&[
                ("ARCHITECTURE.md", ""),
                ("docs/read-path.md", text),
                ("docs/write-path.md", ""),
                ("store/src/lib.rs", ""),
            ]),
            &[],
        );
    }

    #[test]
    fn dead_links_are_found() {
        let text = "[a](gone.md) [b](../../up.md)\n[c](/docs/a.md)\n[d]: lost.md\n[e](a(1).md)\n";
        expect(
            findings_in(&[("docs/a.md", text)]),
            &[
                "docs/a.md:1: the link `../../up.md`",
                "docs/a.md:1: the link `gone.md`",
                "docs/a.md:2: the link `/docs/a.md`",
                "docs/a.md:3: the link `lost.md`",
                "docs/a.md:4: the link `a(1).md`",
            ],
        );
    }

    #[test]
    fn links_in_code_are_ignored() {
        let text = "`[a](gone.md)` ``[b](`gone.md)`` \n```\n[c](gone.md)\n~~~\n```\n[d](lost.md)\n";
        expect(findings_in(&[("a.md", text)]), &["a.md:6: the link `lost.md`"]);
    }

    #[test]
    fn decision_must_be_in_the_list() {
        expect(
            findings_in(&[
                ("docs/decisions/README.md", "- [log](0001-log.md)\n"),
                ("docs/decisions/0001-log.md", ""),
                ("docs/decisions/0002-rows.md", ""),
            ]),
            &["docs/decisions/0002-rows.md: not linked in docs/decisions/README.md"],
        );
        expect(
            findings_in(&[("docs/decisions/0001-log.md", "")]),
            &["docs/decisions/0001-log.md: not linked"],
        );
    }

    #[test]
    fn decision_must_have_a_unique_number() {
        expect(
            findings_in(&[
                ("docs/decisions/README.md", "[a](0001-a.md) [b](0001-b.md) [c](c.md)\n"),
                ("docs/decisions/0001-a.md", ""),
                ("docs/decisions/0001-b.md", ""),
                ("docs/decisions/c.md", ""),
            ]),
            &[
                "docs/decisions/0001-b.md: the number 0001 is already used by 0001-a.md",
                "docs/decisions/c.md: name a decision NNNN-title.md",
            ],
        );
    }
}
