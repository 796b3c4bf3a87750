//! Compiles the .proto files with protox, so that protoc is not needed.

use std::{env, error::Error, fmt::Write as _, fs, path::Path};

use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

fn main() -> Result<(), Box<dyn Error>> {
    let files = ["command.proto", "forward.proto", "peer.proto", "raft.proto"]
        .map(|file| format!("proto/{file}"));
    let descriptors = protox::compile(&files, ["proto"])?;
    let out = env::var("OUT_DIR")?;
    fs::write(
        Path::new(&out).join("schema.rs"),
        generate_schema(&descriptors)?,
    )?;

    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    // Ordered maps, so that a message has one encoding: entries and snapshots are the same bytes on
    // every node.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::codec::BoundedCodec")
        .compile_fds_with_config(descriptors, config)?;
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}

/// Returns the Rust source of the table `SCHEMA` in `src/codec.rs`: for each message type, the
/// fields that contain messages or lists of numbers.
fn generate_schema(descriptors: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let mut types = Vec::new();
    for file in &descriptors.file {
        for message in &file.message_type {
            add_types(file.package(), message, &mut types);
        }
    }

    let mut source = "&[\n".to_owned();
    for (name, message) in &types {
        let mut fields = String::new();
        for field in &message.field {
            let content = match field.r#type() {
                Type::Message => {
                    let nested = types
                        .iter()
                        .position(|(name, _)| field.type_name() == format!(".{name}"));
                    let nested =
                        nested.ok_or_else(|| format!("{name} has a field of an unknown type"))?;
                    format!("Message({nested})")
                }
                Type::String | Type::Bytes => continue,
                _ if field.label() == Label::Repeated => "Numbers".to_owned(),
                _ => continue,
            };
            write!(fields, "({}, Content::{content}), ", field.number())?;
        }
        writeln!(source, "    ({name:?}, &[{fields}]),")?;
    }
    source.push(']');
    Ok(source)
}

/// Adds `message` and its nested types to `types`, each with its full name.
fn add_types<'d>(
    scope: &str,
    message: &'d DescriptorProto,
    types: &mut Vec<(String, &'d DescriptorProto)>,
) {
    let name = format!("{scope}.{}", message.name());
    for nested in &message.nested_type {
        add_types(&name, nested, types);
    }
    types.push((name, message));
}
