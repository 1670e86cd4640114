//! `GET /openapi.json`: the OpenAPI document, generated from the routes. Schemas are derived from the types of their bodies.
use super::{
    consistency::Freshness,
    endpoint::{Access, Declaration},
    problem::{self, ProblemKinds},
    table::{self, RouteTable},
};
use crate::{config::ConfigError, program};
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use schemars::{
    Schema, SchemaGenerator,
    generate::{Contract, SchemaSettings},
};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Problems that every mutation can return.
const MUTATIONS: [&str; 12] = [
    "malformed",
    "cross-site",
    "too-slow",
    "too-large",
    "unsupported-encoding",
    "rate-limited",
    "no-quorum",
    "cluster-held",
    "service-paused",
    "overloaded",
    "disk-full",
    "outcome-unknown",
];
/// Problems that every read can return.
const READS: [&str; 2] = ["malformed", "no-quorum"];

/// Where the named schemas are. The schemas of requests are kept separately until [`DocumentBuilder::finish`].
const SCHEMAS: &str = "#/components/schemas/";
const INPUTS: &str = "#/inputs/";

/// The methods with which an endpoint for all methods is described.
const USUAL_METHODS: [Method; 5] = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];

/// Creates the JSON schema of a type.
type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The description of an endpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operation {
    pub(super) conventions: Conventions,
    /// Fields of the OpenAPI operation that are set as they are, such as `summary`.
    pub(super) fields: Map<String, Value>,
    /// Schemas by name.
    pub(super) path_parameters: BTreeMap<&'static str, Value>,
    /// Structs whose fields are query parameters. Of two fields with one name, the later one counts.
    pub(super) queries: Vec<MakeSchema>,
    /// Descriptions by name.
    pub(super) headers: BTreeMap<&'static str, &'static str>,
    pub(super) body: Option<RequestBody>,
    /// An example of the body, as JSON.
    pub(super) example: Option<&'static str>,
    pub(super) successes: Vec<Success>,
    /// The media type of the successful responses. `None`: JSON.
    pub(super) media: Option<&'static str>,
    /// The names of problems beside the common ones.
    pub(super) problems: Vec<&'static str>,
}

/// The parameters and problems that an endpoint shares with others of its kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Conventions {
    /// The conventions of requests to services: `consistency`, idempotency keys and session tokens.
    #[default]
    Services,
    /// The conventions of requests to the log: `consistency`, but no idempotency keys or session tokens.
    Log,
    /// No common parameters or problems, as for health checks.
    Probe,
    /// The endpoint is for browsers, and is left out of the document.
    Hidden,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RequestBody {
    pub(super) schema: MakeSchema,
    pub(super) is_required: bool,
}

/// A response whose body is not a problem (RFC 9457), usually a success.
#[derive(Clone, Debug)]
pub(super) struct Success {
    pub(super) status: StatusCode,
    /// The schema of its JSON body. `None`: there is no such body.
    pub(super) schema: Option<MakeSchema>,
    pub(super) description: &'static str,
}

impl Operation {
    pub(super) fn query_names(&self) -> Vec<String> {
        self.query_parameters(&mut SchemaGenerator::default()).into_keys().collect()
    }

    /// The query parameters as OpenAPI has them, by name.
    fn query_parameters(&self, generator: &mut SchemaGenerator) -> BTreeMap<String, Value> {
        let mut parameters = BTreeMap::new();
        for make in &self.queries {
            let mut query = make(generator).to_value();
            let required = query["required"].as_array().cloned().unwrap_or_default();

            for (name, schema) in members(&mut query["properties"]) {
                let description = schema.as_object_mut().and_then(|schema| schema.remove("description"));
                let description = description.as_ref().and_then(Value::as_str).unwrap_or_default();
                let mut parameter = parameter("query", name, description, without_null(schema.take()));
                parameter["required"] = required.iter().any(|required| required == name).into();
                parameters.insert(name.clone(), parameter);
            }
        }
        parameters
    }
}

/// An `Option` is a parameter that can be missing, and not one that can be null.
fn without_null(mut schema: Value) -> Value {
    if let Some([other, null]) = schema["type"].as_array().map(Vec::as_slice)
        && null == "null"
    {
        schema["type"] = other.clone();
    }
    schema
}

