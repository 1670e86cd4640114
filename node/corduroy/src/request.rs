//! Common code of the commands that use the HTTP API: connection flags, requests, and output of the response.
//!
//! A *problem* is the JSON body of an error response (RFC 9457). It has a name, such as `disk-full`, and a `detail` for people.
use crate::{
    cli::block_on,
    connect::CredentialsArgs,
    exit::{self, Failure},
    http_client::{HttpClient, HttpRequest, HttpResponse, RequestEffect, RequestError, parse_address},
    output::{self, Format, Output},
};
use corduroy_client::Error;
use corduroy_runtime::{config::parse_duration, http::escaped};
use serde_json::{Map, Value};
use std::{collections::BTreeSet, fmt::Display, ops::AsyncFnOnce, time::Duration};

/// Characters of a value in a table, at most. Ids are shorter.
const MAX_CELL: usize = 100;

// A command whose subcommands send one request each. No doc comment: clap would print it instead of the help of `C`.
#[derive(Debug, clap::Args)]
#[expect(missing_docs, reason = "see above")]
pub struct Requests<C: clap::Subcommand> {
    #[command(flatten)]
    http: HttpArgs,
    #[command(subcommand)]
    command: C,
}

impl<C: clap::Subcommand + Into<Request>> Requests<C> {
    /// Sends the request of the subcommand and prints the response.
    pub fn run(self, format: Option<Format>) -> Result<(), Failure> {
        self.http.send(&self.command.into(), format)
    }
}

// Connection to the HTTP ports. No doc comment: clap would print it as the description of commands with these flags.
#[derive(Clone, Debug, clap::Args)]
#[expect(missing_docs, reason = "see above")]
pub struct HttpArgs {
    /// HTTP addresses of nodes. One reachable node is enough. Default: those of the credentials, or of `corduroy up` in this directory, or ports 8001 to 8003 of this machine.
    #[arg(
        long,
        help_heading = "Connection",
        global = true,
        value_name = "ADDR,...",
        value_delimiter = ',',
        env = "CORDUROY_HTTP",
        value_parser = parse_address
    )]
    http: Vec<String>,
    #[command(flatten)]
    credentials: CredentialsArgs,
    /// Idempotency key. Repeating a command with the same key has no further effect. Default: a random key.
    #[arg(long, help_heading = "Connection", global = true, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Maximum time to wait for an answer, including retries.
    #[arg(
        long,
        help_heading = "Connection",
        global = true,
        value_name = "TIME",
        env = "CORDUROY_TIMEOUT",
        default_value = "35s",
        value_parser = parse_duration
    )]
    timeout: Duration,
}

impl HttpArgs {
    /// Sends a request to the nodes until one gives a final response, and prints that. All attempts have the same
    /// idempotency key.
    ///
    /// # Errors
    /// The response is a problem, or there is none in time.
    pub fn send(&self, request: &Request, format: Option<Format>) -> Result<(), Failure> {
        run(self, request, format, text)
    }

    /// Sends a request as [`HttpArgs::send`] does, and returns the body of the response.
    pub(crate) async fn fetch(&self, client: &HttpClient, request: &Request) -> Result<Value, Failure> {
        Ok(fetch(self, client, request, &request.uri()?).await?.body)
    }

    /// Runs a command with a client for the HTTP ports.
    pub async fn run(&self, command: impl AsyncFnOnce(HttpClient) -> Result<(), Failure>) -> Result<(), Failure> {
        self.credentials.run_http(&self.http, command).await
    }
}

/// The request that a command sends.
#[derive(Debug)]
pub struct Request {
    method: &'static str,
    path: String,
    query: String,
    body: Option<Value>,
    hint: Option<Hint>,
    /// Empty: all fields, in alphabetical order.
    columns: &'static [&'static str],
    /// Changes a response before it is printed as text.
    for_people: fn(Value) -> Value,
    confirmation: Option<Confirmation>,
    /// Finds an error in a response whose status is a success.
    check: fn(&Value) -> Result<(), Failure>,
    is_at_most_once: bool,
}

/// Advice that is added to the error for one problem.
#[derive(Clone, Copy, Debug)]
struct Hint {
    problem: &'static str,
    advice: &'static str,
}

/// What the user must confirm before a request is sent.
#[derive(Debug)]
struct Confirmation {
    /// The resource that the request destroys.
    path: String,
    /// Describes the loss, from the response to a `GET` of `path`.
    consequence: fn(&Value) -> String,
}

