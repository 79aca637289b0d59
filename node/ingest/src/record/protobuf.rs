//! Reads records in Protocol Buffers, as their schema says.

mod editions;
mod google_types;

use crate::record::{
    encryption::FieldLabel,
    field_shape::FieldShape,
    field_value::{FieldValue, integer_from},
    framing::{MessageHint, read_message_indexes, read_message_name},
};
use anyhow::Context as _;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MapKey, MessageDescriptor,
    Value,
    prost::{DecodeError, Message as _},
    prost_types::FileDescriptorProto,
};
use protox::{
    Compiler, Error,
    file::{File, FileResolver, GoogleFileResolver},
};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The name of the file with the schema itself. No import can have it.
const ROOT_FILE: &str = "schema of the record";

/// The files that registries have built in.
const BUILT_IN_FILES: [(&str, &str); 2] = [
    ("confluent/meta.proto", include_str!("protobuf/confluent_meta.proto")),
    ("confluent/type/decimal.proto", include_str!("protobuf/confluent_decimal.proto")),
];

/// A parsed schema.
#[derive(Debug)]
pub struct ProtobufSchema {
    file: FileDescriptor,
    /// The message whose fields [`Self::field_shape`] describes.
    described_message: Option<MessageDescriptor>,
    /// All messages by their full names.
    messages: BTreeMap<String, MessageShape>,
}

#[derive(Debug)]
struct MessageShape {
    fields: Vec<FieldDescriptor>,
    meaning: MessageMeaning,
    is_from_edition: bool,
    /// Whether the compiler made it for the entries of a map. The indexes in a record do not count it.
    is_undeclared: bool,
}

impl MessageShape {
    /// Whether a field is null, and not zero, if it is not set.
    fn has_presence(&self, field: &FieldDescriptor) -> bool {
        let is_implicit = self.is_from_edition && field.cardinality() == Cardinality::Required;
        field.supports_presence() && (!is_implicit || field.kind().as_message().is_some())
    }
}

#[derive(Debug, Clone, Copy)]
enum MessageMeaning {
    Record,
    /// `google.protobuf.Timestamp`
    Timestamp,
    /// A single value that can be absent, such as `google.protobuf.Int64Value`.
    Wrapper,
}

impl ProtobufSchema {
    /// Parses a schema and the files that it imports, each with its name and text.
    pub fn parse<'a>(
        text: &'a str,
        imports: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> anyhow::Result<Self> {
        let imports = imports.into_iter().chain([(ROOT_FILE, text)]);
        let mut files = BTreeMap::new();
        let mut edition_files = BTreeSet::new();
        for (name, text) in imports {
            let text = text.trim_start_matches('\u{feff}');
            let rewritten = editions::to_proto2(text)?;
            edition_files.extend(rewritten.is_some().then_some(name));
            files.insert(name.to_owned(), rewritten.unwrap_or_else(|| text.to_owned()));
        }
        let mut compiler = Compiler::with_file_resolver(SchemaFileResolver {
            files,
            google: GoogleFileResolver::new(),
        });
        compiler.open_file(ROOT_FILE)?;
        let pool = compiler.descriptor_pool();
        let is_compiled = decode_descriptor(ROOT_FILE, text).is_some();
        let words: Vec<&str> =
            text.split(|letter: char| letter.is_whitespace() || letter == '{').collect();
        let messages = pool.all_messages().map(|message| {
            let shape = MessageShape {
                fields: message.fields().collect(),
                meaning: find_meaning(&message),
                is_from_edition: edition_files.contains(message.parent_file().name()),
                is_undeclared: message.is_map_entry()
                    && !is_compiled
                    && !words.windows(2).any(|pair| pair == ["message", message.name()]),
            };
            (message.full_name().to_owned(), shape)
        });
        let file = pool.get_file_by_name(ROOT_FILE).expect("the compiler added it");
        let described_message = file.messages().next();
        Ok(Self { messages: messages.collect(), described_message, file })
    }

    /// Describes the message of the file that has the most of `paths` instead of the first one. A
    /// registry does not know which message of a file the records of a topic are.
    pub fn describe_message_with(&mut self, paths: &[Vec<&str>]) {
        let messages = self.file.parent_pool().all_messages();
        let messages = messages.filter(|message| message.parent_file() == self.file);
        self.described_message = messages.min_by_key(|message| {
            let is_missing = |path: &&Vec<&str>| find_field(message, path).is_none();
            paths.iter().filter(is_missing).count()
        });
    }

