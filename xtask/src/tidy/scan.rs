//! Scans a Rust file as tokens and collects what the rules need, with line numbers.
//!
//! It reads tokens instead of syntax trees, so that the content of macros (`proptest!`, `select!`,
//! our own) is included, and comments and strings are not. It cannot resolve names; rules that need
//! that belong to clippy.

use proc_macro2::{Delimiter, Group, Ident, TokenStream, TokenTree};

/// The result of scanning one file.
#[derive(Debug, Default)]
pub struct ScannedFile {
    pub functions: Vec<Function>,
    /// Names and lines of `todo!`, `unimplemented!` and `dbg!`.
    pub unfinished: Vec<(String, usize)>,
    /// Lines with the keyword `unsafe`.
    pub unsafe_lines: Vec<usize>,
    /// Lines of `#[ignore]`.
    pub ignored: Vec<usize>,
    /// Lints that are allowed or expected without a reason, with their lines.
    pub lints_without_reason: Vec<(String, usize)>,
    /// Names and lines of types that are public outside their crate. Test code is left out.
    pub public_types: Vec<(String, usize)>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Function {
    pub name: String,
    pub first_line: usize,
    /// Number of lines from `fn` to the closing brace.
    pub lines: usize,
    pub role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Product,
    /// In a `#[cfg(test)]` item, or inside a test.
    TestHelper,
    Test,
}

/// Scans a file. The error contains the line from which on the text is not valid Rust.
pub fn scan(text: &str) -> Result<ScannedFile, (usize, String)> {
    let tokens: TokenStream = text
        .parse()
        .map_err(|error: proc_macro2::LexError| (error.span().start().line, error.to_string()))?;
    let mut scan = ScannedFile::default();
    scan.walk(tokens, Role::Product);
    Ok(scan)
}

/// The attribute and the function name of the current item; they are reset when the item ends.
#[derive(Default)]
struct PendingItem {
    attribute: Option<Role>,
    function: Option<(String, usize)>,
}

impl ScannedFile {
    fn walk(&mut self, stream: TokenStream, outer_role: Role) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let mut outer_role = outer_role;
        let mut item = PendingItem::default();
        for (index, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Ident(ident) => {
                    let after = &tokens[index + 1..];
                    if ident == "pub" && outer_role == Role::Product && item.attribute.is_none() {
                        self.public_types.extend(public_type(after));
                    }
                    self.scan_ident(ident, after, &mut item);
                }
                TokenTree::Punct(punct) if punct.as_char() == ';' => item = PendingItem::default(),
                TokenTree::Group(group) => match attribute_style(&tokens[..index]) {
                    Some(AttributeStyle::Outer) => {
                        item.attribute = self.scan_attribute(group).or(item.attribute);
                        self.walk(group.stream(), outer_role);
                    }
                    Some(AttributeStyle::Inner) => {
                        outer_role =
                            self.scan_attribute(group).map_or(outer_role, |_| Role::TestHelper);
                        self.walk(group.stream(), outer_role);
                    }
                    None => self.scan_group(group, outer_role, &mut item),
                },
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
    }

    fn scan_ident(&mut self, ident: &Ident, after: &[TokenTree], item: &mut PendingItem) {
        let line = ident.span().start().line;
        let name = ident.to_string();
        match (name.as_str(), after) {
            ("unsafe", _) => self.unsafe_lines.push(line),
            // A function pointer such as `fn(u8)` has no name, and `fn $name` in a macro does not
            // have one yet.
            ("fn", [TokenTree::Ident(name), ..]) => item.function = Some((name.to_string(), line)),
            (
                "todo" | "unimplemented" | "dbg",
                [TokenTree::Punct(bang), TokenTree::Group(_), ..],
            ) if bang.as_char() == '!' => {
                self.unfinished.push((name, line));
            }
            _ => {}
        }
    }

