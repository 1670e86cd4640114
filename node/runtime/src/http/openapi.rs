//! `GET /openapi.json`: the OpenAPI document, generated from the routes. Schemas are derived from the types of their bodies.
use super::{
    consistency::Freshness,
    problem::{self, ProblemKinds},
    routes::{MakeSchema, Route, Success},
};
use crate::{access::RouteAccess, program};
use axum::http::{Method, StatusCode};
use schemars::{
    JsonSchema, SchemaGenerator,
    generate::{Contract, SchemaSettings},
};
use serde_json::{Map, Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Problems that every mutation can return.
const MUTATIONS: [&str; 11] = [
    "malformed",
    "too-slow",
    "too-large",
    "unsupported-encoding",
    "idempotency-mismatch",
    "rate-limited",
    "no-quorum",
    "cluster-held",
    "overloaded",
    "disk-full",
    "outcome-unknown",
];
/// Problems that every read can return.
const READS: [&str; 2] = ["malformed", "no-quorum"];

/// Where the named schemas are. Those of requests are apart until [`DocumentBuilder::finish`].
const SCHEMAS: &str = "#/components/schemas/";
const INPUTS: &str = "#/inputs/";

/// What `/openapi.json` says of a route of the program: see [`Http::describe`](super::Http::describe). The schemas are derived from
/// the types, and have their names and doc comments.
///
/// ```
/// # use corduroy_node::{axum::http::StatusCode, http::Operation, schemars::JsonSchema};
/// #[derive(JsonSchema)]
/// struct Hold {
///     customer: String,
/// }
/// Operation::new("Hold a seat").id("holdSeat").body::<Hold>().json::<u64>(StatusCode::OK, "the price");
/// ```
#[derive(Clone, Debug, Default)]
pub struct Operation {
    fields: Map<String, Value>,
    body: Option<MakeSchema>,
    query: Option<MakeSchema>,
    successes: Vec<Success>,
}

impl Operation {
    /// An operation with this summary.
    pub fn new(summary: &str) -> Self {
        Operation::default().field("summary", summary)
    }

    /// As [`Route::id`].
    pub fn id(self, id: &str) -> Self {
        self.field("operationId", id)
    }

    /// Sets the type of the JSON body of requests.
    pub fn body<T: JsonSchema>(self) -> Self {
        Operation { body: Some(SchemaGenerator::subschema_for::<T>), ..self }
    }

    /// Adds a query parameter for each field of a struct.
    pub fn query<T: JsonSchema>(self) -> Self {
        Operation { query: Some(T::json_schema), ..self }
    }

    /// Adds a response whose body is the JSON of a `T`.
    pub fn json<T: JsonSchema>(mut self, status: StatusCode, description: &'static str) -> Self {
        self.successes.push(Success { status, schema: Some(SchemaGenerator::subschema_for::<T>), description });
        self
    }

    /// Adds a response without a JSON body.
    pub fn response(mut self, status: StatusCode, description: &'static str) -> Self {
        self.successes.push(Success { status, schema: None, description });
        self
    }

    /// Sets any field of an OpenAPI operation, such as `tags` or `deprecated`.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.into(), value.into());
        self
    }
}

impl From<&str> for Operation {
    fn from(summary: &str) -> Self {
        Operation::new(summary)
    }
}

/// The OpenAPI document of a node.
pub(crate) struct Document {
    pub(crate) json: Value,
    pub(crate) kinds: ProblemKinds,
    /// Held by the next request for it.
    pub(super) turn: tokio::sync::Mutex<()>,
}

pub(crate) struct DocumentBuilder {
    json: Value,
    kinds: ProblemKinds,
    /// The types as they are read, and as they are written.
    inputs: SchemaGenerator,
    outputs: SchemaGenerator,
}

