//! The routes that document the HTTP API: the OpenAPI document, the same content as one self-contained HTML page, and a page for
//! each kind of error (RFC 9457 problem).
use super::{
    Call, Path, Routes, get, html as escaped,
    openapi::Conventions,
    problem::{self, Problem, ProblemKind},
};
use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{Html, IntoResponse as _, Response},
};
use bytes::Bytes;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

const STYLE: &str = "html{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem}\
    code,pre{font:14px/1.4 ui-monospace,monospace}pre{background:#8882;padding:.7rem;overflow:auto;white-space:pre-wrap}\
    details{border-top:1px solid #8884;padding:.4rem 0}summary{cursor:pointer}summary b{display:inline-block;width:4.5rem}\
    td{padding:.1rem 1rem .1rem 0;vertical-align:top}nav{display:flex;flex-wrap:wrap;gap:0 1rem}\
    code,td{overflow-wrap:anywhere}";

pub(crate) fn routes() -> Routes {
    let document = get(json).public().summary("Get this document");
    let docs = get(docs_page).public().summary("Read this document as a page");
    let problem = get(problem_page).public().summary("Read about an error and what to do").refuses(&["not-found"]);

    Routes::new()
        .route("/openapi.json", document.json::<Map<String, Value>>(StatusCode::OK, "this document"))
        .route("/_corduroy/docs", docs.media("text/html").response(StatusCode::OK, "a page"))
        .route("/_corduroy/problems/{name}", problem.media("text/html").response(StatusCode::OK, "a page"))
        .conventions(Conventions::Log)
}

async fn json(call: Call) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], with_document(&call, Bytes::clone).await).into_response()
}

async fn docs_page(call: Call, headers: HeaderMap) -> Html<String> {
    let scheme = if call.state().shared.guard().uses_https(&headers) { "https" } else { "http" };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost:8000");
    let render = |json: &Bytes| {
        let document = serde_json::from_slice(json).expect("the node has written it");
        page(&document, &format!("{scheme}://{host}"))
    };
    Html(with_document(&call, render).await)
}

/// Anybody may request the whole document, and its page takes milliseconds. So these requests are served one by one, with pauses.
async fn with_document<T>(call: &Call, answer: impl FnOnce(&Bytes) -> T) -> T {
    let document = &call.state().document;
    let _turn = document.turn.lock().await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    answer(&document.json)
}

async fn problem_page(call: Call, Path(name): Path<String>) -> Result<Html<String>, Problem> {
    let page = call.state().problems.find(&name).map(|kind| Html(problem::page(&kind)));
    page.ok_or_else(|| Problem::new(ProblemKind::NOT_FOUND, format!("unknown error {name}")).with("id", name))
}

/// An operation of the OpenAPI document.
struct Operation<'d> {
    method: &'d str,
    path: &'d str,
    spec: &'d Value,
}

/// Creates the page. `base_url` begins the URLs in the `curl` examples, such as `https://a:8000`.
fn page(document: &Value, base_url: &str) -> String {
    let mut by_tag: BTreeMap<&str, Vec<Operation<'_>>> = BTreeMap::new();
    for (path, methods) in fields(&document["paths"]) {
        for (method, spec) in fields(methods) {
            by_tag.entry(text(&spec["tags"][0])).or_default().push(Operation { method, path, spec });
        }
    }

    let links: String = by_tag.keys().map(|tag| format!("<a href=\"#{0}\">{0}</a>", escaped(tag))).collect();
    let title = escaped(text(&document["info"]["title"]));
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"><title>{title}: routes</title>\
         <style>{STYLE}</style></head>\n<body>\n<h1>Routes of {title} {}</h1>\n<p>{} For programs: \
         <a href=\"/openapi.json\">/openapi.json</a>.</p>\n<nav>{links}</nav>\n",
        escaped(text(&document["info"]["version"])),
        escaped(text(&document["info"]["description"])),
    );

    for (tag, operations) in by_tag {
        page.push_str(&format!("<h2 id=\"{0}\">{0}</h2>\n", escaped(tag)));
        operations.iter().for_each(|operation| page.push_str(&operation.to_html(document, base_url)));
    }
    page.push_str("</body></html>\n");
    page
}

