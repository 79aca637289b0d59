//! Parses definition files from YAML text. An error names the file, the line, the column and the
//! correction.
//!
//! Only this module knows YAML. It validates each file on its own, but not against the registry.

mod messages;
mod positions;

pub use positions::{ObjectPosition, ObjectPositions};

use super::{
    definition::DefinitionFile,
    validate::{self, FieldPath},
};
use messages::{describe_foreign_file, explain_error};
use positions::locate;
use proto::{
    name::Name,
    reason::{ErrorReason, RequestError},
};
use serde_saphyr::{NonFiniteFloatPolicy, Options, granit_parser::Parser};

/// The limit for the text of one definition file; a larger one has to be split. An export with
/// 200,000 features fits.
pub const FILE_BYTES: usize = 8 << 20;
/// The limit for the fields, lists and values in one file, since a short text can have many. An
/// exported feature has 5 of them in at least 32 bytes.
const NODES: usize = FILE_BYTES / 6;
/// The model needs a depth of 6. YAML with deeper nesting is a mistake or an attack.
const DEPTH: usize = 16;
const DOCUMENTS: usize = 4_096;
/// Each list and each object begins and ends.
const EVENTS: usize = 2 * (NODES + DOCUMENTS + 1);
/// The line and column of the first character.
const START: (u64, u64) = (1, 1);

/// An error in a definition file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {}{message}", field_prefix(.field))]
pub struct DefinitionError {
    /// The file name as the caller gave it.
    pub file: String,
    /// The line, from 1.
    pub line: u64,
    /// The column, from 1.
    pub column: u64,
    /// The path of the invalid field; empty if the text is not YAML of the right form.
    pub field: String,
    /// What is wrong and what to change.
    pub message: String,
}

impl DefinitionError {
    fn for_file(name: &str, message: String) -> Self {
        let (line, column) = START;
        Self { file: name.to_owned(), line, column, field: String::new(), message }
    }
}

fn field_prefix(field: &str) -> String {
    if field.is_empty() { String::new() } else { format!("{field}: ") }
}

impl From<DefinitionError> for RequestError {
    fn from(error: DefinitionError) -> Self {
        Self::for_field(ErrorReason::InvalidDefinition, error.field.clone(), error.to_string())
    }
}

/// Parses all documents of one file.
pub fn parse_yaml(name: &str, text: &str) -> Result<Vec<DefinitionFile>, DefinitionError> {
    parse_yaml_for(name, text, None)
}

/// Like [`parse_yaml`]. With a `project`, documents may leave out theirs, and must not name another one.
pub fn parse_yaml_for(
    name: &str,
    text: &str,
    project: Option<&Name>,
) -> Result<Vec<DefinitionFile>, DefinitionError> {
    guard(name, || parse_documents(name, text, project))
}

/// Refuses a file above the limit. A client can ask before it reads and sends the file.
pub fn check_file_size(name: &str, bytes: u64) -> Result<(), DefinitionError> {
    if bytes <= FILE_BYTES as u64 {
        return Ok(());
    }
    let message =
        format!("the file has {bytes} bytes, but at most {FILE_BYTES} are allowed; split it");
    Err(DefinitionError::for_file(name, message))
}

/// Editors on Windows may begin a file with this mark, which is no part of its content.
pub fn strip_byte_order_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// A file that may leave out its project.
type PortableFile = DefinitionFile<Option<Name>>;

impl PortableFile {
    /// Returns `None` if neither the file nor the call names a project.
    fn with_default_project(self, project: Option<&Name>) -> Option<DefinitionFile> {
        Some(DefinitionFile {
            project: self.project.or_else(|| project.cloned())?,
            entities: self.entities,
            sources: self.sources,
            streams: self.streams,
            views: self.views,
            services: self.services,
        })
    }
}

/// Runs the parser of a file, and refuses the file if the parser panics.
fn guard<T>(
    name: &str,
    parse: impl FnOnce() -> Result<T, DefinitionError>,
) -> Result<T, DefinitionError> {
    proto::panic_guard::catch_decoder_panic(parse)
        .map_err(|panic| DefinitionError::for_file(name, panic.to_string()))?
}

