//! Generates Rust code for `proto/atoll/v1`, twice: for the schema as written, and for its packed
//! variant.
//!
//! The packed variant is derived from the public descriptors here, so the two cannot diverge: every
//! repeated field of fixed width becomes `repeated bytes`, and so do the strings of columns.

use prost::Message;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use std::{env, error::Error, fs, path::PathBuf};

const FILES: [&str; 3] =
    ["atoll/v1/feature.proto", "atoll/v1/registry.proto", "atoll/v1/admin.proto"];

/// The file that has a packed variant.
const PACKED_FILE: &str = "atoll/v1/feature.proto";

/// The method of [`PACKED_FILE`] that the gateway serves without generated code.
const LOOKUP_METHOD: &str = "Lookup";

/// Messages whose repeated strings are values, of which there can be thousands, and not names.
const VALUE_MESSAGES: [&str; 2] = ["KeyColumn", "Column"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("..");
    for file in FILES {
        println!("cargo:rerun-if-changed={}", root.join(file).display());
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let public = protox::compile(FILES, [&root])?;
    fs::write(out.join("descriptors.bin"), public.encode_to_vec())?;
    fs::write(out.join("methods.rs"), method_paths(&public))?;
    let mut packed = derive_packed(&public);
    fs::write(out.join("packed_descriptors.bin"), packed.encode_to_vec())?;
    fs::write(out.join("nested_messages.rs"), nested_messages(&packed.file[0]))?;

    for service in &mut packed.file[0].service {
        service.method.retain(|method| method.name() != LOOKUP_METHOD);
    }
    generate(public, out.join("public"), "crate::codec::PublicCodec")?;
    generate(packed, out.join("packed"), "crate::codec::PackedCodec")?;
    Ok(())
}

fn generate(files: FileDescriptorSet, out: PathBuf, codec: &str) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(&out)?;
    tonic_prost_build::configure().out_dir(out).codec_path(codec).bytes(".").compile_fds(files)?;
    Ok(())
}

/// The paths of all methods, as a Rust array expression.
fn method_paths(files: &FileDescriptorSet) -> String {
    let mut paths = Vec::new();
    for file in &files.file {
        for service in &file.service {
            let service_path = format!("/{}.{}", file.package(), service.name());
            let methods = service.method.iter();
            paths.extend(methods.map(|method| format!("{service_path}/{}", method.name())));
        }
    }
    format!("&{paths:?}")
}

/// Lists the messages of a file as a Rust array expression: for each one its name, and the number and
/// message of each field that contains a message.
fn nested_messages(file: &FileDescriptorProto) -> String {
    let messages = &file.message_type;
    let index_of = |field: &FieldDescriptorProto| {
        let name = field.type_name().rsplit('.').next();
        messages.iter().position(|message| Some(message.name()) == name)
    };
    let list = messages.iter().map(|message| {
        let fields = message.field.iter();
        let nested: Vec<(i32, usize)> = fields
            .filter(|field| field.r#type() == Type::Message)
            .filter_map(|field| Some((field.number(), index_of(field)?)))
            .collect();
        (message.name(), nested)
    });
    let entries: Vec<String> =
        list.map(|(name, nested)| format!("({name:?}, &{nested:?})")).collect();
    format!("&[{}]", entries.join(", "))
}

fn derive_packed(public: &FileDescriptorSet) -> FileDescriptorSet {
    let mut file: FileDescriptorProto = public
        .file
        .iter()
        .find(|file| file.name() == PACKED_FILE)
        .expect("the file with a packed variant is among the compiled files")
        .clone();
    file.message_type.iter_mut().for_each(pack_message);
    FileDescriptorSet { file: vec![file] }
}

fn pack_message(message: &mut DescriptorProto) {
    let has_values = VALUE_MESSAGES.contains(&message.name());
    for field in &mut message.field {
        if is_packed(field, has_values) {
            field.set_type(Type::Bytes);
        }
    }
}

fn is_packed(field: &FieldDescriptorProto, has_values: bool) -> bool {
    let is_fixed_width = matches!(
        field.r#type(),
        Type::Double | Type::Float | Type::Sfixed64 | Type::Sfixed32 | Type::Bool
    );
    let is_text_value = has_values && field.r#type() == Type::String;
    field.label() == Label::Repeated && (is_fixed_width || is_text_value)
}