impl Operation<'_> {
    fn to_html(&self, document: &Value, base_url: &str) -> String {
        let method = self.method.to_uppercase();
        let summary = escaped(text(&self.spec["summary"]));
        let mut html = format!(
            "<details><summary><b>{method}</b> <code>{}</code> {summary}</summary>\n<pre>{}</pre>\n<p>{}</p>\n",
            escaped(self.path),
            escaped(&self.command(base_url)),
            escaped(text(&self.spec["description"])),
        );

        let parameters = self.spec["parameters"].as_array().into_iter().flatten();
        let rows: String = parameters.filter(|parameter| parameter["in"] != "path").map(parameter_row).collect();
        // Writing to a String does not fail.
        let _ = writeln!(html, "<table>{rows}</table>");

        for (status, response) in fields(&self.spec["responses"]) {
            let _ = writeln!(html, "<p><b>{status}</b> {}</p>", describe_response(response));
            if let Some(schema) = response["content"]["application/json"].get("schema") {
                let _ = writeln!(html, "<pre>{}</pre>", escaped(&format!("{:#}", outline(document, schema, &[]))));
            }
        }
        html + "</details>\n"
    }

    /// A `curl` command for the operation.
    fn command(&self, base_url: &str) -> String {
        let parameters = self.spec["parameters"].as_array().into_iter().flatten();
        let path =
            parameters.filter(|parameter| parameter["in"] == "path").fold(self.path.to_owned(), |path, named| {
                let example = &named["example"];
                let example = example.as_str().map_or_else(|| example.to_string(), str::to_owned);
                path.replace(&format!("{{{}}}", text(&named["name"])), &example)
            });

        let method = match self.method {
            "get" => String::new(),
            method => format!("-X {} ", method.to_uppercase()),
        };
        let body = self.spec["requestBody"]["content"]["application/json"]
            .get("example")
            .map(|body| format!(" \\\n    --json '{body}'"));
        format!("curl {method}{base_url}{path}{}", body.unwrap_or_default())
    }
}

/// The table row that describes a parameter.
fn parameter_row(parameter: &Value) -> String {
    let name = escaped(text(&parameter["name"]));
    let description = escaped(text(&parameter["description"]));
    format!("<tr><td><code>{name}</code></td><td>{description}</td></tr>")
}

/// The description of a response. The names of problems become links to their pages.
fn describe_response(response: &Value) -> String {
    let description = text(&response["description"]);
    if response["content"].get("application/problem+json").is_none() {
        return escaped(description);
    }
    let link = |name: &str| format!("<a href=\"/_corduroy/problems/{0}\">{0}</a>", escaped(name));
    description.split(", ").map(link).collect::<Vec<_>>().join(", ")
}

/// The form of the values of a schema: objects and lists as they are, with the names of types in place of other values.
/// `within`: the references that have led here.
fn outline(document: &Value, schema: &Value, within: &[&str]) -> Value {
    if let Some(reference) = schema["$ref"].as_str().or(schema["anyOf"][0]["$ref"].as_str()) {
        return match document.pointer(reference.trim_start_matches('#')).filter(|_| !within.contains(&reference)) {
            Some(named) => outline(document, named, &[within, &[reference]].concat()),
            None => reference.rsplit('/').next().into(),
        };
    }

    let outline = |inner| outline(document, inner, within);
    match (&schema["properties"], &schema["items"], &schema["type"]) {
        (Value::Object(fields), ..) => fields.iter().map(|(name, field)| (name.clone(), outline(field))).collect(),
        (_, items @ Value::Object(_), _) => Value::Array(vec![outline(items)]),
        (.., Value::Array(types)) => types.iter().map(text).collect::<Vec<_>>().join(" or ").into(),
        (.., Value::String(name)) => name.as_str().into(),
        _ => "any".into(),
    }
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn page_shows_routes_with_examples_and_curl_commands() {
        let example = |value: Value| json!({ "application/json": { "example": value } });
        let schema = json!({ "type": "object", "properties": { "id": { "type": ["integer", "null"] } } });
        let document = json!({ "info": { "version": "1.2" }, "paths": { "/items/{id}": { "post": {
            "tags": ["items"], "summary": "Makes <one>", "requestBody": { "content": example(json!({ "name": "tea" })) },
            "parameters": [
                { "name": "id", "in": "path", "example": 7 },
                { "name": "fast", "in": "query", "description": "how fast" },
            ],
            "responses": {
                "200": { "description": "made", "content": { "application/json": { "schema": schema } } },
                "404": { "description": "unknown-item, not-found", "content": { "application/problem+json": {} } },
            },
        } } } });
        let page = page(&document, "https://node:8001");
        for part in [
            "<h2 id=\"items\">items</h2>",
            "<b>POST</b> <code>/items/{id}</code> Makes &lt;one&gt;",
            "curl -X POST https://node:8001/items/7 \\\n    --json &#39;{&quot;name&quot;:&quot;tea&quot;}&#39;",
            "<tr><td><code>fast</code></td><td>how fast</td></tr>",
            "<pre>{\n  &quot;id&quot;: &quot;integer or null&quot;\n}</pre>",
            "<b>404</b> <a href=\"/_corduroy/problems/unknown-item\">unknown-item</a>, <a href=\"/_corduroy/problems/not-found\">not-found</a>",
        ] {
            assert!(page.contains(part), "{part} is not in\n{page}");
        }
    }
}
