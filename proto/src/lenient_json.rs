//! JSON as real tools write it: the `NaN` and `Infinity` of Python and DuckDB, and the comments that
//! Avro's own parser accepts in schemas. Both are rewritten to standard JSON.

/// The numbers that JSON lacks, as Python's `json.dumps` writes them.
pub const NON_FINITE: [(&str, f64); 3] =
    [("NaN", f64::NAN), ("Infinity", f64::INFINITY), ("-Infinity", f64::NEG_INFINITY)];

/// Replaces each word of [`NON_FINITE`] outside of strings by the JSON that `to_json` returns for it.
pub fn replace_non_finite(text: &str, to_json: impl Fn(&str) -> String) -> String {
    rewrite(text, |rest| {
        let (word, _) = NON_FINITE.iter().find(|(word, _)| rest.starts_with(word))?;
        Some((word.len(), to_json(word)))
    })
}

/// Removes `// …` and `/* … */`. The crate `json_comments` would replace the parser's message about
/// a truncated text by "invalid data".
pub fn remove_comments(text: &str) -> String {
    rewrite(text, |rest| {
        let length = match rest.strip_prefix("/*") {
            Some(comment) => comment.find("*/").map_or(rest.len(), |end| end + "/**/".len()),
            None if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            None => return None,
        };
        Some((length, " ".to_owned()))
    })
}

/// Replaces what stands outside of strings. `replace` receives the rest of the text, and returns the
/// length of what it replaces there, and the replacement.
fn rewrite(mut rest: &str, replace: impl Fn(&str) -> Option<(usize, String)>) -> String {
    let mut out = String::with_capacity(rest.len());
    let mut is_in_string = false;
    let mut is_escaped = false;
    while let Some(character) = rest.chars().next() {
        if !is_in_string && let Some((length, replacement)) = replace(rest) {
            out.push_str(&replacement);
            rest = &rest[length..];
            continue;
        }
        is_in_string ^= character == '"' && !is_escaped;
        is_escaped = is_in_string && character == '\\' && !is_escaped;
        out.push(character);
        rest = &rest[character.len_utf8()..];
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_not_rewritten() {
        let numbers = replace_non_finite(r#"["\" NaN \\", -Infinity]"#, |word| format!("<{word}>"));
        assert_eq!(numbers, r#"["\" NaN \\", <-Infinity>]"#);
        let schema = "/* \" */{\"doc\": \"a//b\"} // end";
        assert_eq!(remove_comments(schema).trim(), "{\"doc\": \"a//b\"}");
    }
}