impl Request {
    fn new(method: &'static str, path: &str) -> Self {
        Request {
            method,
            path: path.to_owned(),
            query: String::new(),
            body: None,
            hint: None,
            columns: &[],
            for_people: |body| body,
            confirmation: None,
            check: |_| Ok(()),
            is_at_most_once: false,
        }
    }

    /// A `GET` of this path.
    pub fn get(path: &str) -> Self {
        Request::new("GET", path)
    }

    /// A `POST` to this path.
    pub fn post(path: &str) -> Self {
        Request::new("POST", path)
    }

    /// A `PUT` of this path.
    pub fn put(path: &str) -> Self {
        Request::new("PUT", path)
    }

    /// A `PATCH` of this path.
    pub fn patch(path: &str) -> Self {
        Request::new("PATCH", path)
    }

    /// A `DELETE` of this path.
    pub fn delete(path: &str) -> Self {
        Request::new("DELETE", path)
    }

    /// Appends a segment to the path, and escapes it.
    pub fn at(mut self, segment: impl Display) -> Self {
        self.path = format!("{}/{}", self.path, escaped(&segment.to_string()));
        self
    }

    /// As [`Request::at`], for a value in a place where other routes have one of the segments `fixed`, such as `/seats/{id}` beside
    /// `/seats/free`. The request goes to the route with the parameter, also if the value equals such a segment.
    pub fn at_beside(mut self, value: &str, fixed: &[&str]) -> Self {
        if !fixed.contains(&value) {
            return self.at(value);
        }

        // A node compares fixed segments as they are sent, and decodes only parameters.
        self.path.push('/');
        self.path.extend(value.bytes().map(|byte| format!("%{byte:02X}")));
        self
    }

    /// Appends a parameter to the query string, and escapes its value. `None` appends nothing.
    pub fn query(mut self, name: &str, value: Option<String>) -> Self {
        let Some(value) = value else { return self };
        let separator = if self.query.is_empty() { "" } else { "&" };
        self.query = format!("{}{separator}{name}={}", self.query, escaped(&value));
        self
    }

    /// Sets the JSON body.
    pub fn body(self, body: Value) -> Self {
        Request { body: Some(body), ..self }
    }

    /// Adds advice to the error for the problem with this name.
    pub fn hint(self, refusal: &'static str, hint: &'static str) -> Self {
        Request { hint: Some(Hint { problem: refusal, advice: hint }), ..self }
    }

    /// Shows only these fields of a list as text, in this order. JSON has all of them.
    pub fn columns(self, columns: &'static [&'static str]) -> Self {
        Request { columns, ..self }
    }

    /// Changes the response before it is printed as text, for example to show cents as amounts. JSON is printed as it is.
    pub fn for_people(self, for_people: fn(Value) -> Value) -> Self {
        Request { for_people, ..self }
    }

    /// Shows what the request destroys and asks before it is sent, unless the user has given `--yes`.
    /// `consequence` gets the response to a `GET` of the path so far.
    pub fn confirm(self, consequence: fn(&Value) -> String, yes: bool) -> Self {
        Request { confirmation: (!yes).then(|| Confirmation { path: self.path.clone(), consequence }), ..self }
    }

    /// Checks the response after it is printed.
    pub(super) fn check(self, check: fn(&Value) -> Result<(), Failure>) -> Self {
        Request { check, ..self }
    }

    /// Does not send the request again if it may have taken effect. For routes that ignore idempotency keys.
    pub(super) fn at_most_once(self) -> Self {
        Request { is_at_most_once: true, ..self }
    }

    fn uri(&self) -> Result<String, Failure> {
        // Without an id (from an unset shell variable, say) the path would name another resource.
        if self.path.ends_with('/') || self.path.contains("//") {
            return Err(Failure::usage("an argument is empty"));
        }
        Ok(if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query) })
    }
}

/// Sends a request to the nodes until one gives a final response, and prints that. `text` formats it for people.
pub(super) fn run(
    args: &HttpArgs,
    request: &Request,
    format: Option<Format>,
    text: fn(&Value) -> String,
) -> Result<(), Failure> {
    let path = request.uri()?;
    if request.is_at_most_once && args.idempotency_key.is_some() {
        return Err(Failure::usage("this command takes no --idempotency-key: each run of it has an effect"));
    }

    block_on(args.run(async |client| {
        if let Some(Confirmation { path, consequence }) = &request.confirmation {
            let found = fetch(args, &client, &Request::get(path), path).await?;
            output::confirm(&output::escape_control(&consequence(&found.body)))?;
        }

        let response = fetch(args, &client, request, &path).await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&response.body)?,
            // Success without a body.
            Format::Text if response.body.is_null() && response.status == 202 => out.line("accepted")?,
            Format::Text if response.body.is_null() => out.line("done")?,
            Format::Text => match (request.for_people)(response.body.clone()) {
                body if !request.columns.is_empty() && is_table(&body) => out.line(&table(request.columns, &body))?,
                body => out.line(&text(&body))?,
            },
        }
        out.flush()?;

        if let Some(key) = next_page(&response) {
            eprintln!("the list is incomplete: its next page begins after {key:?}");
        }
        (request.check)(&response.body)
    }))
}