    /// Finds out which message a record is, and returns it with the record's contents.
    pub fn find_message<'a>(
        &self,
        bytes: &'a [u8],
        hint: MessageHint<'a>,
    ) -> anyhow::Result<(MessageDescriptor, &'a [u8])> {
        if let Some((name, contents)) = read_message_name(bytes)
            && let Some(message) = self.message_by_name(name)
        {
            return Ok((message, contents));
        }
        let read_indexes = |indexes: &'a [u8]| {
            read_message_indexes(indexes).context("it does not say which message it is")
        };
        let (message, contents) = match hint {
            MessageHint::Prefix => {
                let (indexes, contents) = read_indexes(bytes)?;
                (self.message_by_indexes(&indexes), contents)
            }
            MessageHint::Indexes(indexes) => {
                (self.message_by_indexes(&read_indexes(indexes)?.0), bytes)
            }
            MessageHint::Name(name) => (self.message_by_name(name), bytes),
        };
        Ok((message.context("it is a message that is not in the schema")?, contents))
    }

    /// Apicurio's serializers write only the outermost messages of a file, and leave out its package.
    fn message_by_name(&self, name: &[u8]) -> Option<MessageDescriptor> {
        self.file.messages().find(|message| message.name().as_bytes() == name)
    }

    /// Finds a message by its place in the file: its index, and those of the messages around it
    /// before.
    fn message_by_indexes(&self, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let mut message = self.file.messages().nth(*first)?;
        for index in nested {
            let child = message
                .child_messages()
                .filter(|child| !self.messages[child.full_name()].is_undeclared)
                .nth(*index);
            message = child?;
        }
        Some(message)
    }

    /// The names and tags of the field at `path`, in each message that a record can be.
    pub fn find_labels(&self, path: &[&str]) -> Vec<FieldLabel> {
        let messages = self.file.parent_pool().all_messages();
        messages
            .filter(|message| message.parent_file() == self.file)
            .filter_map(|message| find_field(&message, path))
            .map(|field| FieldLabel {
                full_name: field.full_name().to_owned(),
                tags: read_tags(&field).unwrap_or_default(),
            })
            .collect()
    }

    /// Reads a message.
    pub fn read<'a>(
        &'a self,
        bytes: &[u8],
        message: MessageDescriptor,
    ) -> Result<FieldValue<'a>, DecodeError> {
        DynamicMessage::decode(message, bytes).map(|message| self.convert_message(message))
    }

    fn convert_message(&self, mut message: DynamicMessage) -> FieldValue<'_> {
        let shape = &self.messages[prost_reflect::ReflectMessage::descriptor(&message).full_name()];
        let mut fields = shape.fields.iter().map(|field| {
            let value = match message.take_field(field) {
                Some(value) => self.convert_value(value, &field.kind()),
                None if shape.has_presence(field) => FieldValue::Null,
                None => self.convert_value(field.default_value(), &field.kind()),
            };
            (Cow::Borrowed(field.name()), value)
        });
        match shape.meaning {
            MessageMeaning::Record => FieldValue::Record(fields.collect()),
            MessageMeaning::Wrapper => fields.next().map_or(FieldValue::Null, |(_, value)| value),
            MessageMeaning::Timestamp => match (fields.next(), fields.next()) {
                (
                    Some((_, FieldValue::Integer(seconds))),
                    Some((_, FieldValue::Integer(nanos))),
                ) => {
                    let micros = seconds.saturating_mul(1_000_000);
                    FieldValue::Timestamp(micros.saturating_add(nanos.div_euclid(1_000)))
                }
                _ => FieldValue::Null,
            },
        }
    }

    fn convert_value(&self, value: Value, kind: &Kind) -> FieldValue<'_> {
        match value {
            Value::Bool(value) => FieldValue::Bool(value),
            Value::I32(value) => FieldValue::Integer(value.into()),
            Value::I64(value) => FieldValue::Integer(value),
            Value::U32(value) => FieldValue::Integer(value.into()),
            Value::U64(value) => integer_from(value),
            Value::F32(value) => FieldValue::Float32(value),
            Value::F64(value) => FieldValue::Float64(value),
            Value::String(text) => FieldValue::Text(Cow::Owned(text)),
            Value::Bytes(bytes) => FieldValue::Bytes(Cow::Owned(bytes.into())),
            Value::EnumNumber(number) => {
                let value = kind.as_enum().and_then(|kind| kind.get_value(number));
                value.map_or(FieldValue::UnknownEnum(number), |value| {
                    FieldValue::Text(Cow::Owned(value.name().to_owned()))
                })
            }
            Value::Message(message) => self.convert_message(message),
            Value::List(items) => {
                let items = items.into_iter();
                FieldValue::List(items.map(|item| self.convert_value(item, kind)).collect())
            }
            Value::Map(entries) => {
                let value_kind = kind
                    .as_message()
                    .map(MessageDescriptor::map_entry_value_field)
                    .map_or_else(|| kind.clone(), |field| field.kind());
                let mut entries: Vec<_> = entries
                    .into_iter()
                    .map(|(key, value)| {
                        (Cow::<str>::Owned(key_text(key)), self.convert_value(value, &value_kind))
                    })
                    .collect();
                entries.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
                FieldValue::Record(entries)
            }
        }
    }

    /// The type of the field at `path`, if the described message has it.
    pub fn field_shape(&self, path: &[&str]) -> Option<FieldShape> {
        let field = find_field(self.described_message.as_ref()?, path)?;
        let (ty, samples) = self.describe_kind(&field.kind());
        Some(if field.is_map() {
            FieldShape { ty: "map".to_owned(), samples: vec![FieldValue::Record(Vec::new())] }
        } else if field.is_list() {
            FieldShape { ty: format!("repeated {ty}"), samples: FieldShape::list_samples(samples) }
        } else {
            FieldShape { ty, samples }
        })
    }

    fn describe_kind(&self, kind: &Kind) -> (String, Vec<FieldValue<'static>>) {
        let integers = |values: &[i64]| values.iter().copied().map(FieldValue::Integer).collect();
        let (ty, samples) = match kind {
            Kind::Bool => ("bool", vec![FieldValue::Bool(true)]),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ("int32", integers(&[i32::MAX.into()])),
            Kind::Uint32 | Kind::Fixed32 => ("uint32", integers(&[0, u32::MAX.into()])),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ("int64", integers(&[0, i64::MAX])),
            Kind::Uint64 | Kind::Fixed64 => {
                ("uint64", vec![FieldValue::Integer(0), FieldValue::Unsigned(u64::MAX)])
            }
            Kind::Float => ("float", vec![FieldValue::Float32(1.0), FieldValue::Float32(0.5)]),
            Kind::Double => ("double", vec![FieldValue::Float64(1.0), FieldValue::Float64(0.5)]),
            Kind::String => ("string", FieldShape::text_samples()),
            Kind::Bytes => ("bytes", FieldShape::bytes_samples()),
            Kind::Enum(_) => ("enum", vec![FieldValue::Text(Cow::Borrowed("TEXT"))]),
            Kind::Message(message) => return self.describe_message(message),
        };
        (ty.to_owned(), samples)
    }

    fn describe_message(&self, message: &MessageDescriptor) -> (String, Vec<FieldValue<'static>>) {
        let name = message.full_name();
        let samples = match find_meaning(message) {
            MessageMeaning::Wrapper => {
                let value = message.fields().next();
                return value
                    .map_or_else(Default::default, |field| self.describe_kind(&field.kind()));
            }
            MessageMeaning::Timestamp => vec![FieldValue::Timestamp(0)],
            MessageMeaning::Record if name == "confluent.type.Decimal" => {
                FieldShape::decimal_samples(1)
            }
            MessageMeaning::Record => vec![FieldValue::Record(Vec::new())],
        };
        (name.to_owned(), samples)
    }
}

