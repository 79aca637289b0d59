//! Turns an error of the YAML library into a message that names the cause and the remedy.

use super::{
    DEPTH, DOCUMENTS, FILE_BYTES, NODES, PortableFile, START, options,
    positions::{YamlNode, parse_trees, position_of},
};
use proto::suggestion;
use serde_saphyr::{
    Error, ExternalMessageSource,
    budget::BudgetBreach,
    granit_parser::{ErrorKind, Event, Parser, ScalarStyle},
};

/// Returns the line and column of an error in `text`, and its message.
pub(super) fn explain_error(text: &str, error: &Error) -> ((u64, u64), String) {
    let position = position_of_error(error);
    if let Some(message) = describe_exceeded_limit(error) {
        return (position, message);
    }
    if text.lines().nth(position.0 as usize - 1).is_some_and(|line| line.starts_with("```")) {
        return (position, "this line belongs to a Markdown code block; remove it".to_owned());
    }
    if let Some(found) = find_misleading_space(text, position) {
        return found;
    }
    if let Some(message) = describe_foreign_file(text) {
        return (START, message);
    }
    let message = describe_error(error);
    let (line, column) = position;
    let clearer = describe_empty_field(text, position, &message)
        .or_else(|| describe_missing_fields(text, line, column, &message));
    (position, clearer.unwrap_or(message))
}

fn position_of_error(error: &Error) -> (u64, u64) {
    error.location().map_or(START, |location| position_of(&location))
}

fn describe_exceeded_limit(error: &Error) -> Option<String> {
    let too_deep = || {
        format!(
            "lists and objects are nested more than {DEPTH} levels deep here, which no definition \
             needs; check the brackets and the indentation"
        )
    };
    let too_large = |limit: String| {
        format!("the file has more than {limit}, including what its aliases repeat; split it")
    };
    match error.without_snippet() {
        Error::AliasError { error, .. } => describe_exceeded_limit(error),
        Error::ExternalMessage { source, .. } => {
            let ExternalMessageSource::Parser(error) = &**source else { return None };
            matches!(error.kind(), ErrorKind::RecursionLimitExceeded).then(too_deep)
        }
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. }
        | Error::AliasReplayStackDepthExceeded { .. } => Some(too_deep()),
        Error::Budget { breach: BudgetBreach::Documents { .. }, .. } => {
            Some(format!("the file has more than {DOCUMENTS} YAML documents; split it"))
        }
        Error::Budget {
            breach: BudgetBreach::ScalarBytes { .. } | BudgetBreach::RecordedAnchorBytes { .. },
            ..
        } => Some(too_large(format!("{FILE_BYTES} bytes of text"))),
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => {
            Some(too_large(format!("{NODES} fields and values")))
        }
        _ => None,
    }
}

/// Finds a character that looks like a space, but that YAML reads as a letter. Text copied from a
/// web page often has no-break spaces. They are to blame if the error goes away without them.
fn find_misleading_space(text: &str, error_at: (u64, u64)) -> Option<((u64, u64), String)> {
    let is_misleading = |letter: char| letter.is_whitespace() && !letter.is_ascii();
    let lines = text.lines().zip(1_u64..);
    let first_of_lines = lines.filter_map(|(text, line)| {
        let (letter, column) = text.chars().zip(1..).find(|(letter, _)| is_misleading(*letter))?;
        Some(((line, column), letter))
    });
    let (position, letter) =
        first_of_lines.min_by_key(|((line, _), _)| line.abs_diff(error_at.0))?;
    let corrected = text.replace(is_misleading, " ");
    let parsed: Result<Vec<PortableFile>, _> =
        serde_saphyr::from_multiple_with_options(&corrected, options());
    if parsed.is_err_and(|error| position_of_error(&error) == error_at) {
        return None;
    }
    let message = format!(
        "this is a no-break space or a similar character (U+{:04X}), which YAML does not read as a \
         space; replace each one with an ordinary space",
        u32::from(letter)
    );
    Some((position, message))
}

/// The error message for a field with nothing after its colon, such as `services:`.
fn describe_empty_field(text: &str, (line, column): (u64, u64), message: &str) -> Option<String> {
    let mut previous_scalar = None;
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let Event::Scalar { value, style, .. } = event else {
            previous_scalar = None;
            continue;
        };
        let is_empty =
            matches!(style, ScalarStyle::Plain { .. }) && matches!(&*value, "" | "~" | "null");
        if is_empty && (span.start.line() as u64, span.start.col() as u64 + 1) == (line, column) {
            let field = previous_scalar?;
            return Some(if message.contains("sequence start") {
                format!("{field} is empty, but must be a list; add its items, or remove the line")
            } else {
                format!("{field} is empty; give it a value, or remove it")
            });
        }
        previous_scalar = Some(value);
    }
    None
}