impl DocumentBuilder {
    /// Creates a document without paths. `version`: that of the program.
    pub(crate) fn new(version: &str, kinds: ProblemKinds) -> Self {
        let description = format!(
            "Any node answers. Errors of nodes and services are problems (RFC 9457); {}{{name}} explains each.",
            problem::PATH
        );
        let mut outputs = generator(Contract::Serialize, SCHEMAS);
        outputs.subschema_for::<problem::Body<'_>>();
        let token = "From the command `access token`. A cluster without a cluster key needs none.";
        let json = json!({
            "openapi": "3.1.0",
            "info": { "title": program::name(), "version": version, "description": description },
            "paths": {},
            "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": token } } },
        });
        DocumentBuilder { json, kinds, inputs: generator(Contract::Deserialize, INPUTS), outputs }
    }

    /// Adds an operation. Its tag is the first segment of its path, unless it has one.
    fn add(&mut self, method: &Method, path: &str, is_public: bool, mut operation: Value) {
        if !is_public && operation["security"].is_null() {
            operation["security"] = json!([{ "token": [] }]);
        }
        if operation["tags"].is_null() {
            let mut segments = path.split('/').filter(|segment| !["", "_corduroy"].contains(segment));
            operation["tags"] = json!([segments.next().unwrap_or("/")]);
        }
        self.json["paths"][path][method.as_str().to_lowercase()] = operation;
    }

    /// Adds a route of the table.
    pub(crate) fn add_route(&mut self, route: &Route) {
        let is_public = route.access == RouteAccess::Public;
        let common: &[&str] = if route.method.is_safe() { &READS } else { &MUTATIONS };
        let mut responses = self.responses(&route.successes, route.media);
        responses
            .extend(problem_responses(&[common, access_problems(is_public), route.problems].concat(), &self.kinds));
        let mut operation = json!({ "operationId": route.id, "summary": route.summary, "parameters": parameters(route), "responses": responses });
        if let Some((make, example)) = route.body_schema.zip(route.body) {
            let example: Value = serde_json::from_str(example).unwrap_or_default();
            let content = json!({ "schema": make(&mut self.inputs), "example": example });
            operation["requestBody"] = json!({ "content": { "application/json": content } });
        }
        self.add(&route.method, route.path, is_public, operation);
    }

    fn responses(&mut self, successes: &[Success], media: Option<&str>) -> Map<String, Value> {
        let response = |success: &Success| {
            let mut response = json!({ "description": success.description });
            if let Some(media) = media {
                response["content"] = json!({ media: { "schema": { "type": "string" } } });
            } else if let Some(make) = success.schema {
                response["content"] = json!({ "application/json": { "schema": make(&mut self.outputs) } });
            }
            (success.status.as_str().to_owned(), response)
        };
        successes.iter().map(response).collect()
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
        self.add(
            &Method::GET,
            path,
            access == RouteAccess::Public,
            json!({ "summary": summary, "tags": ["node"], "responses": responses }),
        );
    }

    /// Adds a route of the program's router.
    pub(crate) fn add_own(&mut self, method: &Method, path: &str, is_public: bool, described: Operation) {
        let path = path.replace("{*", "{");
        let parameter = |name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" }, "example": name });
        let names = path.split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0));
        let mut responses = problem_responses(access_problems(is_public), &self.kinds);
        responses.extend(self.responses(&described.successes, None));
        responses.insert("default".into(), json!({ "description": "any other response of the program" }));
        let mut parameters = Vec::from_iter(names.map(parameter));
        let query = described.query.map(|make| make(&mut self.inputs).to_value()).unwrap_or_default();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required =
                query["required"].as_array().is_some_and(|names| names.iter().any(|required| required == name));
            let description = schema["description"].as_str().unwrap_or_default();
            parameters.push(json!({ "name": name, "in": "query", "required": required, "description": description, "schema": schema }));
        }
        let mut operation = json!({ "parameters": parameters, "responses": responses });
        if let Some(make) = described.body {
            let content = json!({ "application/json": { "schema": make(&mut self.inputs) } });
            operation["requestBody"] = json!({ "required": true, "content": content });
        }
        described.fields.into_iter().for_each(|(name, value)| operation[name] = value);
        self.add(method, &path, is_public, operation);
    }

    /// Describes `alias` like `path`.
    pub(crate) fn add_alias(&mut self, alias: &str, path: &str) {
        if let Some(mut methods) = self.json["paths"].get(path).cloned() {
            members(&mut methods).for_each(|(_, operation)| operation["operationId"] = Value::Null);
            self.json["paths"][alias] = methods;
        }
    }

    /// Adds the schemas, and the operation ids that are missing. The error names an id that two operations have.
    pub(crate) fn finish(mut self) -> Result<Arc<Document>, String> {
        let mut ids = BTreeSet::new();
        let mut unnamed = Vec::new();
        for (path, methods) in members(&mut self.json["paths"]) {
            for (method, operation) in members(methods) {
                match operation["operationId"].as_str() {
                    Some(id) if !ids.insert(id.to_owned()) => {
                        return Err(format!("two routes have the operation id {id:?}"));
                    }
                    Some(_) => {}
                    None => unnamed.push((default_id(method, path), operation)),
                }
            }
        }
        for (id, operation) in unnamed {
            let mut candidates = [id.clone()].into_iter().chain((2..).map(|number| format!("{id}{number}")));
            operation["operationId"] = candidates.find(|id| ids.insert(id.clone())).into();
        }
        let mut schemas = self.outputs.take_definitions(true);
        let mut references = BTreeMap::new();
        for (name, schema) in self.inputs.take_definitions(true) {
            // A type may have other required fields when it is read.
            let mut unique = name.clone();
            while schemas.get(&unique).is_some_and(|other| *other != schema) {
                unique.push_str("Input");
            }
            references.insert(name.clone(), unique.clone());
            schemas.insert(unique, schema);
        }
        self.json["components"]["schemas"] = schemas.into();
        rename_inputs(&mut self.json, &references);
        Ok(Arc::new(Document { json: self.json, kinds: self.kinds, turn: Default::default() }))
    }
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