fn find_field(message: &MessageDescriptor, path: &[&str]) -> Option<FieldDescriptor> {
    let (name, rest) = path.split_first()?;
    let field = message.get_field_by_name(name)?;
    match rest {
        [] => Some(field),
        [_, rest @ ..] if field.is_map() => {
            let value = field.kind().as_message()?.map_entry_value_field();
            match rest {
                [] => Some(value),
                _ => find_field(value.kind().as_message()?, rest),
            }
        }
        _ => find_field(field.kind().as_message()?, rest),
    }
}

/// Reads the tags in a field's option `confluent.field_meta`.
fn read_tags(field: &FieldDescriptor) -> Option<Vec<String>> {
    let extension = field.parent_pool().get_extension_by_name("confluent.field_meta")?;
    let options = field.options();
    let meta = options.get_extension(&extension);
    let tags = meta.as_message()?.get_field_by_name("tags")?;
    Some(tags.as_list()?.iter().filter_map(Value::as_str).map(str::to_owned).collect())
}

fn find_meaning(message: &MessageDescriptor) -> MessageMeaning {
    let name = message.full_name().strip_prefix("google.protobuf.");
    match name {
        Some("Timestamp") => MessageMeaning::Timestamp,
        Some(
            "BoolValue" | "BytesValue" | "DoubleValue" | "FloatValue" | "Int32Value" | "Int64Value"
            | "StringValue" | "UInt32Value" | "UInt64Value",
        ) => MessageMeaning::Wrapper,
        _ => MessageMeaning::Record,
    }
}

fn key_text(key: MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key,
    }
}

/// Finds the files of a schema by the names with which they are imported.
struct SchemaFileResolver {
    files: BTreeMap<String, String>,
    google: GoogleFileResolver,
}

impl FileResolver for SchemaFileResolver {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let built_in = BUILT_IN_FILES.iter().find(|(file, _)| *file == name);
        let text = self.files.get(name).map(String::as_str);
        match text.or(built_in.map(|(_, text)| *text)) {
            Some(text) => match decode_descriptor(name, text) {
                Some(descriptor) if !["", "proto2", "proto3"].contains(&descriptor.syntax()) => {
                    Err(Error::new(
                        "a compiled schema must be in proto2 or proto3; register its text instead",
                    ))
                }
                Some(descriptor) => Ok(File::from_file_descriptor_proto(descriptor)),
                None => File::from_source(name, text),
            },
            None => match google_types::find_file(name) {
                Some(text) => File::from_source(name, &text),
                None => self.google.open_file(name),
            },
        }
    }
}

/// Confluent's clients for Python and C register the compiled file in base64, and some registries
/// return it like that.
fn decode_descriptor(name: &str, text: &str) -> Option<FileDescriptorProto> {
    let bytes = STANDARD.decode(text.trim()).ok()?;
    let mut descriptor = FileDescriptorProto::decode(&*bytes).ok()?;
    descriptor.name = Some(name.to_owned());
    Some(descriptor)
}