/// The key after which the next page of a list begins. `None`: the response has the end of the list.
fn next_page(response: &HttpResponse) -> Option<String> {
    let (_, query) = response.header("link")?.strip_suffix(">; rel=\"next\"")?.split_once('?')?;
    form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "after").map(|(_, key)| key.into_owned())
}

/// Returns the final response to a request, if it is a success.
async fn fetch(args: &HttpArgs, client: &HttpClient, request: &Request, path: &str) -> Result<HttpResponse, Failure> {
    let random = uuid::Uuid::now_v7().to_string();
    let key = args.idempotency_key.as_deref().unwrap_or(&random);
    let http_request = HttpRequest {
        method: request.method,
        path,
        key: (request.method != "GET" && !request.is_at_most_once).then_some(key),
        is_at_most_once: request.is_at_most_once,
        body: request.body.as_ref().map(|body| body.to_string().into()),
        ..HttpRequest::default()
    };

    // A request that is sent only once must not go to a node that hangs.
    let mut first = 0;
    if request.is_at_most_once {
        let probe = client.send(0, &HttpRequest::get("/livez"), args.timeout).await;
        first = probe.map_err(|error| Error::Unreachable(error.to_string()))?.retries as usize;
    }

    let response = client.send(first, &http_request, args.timeout).await;
    let response = response.map_err(|error| failure_of(request, key, error))?;
    if response.status >= 400 {
        return Err(refusal(request, &response));
    }
    Ok(response)
}

/// The error for a request without a final response. `key`: its idempotency key.
fn failure_of(request: &Request, key: &str, error: RequestError) -> Failure {
    match error.effect {
        RequestEffect::NotSent => Error::Unreachable(error.to_string()).into(),
        RequestEffect::Unknown if request.is_at_most_once => {
            Error::UnknownOutcome(format!("{error}; check whether it has taken effect before you repeat it")).into()
        }
        RequestEffect::Unknown if request.method != "GET" => Error::UnknownOutcome(format!(
            "{error}; to get the result, repeat the command with --idempotency-key {key}"
        ))
        .into(),
        RequestEffect::None | RequestEffect::Unknown => Failure::refused(error),
    }
}

/// The error for a response with a status of 400 or more.
pub(super) fn refusal(request: &Request, response: &HttpResponse) -> Failure {
    let status = response.status;
    let name = response.problem();
    let code = if matches!(status, 400 | 422) { exit::USAGE } else { exit::FAILED };

    let Some(detail) = response.body["detail"].as_str() else {
        // The program's own routes may answer with an error body that is not a problem.
        return match response.header("corduroy-node") {
            Some(_) => Failure::new(code, format!("HTTP status {status}: {}", cell(&response.body))),
            None => Failure::refused(format!(
                "HTTP status {status} without a reason: is --http the HTTP address of a node?"
            )),
        };
    };
    if name == "disk-full" {
        // The same exit code and advice as for `corduroy append`.
        return Error::Full { message: detail.to_owned(), retry_after: Duration::ZERO }.into();
    }

    let hint = request.hint.filter(|hint| hint.problem == name);
    let hint = hint.map_or(String::new(), |hint| format!(". {}", hint.advice));
    Failure::new(code, format!("{} ({name}){hint}", output::field(detail)))
}

/// Formats JSON as text: one field per line, lists of objects as tables, other lists with one element per line.
fn text(answer: &Value) -> String {
    match answer {
        Value::Object(fields) => {
            let (lists, plain): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| is_table(value));
            let width = plain.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
            let lines = plain.iter().map(|(name, value)| format!("{name:width$}  {}", cell(value)));
            let tables = lists.iter().map(|(name, value)| format!("\n{name}\n{}", text(value)));
            lines.chain(tables).collect::<Vec<_>>().join("\n")
        }
        Value::Array(rows) if is_table(answer) => {
            // Rows may have different fields.
            let names = rows.iter().filter_map(Value::as_object).flat_map(Map::keys).map(String::as_str);
            table(&Vec::from_iter(names.collect::<BTreeSet<_>>()), answer)
        }
        Value::Array(elements) if elements.is_empty() => "none".to_owned(),
        Value::Array(elements) => elements.iter().map(cell).collect::<Vec<_>>().join("\n"),
        Value::String(text) => text.trim_end().to_owned(),
        other => cell(other),
    }
}

