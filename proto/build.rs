//! Compiles all files of `corduroy/v1` with protox, a protobuf compiler in Rust: no `protoc` is needed.
use prost::Message as _;
use std::{env, error::Error, fs, path::PathBuf};
use tonic_prost_build::configure;

const FOLDER: &str = "corduroy/v1";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={FOLDER}");
    let mut files = Vec::new();
    for entry in fs::read_dir(FOLDER)? {
        files.push(entry?.path());
    }
    // Editors may leave other files there.
    files.retain(|file| file.extension().is_some_and(|kind| kind == "proto"));
    // The generated code has the order of the files.
    files.sort();
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let descriptors = protox::compile(files, ["."])?;
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let with_grpc = r#"#[cfg(feature = "grpc")]"#;
    let generator = configure().client_mod_attribute(".", with_grpc).server_mod_attribute(".", with_grpc);
    let generator = generator.extern_path(".corduroy.v1.Header", "crate::Header");
    let generator = generator.extern_path(".corduroy.v1.Record", "crate::NewRecord");
    let generator = generator.extern_path(".corduroy.v1.ServiceBuild", "crate::ServiceBuild");
    let generator = generator.extern_path(".corduroy.runtime.v1.Position", "crate::PartitionOffset");
    // They are rare, and would be most of the size of every step.
    let generator = generator.boxed("Step.dead_letter").boxed("Step.parks").boxed("Step.defers").boxed("Input.sender");
    generator.bytes(".").compile_fds(descriptors)?;
    Ok(())
}
