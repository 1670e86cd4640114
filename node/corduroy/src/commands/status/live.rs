//! `corduroy status --live`: whether one node answers. The container image has no other program that could ask `/livez`.
use crate::{
    connect::AdminArgs,
    exit::{self, Failure},
    http_client::HttpRequest,
    output::{Format, Output},
};
use serde_json::json;

const PATH: &str = "/livez";

pub(super) async fn check(address: &str, connection: &AdminArgs, format: Option<Format>) -> Result<(), Failure> {
    connection
        .run_http(address, async |client| {
            let response = client.send_once(0, &HttpRequest::get(PATH), connection.timeout()).await;
            response
                .and_then(|response| response.success(PATH))
                .map_err(|error| Failure::new(exit::UNREACHABLE, error))?;

            let mut out = Output::new();
            match format.unwrap_or(Format::Text) {
                Format::Json => out.json(&json!({ "live": true }))?,
                Format::Text => out.line(&format!("the node at {address} answers"))?,
            }
            out.flush()
        })
        .await
}
