//! `corduroy console`: a link to the web console, which signs a browser in.
use crate::{
    cli::block_on,
    exit::Failure,
    http_client::{HttpClient, HttpRequest},
    output::{Format, Output},
    request::{self, HttpArgs, Request},
};
use corduroy_client::Error;
use corduroy_runtime::console::HOME;
use serde_json::json;
use std::{
    io::{self, IsTerminal as _},
    process::{Command, Stdio},
    time::Duration,
};

/// Maximum time to get a link.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Route that creates a code for one sign-in.
const CODES: &str = "/_corduroy/sign-in/codes";

/// Open the web console.
///
/// Prints a link, and opens it in a browser if the command runs on a desktop. If the cluster has a cluster key, the link signs the browser in:
/// once, and within five minutes.
#[derive(Debug, clap::Args)]
#[command(after_help = "JSON: {\"url\"}.")]
pub(super) struct Args {
    #[command(flatten)]
    http: HttpArgs,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(args.http.run(async |client| {
        let link = link(&client).await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json!({ "url": link }))?,
            Format::Text => out.line(&link)?,
        }
        out.flush()?;

        open(&link);
        Ok(())
    }))
}

/// The address of the console at the first node that answers. With the credentials of the client, it signs a browser in.
///
/// # Errors
/// No node answers, or it refuses the credentials.
pub async fn link(client: &HttpClient) -> Result<String, Failure> {
    let (method, path) = if client.has_credentials() { ("POST", CODES) } else { ("GET", "/livez") };
    let request = HttpRequest { method, path, ..HttpRequest::default() };
    let response = client.send(0, &request, TIMEOUT).await.map_err(|error| Error::Unreachable(error.to_string()))?;

    // A code is only valid at the node that created it.
    let node = client.url(response.retries as usize);
    match response.body["code"].as_str() {
        Some(code) => Ok(format!("{node}/_corduroy/sign-in#{code}")),
        None if client.has_credentials() => Err(request::refusal(&Request::post(CODES), &response)),
        None => Ok(format!("{node}{HOME}")),
    }
}

/// Opens a link in the browser of the person at this terminal. Does nothing if there is no desktop.
fn open(link: &str) {
    let program = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    if io::stdout().is_terminal() && (has_display || cfg!(target_os = "macos")) {
        // The link was printed, so the person can open it if this fails.
        let _ = Command::new(program).arg(link).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
}
