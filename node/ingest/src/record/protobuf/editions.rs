//! Rewrites a schema in an edition of Protocol Buffers to proto2, which the compiler library knows.
//!
//! For a reader, editions differ from proto2 in one way: a field can be without presence, so that it is zero
//! if it is not set. proto2 has no label for that, so the rewritten text calls such fields `required`, and
//! all others `optional`. Other features, defaults and reserved names do not change how bytes are read.

use anyhow::bail;

/// Returns the text in proto2; `None` if it names no edition.
pub(super) fn to_proto2(text: &str) -> anyhow::Result<Option<String>> {
    let tokens = split_tokens(text);
    if !tokens.starts_with(&["edition", "="]) {
        return Ok(None);
    }
    if tokens.windows(3).any(|setting| {
        setting[0].ends_with("message_encoding") && ["DELIMITED", "2"].contains(&setting[2])
    }) {
        bail!("messages with message_encoding = DELIMITED cannot be read; use LENGTH_PREFIXED");
    }
    let statements = split_statements(&tokens);
    let has_presence = statements
        .iter()
        .filter(|statement| statement[0] == "option")
        .find_map(|statement| find_presence(statement))
        .unwrap_or(true);
    let mut out = Vec::<&str>::new();
    let mut scopes = Vec::new();
    for statement in statements {
        match statement {
            ["edition", "=", ..] if scopes.is_empty() => out.push("syntax = 'proto2';"),
            ["reserved", ..] | ["import", "option", ..] => {}
            ["option", name, ..] if *name != "allow_alias" => {}
            ["export" | "local", kind @ ("message" | "enum"), name, "{"] => {
                scopes.push(*kind);
                out.extend([*kind, *name, "{"]);
            }
            [kind, .., "{"] => {
                scopes.push(*kind);
                out.extend(statement);
            }
            ["}"] => {
                scopes.pop();
                out.push("}");
            }
            [first, _, ..] => {
                let is_singular =
                    !["repeated", "extensions"].contains(first) && statement[1] != "<";
                match scopes.last().copied().filter(|_| is_singular) {
                    Some("message") if !find_presence(statement).unwrap_or(has_presence) => {
                        out.push("required");
                    }
                    Some("message" | "extend") => out.push("optional"),
                    _ => {}
                }
                out.extend(statement.iter().take_while(|token| !["[", ";"].contains(token)));
                out.push(";");
            }
            _ => {}
        }
    }
    Ok(Some(out.join(" ")))
}

/// Whether the options in a statement give presence; `None` if they do not say.
fn find_presence(statement: &[&str]) -> Option<bool> {
    let mut settings = statement.windows(3);
    let setting = settings.find(|setting| {
        ["features.field_presence", "field_presence"].contains(&setting[0])
            && ["=", ":"].contains(&setting[1])
    })?;
    Some(!["IMPLICIT", "2"].contains(&setting[2]))
}

/// Splits after each `;`, and after the braces of blocks. Those of an option's value are no block.
fn split_statements<'t, 'a>(tokens: &'t [&'a str]) -> Vec<&'t [&'a str]> {
    let mut statements = Vec::new();
    let mut start = 0;
    let mut depth = 0_usize;
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "{" if depth > 0 || tokens[..index].last() == Some(&"=") => depth += 1,
            "}" if depth > 0 => depth -= 1,
            ";" | "{" | "}" if depth == 0 => {
                statements.push(&tokens[start..=index]);
                start = index + 1;
            }
            _ => {}
        }
    }
    statements
}

/// Splits a schema into names, numbers, quoted texts and single signs, without its comments.
fn split_tokens(mut rest: &str) -> Vec<&str> {
    let is_in_word = |character: char| character.is_alphanumeric() || "_.-".contains(character);
    let mut tokens = Vec::new();
    while let Some(first) = rest.trim_start().chars().next() {
        rest = rest.trim_start();
        let mut is_escaped = false;
        let ends_text = |character| {
            let is_end = character == first && !is_escaped;
            is_escaped = character == '\\' && !is_escaped;
            is_end
        };
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n'),
            '/' if rest.starts_with("/*") => rest[2..].find("*/").map(|end| end + "/**/".len()),
            '"' | '\'' => rest[1..].find(ends_text).map(|end| end + 2),
            _ if is_in_word(first) => rest.find(|character| !is_in_word(character)),
            _ => Some(first.len_utf8()),
        };
        let token;
        (token, rest) = rest.split_at(length.unwrap_or(rest.len()));
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::{super::ProtobufSchema, *};
    use proptest::prelude::*;
    use serde_json::json;

    const OFFER: &str = r#"
        // An offer; edition = "1999";
        edition = "2023";
        package shop;
        option java_package = "com.shop;{";
        message Offer {
          reserved discount, 9;
          int64 units = 1 [default = 5];
          int64 views = 2 [features.field_presence = IMPLICIT, deprecated = true];
          repeated int32 sizes = 3 [features = { repeated_field_encoding: EXPANDED }];
          map<string, double> prices = 4;
          oneof seller { string shop = 5; }
          enum State { option allow_alias = true; NEW = 0; UNUSED = 0; SOLD = 1; }
          State state = 6; /* } */
          extensions 100 to 199 [verification = UNVERIFIED];
        }
        enum Grade { option features.enum_type = CLOSED; GOOD = 1; }
        extend Offer { Grade grade = 100; }"#;

    fn read(text: &str, bytes: &[u8]) -> serde_json::Value {
        let schema = ProtobufSchema::parse(text, []).unwrap();
        schema.read(bytes, schema.message_by_indexes(&[0]).unwrap()).unwrap().to_json()
    }

    #[test]
    fn unset_fields_are_null_unless_their_presence_is_implicit() {
        let expected = json!({ "units": null, "views": 0, "sizes": [7], "prices": {}, "shop": null, "state": "SOLD" });
        assert_eq!(read(OFFER, &[0x18, 7, 0x30, 1]), expected);
        let implicit = OFFER.replace("package shop;", "option features.field_presence = IMPLICIT;");
        assert_eq!(read(&format!("\u{feff}{implicit}"), &[])["units"], 0);
    }

    #[test]
    fn delimited_messages_are_refused() {
        let text = OFFER.replace("package shop;", "option features.message_encoding = DELIMITED;");
        assert!(to_proto2(&text).unwrap_err().to_string().contains("LENGTH_PREFIXED"));
    }

    proptest! {
        #[test]
        fn any_text_is_rewritten_without_a_panic(text in r#"[a-cé=;{}\[\]<"'/*\\ \n]{0,30}"#) {
            let _ = to_proto2(&format!("edition = {text}"));
        }
    }
}
