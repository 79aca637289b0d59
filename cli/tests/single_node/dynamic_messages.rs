//! Converts protobuf messages from and to JSON, using only their descriptors.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value,
};
use serde_json::{Map, Value as Json, json};

/// Builds a message from the fields of a JSON object. Bytes are base64 strings. Infinity and NaN
/// are strings, because JSON has no number for them.
pub fn parse_message(descriptor: MessageDescriptor, json: &Json) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, json) in json.as_object().unwrap() {
        let field = descriptor.get_field_by_name(name).unwrap_or_else(|| panic!("no field {name}"));
        let value = match json.as_array() {
            Some(items) if field.is_list() => {
                Value::List(items.iter().map(|item| parse_value(&field, item)).collect())
            }
            _ => parse_value(&field, json),
        };
        message.set_field(&field, value);
    }
    message
}

fn parse_value(field: &FieldDescriptor, json: &Json) -> Value {
    let signed_number = || json.as_i64().unwrap();
    let unsigned_number = || json.as_u64().unwrap();
    match field.kind() {
        Kind::Double => Value::F64(parse_float(json)),
        Kind::Float => Value::F32(parse_float(json) as f32),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
            Value::I32(i32::try_from(signed_number()).unwrap())
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(signed_number()),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(u32::try_from(unsigned_number()).unwrap()),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(unsigned_number()),
        Kind::Bool => Value::Bool(json.as_bool().unwrap()),
        Kind::String => Value::String(json.as_str().unwrap().to_owned()),
        Kind::Bytes => Value::Bytes(STANDARD.decode(json.as_str().unwrap()).unwrap().into()),
        Kind::Message(inner) => Value::Message(parse_message(inner, json)),
        Kind::Enum(names) => {
            Value::EnumNumber(names.get_value_by_name(json.as_str().unwrap()).unwrap().number())
        }
    }
}

fn parse_float(json: &Json) -> f64 {
    json.as_f64().unwrap_or_else(|| json.as_str().unwrap().parse().unwrap())
}

/// Converts all fields of a message to JSON. Unset fields have their default value, or are missing
/// if the schema distinguishes unset fields.
pub fn message_to_json(message: &DynamicMessage) -> Json {
    let fields = message.descriptor();
    let json_fields = fields
        .fields()
        .filter(|field| !field.supports_presence() || message.has_field(field))
        .map(|field| (field.name().to_owned(), value_to_json(&message.get_field(&field), &field)));
    Json::Object(json_fields.collect::<Map<_, _>>())
}

fn value_to_json(value: &Value, field: &FieldDescriptor) -> Json {
    match value {
        Value::Bool(flag) => json!(flag),
        Value::I32(number) => json!(number),
        Value::I64(number) => json!(number),
        Value::U32(number) => json!(number),
        Value::U64(number) => json!(number),
        Value::F32(number) if number.is_finite() => json!(number),
        Value::F64(number) if number.is_finite() => json!(number),
        Value::F32(number) => json!(number.to_string()),
        Value::F64(number) => json!(number.to_string()),
        Value::String(text) => json!(text),
        Value::Bytes(bytes) => json!(STANDARD.encode(bytes)),
        Value::EnumNumber(number) => match field.kind() {
            Kind::Enum(names) => json!(names.get_value(*number).unwrap().name()),
            kind => panic!("field of type {kind:?} has an enum number"),
        },
        Value::Message(inner) => message_to_json(inner),
        Value::List(items) => items.iter().map(|item| value_to_json(item, field)).collect(),
        Value::Map(entries) => {
            let key_text = |key: &MapKey| key.as_str().unwrap().to_owned();
            let entries =
                entries.iter().map(|(key, value)| (key_text(key), value_to_json(value, field)));
            Json::Object(entries.collect())
        }
    }
}
