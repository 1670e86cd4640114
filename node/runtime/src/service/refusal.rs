//! Refusals for business reasons, such as insufficient credit. A refusal is a valid, final answer.
use corduroy_proto::runtime as pb;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, fmt};

/// The service refuses a command for a business reason. Clients recognize it by its name, and get details as named
/// values.
///
/// Its JSON has `name`, `detail` and, if there are any, `fields`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "RefusalJson", into = "RefusalJson")]
pub struct Refusal(pub(crate) pb::Refusal);

#[derive(Serialize, Deserialize)]
struct RefusalJson {
    name: String,
    detail: String,
    /// Not a [`Map`]: workflows store this, and the order of a `Map` depends on a feature of `serde_json`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    fields: BTreeMap<String, Value>,
}

impl From<Refusal> for RefusalJson {
    fn from(refusal: Refusal) -> Self {
        RefusalJson { fields: refusal.fields().into_iter().collect(), name: refusal.0.name, detail: refusal.0.detail }
    }
}

impl From<RefusalJson> for Refusal {
    fn from(RefusalJson { name, detail, fields }: RefusalJson) -> Self {
        let add = |refusal: Refusal, (name, value): (String, Value)| match (value.as_i64(), value) {
            (Some(number), _) => refusal.number(&name, number),
            (_, Value::Bool(flag)) => refusal.flag(&name, flag),
            (_, Value::String(text)) => refusal.text(&name, text),
            (_, other) => refusal.text(&name, other.to_string()),
        };
        fields.into_iter().fold(Refusal::new(name, detail), add)
    }
}

impl Refusal {
    /// The refusal of a command that cannot be encoded or decoded.
    pub(crate) fn malformed(why: impl fmt::Display) -> Self {
        Refusal::new("malformed", why.to_string()).text("path", "")
    }

    /// Creates a refusal. `name` identifies the reason and must stay the same in later versions. `detail` explains it
    /// in a sentence for people.
    pub fn new(name: impl Into<String>, detail: impl Into<String>) -> Self {
        Refusal(pb::Refusal { name: name.into(), detail: detail.into(), extras: Vec::new() })
    }

    /// Creates the refusal `rule-violated`: the value at `path` is not allowed. `path` names a field of the command.
    pub fn rule(path: impl Into<String>, reason: impl Into<String>) -> Self {
        Refusal::new("rule-violated", reason).text("path", path)
    }

    /// Creates the refusal `not-found`: the command is about something that does not exist. Its HTTP status is 404.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Refusal::new("not-found", detail)
    }

    /// Adds a text.
    pub fn text(self, name: &str, text: impl Into<String>) -> Self {
        self.with(name, pb::extra::Value::Text(text.into()))
    }

    /// Adds a number.
    pub fn number(self, name: &str, number: i64) -> Self {
        self.with(name, pb::extra::Value::Number(number))
    }

    /// Adds a boolean.
    pub fn flag(self, name: &str, flag: bool) -> Self {
        self.with(name, pb::extra::Value::Flag(flag))
    }

    fn with(mut self, name: &str, value: pb::extra::Value) -> Self {
        self.0.extras.push(pb::Extra { name: name.into(), value: Some(value) });
        self
    }

    /// The name that identifies the reason, such as `out-of-credit`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The explanation for people.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The texts, numbers and booleans that were added, by name.
    pub fn fields(&self) -> Map<String, Value> {
        let fields = self.0.extras.iter().filter_map(|pb::Extra { name, value }| {
            let value = match value.as_ref()? {
                pb::extra::Value::Text(text) => Value::from(text.as_str()),
                pb::extra::Value::Number(number) => Value::from(*number),
                pb::extra::Value::Flag(flag) => Value::from(*flag),
            };
            Some((name.clone(), value))
        });
        fields.collect()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.name, self.0.detail)
    }
}
