//! Reads settings one by one. The line that reads a setting has its key, its default and its range.
use super::{
    ConfigError,
    flags::{FLAG_KEYS, Flags, NodeEntry},
    secrets,
    units::{Names, Size, Span, Switch},
};
use corduroy_proto::v1::SharedSetting;
use figment::{Figment, value::Value};
use serde::de::DeserializeOwned;
use std::{collections::BTreeMap, fmt::Display, net::SocketAddr, ops::RangeInclusive, path::Path, time::Duration};

/// Reads the settings of a node or an application, and remembers their keys.
///
/// An invalid value is replaced by the default, and its error is reported after all settings have been read.
pub struct SettingsReader {
    figment: Figment,
    pub(super) flags: Flags,
    pub(super) keys: Vec<String>,
    /// By the key of each number.
    pub(super) ranges: BTreeMap<String, NumberDescription>,
    pub(super) errors: Vec<ConfigError>,
    /// The values in effect, as texts that are equal if the values are. Secrets and results of `get` are never here.
    values: BTreeMap<String, String>,
    /// The keys that should have the same value on all nodes.
    pub(super) shared_keys: Vec<String>,
    secret_keys: Vec<String>,
    /// The addresses to listen on, by their keys.
    pub(super) listeners: BTreeMap<String, SocketAddr>,
}

/// The default and the range of a number, as text.
#[derive(Clone, Default)]
pub(super) struct NumberDescription {
    pub(super) default: String,
    pub(super) range: String,
}

/// A reader without sources: every setting has its default.
impl Default for SettingsReader {
    fn default() -> Self {
        SettingsReader::new(Figment::new())
    }
}

impl SettingsReader {
    pub(super) fn new(figment: Figment) -> Self {
        let flags = figment.extract();
        let keys = FLAG_KEYS.iter().map(ToString::to_string).collect();
        let mut reader = SettingsReader {
            figment,
            flags: Flags::default(),
            keys,
            ranges: BTreeMap::new(),
            errors: Vec::new(),
            values: BTreeMap::new(),
            shared_keys: Vec::new(),
            secret_keys: Vec::new(),
            listeners: BTreeMap::new(),
        };

        match flags {
            Ok(flags) => reader.flags = flags,
            Err(error) => reader.refuse_type(&error.path.join("."), &error),
        }
        reader
    }

    /// A reader with the default settings of a node that runs with `insecure_dev`.
    #[cfg(feature = "testing")]
    pub fn without_security() -> Self {
        SettingsReader::new(Figment::from(("insecure_dev", true)))
    }

