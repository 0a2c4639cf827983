//! Compiles the `.proto` files with protox, so that `protoc` does not have to be installed.

use std::path::PathBuf;

use prost::Message;

/// Raft comes first, since the rule of a call is searched in this order.
const FILES: [&str; 21] = [
    "goat/v1/raft.proto",
    "goat/v1/access.proto",
    "goat/v1/types.proto",
    "goat/v1/control.proto",
    "goat/v1/dispatcher.proto",
    "goat/v1/docker.proto",
    "goat/v1/exec.proto",
    "goat/v1/files.proto",
    "goat/v1/identity.proto",
    "goat/v1/images.proto",
    "goat/v1/monitoring.proto",
    "goat/v1/networks.proto",
    "goat/v1/operations.proto",
    "goat/v1/outlook.proto",
    "goat/v1/presence.proto",
    "goat/v1/routes.proto",
    "goat/v1/stacks.proto",
    "goat/v1/transfers.proto",
    "goat/v1/volume_copy.proto",
    "goat/v1/webhooks.proto",
    "goat/v1/what_if.proto",
];
/// Workers serve these, and check their callers themselves.
const AGENT_SERVICES: [&str; 2] = ["ImageStore", "VolumeSource"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    std::fs::write(out.join("spec_messages.rs"), spec_messages()?)?;
    std::fs::write(out.join("container_fields.rs"), container_fields()?)?;
    std::fs::write(out.join("methods.rs"), methods()?)?;
    tonic_prost_build::configure()
        .bytes(".")
        .skip_debug([
            ".goat.v1.RegistryLogin",
            ".goat.v1.PemCertificate",
            ".goat.v1.SetWebhookRequest",
            ".goat.v1.TransferOrder",
            ".goat.v1.WebhookRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}

/// Returns the source of the list of all rules and of the type of each RPC's request, for `rules`.
fn methods() -> Result<String, protox::Error> {
    let pool = protox::Compiler::new(["."])?.open_files(FILES)?.descriptor_pool();
    let mut rules = String::new();
    let mut requests = String::new();
    for service in pool.services().filter(|service| !AGENT_SERVICES.contains(&service.name())) {
        requests += &format!("pub mod {} {{\n", service.name());
        for method in service.methods() {
            rules += &format!("{}::{},\n", service.name(), method.name());
            requests += &format!("pub type {} = crate::v1::{};\n", method.name(), method.input().name());
        }
        requests += "}\n";
    }
    Ok(format!("pub static RULES: &[Rule] = &[{rules}];\n#[allow(dead_code)]\nmod requests {{ {requests} }}\n"))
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
