//! Finds the line and column of an object in a definition file, for an error message.

use super::{PortableFile, START, options, strip_byte_order_mark};
use crate::validate::PathSegment::{self, Field, Index};
use serde::{Deserialize, Deserializer, de};
use serde_saphyr::{Location, Spanned};
use std::{collections::BTreeMap, fmt};

/// Where definition files define the objects that a plan names. A plan can refuse thousands of
/// objects, so each file is parsed once for all of them.
#[derive(Debug, Default)]
pub struct ObjectPositions<'a>(BTreeMap<String, ObjectPosition<'a>>);

/// The place at which the definition of an object begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectPosition<'a> {
    pub file: &'a str,
    pub line: u64,
    pub column: u64,
}

impl<'a> ObjectPositions<'a> {
    /// Takes the name and the text of each file. Files without valid definitions are skipped.
    pub fn new(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut positions = BTreeMap::new();
        for (file, text) in files {
            let text = strip_byte_order_mark(text);
            let documents: Vec<PortableFile> =
                serde_saphyr::from_multiple_with_options(text, options()).unwrap_or_default();
            for (document, tree) in documents.iter().zip(&parse_trees(text)) {
                for (object, path) in list_objects(document) {
                    let (line, column) = locate_in_tree(tree, &path);
                    positions.entry(object).or_insert(ObjectPosition { file, line, column });
                }
            }
        }
        Self(positions)
    }

    /// Finds an object such as `view activity@1` or `service feed`. A feature has the position of
    /// its view.
    pub fn find(&self, object: &str) -> Option<ObjectPosition<'a>> {
        let feature = object.strip_prefix("feature ").and_then(|feature| feature.split_once(':'));
        match feature {
            Some((view, _)) => self.0.get(&format!("view {view}")).copied(),
            None => self.0.get(object).copied(),
        }
    }
}

impl fmt::Display for ObjectPosition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

/// The objects of a document as a plan names them, each with its path.
fn list_objects(file: &PortableFile) -> Vec<(String, Vec<PathSegment>)> {
    let mut objects = Vec::new();
    let mut add = |list, names: &mut dyn Iterator<Item = String>| {
        objects
            .extend(names.enumerate().map(|(index, name)| (name, vec![Field(list), Index(index)])));
    };
    add("entities", &mut file.entities.iter().map(|entity| format!("entity {}", entity.name)));
    add("sources", &mut file.sources.iter().map(|source| format!("source {}", source.name)));
    add("streams", &mut file.streams.iter().map(|stream| format!("stream {}", stream.name)));
    add("views", &mut file.views.iter().map(|view| format!("view {}@{}", view.name, view.version)));
    add("services", &mut file.services.iter().map(|service| format!("service {}", service.name)));
    for (service_index, service) in file.services.iter().enumerate() {
        for (index, feature) in service.computed.iter().enumerate() {
            let path =
                vec![Field("services"), Index(service_index), Field("computed"), Index(index)];
            objects.push((feature.object_name(&service.name), path));
        }
    }
    for (stream_index, stream) in file.streams.iter().enumerate() {
        for (index, field) in stream.fields.iter().enumerate() {
            let path = vec![Field("streams"), Index(stream_index), Field("fields"), Index(index)];
            objects.push((field.object_name(&stream.name), path));
        }
    }
    objects
}

/// The position of the element at `path` in one document of a file.
pub(super) fn locate(text: &str, document: usize, path: &[PathSegment]) -> (u64, u64) {
    parse_trees(text).get(document).map_or(START, |tree| locate_in_tree(tree, path))
}

/// A missing field has the position of the object that lacks it.
fn locate_in_tree(mut node: &Spanned<YamlNode>, path: &[PathSegment]) -> (u64, u64) {
    for step in path {
        let inner = match (&node.value, step) {
            (YamlNode::Map(fields), Field(name)) => fields.get(*name),
            (YamlNode::List(items), Index(index)) => items.get(*index),
            _ => None,
        };
        let Some(inner) = inner else { break };
        node = inner;
    }
    position_of(&node.referenced)
}

/// Parses the documents of a file as YAML of any form. A file that is not YAML has none.
pub(super) fn parse_trees(text: &str) -> Vec<Spanned<YamlNode>> {
    serde_saphyr::from_multiple_with_options(text, options()).unwrap_or_default()
}

pub(super) fn position_of(location: &Location) -> (u64, u64) {
    (location.line().max(1), location.column().max(1))
}

/// One YAML node with its children. A file is parsed into it only to locate an error.
pub(super) enum YamlNode {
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
