//! Sibling modules do not use each other in a circle, at any depth of a crate, so that they can be
//! read from the bottom up. A module includes its children. Test code may use any module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};

use super::scan::{is_punct, requires_test};
use crate::finding::Finding;
use crate::tree::RepositoryTree;

/// How many imports of imports are followed. `use anyhow::anyhow` seems to import itself for ever.
const MAX_IMPORT_STEPS: usize = 8;

/// The path of a module or an item, from the root of its crate.
type ItemPath = Vec<String>;

/// The siblings that each module uses, with the first `path:line`.
type SiblingUses = BTreeMap<ItemPath, BTreeMap<ItemPath, String>>;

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
            modules: BTreeSet::new(),
            imported: BTreeMap::new(),
            uses: Vec::new(),
        };
        imports.read_file(root, &[]);
        let uses = imports.find_sibling_uses();
        for circle in uses.keys().filter_map(|start| find_circle(&uses, start)) {
            let message = format!(
                "modules use each other in a circle, {circle}: move what they share to the lower one"
            );
            findings.push(Finding::for_file(folder, message));
        }
    }
}

struct CrateImports<'a> {
    tree: &'a RepositoryTree,
    /// The folder of the crate's root file.
    folder: &'a str,
    modules: BTreeSet<ItemPath>,
    /// What each imported name stands for, so that a re-export cannot hide a circle.
    imported: BTreeMap<ItemPath, ItemPath>,
    uses: Vec<PathUse>,
}

/// A path in the code of a module.
struct PathUse {
    module: ItemPath,
    target: ItemPath,
    /// `path:line`.
    place: String,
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
            let from_token = rest;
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
                (TokenTree::Ident(word), _)
                    if word == "use" || word == "crate" || word == "super" =>
                {
                    let is_import = word == "use";
                    let start = if is_import { after } else { from_token };
                    rest = read_paths(start, module.to_vec(), &mut |target, name, line| {
                        if is_import {
                            let name = [module, &[name]].concat();
                            self.imported.insert(name, target.clone());
                        }
                        self.uses.push(PathUse {
                            module: module.to_vec(),
                            target,
                            place: format!("{path}:{line}"),
                        });
                    });
                }
                (TokenTree::Group(group), _) => self.walk(group.stream(), path, module),
                _ => {}
            }
        }
    }

    /// Reads `mod name { … }`, or the file of `mod name;`.
    fn read_module(&mut self, name: &Ident, body: &TokenTree, path: &str, parent: &[String]) {
        let module = [parent, &[name.to_string()]].concat();
        self.modules.insert(module.clone());
        if let TokenTree::Group(body) = body {
            self.walk(body.stream(), path, &module);
        } else {
            let stem = format!("{}/{}", self.folder, module.join("/"));
            self.read_file(&format!("{stem}.rs"), &module);
            self.read_file(&format!("{stem}/mod.rs"), &module);
        }
    }

    fn find_sibling_uses(&self) -> SiblingUses {
        let mut uses = SiblingUses::new();
        for path_use in &self.uses {
            if let Some((user, used)) = self.find_siblings(path_use) {
                let places = uses.entry(user).or_default();
                places.entry(used).or_insert_with(|| path_use.place.clone());
            }
        }
        uses
    }

    /// The two sibling modules of which one contains the use and the other its target.
    fn find_siblings(&self, path_use: &PathUse) -> Option<(ItemPath, ItemPath)> {
        let mut target = path_use.target.clone();
        for depth in 1..=path_use.module.len() {
            for _ in 0..MAX_IMPORT_STEPS {
                let (name, rest) = target.split_at_checked(depth)?;
                target = match self.imported.get(name) {
                    Some(origin) if !self.modules.contains(name) => {
                        [origin.as_slice(), rest].concat()
                    }
                    _ => break,
                };
            }
            let (user, used) = (&path_use.module[..depth], target.get(..depth)?);
            if user != used {
                let is_sibling =
                    used.starts_with(&user[..depth - 1]) && self.modules.contains(used);
                return is_sibling.then(|| (user.to_vec(), used.to_vec()));
            }
        }
        None
    }
}

