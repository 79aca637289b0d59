//! Parses definition files from YAML text. An error names the file, the line, the column and the
//! correction.
//!
//! Only this module knows YAML. It validates each file on its own, but not against the registry.

use super::{
    definition::{DefinitionFile, ViewDefinition},
    validate::{self, FieldPath, PathSegment},
};
use proto::{
    name::Name,
    reason::{ErrorReason, RequestError},
    suggestion,
};
use serde::{Deserialize, Deserializer, de};
use serde_saphyr::{
    Error, Location, NonFiniteFloatPolicy, Options, Spanned, granit_parser::Parser,
};
use std::{collections::BTreeMap, fmt};

/// The limit for the text of one definition file; a larger one has to be split. An export with
/// 200,000 features fits.
pub const FILE_BYTES: usize = 8 << 20;
/// The limit for the fields, lists and values in one file, since a short text can have many. An
/// exported feature has 5 of them in at least 32 bytes.
const NODES: usize = FILE_BYTES / 6;
/// The model needs a depth of 6. YAML with deeper nesting is a mistake or an attack.
const DEPTH: usize = 16;
const DOCUMENTS: usize = 4_096;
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
    proto::panic_guard::catch_decoder_panic(parse).map_err(|panic| DefinitionError {
        file: name.to_owned(),
        line: START.0,
        column: START.1,
        field: String::new(),
        message: panic.to_string(),
    })?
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
    if text.len() > FILE_BYTES {
        let message = format!(
            "the file has {} bytes, but at most {FILE_BYTES} are allowed; split it",
            text.len()
        );
        return Err(error(START, String::new(), message));
    }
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
        let position = yaml_error.location().map_or(START, |location| position_of(&location));
        match describe_foreign_file(text) {
            Some(message) => error(START, String::new(), message),
            None => {
                let message = describe_error(&yaml_error);
                let (line, column) = position;
                let message =
                    describe_missing_fields(text, line, column, &message).unwrap_or(message);
                error(position, String::new(), message)
            }
        }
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
        // Each list and each object begins and ends.
        budget.max_events = 2 * (NODES + DOCUMENTS + 1);
        budget.max_total_scalar_bytes = FILE_BYTES;
        // Aliases may save typing, but must not exhaust the memory.
        budget.max_recorded_anchor_bytes = FILE_BYTES;
    }
    options
}

/// Describes an error of the library in our terms, without its position.
fn describe_error(error: &Error) -> String {
    let error = error.without_snippet();
    match error {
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
fn describe_foreign_file(text: &str) -> Option<String> {
    let first = parse_tree(text, 0)?;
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

/// Returns the line and column of an object that a plan names, such as `view activity@1` or
/// `service feed`.
pub fn locate_object(text: &str, object: &str) -> Option<(u64, u64)> {
    let files: Vec<PortableFile> =
        serde_saphyr::from_multiple_with_options(text, options()).ok()?;
    for (document, file) in files.iter().enumerate() {
        if let Some(path) = find_computed_feature(file, object) {
            return Some(locate(text, document, &path));
        }
        let path_of = |list: &'static str, index: Option<usize>| {
            index.map(|index| [PathSegment::Field(list), PathSegment::Index(index)])
        };
        let entities = &mut file.entities.iter();
        let entity = entities.position(|entity| object == format!("entity {}", entity.name));
        let views = &mut file.views.iter();
        let view = views.position(|view| belongs_to_view(object, view));
        let services = &mut file.services.iter();
        let service = services.position(|service| object == format!("service {}", service.name));
        let sources = &mut file.sources.iter();
        let source = sources.position(|source| object == format!("source {}", source.name));
        let stream =
            file.streams.iter().position(|stream| object == format!("stream {}", stream.name));
        let path = path_of("entities", entity)
            .or_else(|| path_of("streams", stream))
            .or_else(|| path_of("views", view))
            .or_else(|| path_of("services", service))
            .or_else(|| path_of("sources", source));
        if let Some(path) = path {
            return Some(locate(text, document, &path));
        }
    }
    None
}

fn find_computed_feature(file: &PortableFile, object: &str) -> Option<[PathSegment; 4]> {
    file.services.iter().enumerate().find_map(|(service_index, service)| {
        let mut features = service.computed.iter();
        let index = features.position(|feature| feature.object_name(&service.name) == object)?;
        Some([
            PathSegment::Field("services"),
            PathSegment::Index(service_index),
            PathSegment::Field("computed"),
            PathSegment::Index(index),
        ])
    })
}

/// Whether an object is this version of a view, or one of its features.
fn belongs_to_view(object: &str, view: &ViewDefinition) -> bool {
    let label = format!("{}@{}", view.name, view.version);
    let label_and_feature =
        object.strip_prefix("view ").or_else(|| object.strip_prefix("feature "));
    label_and_feature.is_some_and(|named| named.split(':').next() == Some(&label))
}

/// The position of the element at `path`, or of its nearest parent that exists.
fn locate(text: &str, document: usize, path: &[PathSegment]) -> (u64, u64) {
    let Some(mut node) = parse_tree(text, document) else {
        return START;
    };
    for step in path {
        let inner = match (node.value, step) {
            (YamlNode::Map(mut fields), PathSegment::Field(name)) => fields.remove(*name),
            (YamlNode::List(items), PathSegment::Index(index)) => items.into_iter().nth(*index),
            _ => None,
        };
        match inner {
            Some(inner) => node = inner,
            None => return position_of(&node.referenced),
        }
        // A missing field has the position of the object that lacks it.
    }
    position_of(&node.referenced)
}

/// Parses one document of a file as YAML of any form.
fn parse_tree(text: &str, document: usize) -> Option<Spanned<YamlNode>> {
    let trees: Vec<Spanned<YamlNode>> =
        serde_saphyr::from_multiple_with_options(text, options()).ok()?;
    trees.into_iter().nth(document)
}

fn position_of(location: &Location) -> (u64, u64) {
    (location.line().max(1), location.column().max(1))
}

/// One YAML node with its children. A file is parsed into it only to locate an error.
enum YamlNode {
    Map(BTreeMap<String, Spanned<YamlNode>>),
    List(Vec<Spanned<YamlNode>>),
    Leaf,
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> de::Visitor<'de> for TreeVisitor {
    type Value = YamlNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML")
    }

    fn visit_unit<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_none<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_bool<E>(self, _: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_i64<E>(self, _: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_u64<E>(self, _: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_f64<E>(self, _: f64) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_str<E>(self, _: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Leaf)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<YamlNode, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(YamlNode::List(list))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<YamlNode, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((name, value)) = fields.next_entry()? {
            map.insert(name, value);
        }
        Ok(YamlNode::Map(map))
    }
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
