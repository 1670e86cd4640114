//! `GET /openapi.json`: the OpenAPI document, generated from the routes. Schemas are derived from their examples.
use super::{
    consistency::Freshness,
    problem::{self, ProblemKinds},
    routes::Route,
};
use crate::{access::RouteAccess, program};
use axum::http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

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
#[derive(Clone)]
pub(crate) struct Document {
    pub(crate) json: Value,
    pub(crate) kinds: ProblemKinds,
}

impl Document {
    /// Creates a document without paths. `version`: that of the program.
    pub(crate) fn new(version: &str, kinds: ProblemKinds) -> Self {
        let description =
            format!("Any node answers. Errors are problems (RFC 9457); {}{{name}} explains each.", problem::PATH);
        let json = json!({
            "openapi": "3.1.0",
            "info": { "title": program::name(), "version": version, "description": description },
            "paths": {},
            "components": { "schemas": { "Problem": problem_schema() } },
        });
        Document { json, kinds }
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
            Some(Value::Object(fields)) => fields.iter().for_each(|(name, value)| operation[name] = value.clone()),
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
        let examples = parse_examples(&success.examples);
        if let Some(media) = route.media {
            response["content"] = json!({ media: { "schema": { "type": "string" } } });
        } else if !examples.is_empty() {
            response["content"] = content(&examples);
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
    let body = parse_examples(route.body.as_slice());
    if !body.is_empty() {
        operation["requestBody"] = json!({ "content": content(&body) });
    }
    operation
}

fn parse_examples(examples: &[&str]) -> Vec<Value> {
    examples.iter().filter_map(|example| serde_json::from_str(example).ok()).collect()
}

fn content(examples: &[Value]) -> Value {
    let named: Map<String, Value> =
        (1..).zip(examples).map(|(number, example)| (number.to_string(), json!({ "value": example }))).collect();
    let schema = schema(&examples.iter().collect::<Vec<_>>());
    json!({ "application/json": { "schema": schema, "examples": named } })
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
    } else {
        all.push(parameter("header", "Idempotency-Key", "a request repeated with the same key takes effect once"));
    }
    all.extend(route.headers.iter().map(|(name, description)| parameter("header", name, description)));
    let session = "token of an earlier response; this response includes at least the same data";
    all.push(parameter("header", "Corduroy-Session", session));
    all
}

/// Schema and example of a parameter that its route does not describe.
fn schema_and_example(name: &str) -> (Value, Value) {
    match name {
        "limit" => (json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX }), json!(10)),
        "consistency" => (json!({ "enum": ["session", "linearizable", "stale"] }), json!("session")),
        "Idempotency-Key" => (json!({ "type": "string", "pattern": "^[!-~]{1,255}$" }), json!("a-key")),
        "id" => (json!({ "type": "string", "pattern": "^[A-Za-z0-9._~-]{1,64}$" }), json!("7")),
        _ => (json!({ "type": "string" }), json!(name)),
    }
}

/// Derives a schema from examples. A field that is missing in one of them is optional.
fn schema(examples: &[&Value]) -> Value {
    let mut types = BTreeSet::new();
    let mut items = Vec::new();
    let mut objects = Vec::new();
    for example in examples {
        types.insert(match example {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(of) => {
                items.extend(of);
                "array"
            }
            Value::Object(fields) => {
                objects.push(fields);
                "object"
            }
        });
    }
    let mut schema = match (types.len(), types.first()) {
        (1, Some(one)) => json!({ "type": one }),
        _ => json!({ "type": types }),
    };
    if types.contains("integer") {
        schema["format"] = "int64".into();
    }
    if !items.is_empty() {
        schema["items"] = self::schema(&items);
    }
    if !objects.is_empty() {
        let names: BTreeSet<&String> = objects.iter().flat_map(|fields| fields.keys()).collect();
        let of =
            |name: &&String| self::schema(&objects.iter().filter_map(|fields| fields.get(*name)).collect::<Vec<_>>());
        schema["properties"] = names.iter().map(|name| ((*name).clone(), of(name))).collect::<Map<_, _>>().into();
        let always = names.into_iter().filter(|name| objects.iter().all(|fields| fields.contains_key(*name)));
        schema["required"] = always.cloned().collect::<Vec<_>>().into();
    }
    schema
}

/// The schema of the fields that every problem can have. Some problems have more.
fn problem_schema() -> Value {
    let error = json!({ "path": "quantity", "reason": "expected 1 to 1000000" });
    let all = json!({
        "type": "/_corduroy/problems/rule-violated", "title": "Invalid value", "status": 422,
        "detail": "quantity: expected 1 to 1000000", "instance": "/seats/7", "idempotencyKey": "a-key",
        "errors": [error],
    });
    let least = json!({ "type": "", "title": "", "status": 404, "detail": "" });
    schema(&[&all, &least])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_missing_in_an_example_is_optional() {
        let full = json!({ "a": 1, "b": [{ "c": "x" }], "d": null });
        let less = json!({ "a": null, "d": null });
        let expected = json!({
            "type": "object", "required": ["a", "d"], "properties": {
                "a": { "type": ["integer", "null"], "format": "int64" },
                "b": { "type": "array", "items": {
                    "type": "object", "required": ["c"], "properties": { "c": { "type": "string" } },
                } },
                "d": { "type": "null" },
            },
        });
        assert_eq!(schema(&[&full, &less]), expected);
        assert_eq!(schema(&[&json!([["3", 2]])])["items"]["items"]["type"], json!(["integer", "string"]));
    }
}
