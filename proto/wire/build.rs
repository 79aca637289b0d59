//! Generates Rust code for `proto/atoll/v1`, twice: for the schema as written, and for its packed
//! variant.
//!
//! The packed variant is derived from the public descriptors here, so the two cannot diverge: every
//! repeated field of fixed width becomes `repeated bytes`, and so do the strings of columns.
//!
//! The generated code of the public schema copies a column element by element, although its bytes
//! on the wire are already what the gateway needs. The fields are `repeated bytes` because a packed
//! field may arrive in several pieces, of which a `bytes` field would keep only the last.

use heck::ToSnakeCase as _;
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

const ADMIN_FILE: &str = "atoll/v1/admin.proto";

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
    fs::write(out.join("admin.rs"), admin_calls(&public))?;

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
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    let builder = tonic_prost_build::configure().out_dir(out).codec_path(codec).bytes(".");
    builder.compile_fds_with_config(files, config)?;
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

/// Describes the methods of `AdminService` for `src/admin.rs`: a table, an `AdminCall` for each request, and a
/// macro that lists them.
fn admin_calls(files: &FileDescriptorSet) -> String {
    let file =
        files.file.iter().find(|file| file.name() == ADMIN_FILE).expect("the schema has this file");
    let comments = &file.source_code_info.as_ref().expect("protox keeps comments").location;
    let mut table = String::new();
    let mut calls = String::new();
    let mut unary = String::new();
    let mut streaming = String::new();
    for (index, method) in file.service[0].method.iter().enumerate() {
        let name = method.name();
        let is_streaming = method.server_streaming();
        let [request, response] = [method.input_type(), method.output_type()]
            .map(|name| name.trim_start_matches(".atoll.v1."));
        // The path of a method: field 6 of the file has its services, and field 2 of a service its methods.
        let comment = comments.iter().find(|location| location.path == [6, 0, 2, index as i32]);
        let words =
            comment.into_iter().flat_map(|comment| comment.leading_comments().split_whitespace());
        let summary = words.into_iter().collect::<Vec<_>>().join(" ");
        table += &format!(
            "AdminMethod {{ name: {name:?}, grpc_path: \"/atoll.v1.AdminService/{name}\", \
             http_path: \"/v1/admin/{name}\", summary: {summary:?}, is_streaming: {is_streaming} }},\n"
        );
        let has_request_id = file
            .message_type
            .iter()
            .filter(|message| message.name() == request)
            .flat_map(|message| &message.field)
            .any(|field| field.name() == "request_id");
        let request_id = if has_request_id { "Some(&mut self.request_id)" } else { "None" };
        calls += &format!(
            "impl AdminCall for v1::{request} {{\n\
             const METHOD: &AdminMethod = &METHODS[{index}];\n\
             type Response = v1::{response};\n\
             fn request_id(&mut self) -> Option<&mut Bytes> {{ {request_id} }}\n}}\n"
        );
        let list = if is_streaming { &mut streaming } else { &mut unary };
        *list += &format!("#[doc = {summary:?}] {}({request});\n", name.to_snake_case());
    }
    format!(
        "/// All methods, in the order of the schema.\n\
         pub const METHODS: &[AdminMethod] = &[{table}];\n{calls}\
         /// Invokes a macro with all methods: `unary {{ #[doc = \"…\"] name(Request); … }} streaming {{ … }}`.\n\
         #[macro_export]\n\
         macro_rules! with_admin_calls {{\n\
         ($then:ident) => {{ $then! {{ unary {{ {unary} }} streaming {{ {streaming} }} }} }};\n}}\n"
    )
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
        let nested: Vec<(i32, usize)> = message
            .field
            .iter()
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