/// Formats these fields of a list of objects. Long values are cut.
pub(super) fn table(columns: &[&str], rows: &Value) -> String {
    let row = |row: &Value| columns.iter().map(|name| shorten(cell(&row[name]))).collect();
    output::table(columns, rows.as_array().into_iter().flatten().map(row))
}

fn shorten(text: String) -> String {
    match text.char_indices().nth(MAX_CELL) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn is_table(value: &Value) -> bool {
    value.as_array().is_some_and(|rows| !rows.is_empty() && rows.iter().all(Value::is_object))
}

/// Formats a value in one line. `null` and an empty list are `-`.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => output::field(text),
        Value::Array(elements) if elements.is_empty() => "-".to_owned(),
        Value::Array(elements) if elements.iter().all(Value::is_string) => {
            Vec::from_iter(elements.iter().map(cell)).join(", ")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn argument_is_escaped_as_one_path_segment() {
        let uri = |request: Request| request.uri().map_err(|failure| failure.code());
        assert_eq!(uri(Request::get("/a").at("17/A b+\u{e4}?").at(5)), Ok("/a/17%2FA%20b%2B%C3%A4%3F/5".into()));
        assert_eq!(uri(Request::get("/a").query("b", Some("c&d".into())).query("e", None)), Ok("/a?b=c%26d".into()));
        let beside = |value| uri(Request::get("/a").at_beside(value, &["all"]));
        assert_eq!([beside("all"), beside("al l")], [Ok("/a/%61%6C%6C".into()), Ok("/a/al%20l".into())]);
        for empty in [Request::get("/a").at(""), Request::post("/a").at("").at(5)] {
            assert_eq!(uri(empty), Err(exit::USAGE));
        }
    }

    #[test]
    fn full_disk_has_the_same_exit_code_as_for_an_append() {
        let body =
            json!({ "type": "/_corduroy/problems/disk-full", "detail": "no space for order/1 on the disk of node 2" });
        let response = HttpResponse { status: 507, headers: http::HeaderMap::new(), body, retries: 0 };
        let failure = refusal(&Request::post("/seats"), &response);
        assert_eq!(failure.code(), exit::FULL);
        assert!(failure.to_string().starts_with("no space for order/1 on the disk of node 2. Free some space"));
    }

    #[tokio::test]
    async fn body_that_is_not_json_is_shown() {
        use corduroy_runtime::axum::{Router, routing::get, serve};
        let rejection = (http::StatusCode::UNPROCESSABLE_ENTITY, [("corduroy-node", "1")], "missing field `row`");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let client = HttpClient::new(vec![listener.local_addr().expect("it listens").to_string()]);
        tokio::spawn(serve(listener, Router::new().route("/", get("two\nlines\n")).fallback(rejection)).into_future());
        let get = async |path| {
            client.send_once(0, &HttpRequest::get(path), Duration::from_secs(60)).await.expect("a response")
        };
        assert_eq!(text(&get("/").await.body), "two\nlines");
        let failure = refusal(&Request::get("/seats"), &get("/seats").await);
        assert_eq!((failure.code(), &*failure.to_string()), (exit::USAGE, "HTTP status 422: missing field `row`"));
    }

    #[test]
    fn response_is_formatted_as_lines_and_tables() {
        assert_eq!(text(&json!({ "id": "7", "lines": [], "tickets": null })), "id       7\nlines    -\ntickets  -");
        assert_eq!(text(&json!([])), "none");
        assert_eq!(text(&json!({ "topics": ["a", "b"] })), "topics  a, b");
        assert_eq!(text(&json!(["a\nb\u{1b}"])), r#""a\nb\u001b""#);
        assert_eq!(text(&json!([{ "id": 1 }, { "id": 2, "tenant": "mall" }])), "id  tenant\n1   -\n2   mall");
        let long = json!([{ "id": 1, "key": "k".repeat(500), "other": 0 }]);
        assert!(table(&["key", "id"], &long).ends_with(&format!("id\n{}…  1", "k".repeat(MAX_CELL))));
    }
}
