//! The top-level modules of a crate do not use each other in a circle, so that they can be read
//! from the bottom up. Test code may use any module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};

use super::scan::{is_punct, requires_test};
use crate::finding::Finding;
use crate::tree::RepositoryTree;

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    for (root, _) in tree.texts_ending(".rs") {
        let Some((folder, "lib.rs" | "main.rs")) = root.rsplit_once('/') else {
            continue;
        };
        if !folder.ends_with("src") {
            continue;
        }
        let mut imports = CrateImports {
            tree,
            folder,
            owners: BTreeMap::new(),
            uses: BTreeMap::new(),
        };
        imports.read_file(root, &[]);
        for module in imports.uses.keys() {
            if let Some(circle) = imports.find_circle(module) {
                let message = format!(
                    "modules use each other in a circle, {circle}: move what they share to the lower one"
                );
                findings.push(Finding::for_file(folder, message));
            }
        }
    }
}

struct CrateImports<'a> {
    tree: &'a RepositoryTree,
    /// The folder of the crate's root file.
    folder: &'a str,
    /// The module behind each name in the root: a module itself, or a name that the root imports.
    owners: BTreeMap<String, String>,
    /// The names in the root that each top-level module uses, with the first `path:line`.
    uses: BTreeMap<String, BTreeMap<String, String>>,
}

impl CrateImports<'_> {
    fn read_file(&mut self, path: &str, module: &[String]) {
        // `source` reports files that cannot be parsed.
        if let Some(Ok(stream)) = self.tree.text(path).map(str::parse) {
            self.walk(stream, path, module);
        }
    }

    fn walk(&mut self, stream: TokenStream, path: &str, module: &[String]) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let mut rest = tokens.as_slice();
        while let [token, after @ ..] = rest {
            rest = after;
            match (token, after) {
                (_, [TokenTree::Group(attribute), ..])
                    if is_punct(token, '#') && is_cfg_test(attribute.stream()) =>
                {
                    let end = after.iter().position(ends_item);
                    rest = end.map_or(&[], |end| &after[end + 1..]);
                }
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, after @ ..])
                    if word == "mod" =>
                {
                    rest = after;
                    self.read_module(name, body, path, module);
                }
                (TokenTree::Ident(word), _) if module.is_empty() && word == "use" => {
                    let statement = after.iter().take_while(|token| !is_punct(token, ';'));
                    self.record_root_import(&statement.cloned().collect());
                }
                (TokenTree::Ident(word), _) if word == "crate" || word == "super" => {
                    let mut levels_up = if word == "crate" { module.len() } else { 1 };
                    while let [_, _, TokenTree::Ident(word), after @ ..] = rest
                        && word == "super"
                    {
                        (levels_up, rest) = (levels_up + 1, after);
                    }
                    if let ([top, ..], [colon, _, names, ..]) = (module, rest)
                        && is_punct(colon, ':')
                        && levels_up == module.len()
                    {
                        self.record_uses(top, names, path);
                    }
                }
                (TokenTree::Group(group), _) => self.walk(group.stream(), path, module),
                _ => {}
            }
        }
    }

    /// Reads `mod name { … }`, or the file of `mod name;`.
    fn read_module(&mut self, name: &Ident, body: &TokenTree, path: &str, parent: &[String]) {
        if parent.is_empty() {
            self.owners.insert(name.to_string(), name.to_string());
        }
        let module = [parent, &[name.to_string()]].concat();
        if let TokenTree::Group(body) = body {
            self.walk(body.stream(), path, &module);
        } else {
            let stem = format!("{}/{}", self.folder, module.join("/"));
            self.read_file(&format!("{stem}.rs"), &module);
            self.read_file(&format!("{stem}/mod.rs"), &module);
        }
    }

    /// Records the names of `use owner::{…}`, so that a re-export cannot hide a circle.
    fn record_root_import(&mut self, statement: &TokenStream) {
        let text = statement.to_string();
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let mut names = words.filter(|word| !["", "crate", "self"].contains(word));
        let owner = names.next().unwrap_or_default();
        for name in names {
            let known_owner = self.owners.entry(name.to_owned());
            known_owner.or_insert_with(|| owner.to_owned());
        }
    }

    /// Records what follows `crate::`: a name, or the first name of each path in braces.
    fn record_uses(&mut self, top: &str, names: &TokenTree, path: &str) {
        let tokens: Vec<TokenTree> = match names {
            TokenTree::Group(group) => group.stream().into_iter().collect(),
            name => vec![name.clone()],
        };
        let paths = tokens.split(|token| is_punct(token, ','));
        let uses = self.uses.entry(top.to_owned()).or_default();
        for name in paths.filter_map(<[TokenTree]>::first) {
            let place = format!("{path}:{}", name.span().start().line);
            uses.entry(name.to_string()).or_insert(place);
        }
    }

    /// The shortest circle from `start` through modules that sort after it, so that each circle is
    /// reported once.
    fn find_circle(&self, start: &str) -> Option<String> {
        let mut visited = BTreeSet::new();
        let mut queue = VecDeque::from([(start, format!("`{start}`"))]);
        while let Some((module, route)) = queue.pop_front() {
            for (name, place) in self.uses.get(module).into_iter().flatten() {
                let Some(used) = self.owners.get(name).filter(|used| *used != module) else {
                    continue;
                };
                let route = format!("{route} → `{used}` ({place})");
                if used == start {
                    return Some(route);
                }
                if used.as_str() > start && visited.insert(used) {
                    queue.push_back((used, route));
                }
            }
        }
        None
    }
}