    /// A value of any type. `None`: it is not set, or invalid.
    pub fn get<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        self.keys.push(key.to_owned());
        let value = self.figment.find_value(key).ok()?;
        value.deserialize().inspect_err(|error| self.refuse_type(key, error)).ok()
    }

    /// Calls `read`, whose settings should be equal on all nodes: `status` warns while they differ, and shows their values.
    /// [`secrets`](SettingsReader::secrets) and values from [`get`](SettingsReader::get) are not compared.
    pub fn shared<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let first = self.keys.len();
        let settings = read(self);
        self.shared_keys.extend_from_slice(&self.keys[first..]);
        settings
    }

    /// The values of the shared keys, sorted by key.
    pub(super) fn shared_settings(&self) -> Vec<SharedSetting> {
        let shared = self.values.iter().filter(|(key, _)| self.shared_keys.contains(*key));
        shared.map(|(key, value)| SharedSetting { key: key.clone(), value: value.clone() }).collect()
    }

    pub(super) fn remember(&mut self, key: &str, value: impl Display) {
        self.values.insert(key.to_owned(), value.to_string());
    }

    /// Whether a source has a value for this key.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.figment.contains(key)
    }

    /// The source of a value, such as `in node.toml`. `None`: it is not set.
    pub(super) fn source_of(&self, key: &str) -> Option<&str> {
        self.figment.find_metadata(key).map(|metadata| &*metadata.name)
    }

    /// A value as its source has it, or else its default. Secrets are hidden.
    pub(super) fn show(&self, key: &str) -> Option<String> {
        match self.figment.find_value(key) {
            Ok(_) if self.secret_keys.iter().any(|secret| secret == key) => Some("(secret)".into()),
            Ok(Value::String(_, text)) => Some(secrets::hide_in_urls(&text)),
            Ok(value) => serde_json::to_string(&value).ok().map(|json| secrets::hide_in_urls(&json)),
            Err(_) => self.ranges.get(key).map(|number| &number.default).or(self.values.get(key)).cloned(),
        }
    }

    /// The file that has the value of this key. `None`: it is not set, or has another source.
    pub(super) fn file_of(&self, key: &str) -> Option<&Path> {
        self.figment.find_metadata(key)?.source.as_ref()?.file_path()
    }

    /// A number.
    pub fn number<T>(&mut self, key: &str, default: T, range: RangeInclusive<T>) -> T
    where
        T: Copy + DeserializeOwned + Display + PartialOrd,
    {
        self.describe(key, default, &range);
        let value = self.get(key).unwrap_or(default);
        self.remember(key, value);
        self.check(key, value, &range).unwrap_or(default)
    }

    /// A number that has no default.
    pub fn optional<T>(&mut self, key: &str, range: RangeInclusive<T>) -> Option<T>
    where
        T: Copy + DeserializeOwned + Display + PartialOrd,
    {
        self.describe(key, "none", &range);
        let value = self.get::<T>(key);
        self.remember(key, value.map_or_else(|| "none".to_owned(), |value| value.to_string()));
        self.check(key, value?, &range)
    }

    fn describe(&mut self, key: &str, default: impl Display, range: &RangeInclusive<impl Display>) {
        let range = format!("{} to {}", range.start(), range.end());
        self.ranges.insert(key.to_owned(), NumberDescription { default: default.to_string(), range });
    }

    /// A number of bytes, such as `"4MiB"`.
    pub fn size(&mut self, key: &str, default: u64, range: RangeInclusive<u64>) -> u64 {
        let Size(bytes) = self.number(key, Size(default), Size(*range.start())..=Size(*range.end()));
        // The text of a size is rounded.
        self.remember(key, format!("{bytes} bytes"));
        bytes
    }

    /// A time such as `"250ms"`.
    pub fn time(&mut self, key: &str, default: Duration, range: RangeInclusive<Duration>) -> Duration {
        self.number(key, Span(default), spans(&range)).0
    }

    /// A time that has no default.
    pub fn optional_time(&mut self, key: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
        self.optional(key, spans(&range)).map(|time| time.0)
    }

    /// A list of times such as `["5s", "25s"]` or `"5s, 25s"`, each within the range.
    pub fn times(&mut self, key: &str, default: Vec<Duration>, range: RangeInclusive<Duration>) -> Vec<Duration> {
        let times: Vec<Duration> = match self.get(key) {
            Some(Names(texts)) => texts.iter().filter_map(|text| self.parse_time(key, text, &range)).collect(),
            None => default,
        };

        let texts = Vec::from_iter(times.iter().map(|time| Span(*time).to_string()));
        self.remember(key, format!("{texts:?}"));
        times
    }

    /// Parses an element of a list of times. Refuses one that is invalid or out of range.
    fn parse_time(&mut self, key: &str, text: &str, range: &RangeInclusive<Duration>) -> Option<Duration> {
        let time =
            text.parse::<Span>().map_err(|error| self.refuse(key, format!("{text:?}"), error.to_string())).ok()?;
        self.check(key, time, &spans(range)).map(|Span(time)| time)
    }

    /// A list of names: `"A, B"` or `["A", "B"]`.
    pub fn names(&mut self, key: &str, default: Vec<String>) -> Vec<String> {
        let names = self.get(key).map_or(default, |names: Names| names.0);
        self.remember(key, format!("{names:?}"));
        names
    }

    /// Secrets, written like [`names`](SettingsReader::names). They are refused unless they are in a file that other users
    /// can neither read nor change.
    pub fn secrets(&mut self, key: &str) -> Vec<String> {
        self.secret_keys.push(key.to_owned());
        let values = self.get(key).map_or_else(Vec::new, |names: Names| names.0);
        // An empty variable has no secrets.
        if !values.is_empty()
            && let Some(problem) = secrets::refusal(self.file_of(key))
        {
            // The secrets are not shown.
            self.refuse(key, "...", problem);
        }
        values
    }

    /// Whether something is enabled. In an environment variable `1`, `yes`, `on` and their opposites are valid, too.
    pub fn switch(&mut self, key: &str, default: bool) -> bool {
        let is_on = self.get(key).and_then(|switch: Switch| switch.0).unwrap_or(default);
        self.remember(key, is_on);
        is_on
    }

    /// Whether the node runs without encryption and authentication (`insecure_dev`).
    pub fn is_insecure(&self) -> bool {
        self.flags.insecure_dev.unwrap_or_default()
    }

    /// Whether any node of the cluster runs a service, according to this configuration.
    pub fn is_hosted(&self, service: &str) -> bool {
        let hosts = |services: &[String]| services.is_empty() || services.iter().any(|name| name == service);
        let own = self.flags.services.as_deref().unwrap_or_default();
        let by_node = |node: &NodeEntry| match &node.services {
            _ if Some(node.id) == self.flags.node_id && !own.is_empty() => hosts(own),
            Some(services) => hosts(services),
            None => true,
        };

        let nodes = self.flags.nodes.as_deref().unwrap_or_default();
        // A node that joins a cluster need not know what the others run. By default that is everything.
        (nodes.is_empty() && self.flags.join.is_some()) || nodes.iter().any(by_node)
    }

    /// Refuses a value. `problem` says what is wrong and which values are allowed.
    pub fn refuse(&mut self, key: &str, value: impl Display, problem: impl Into<String>) {
        let error = self.wrong(key, value, problem);
        self.errors.push(error);
    }

    /// The error for an invalid value, with the source of the value.
    pub(super) fn wrong(&self, key: &str, value: impl Display, problem: impl Into<String>) -> ConfigError {
        // Elements of a list have the source of the list.
        let top = key.split('[').next().unwrap_or(key);
        let origin = self.source_of(top).unwrap_or("default");
        let [value, problem] = [value.to_string(), problem.into()].map(|text| secrets::hide_in_urls(&text));
        ConfigError::Value { key: key.into(), value, origin: origin.into(), problem }
    }

    /// Returns the value if it is within the range, and refuses it otherwise.
    fn check<T: Display + PartialOrd>(&mut self, key: &str, value: T, range: &RangeInclusive<T>) -> Option<T> {
        if range.contains(&value) {
            return Some(value);
        }
        self.refuse(key, value, format!("must be from {} to {}", range.start(), range.end()));
        None
    }

    fn refuse_type(&mut self, key: &str, error: &figment::Error) {
        let value = self.figment.find_value(key).map_or_else(|_| "?".to_owned(), |value| to_toml(&value));
        self.refuse(key, value, error.kind.to_string());
    }
}

fn spans(range: &RangeInclusive<Duration>) -> RangeInclusive<Span> {
    Span(*range.start())..=Span(*range.end())
}

/// A value as it is written in TOML. Tables and lists are abbreviated.
fn to_toml(value: &Value) -> String {
    match value {
        Value::String(_, text) => format!("{text:?}"),
        Value::Bool(_, flag) => flag.to_string(),
        Value::Num(_, number) => match (number.to_u128(), number.to_i128()) {
            (Some(whole), _) => whole.to_string(),
            (_, Some(whole)) => whole.to_string(),
            _ => number.to_f64().unwrap_or_default().to_string(),
        },
        Value::Dict(..) => "{...}".to_owned(),
        Value::Array(..) => "[...]".to_owned(),
        other => format!("{other:?}"),
    }
}