/// Describes an error of the library in our terms, without its position.
fn describe_error(error: &Error) -> String {
    let error = error.without_snippet();
    match error {
        Error::AliasError { error, .. } => return describe_error(error),
        Error::SerdeUnknownField { field, expected, .. } => {
            let hint = suggestion::suggest_names(field, expected.iter().copied(), "fields here");
            return format!("there is no field {field} here; {hint}");
        }
        Error::SerdeUnknownVariant { variant, expected, .. } => {
            let hint = match variant.as_str() {
                "mean" | "average" if expected.contains(&"avg") => "did you mean avg?".to_owned(),
                "median" if expected.contains(&"percentile") => {
                    "write aggregate: percentile, and add p: 0.5".to_owned()
                }
                _ => suggestion::suggest_names(variant, expected.iter().copied(), "values here"),
            };
            return format!("{variant:?} is not allowed here; {hint}");
        }
        Error::SerdeMissingField { field: "as", .. } => {
            return "an entry with `features` needs a name for its role; add as: NAME".to_owned();
        }
        Error::SerdeMissingField { field, .. } => {
            return format!("field {field} is missing here; add it, or correct its indentation");
        }
        Error::DuplicateMappingKey { key, .. } => {
            let key = key.as_deref().unwrap_or("a field");
            return format!("{key} is given twice; remove one");
        }
        _ => {}
    }
    let text = error.to_string();
    let text = text.lines().next().unwrap_or_default();
    match text.rfind(" at line ") {
        Some(end) => text[..end].to_owned(),
        None => text.to_owned(),
    }
}

/// The error message for a YAML file of another program, which has no project. Such files often
/// stand in the same folder.
pub(super) fn describe_foreign_file(text: &str) -> Option<String> {
    let first = parse_trees(text).into_iter().next()?;
    let is_foreign = match &first.value {
        YamlNode::Map(fields)
            if fields.contains_key("online_store") || fields.contains_key("provider") =>
        {
            return Some("this is the configuration of Feast, not a definition file; leave it out, or convert the repository with `atoll import feast`".to_owned());
        }
        YamlNode::Map(fields) => {
            let names = fields.keys().map(String::as_str);
            let has_list = |name| {
                matches!(fields.get(name).map(|field| &field.value), Some(YamlNode::List(_)))
            };
            suggestion::find_similar_name("project", names).is_none()
                && !["entities", "sources", "streams", "views", "services"]
                    .into_iter()
                    .any(has_list)
        }
        YamlNode::List(_) | YamlNode::Leaf => true,
    };
    is_foreign.then(|| {
        "this is not a definition file, because it does not begin with project: NAME; add that, or leave the file out"
            .to_owned()
    })
}

/// The error message for a name in a list of objects, as in `keys: [user_id]`.
fn describe_missing_fields(text: &str, line: u64, column: u64, message: &str) -> Option<String> {
    const LISTS: [&str; 8] =
        ["entities", "keys", "sources", "streams", "views", "features", "services", "computed"];
    if !message.contains("mapping start") && !message.contains("sequence start") {
        return None;
    }
    let line_start: usize =
        text.split_inclusive('\n').take(usize::try_from(line).ok()? - 1).map(str::len).sum();
    let mut characters = text[line_start..].char_indices();
    let (column_start, _) = characters.nth(usize::try_from(column).ok()? - 1)?;
    let (before, after) = text.split_at(line_start + column_start);
    if before.trim_end().ends_with("where:") {
        return Some("where maps fields to conditions; write where: { amount: { '>': 5 } }".into());
    }
    let name = after.split([',', ']', '}', '#', '\n']).next()?.trim();
    let position = |list: &&str| before.rfind(&format!("{list}:"));
    let list = LISTS.into_iter().max_by_key(position)?;
    let more = match list {
        "keys" | "features" => "type: int64",
        "computed" => "expression: …",
        _ => "…",
    };
    if message.contains("sequence start") {
        // Other fields are lists too.
        let is_value_of_list = before.trim_end().ends_with(&format!("{list}:"));
        return is_value_of_list
            .then(|| format!("{list} is a list; write {list}: [{{ name: NAME, {more} }}]"));
    }
    Some(format!("{name} is only a name; write {list}: [{{ name: {name}, {more} }}]"))
}