/// The OpenAPI document of a node.
#[derive(Default)]
pub(crate) struct Document {
    /// As text. A tree of values would take many times the memory.
    pub(super) json: Bytes,
    /// Makes requests for the document wait in line, which limits their rate.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Document {
    /// Describes the routes of a table. `version`: the version of the program. The error names a mistake in a description.
    pub(crate) fn new(table: &RouteTable, version: &str, kinds: &ProblemKinds) -> Result<Self, ConfigError> {
        let mut builder = DocumentBuilder::new(version, kinds);
        for (place, endpoint) in table.endpoints() {
            let declared = &endpoint.declared;
            let Some(path) = place.path().filter(|_| declared.operation.conventions != Conventions::Hidden) else {
                continue;
            };
            check(&declared.operation, kinds, &table::name(place, endpoint))?;

            let path = path.replace("{*", "{");
            match &declared.method {
                Some(method) => builder.add(method, &path, declared),
                None => {
                    let has_own =
                        |method| table.0[place].iter().any(|own| own.declared.method.as_ref() == Some(method));
                    USUAL_METHODS
                        .iter()
                        .filter(|method| !has_own(method))
                        .for_each(|method| builder.add(method, &path, declared));
                }
            }
        }
        builder.finish()
    }
}

/// Refuses a description that names an unknown problem, or whose example is not JSON.
fn check(operation: &Operation, kinds: &ProblemKinds, route: &str) -> Result<(), ConfigError> {
    if let Some(name) = operation.problems.iter().find(|name| kinds.find(name).is_none()) {
        return Err(ConfigError::Http(format!(
            "{route} refuses with {name:?}, which has no kind: add one with `problems`"
        )));
    }
    match operation.example.map(serde_json::from_str::<Value>) {
        Some(Err(error)) => Err(ConfigError::Http(format!("the example of {route} is not JSON: {error}"))),
        _ => Ok(()),
    }
}

struct DocumentBuilder<'k> {
    json: Value,
    kinds: &'k ProblemKinds,
    /// Generates the schemas of types as they are deserialized from requests.
    inputs: SchemaGenerator,
    /// Generates the schemas of types as they are serialized in responses.
    outputs: SchemaGenerator,
}

