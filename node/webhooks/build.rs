//! Compiles `webhook.proto` with protox, a protobuf compiler in Rust: no `protoc` is needed.
use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    prost_build::Config::new()
        .type_attribute(".", "#[derive(serde::Serialize)]")
        .message_attribute(".", r#"#[serde(rename_all = "camelCase")]"#)
        .compile_fds(protox::compile(["corduroy/v1/webhook.proto"], ["proto"])?)?;
    Ok(())
}