fn parse_documents(
    name: &str,
    text: &str,
    project: Option<&Name>,
) -> Result<Vec<DefinitionFile>, DefinitionError> {
    let error = |(line, column), field, message| DefinitionError {
        file: name.to_owned(),
        line,
        column,
        field,
        message,
    };
    check_file_size(name, text.len() as u64)?;
    let text = strip_byte_order_mark(text);
    if let Some((position, tag)) = find_custom_tag(text) {
        let message = describe_foreign_file(text).unwrap_or_else(|| {
            format!(
                "YAML reads an unquoted {tag} as a tag, which would change the meaning; put the \
                 text in quotes, and write a comparison as status: {{ \"!=\": cancelled }}"
            )
        });
        return Err(error(position, String::new(), message));
    }
    let files: Result<Vec<PortableFile>, _> =
        serde_saphyr::from_multiple_with_options(text, options());
    let files = files.map_err(|yaml_error| {
        let (position, message) = explain_error(text, &yaml_error);
        error(position, String::new(), message)
    })?;
    let files = files.into_iter().enumerate().map(|(document, file)| {
        file.with_default_project(project).ok_or_else(|| {
            let message =
                "field project is missing here; begin with project: NAME, or pass --project";
            error(locate(text, document, &[]), String::new(), message.to_owned())
        })
    });
    let files = files.collect::<Result<Vec<_>, _>>()?;
    if files.is_empty() {
        return Err(error(
            START,
            String::new(),
            "the file defines nothing; a definition file begins with project: NAME".into(),
        ));
    }
    for (document, file) in files.iter().enumerate() {
        if let Some(project) = project.filter(|project| **project != file.project) {
            let message = format!(
                "the file is for project {}, but the request is for project {project}; to use a \
                 file in several projects, remove its project line",
                file.project
            );
            return Err(error(START, "project".to_owned(), message));
        }
        if let Some(validation_error) = validate::validate(file).into_iter().next() {
            let position = locate(text, document, &validation_error.path);
            return Err(error(
                position,
                FieldPath(&validation_error.path).to_string(),
                validation_error.message,
            ));
        }
    }
    Ok(files)
}

/// Finds the first tag that is not one of YAML's own, such as `!!str`. The library would read
/// `status: != cancelled` as `status: { "=": cancelled }`, and drop the `!` of `! is_member`.
fn find_custom_tag(text: &str) -> Option<((u64, u64), String)> {
    if !text.contains('!') {
        return None;
    }
    // The second pass reports syntax errors, and files with too many nodes.
    let events = Parser::new_from_str(text).map_while(Result::ok);
    events.filter(|(event, _)| event.is_node()).take(NODES).find_map(|(event, span)| {
        let tag = event.tag()?.original();
        let start = span.tag_start.unwrap_or(span.start);
        (!tag.starts_with("!!")).then(|| ((start.line() as u64, start.col() as u64 + 1), tag))
    })
}

fn options() -> Options {
    let mut options = Options::default();
    options.with_snippet = false;
    options.strict_booleans = true;
    options.non_finite_float_policy = NonFiniteFloatPolicy::PassThrough;
    if let Some(budget) = &mut options.budget {
        budget.max_depth = DEPTH;
        budget.flow_nesting_limit = DEPTH;
        budget.max_documents = DOCUMENTS;
        budget.max_nodes = NODES;
        budget.max_events = EVENTS;
        budget.max_total_scalar_bytes = FILE_BYTES;
        // What an alias repeats counts towards the limits above, so aliases need none of their own.
        budget.enforce_alias_anchor_ratio = false;
        budget.max_aliases = NODES;
        budget.max_anchors = NODES;
        budget.max_merge_keys = NODES;
        budget.max_recorded_anchor_events = EVENTS;
        budget.max_recorded_anchor_bytes = FILE_BYTES;
    }
    options.alias_limits.max_total_replayed_events = EVENTS;
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_makes_its_parser_panic_is_refused() {
        let error = guard::<()>("shop.yaml", || panic!("injected panic")).unwrap_err();
        assert_eq!(error.file, "shop.yaml");
        assert!(error.message.contains("injected panic"), "{error}");
    }
}