impl<'k> DocumentBuilder<'k> {
    /// Creates a document without paths.
    fn new(version: &str, kinds: &'k ProblemKinds) -> Self {
        let description = format!(
            "Any node answers. Errors of nodes and services are problems (RFC 9457); {}{{name}} explains each.",
            problem::PATH
        );
        let token = "From the command `access token`. A cluster without a cluster key needs none.";
        let json = json!({
            "openapi": "3.1.0",
            "info": { "title": program::name(), "version": version, "description": description },
            "paths": {},
            "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": token } } },
        });

        let mut outputs = generator(Contract::Serialize, SCHEMAS);
        outputs.subschema_for::<problem::Body<'_>>();
        DocumentBuilder { json, kinds, inputs: generator(Contract::Deserialize, INPUTS), outputs }
    }

    /// Adds an operation. Its tag is the first segment of its path, unless it has one.
    fn add(&mut self, method: &Method, path: &str, declared: &Declaration) {
        let described = &declared.operation;
        let is_public = matches!(declared.access, Access::Public | Access::InHandler);
        let tag = path.split('/').find(|segment| !["", "_corduroy"].contains(segment)).unwrap_or("/");
        let mut operation = json!({
            "tags": [tag],
            "parameters": self.parameters(method, path, declared),
            "responses": self.responses(method, described, is_public),
        });

        if !is_public {
            let rights = if let Access::Needs(rights) = &declared.access { &rights[..] } else { &[] };
            operation["security"] = json!([{ "token": Vec::from_iter(rights.iter().map(|right| right.rule())) }]);
        }
        if let Some(RequestBody { schema, is_required }) = described.body {
            let mut content = json!({ "schema": inline(schema, &mut self.inputs) });
            if let Some(example) = described.example {
                content["example"] = serde_json::from_str(example).expect("the example was checked");
            }
            operation["requestBody"] = json!({ "required": is_required, "content": { "application/json": content } });
        }
        for (name, value) in &described.fields {
            operation[name] = value.clone();
        }

        self.json["paths"][path][method.as_str().to_lowercase()] = operation;
    }

    fn parameters(&mut self, method: &Method, path: &str, declared: &Declaration) -> Vec<Value> {
        let described = &declared.operation;
        let names = path.split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0));
        let mut all = Vec::from_iter(names.map(|name| path_parameter(name, described.path_parameters.get(name))));
        all.extend(described.query_parameters(&mut self.inputs).into_values());
        all.extend(
            described.headers.iter().map(|(name, description)| parameter("header", name, description, any_text())),
        );

        if method.is_safe() && described.conventions != Conventions::Probe {
            let description = match declared.freshness {
                Freshness::Nearby => "Default: the data of this node, at least up to Corduroy-Session.",
                Freshness::Linearizable => "Default: linearizable.",
                Freshness::Session => "Default: session.",
                Freshness::Stale => "Default: stale.",
            };
            let values = json!({ "type": "string", "enum": ["session", "linearizable", "stale"] });
            all.push(parameter("query", "consistency", description, values));
        }
        if described.conventions == Conventions::Services {
            if !method.is_safe() {
                let description = "A request that is repeated with the same key takes effect once.";
                let key = json!({ "type": "string", "pattern": "^[!-~]{1,255}$" });
                all.push(parameter("header", "Idempotency-Key", description, key));
            }
            let description = "The token of an earlier response. This response includes at least the same data.";
            all.push(parameter("header", "Corduroy-Session", description, any_text()));
        }

        // If the program describes a parameter that is also a common one, keep the program's description.
        let mut seen = BTreeSet::new();
        all.retain(|parameter| seen.insert(format!("{} {}", parameter["in"], parameter["name"])));
        all
    }

    fn responses(&mut self, method: &Method, described: &Operation, is_public: bool) -> Map<String, Value> {
        let common: &[&str] = match described.conventions {
            Conventions::Probe => &[],
            _ if method.is_safe() => &READS,
            _ => &MUTATIONS,
        };
        let of_access: &[&str] = if is_public { &[] } else { &["not-signed-in", "not-allowed"] };
        let of_keys: &[&str] = match described.conventions {
            _ if method.is_safe() => &[],
            Conventions::Services => &["idempotency-mismatch"],
            // These routes refuse idempotency keys.
            _ => &["rule-violated"],
        };
        let problems = [&["unknown-host"], common, of_access, of_keys, &described.problems].concat();
        let mut responses = problem_responses(&problems, self.kinds);

        for Success { status, schema, description } in &described.successes {
            let mut response = json!({ "description": description });
            if let Some(media) = described.media {
                response["content"] = json!({ media: { "schema": any_text() } });
            } else if let Some(make) = schema {
                response["content"] = json!({ "application/json": { "schema": inline(*make, &mut self.outputs) } });
            }
            responses.insert(status.as_str().to_owned(), response);
        }
        if described.successes.is_empty() {
            responses.insert("default".into(), json!({ "description": "any other response of the program" }));
        }
        responses
    }

    /// Adds the schemas, and the operation ids that are missing. The error names an id that two operations have.
    fn finish(mut self) -> Result<Document, ConfigError> {
        let mut ids = BTreeSet::new();
        let mut unnamed = Vec::new();
        for (path, methods) in members(&mut self.json["paths"]) {
            for (method, operation) in members(methods) {
                match operation["operationId"].as_str() {
                    Some(id) if !ids.insert(id.to_owned()) => {
                        return Err(ConfigError::Http(format!("two routes have the operation id {id:?}")));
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
        Ok(Document { json: self.json.to_string().into(), turn: Default::default() })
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

/// The default id of an operation, such as `getSeatsById`.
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

/// A schema for use inside an operation. By itself, the generator transforms only its definitions.
fn inline(make: MakeSchema, generator: &mut SchemaGenerator) -> Schema {
    let mut schema = make(generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema
}

/// The responses for these problems, by status.
fn problem_responses(names: &[&str], kinds: &ProblemKinds) -> Map<String, Value> {
    let mut by_status: BTreeMap<StatusCode, Vec<&str>> = BTreeMap::new();
    for kind in kinds.all().filter(|kind| names.contains(&kind.name)) {
        by_status.entry(kind.status).or_default().push(kind.name);
    }
    by_status.into_iter().map(|(status, names)| (status.as_str().to_owned(), problem_response(&names))).collect()
}

/// The response for problems that have the same status.
fn problem_response(names: &[&str]) -> Value {
    let types: Vec<String> = names.iter().map(|name| format!("{}{name}", problem::PATH)).collect();
    let schema = json!({ "$ref": "#/components/schemas/Problem", "properties": { "type": { "enum": types } } });
    let content = json!({ "application/problem+json": { "schema": schema } });
    json!({ "description": names.join(", "), "content": content })
}

/// Describes a parameter. `place`: `path`, `query` or `header`.
fn parameter(place: &str, name: &str, description: &str, schema: Value) -> Value {
    let mut parameter = json!({ "name": name, "in": place, "schema": schema });
    if !description.is_empty() {
        parameter["description"] = description.into();
    }
    parameter
}

fn path_parameter(name: &str, schema: Option<&Value>) -> Value {
    let mut schema = schema.cloned().unwrap_or_else(any_text);
    let examples = schema.as_object_mut().and_then(|schema| schema.remove("examples"));

    let mut parameter = parameter("path", name, "", schema);
    parameter["required"] = true.into();
    parameter["example"] = examples.and_then(|examples| examples.get(0).cloned()).unwrap_or_else(|| name.into());
    parameter
}

fn any_text() -> Value {
    json!({ "type": "string" })
}