/// Points the references to the schemas of requests at their final names.
fn rename_inputs(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::String(text) => {
            if let Some(name) = text.strip_prefix(INPUTS) {
                *text = format!("{SCHEMAS}{}", names.get(name).map_or(name, String::as_str));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| rename_inputs(item, names)),
        other => members(other).for_each(|(_, member)| rename_inputs(member, names)),
    }
}

/// Such as `getSeatsById`.
fn default_id(method: &str, path: &str) -> String {
    let path = if path == "/" { "root".into() } else { path.replace('{', "by-") };
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter_map(|word| word.split_at_checked(1));
    words.fold(method.to_owned(), |id, (first, rest)| id + &first.to_uppercase() + rest)
}

fn generator(contract: Contract, path: &'static str) -> SchemaGenerator {
    let mut settings = SchemaSettings::draft2020_12();
    settings.contract = contract;
    settings.definitions_path = path.into();
    // Generators of clients take `{}` for any value, but not `true`.
    let mut replace = schemars::transform::ReplaceBoolSchemas::default();
    replace.skip_additional_properties = true;
    settings.with_transform(replace).into_generator()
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
            Freshness::Linearizable => "consistency; default: linearizable",
            _ => "consistency; default: session",
        };
        all.push(parameter("query", "consistency", description));
    } else if route.has_sessions && route.headers.iter().all(|(name, _)| *name != "Idempotency-Key") {
        all.push(parameter("header", "Idempotency-Key", "a request repeated with the same key takes effect once"));
    }
    all.extend(route.headers.iter().map(|(name, description)| parameter("header", name, description)));
    let session = "token of an earlier response; this response includes at least the same data";
    all.extend(route.has_sessions.then(|| parameter("header", "Corduroy-Session", session)));
    all
}

/// Schema and example of a parameter that all routes have, or else of a text.
fn schema_and_example(name: &str) -> (Value, Value) {
    match name {
        "limit" => (json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX }), json!(10)),
        "consistency" => (json!({ "type": "string", "enum": ["session", "linearizable", "stale"] }), json!("session")),
        "Idempotency-Key" => (json!({ "type": "string", "pattern": "^[!-~]{1,255}$" }), json!("a-key")),
        _ => (json!({ "type": "string" }), json!(name)),
    }
}
