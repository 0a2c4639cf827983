//! Compiles the `.proto` files with protox, so that `protoc` does not have to be installed.

use std::path::PathBuf;

use prost::Message;

const FILES: [&str; 10] = [
    "goat/v1/types.proto",
    "goat/v1/control.proto",
    "goat/v1/dispatcher.proto",
    "goat/v1/docker.proto",
    "goat/v1/exec.proto",
    "goat/v1/files.proto",
    "goat/v1/identity.proto",
    "goat/v1/networks.proto",
    "goat/v1/presence.proto",
    "goat/v1/raft.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").skip_debug([".goat.v1.RegistryLogin"]).compile_fds(descriptors)?;
    Ok(())
}