/// Reads the path at the start of `tokens`, which continues `path` and may branch in braces. Visits
/// each target with the name that an import gives it and its line. Returns the remaining tokens.
fn read_paths<'a>(
    tokens: &'a [TokenTree],
    mut path: ItemPath,
    visit: &mut impl FnMut(ItemPath, String, usize),
) -> &'a [TokenTree] {
    let (word, rest) = match tokens {
        [TokenTree::Ident(word), rest @ ..] => (word, rest),
        [TokenTree::Group(group), rest @ ..] => {
            let branches: Vec<TokenTree> = group.stream().into_iter().collect();
            for branch in branches.split(|token| is_punct(token, ',')) {
                read_paths(branch, path.clone(), visit);
            }
            return rest;
        }
        _ => return tokens,
    };
    match word.to_string().as_str() {
        "crate" => path.clear(),
        "super" => drop(path.pop()),
        "self" => {}
        name => path.push(name.to_owned()),
    }
    let name = match rest {
        [colon, _, TokenTree::Ident(_) | TokenTree::Group(_), ..] if is_punct(colon, ':') => {
            return read_paths(&rest[2..], path, visit);
        }
        [TokenTree::Ident(keyword), alias, ..] if keyword == "as" => alias.to_string(),
        _ => path.last().cloned().unwrap_or_default(),
    };
    visit(path, name, word.span().start().line);
    rest
}

/// The shortest circle from `start` through modules that sort after it, so that each circle is
/// reported once.
fn find_circle(uses: &SiblingUses, start: &ItemPath) -> Option<String> {
    let mut visited = BTreeSet::new();
    let mut queue = VecDeque::from([(start, format!("`{}`", start.join("::")))]);
    while let Some((module, route)) = queue.pop_front() {
        for (used, place) in uses.get(module).into_iter().flatten() {
            let route = format!("{route} → `{}` ({place})", used.join("::"));
            if used == start {
                return Some(route);
            }
            if used > start && visited.insert(used) {
                queue.push_back((used, route));
            }
        }
    }
    None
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
        let files = [ROOT, ("src/a.rs", "use crate::b;"), ("src/b.rs", "use crate::Two;")];
        let circle =
            "src: modules use each other in a circle, `a` → `b` (src/a.rs:1) → `a` (src/b.rs:1)";
        expect(findings_in(&files), &[circle]);
    }

    #[test]
    fn circle_below_the_top_level_is_found_through_an_export_of_the_parent() {
        let files = [
            ROOT,
            ("src/a.rs", "mod x; mod y; pub use x::{Inner as Outer};"),
            ("src/a/x.rs", "mod deep { fn f() { crate::a::y::g() } }"),
            ("src/a/y.rs", "use super::Outer;"),
        ];
        let circle = "src: modules use each other in a circle, \
                      `a::x` → `a::y` (src/a/x.rs:1) → `a::x` (src/a/y.rs:1):";
        expect(findings_in(&files), &[circle]);
    }

    #[test]
    fn parent_and_child_may_use_each_other() {
        let files = [
            ROOT,
            ("src/a.rs", "mod x; mod y; use x::X; use y::Y; struct Own;"),
            ("src/a/x.rs", "use super::{Own, Y}; pub(super) struct X;"),
            ("src/a/y.rs", "use super::Own; pub(in crate::a) struct Y;"),
        ];
        expect(findings_in(&files), &[]);
    }

    #[test]
    fn tests_and_equal_names_in_other_modules_make_no_circle() {
        let files = [
            ROOT,
            ("src/a.rs", "use crate::{b::B, c::C};"),
            ("src/b.rs", "#[cfg(test)] mod tests; mod inner { use super::a; }"),
            ("src/b/tests.rs", "use crate::a::One;"),
            ("src/c.rs", "#[cfg(test)] use crate::{a::One}; use crate::b::a;"),
        ];
        expect(findings_in(&files), &[]);
    }
}