    /// A group in braces is the body of the current item and ends it. Other groups belong to its
    /// signature.
    fn scan_group(&mut self, group: &Group, outer_role: Role, item: &mut PendingItem) {
        if group.delimiter() != Delimiter::Brace {
            self.walk(group.stream(), outer_role);
            return;
        }
        let PendingItem { attribute, function } = std::mem::take(item);
        let inner_role = match (outer_role, attribute) {
            (Role::Product, None) => Role::Product,
            (Role::Product | Role::TestHelper | Role::Test, Some(role)) => role,
            (Role::TestHelper | Role::Test, None) => Role::TestHelper,
        };
        if let Some((name, first_line)) = function {
            let lines = group.span_close().end().line + 1 - first_line;
            self.functions.push(Function { name, first_line, lines, role: inner_role });
        }
        self.walk(group.stream(), inner_role);
    }

    /// Collects the content of an attribute. Returns a role if the attribute marks the item as a
    /// test or as test code.
    fn scan_attribute(&mut self, group: &Group) -> Option<Role> {
        let tokens: Vec<TokenTree> = group.stream().into_iter().collect();
        let line = group.span_open().start().line;
        let path: Vec<String> = tokens
            .iter()
            .take_while(|token| !is_punct(token, '=') && !matches!(token, TokenTree::Group(_)))
            .filter(|token| matches!(token, TokenTree::Ident(_)))
            .map(TokenTree::to_string)
            .collect();
        let arguments = tokens.iter().find_map(|token| match token {
            TokenTree::Group(group) => Some(group.stream()),
            TokenTree::Ident(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => None,
        });
        let arguments = arguments.unwrap_or_default();
        match path.last().map(String::as_str)? {
            "test" => return Some(Role::Test),
            "cfg" if requires_test(&arguments) => return Some(Role::TestHelper),
            "ignore" => self.ignored.push(line),
            "allow" | "expect" => self.scan_lint_exception(&arguments, line),
            _ => {}
        }
        None
    }

    /// Collects the lints of an attribute such as `allow(clippy::one, two, reason = "…")`.
    fn scan_lint_exception(&mut self, arguments: &TokenStream, line: usize) {
        let text = arguments.to_string();
        let lints = text.split(',').map(|part| part.replace(' ', ""));
        let (reasons, lints): (Vec<String>, Vec<String>) =
            lints.partition(|part| part.starts_with("reason="));
        if reasons.is_empty() {
            self.lints_without_reason.extend(lints.into_iter().map(|lint| (lint, line)));
        }
    }
}

/// The name and the line of the type that the tokens after `pub` declare.
fn public_type(after: &[TokenTree]) -> Option<(String, usize)> {
    let [TokenTree::Ident(keyword), TokenTree::Ident(name), ..] = after else {
        return None;
    };
    let is_type = ["struct", "enum", "union", "trait", "type"].iter().any(|each| keyword == each);
    is_type.then(|| (name.to_string(), name.span().start().line))
}

enum AttributeStyle {
    Outer,
    Inner,
}

/// The style of the attribute, `#[…]` or `#![…]`, if the group after these tokens belongs to one.
fn attribute_style(before: &[TokenTree]) -> Option<AttributeStyle> {
    match before {
        [.., last] if is_punct(last, '#') => Some(AttributeStyle::Outer),
        [.., hash, bang] if is_punct(hash, '#') && is_punct(bang, '!') => {
            Some(AttributeStyle::Inner)
        }
        _ => None,
    }
}

pub fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Whether the condition of a `cfg` requires `test`; `not(test)` does not count.
pub fn requires_test(condition: &TokenStream) -> bool {
    let mut negated = false;
    for token in condition.clone() {
        match token {
            TokenTree::Ident(ident) if ident == "test" => return true,
            TokenTree::Ident(ident) => negated = ident == "not",
            TokenTree::Group(group) if !negated && requires_test(&group.stream()) => return true,
            TokenTree::Group(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_functions(text: &str, expected: &[(&str, usize, usize, Role)]) {
        let functions = scan(text).unwrap().functions;
        let functions: Vec<_> = functions
            .iter()
            .map(|function| (&*function.name, function.first_line, function.lines, function.role))
            .collect();
        assert_eq!(functions, expected);
    }

    #[test]
    fn functions_are_measured_from_fn_to_closing_brace() {
        check_functions(
            "/// doc\n#[inline]\npub fn one<A, B>(a: A,\n b: [B; 2]) -> u8\nwhere A: Copy {\n  1\n}\n",
            &[("one", 3, 5, Role::Product)],
        );
        check_functions(
            "trait T { fn declared(&self); fn given(&self) {} }",
            &[("given", 1, 1, Role::Product)],
        );
        check_functions("type F = fn(u8) -> u8; struct S {}", &[]);
    }

    #[test]
    fn functions_in_macros_and_functions_are_found() {
        check_functions(
            "proptest! {\n#[test]\nfn laws(a in 0..9) {\n}\n}",
            &[("laws", 3, 2, Role::Test)],
        );
        check_functions(
            "fn outer() { fn inner() {} }",
            &[("outer", 1, 1, Role::Product), ("inner", 1, 1, Role::Product)],
        );
    }

    #[test]
    fn product_code_is_distinguished_from_test_code() {
        check_functions(
            "#[cfg(test)] mod tests { fn help() {} #[tokio::test] async fn case() {} }",
            &[("help", 1, 1, Role::TestHelper), ("case", 1, 1, Role::Test)],
        );
        check_functions("#[cfg(test)] use a::{b, c}; fn one() {}", &[("one", 1, 1, Role::Product)]);
        check_functions("#[cfg(not(test))] fn one() {}", &[("one", 1, 1, Role::Product)]);
        check_functions("#[cfg(all(test, unix))] fn one() {}", &[("one", 1, 1, Role::TestHelper)]);
        check_functions("#![cfg(test)] fn one() {}", &[("one", 1, 1, Role::TestHelper)]);
    }

    #[test]
    fn unfinished_macros_are_found_but_not_equal_names() {
        let text = "fn a() { todo!() }\nfn b() { x!(dbg!(1)); unimplemented![] }\n\
                    fn c(todo: u8) -> bool { todo != 1 } // todo!()\nconst D: &str = \"todo!()\";\n";
        let names = [("todo", 1), ("dbg", 2), ("unimplemented", 2)];
        let names: Vec<_> = names.map(|(name, line)| (name.to_owned(), line)).into();
        assert_eq!(scan(text).unwrap().unfinished, names);
    }

    #[test]
    fn unsafe_keyword_is_found_but_not_the_lint() {
        let text = "#![deny(unsafe_code)]\nfn a() { m!(unsafe { b() }) } // unsafe\n#[unsafe(no_mangle)]\nfn c() {}\n";
        assert_eq!(scan(text).unwrap().unsafe_lines, [2, 3]);
    }

    #[test]
    fn ignored_tests_are_found() {
        let text = "#[test]\n#[ignore = \"slow\"]\nfn a() {}\n#[ignore]\nfn b() {}\n#[cfg_attr(x, y)] fn c() {}";
        assert_eq!(scan(text).unwrap().ignored, [2, 4]);
    }

    #[test]
    fn lint_exceptions_without_a_reason_are_found() {
        let text = "#![allow(clippy::a, b)]\n#[expect(c, reason = \"because\")]\nfn d() {}\n";
        let lints = [("clippy::a".to_owned(), 1), ("b".to_owned(), 1)];
        assert_eq!(scan(text).unwrap().lints_without_reason, lints);
    }

    #[test]
    fn invalid_rust_is_an_error_with_its_line() {
        let (line, _) = scan("fn a() {\n\n").unwrap_err();
        assert!(line >= 1);
    }
}
