//! `GET /openapi.json`: the OpenAPI document, generated from the routes. Schemas are derived from the types of their bodies.
use super::{
    consistency::Freshness,
    problem::{self, ProblemKinds},
    routes::{MakeSchema, Route},
};
use crate::{access::RouteAccess, program};
use axum::http::{Method, StatusCode};
use schemars::{
    SchemaGenerator,
    generate::{Contract, SchemaSettings},
};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Problems that every mutation can return.
const MUTATIONS: [&str; 10] = [
    "malformed",
    "too-slow",
    "too-large",
    "unsupported-encoding",
    "idempotency-mismatch",
    "rate-limited",
    "no-quorum",
    "overloaded",
    "disk-full",
    "outcome-unknown",
];
/// Problems that every read can return.
const READS: [&str; 2] = ["malformed", "no-quorum"];

/// The OpenAPI document of a node.
pub(crate) struct Document {
    pub(crate) json: Value,
    pub(crate) kinds: ProblemKinds,
    /// Held by the next request for it.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Document {
    /// Creates a document without paths. `version`: that of the program.
    pub(crate) fn new(version: &str, kinds: ProblemKinds) -> Self {
        let description = format!(
            "Any node answers. Errors of nodes and services are problems (RFC 9457); {}{{name}} explains each.",
            problem::PATH
        );
        let problem = schema(SchemaGenerator::into_root_schema_for::<problem::Body<'_>>, Contract::Serialize);
        let json = json!({
            "openapi": "3.1.0",
            "info": { "title": program::name(), "version": version, "description": description },
            "paths": {},
            "components": { "schemas": { "Problem": problem } },
        });
        Document { json, kinds, turn: Default::default() }
    }

    /// Adds an operation. Its tag is the first segment of its path, unless it has one.
    fn add(&mut self, method: &Method, path: &str, mut operation: Value) {
        if operation["tags"].is_null() {
            let mut segments = path.split('/').filter(|segment| !["", "_corduroy"].contains(segment));
            operation["tags"] = json!([segments.next().unwrap_or("/")]);
        }
        self.json["paths"][path][method.as_str().to_lowercase()] = operation;
    }

    /// Adds a route of the table.
    pub(crate) fn add_route(&mut self, route: &Route) {
        self.add(&route.method, route.path, operation(route, &self.kinds));
    }

    /// Adds a route that works while the log is not open. `unready`: it can answer with 503.
    pub(crate) fn add_probe(&mut self, path: &str, summary: &str, media: &str, access: RouteAccess, unready: bool) {
        let body =
            json!({ media: { "schema": if media == "text/plain" { json!({ "type": "string" }) } else { json!({}) } } });
        let mut responses = problem_responses(access_problems(access == RouteAccess::Public), &self.kinds);
        responses.insert("200".into(), json!({ "description": summary, "content": body }));
        if unready {
            responses.insert("503".into(), json!({ "description": "not ready, with the reasons", "content": body }));
        }
        self.add(&Method::GET, path, json!({ "summary": summary, "tags": ["node"], "responses": responses }));
    }

    /// Adds a route of the program's router. `described`: a summary, or fields of the operation.
    pub(crate) fn add_own(&mut self, method: &Method, path: &str, is_public: bool, described: Option<&Value>) {
        let path = path.replace("{*", "{");
        let parameter = |name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" }, "example": name });
        let names = path.split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0));
        let mut responses = problem_responses(access_problems(is_public), &self.kinds);
        responses.insert("default".into(), json!({ "description": "the response of the program" }));
        let mut operation = json!({ "parameters": names.map(parameter).collect::<Vec<_>>(), "responses": responses });
        match described {
            Some(Value::Object(fields)) => {
                for (name, value) in fields {
                    match (operation[name].as_object_mut(), value) {
                        // The responses of the node stay, such as 401.
                        (Some(generated), Value::Object(own)) => generated.extend(own.clone()),
                        _ => operation[name] = value.clone(),
                    }
                }
            }
            Some(summary) => operation["summary"] = summary.clone(),
            None => {}
        }
        self.add(method, &path, operation);
    }

    /// Describes `alias` like `path`.
    pub(crate) fn add_alias(&mut self, alias: &str, path: &str) {
        if let Some(methods) = self.json["paths"].get(path).cloned() {
            self.json["paths"][alias] = methods;
        }
    }
}