fn is_cfg_test(attribute: TokenStream) -> bool {
    let tokens: Vec<TokenTree> = attribute.into_iter().collect();
    matches!(tokens.as_slice(), [TokenTree::Ident(name), TokenTree::Group(condition)]
        if name == "cfg" && requires_test(&condition.stream()))
}

fn ends_item(token: &TokenTree) -> bool {
    is_punct(token, ';')
        || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    const ROOT: (&str, &str) = ("src/lib.rs", "mod a; mod b; mod c; pub use a::{One, Two};");

    fn findings_in(files: &[(&str, &str)]) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(files), &mut findings);
        findings
    }

    #[test]
    fn circle_is_named_once_with_the_place_of_each_use() {
        let files = [
            ROOT,
            ("src/a.rs", "use crate::{a::Own,\nb::{B, C}};"),
            ("src/b/mod.rs", "mod inner;"),
            ("src/b/inner.rs", "fn f() { super::super::c::g() }"),
            ("src/c.rs", "use super::a::One;"),
        ];
        let circle = "src: modules use each other in a circle, \
                      `a` → `b` (src/a.rs:2) → `c` (src/b/inner.rs:1) → `a` (src/c.rs:1):";
        expect(findings_in(&files), &[circle]);
    }

    #[test]
    fn export_of_the_root_does_not_hide_a_circle() {
        let files = [
            ROOT,
            ("src/a.rs", "use crate::b;"),
            ("src/b.rs", "use crate::Two;"),
        ];
        let circle =
            "src: modules use each other in a circle, `a` → `b` (src/a.rs:1) → `a` (src/b.rs:1)";
        expect(findings_in(&files), &[circle]);
    }

    #[test]
    fn tests_and_names_below_the_top_level_make_no_circle() {
        let files = [
            ROOT,
            ("src/a.rs", "use crate::{b::B, c::C};"),
            (
                "src/b.rs",
                "#[cfg(test)] mod tests; mod inner { use super::a; }",
            ),
            ("src/b/tests.rs", "use crate::a::One;"),
            (
                "src/c.rs",
                "#[cfg(test)] use crate::{a::One}; use crate::b::a;",
            ),
        ];
        expect(findings_in(&files), &[]);
    }
}
