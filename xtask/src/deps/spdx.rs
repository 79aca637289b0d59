//! Evaluates SPDX licence expressions, as far as crates use them: `AND`, `OR`, `WITH`, parentheses,
//! and the old separator `/` for `OR`.
//!
//! The expression is evaluated while it is parsed, without a syntax tree. Names are compared as
//! written; a licence is valid if it is in the list of allowed ones.

/// Whether the expression can be satisfied with allowed licences only. The error describes what is
/// wrong with the expression.
pub fn allows(expression: &str, is_allowed: &dyn Fn(&str) -> bool) -> Result<bool, String> {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let mut parser = LicenseParser { remaining: &words, is_allowed };
    let allowed = parser.alternatives()?;
    match parser.remaining {
        [] => Ok(allowed),
        [word, ..] => Err(format!("unexpected `{word}`")),
    }
}

struct LicenseParser<'a> {
    remaining: &'a [&'a str],
    is_allowed: &'a dyn Fn(&str) -> bool,
}

impl<'a> LicenseParser<'a> {
    fn alternatives(&mut self) -> Result<bool, String> {
        let mut allowed = self.conjunction()?;
        while self.take("OR") {
            allowed |= self.conjunction()?;
        }
        Ok(allowed)
    }

    fn conjunction(&mut self) -> Result<bool, String> {
        let mut allowed = self.licence()?;
        while self.take("AND") {
            allowed &= self.licence()?;
        }
        Ok(allowed)
    }

    fn licence(&mut self) -> Result<bool, String> {
        if self.take("(") {
            let allowed = self.alternatives()?;
            return if self.take(")") { Ok(allowed) } else { Err("`)` is missing".to_owned()) };
        }
        let name = self.name()?;
        if self.take("WITH") {
            let exception = self.name()?;
            return Ok((self.is_allowed)(&format!("{name} WITH {exception}")));
        }
        Ok((self.is_allowed)(name))
    }

    fn name(&mut self) -> Result<&'a str, String> {
        match self.remaining {
            [] => Err("the expression ends where a licence name is expected".to_owned()),
            [word @ ("AND" | "OR" | "WITH" | "(" | ")"), ..] => {
                Err(format!("found `{word}` where a licence name is expected"))
            }
            [name, rest @ ..] => {
                self.remaining = rest;
                Ok(name)
            }
        }
    }

    fn take(&mut self, word: &str) -> bool {
        let matches = self.remaining.first() == Some(&word);
        if matches {
            self.remaining = &self.remaining[1..];
        }
        matches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(expression: &str, expected: Result<bool, &str>) {
        let is_allowed = |name: &str| matches!(name, "MIT" | "ISC" | "A WITH E");
        let result = allows(expression, &is_allowed);
        match (&result, expected) {
            (Err(message), Err(part)) => assert!(message.contains(part), "{message}"),
            _ => assert_eq!(result, expected.map_err(str::to_owned), "{expression}"),
        }
    }

    #[test]
    fn one_allowed_alternative_is_enough() {
        check("MIT", Ok(true));
        check("GPL-3.0", Ok(false));
        check("GPL-3.0 OR MIT", Ok(true));
        check("GPL-3.0/MIT", Ok(true));
        check("GPL-3.0 / LGPL-3.0", Ok(false));
    }

    #[test]
    fn all_combined_licences_must_be_allowed() {
        check("MIT AND ISC", Ok(true));
        check("MIT AND GPL-3.0", Ok(false));
        check("GPL-3.0 AND MIT OR ISC", Ok(true));
        check("ISC OR GPL-3.0 AND MIT", Ok(true));
        check("GPL-3.0 AND (MIT OR ISC)", Ok(false));
        check("(GPL-3.0 OR MIT) AND ISC", Ok(true));
    }

    #[test]
    fn exception_belongs_to_its_licence() {
        check("A WITH E", Ok(true));
        check("A", Ok(false));
        check("MIT WITH E", Ok(false));
        check("A WITH E AND GPL-3.0", Ok(false));
    }

    #[test]
    fn invalid_expressions_are_explained() {
        check("", Err("ends where a licence name is expected"));
        check("MIT OR", Err("ends where a licence name is expected"));
        check("MIT AND OR ISC", Err("found `OR` where"));
        check("(MIT", Err("`)` is missing"));
        check("MIT ISC", Err("unexpected `ISC`"));
        check("MIT)", Err("unexpected `)`"));
    }
}
