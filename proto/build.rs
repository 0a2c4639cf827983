//! Compiles the `.proto` files with protox, so that `protoc` does not have to be installed.

use std::path::PathBuf;

use prost::Message;

const FILES: [&str; 17] = [
    "goat/v1/access.proto",
    "goat/v1/types.proto",
    "goat/v1/control.proto",
    "goat/v1/dispatcher.proto",
    "goat/v1/docker.proto",
    "goat/v1/exec.proto",
    "goat/v1/files.proto",
    "goat/v1/identity.proto",
    "goat/v1/images.proto",
    "goat/v1/networks.proto",
    "goat/v1/presence.proto",
    "goat/v1/raft.proto",
    "goat/v1/routes.proto",
    "goat/v1/stacks.proto",
    "goat/v1/transfers.proto",
    "goat/v1/volume_copy.proto",
    "goat/v1/what_if.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    std::fs::write(out.join("spec_messages.rs"), spec_messages()?)?;
    std::fs::write(out.join("container_fields.rs"), container_fields()?)?;
    tonic_prost_build::configure()
        .bytes(".")
        .skip_debug([
            ".goat.v1.RegistryLogin",
            ".goat.v1.PemCertificate",
            ".goat.v1.TransferOrder",
            ".goat.v1.WebhookRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}

/// Returns the source of a table with the fields of `ServiceSpec` and of all messages in it, for `known_fields`.
fn spec_messages() -> Result<String, protox::Error> {
    let mut compiler = protox::Compiler::new(["."])?;
    let pool = compiler.open_files(FILES)?.descriptor_pool();
    let mut messages = Vec::from_iter(pool.get_message_by_name("goat.v1.ServiceSpec"));
    let mut source = String::new();
    let mut next = 0;
    while let Some(message) = messages.get(next).cloned() {
        source += &format!("({:?}, &[\n", message.name());
        for field in message.fields() {
            let inner = field.kind().as_message().filter(|_| !field.is_map()).cloned();
            source += &format!(
                "Field {{ number: {}, is_repeated: {}, message: {:?} }},\n",
                field.number(),
                field.is_list(),
                inner.as_ref().map(|inner| inner.name())
            );
            messages.extend(inner.filter(|inner| !messages.contains(inner)));
        }
        source += "]),\n";
        next += 1;
    }
    Ok(format!("&[{source}]"))
}

/// Returns a call of `convert_fields!` with the fields of `ContainerOptions`.
fn container_fields() -> Result<String, Box<dyn std::error::Error>> {
    let pool = protox::Compiler::new(["."])?.open_files(FILES)?.descriptor_pool();
    let message = pool.get_message_by_name("goat.v1.ContainerOptions").ok_or("ContainerOptions is missing")?;
    let (mut values, mut collections) = (Vec::new(), Vec::new());
    for field in message.fields() {
        let names = if field.is_list() || field.is_map() { &mut collections } else { &mut values };
        names.push(field.name().to_owned());
    }
    let parts = format!("same: {}; collections: {};", values.join(", "), collections.join(", "));
    Ok(format!("convert_fields!(ContainerOptions = v1::ContainerOptions {{ {parts} }});"))
}