fn operation(route: &Route, kinds: &ProblemKinds) -> Value {
    let mut responses = Map::new();
    for success in &route.successes {
        let mut response = json!({ "description": success.description });
        if let Some(media) = route.media {
            response["content"] = json!({ media: { "schema": { "type": "string" } } });
        } else if let Some(make) = success.schema {
            response["content"] = json!({ "application/json": { "schema": schema(make, Contract::Serialize) } });
        }
        responses.insert(success.status.as_str().to_owned(), response);
    }
    let common: &[&str] = if route.method.is_safe() { &READS } else { &MUTATIONS };
    let of_access = access_problems(route.access == RouteAccess::Public);
    responses.extend(problem_responses(&[common, of_access, route.problems].concat(), kinds));
    let mut operation = json!({ "summary": route.summary, "parameters": parameters(route), "responses": responses });
    if let Some(method) = route.grpc {
        operation["description"] = format!("Over gRPC: {method}").into();
    }
    if let Some((make, example)) = route.body_schema.zip(route.body) {
        let example: Value = serde_json::from_str(example).unwrap_or_default();
        let content = json!({ "schema": schema(make, Contract::Deserialize), "example": example });
        operation["requestBody"] = json!({ "content": { "application/json": content } });
    }
    operation
}

/// The schema of a type as it is written or read, with those of its fields in place.
fn schema(make: MakeSchema, contract: Contract) -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.contract = contract;
    settings.inline_subschemas = true;
    settings.meta_schema = None;
    let mut schema = make(settings.into_generator());
    // The name of the Rust type.
    schema.remove("title");
    schema.to_value()
}

fn access_problems(is_public: bool) -> &'static [&'static str] {
    if is_public { &[] } else { &["not-signed-in", "not-allowed"] }
}

/// The responses for these problems, by status.
fn problem_responses(names: &[&str], kinds: &ProblemKinds) -> Map<String, Value> {
    let mut by_status: BTreeMap<StatusCode, Vec<&str>> = BTreeMap::new();
    for kind in kinds.all().filter(|kind| names.contains(&kind.name)) {
        by_status.entry(kind.status).or_default().push(kind.name);
    }
    let response = |(status, names): (StatusCode, Vec<&str>)| {
        let types: Vec<String> = names.iter().map(|name| format!("{}{name}", problem::PATH)).collect();
        let schema = json!({ "$ref": "#/components/schemas/Problem", "properties": { "type": { "enum": types } } });
        let content = json!({ "application/problem+json": { "schema": schema } });
        (status.as_str().to_owned(), json!({ "description": names.join(", "), "content": content }))
    };
    by_status.into_iter().map(response).collect()
}

fn parameters(route: &Route) -> Vec<Value> {
    let parameter = |at: &str, name: &str, description: &str| {
        let (schema, example) = (route.parameter)(route.path, name).unwrap_or_else(|| schema_and_example(name));
        let mut parameter = json!({ "name": name, "in": at, "schema": schema });
        if !description.is_empty() {
            parameter["description"] = description.into();
        }
        if at == "path" {
            parameter["required"] = true.into();
            parameter["example"] = example;
        }
        parameter
    };
    let names = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut all: Vec<Value> = names.map(|name| parameter("path", name, "")).collect();
    all.extend(route.query.iter().map(|(name, description)| parameter("query", name, description)));
    if route.method.is_safe() {
        let description = match route.default_freshness {
            Freshness::Nearby => "consistency; default: the data of this node, at least up to Corduroy-Session",
            _ => "consistency; default: session",
        };
        all.push(parameter("query", "consistency", description));
    } else if route.headers.iter().all(|(name, _)| *name != "Idempotency-Key") {
        all.push(parameter("header", "Idempotency-Key", "a request repeated with the same key takes effect once"));
    }
    all.extend(route.headers.iter().map(|(name, description)| parameter("header", name, description)));
    let session = "token of an earlier response; this response includes at least the same data";
    all.push(parameter("header", "Corduroy-Session", session));
    all
}

/// Schema and example of a parameter that all routes have, or else of a text.
fn schema_and_example(name: &str) -> (Value, Value) {
    match name {
        "limit" => (json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX }), json!(10)),
        "consistency" => (json!({ "enum": ["session", "linearizable", "stale"] }), json!("session")),
        "Idempotency-Key" => (json!({ "type": "string", "pattern": "^[!-~]{1,255}$" }), json!("a-key")),
        _ => (json!({ "type": "string" }), json!(name)),
    }
}
