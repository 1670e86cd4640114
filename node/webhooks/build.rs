//! Compiles the files of `proto` with protox, a protobuf compiler in Rust: no `protoc` is needed.
use prost::Message as _;
use std::{env, error::Error, fs, path::PathBuf};

/// The package with the events, commands and states.
const STORED: &str = ".corduroy.webhook.v1";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["corduroy/v1/webhook.proto", "corduroy/v1/webhooks_api.proto"], ["proto"])?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .type_attribute(STORED, "#[derive(serde::Serialize)]")
        .message_attribute(STORED, r#"#[serde(rename_all = "camelCase")]"#)
        .compile_fds(descriptors)?;
    Ok(())
}
