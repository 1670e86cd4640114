//! Reads the sources of the configuration and merges them.
use super::{
    ConfigError, Listen, NodeConfig, SettingsReader,
    flags::{FLAG_KEYS, Flags, NodeEntry},
    reader::NumberDescription,
    units::{Names, Switch},
};
use figment::{
    Figment, Metadata, Profile, Provider,
    error::Kind,
    providers::{Format, Serialized, Toml},
    value::{Dict, Map, Value},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Path, PathBuf},
};

/// The name of the source that has the flags.
const COMMAND_LINE: &str = "from the command line";

/// The sources of a configuration. Flags override the environment, which overrides the file.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources {
    /// The TOML file, if any.
    pub file: Option<PathBuf>,
    /// Environment variables, by name. See [`ConfigSources::with_process_environment`].
    pub environment: BTreeMap<String, String>,
    /// Values from the command line.
    pub flags: Flags,
}

impl ConfigSources {
    /// Uses the `CORDUROY_` environment variables of this process. Other variables are ignored, even if they are not UTF-8.
    pub fn with_process_environment(mut self) -> Self {
        let text = |bytes: OsString| bytes.to_string_lossy().into_owned();
        let all = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        self.environment = all.filter(|(name, _)| name.starts_with("CORDUROY_")).collect();
        self
    }
}

/// The result of [`NodeConfig::load_with`].
#[derive(Debug)]
pub struct LoadedConfig<A> {
    /// The settings of the node.
    pub node: NodeConfig,
    /// The settings of the program.
    pub own: A,
    /// Each setting of both, sorted by key.
    pub settings: Vec<Setting>,
}

/// The value of a setting, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Its key in the configuration file, such as `limits.record`.
    pub key: String,
    /// The value, for people. That of a secret is `(secret)`. `None`: it is not set, and declares no default.
    pub value: Option<String>,
    /// The source that has won.
    pub origin: Origin,
}

/// Where the value of a setting comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// No source has the setting.
    Default,
    /// The configuration file.
    File(PathBuf),
    /// The environment variable with this name.
    Variable(String),
    /// The command line.
    Flag,
}

impl Setting {
    /// The name of its environment variable.
    pub fn variable(&self) -> String {
        variable_name(&self.key)
    }
}

impl NodeConfig {
    /// Reads, merges and validates the configuration.
    ///
    /// # Errors
    /// The first problem, in one sentence with the key, the value and its source.
    pub fn load(sources: &ConfigSources) -> Result<Self, ConfigError> {
        Ok(NodeConfig::load_with(sources, |_| ())?.node)
    }

    /// As [`NodeConfig::load`]. `read_own` reads the settings of a program from the same sources. It must always read
    /// each of its keys, because all other keys are refused.
    ///
    /// # Errors
    /// As [`NodeConfig::load`].
    pub fn load_with<A>(
        sources: &ConfigSources,
        read_own: impl Fn(&mut SettingsReader) -> A,
    ) -> Result<LoadedConfig<A>, ConfigError> {
        let of_node = keys(|_| ());
        let keys = keys(&read_own);
        if let Some(key) = keys[of_node.len()..].iter().find(|key| is_taken(key, &of_node)) {
            let why =
                format!("the program reads {key:?}, which collides with a setting of every node: choose another key");
            return Err(ConfigError::Services(why));
        }

        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let mut reader = merge_sources(sources, &keys)?;
        let node = NodeConfig::read(&mut reader);
        let own = read_own(&mut reader);
        if let Some(first) = reader.errors.drain(..).next() {
            return Err(first);
        }

        let mut node = node?;
        node.log.shared_settings = reader.shared_settings();
        remember_derived(&mut reader, &node);

        let keys = BTreeSet::from_iter(keys.into_iter().filter(|key| !is_field_of_node(key)));
        let settings = keys.into_iter().map(|key| describe(key, &reader, &sources.flags)).collect();
        Ok(LoadedConfig { node, own, settings })
    }
}

/// Tells the reader the defaults that follow from other settings.
fn remember_derived(reader: &mut SettingsReader, node: &NodeConfig) {
    let Listen { http, grpc, peer, admin } = node.listen;
    for (key, address) in [("listen.http", http), ("listen.grpc", grpc), ("listen.peer", peer), ("listen.admin", admin)]
    {
        // The port of a node that joins may depend on the id that it gets.
        if address.port() != 0 {
            reader.remember(key, address);
        }
    }

    reader.remember("insecure_dev", reader.is_insecure());
    if !node.log.services.is_empty() {
        reader.remember("services", format!("{:?}", node.log.services));
    }
}

fn describe(key: &str, reader: &SettingsReader, flags: &Flags) -> Setting {
    // These two flags are not serialized, so the reader does not know their origin.
    let path = match key {
        "cluster_key" => flags.cluster_key.as_ref(),
        "data" => flags.data.as_ref(),
        _ => None,
    };
    if let Some(path) = path {
        return Setting { key: key.into(), value: Some(path.display().to_string()), origin: Origin::Flag };
    }

    let origin = match (reader.source_of(key), reader.file_of(key)) {
        (None, _) => Origin::Default,
        (Some(_), Some(file)) => Origin::File(file.into()),
        (Some(COMMAND_LINE), None) => Origin::Flag,
        (Some(_), None) => Origin::Variable(variable_name(key)),
    };
    Setting { key: key.into(), value: reader.show(key), origin }
}

/// Whether a key is a field of the elements of the list `nodes`, and no setting of its own.
fn is_field_of_node(key: &str) -> bool {
    key.starts_with("nodes.")
}

fn variable_name(key: &str) -> String {
    match key {
        "node_id" => "CORDUROY_ID".to_owned(),
        "nodes" => "CORDUROY_PEERS".to_owned(),
        _ => format!("CORDUROY_{}", key.replace('.', "_").to_uppercase()),
    }
}

/// Returns a reader of the file, the environment variables of these keys, and the flags. Later sources win.
fn merge_sources(sources: &ConfigSources, keys: &[&str]) -> Result<SettingsReader, ConfigError> {
    let mut figment = Figment::new();
    if let Some(path) = &sources.file {
        let text = read(path)?;
        refuse_unknown_keys(keys, &text, &path.display().to_string())?;
        figment = figment.merge(File { path, text });
    }

    for key in keys {
        if let Some(variable) = Variable::find(key, &sources.environment)? {
            figment = figment.merge(variable);
        }
    }

    let mut reader = SettingsReader::new(figment.merge(FlagSource(Serialized::defaults(&sources.flags))));
    // These two flags are not serialized, so figment does not have them.
    let Flags { cluster_key, data, .. } = &sources.flags;
    reader.flags.cluster_key = cluster_key.clone().or(reader.flags.cluster_key);
    reader.flags.data = data.clone().or(reader.flags.data);
    Ok(reader)
}

/// The keys of a node and of its application in a configuration file, such as `limits.record`. They are also read from
/// the environment: `limits.record` is `CORDUROY_LIMITS_RECORD`, and `node_id` and `nodes` are named like their flags,
/// `CORDUROY_ID` and `CORDUROY_PEERS`. Secrets cannot be given in the environment.
pub fn keys<A>(read_own: impl Fn(&mut SettingsReader) -> A) -> Vec<String> {
    let mut reader = SettingsReader::default();
    // This configuration is empty, so it is not valid. But all settings are read.
    let _ = (NodeConfig::read(&mut reader), read_own(&mut reader));
    reader.keys
}

/// Each key of a node and of `read_own` with its default and its range, sorted. Both are empty unless the value is a
/// number, a size or a time. A test checks `docs/reference/settings.md` with it.
#[doc(hidden)]
pub fn reference(read_own: impl FnOnce(&mut SettingsReader)) -> BTreeSet<[String; 3]> {
    let mut reader = SettingsReader::default();
    let _ = NodeConfig::read(&mut reader);
    read_own(&mut reader);

    let row = |key: &String| {
        let NumberDescription { default, range } = reader.ranges.get(key).cloned().unwrap_or_default();
        [key.clone(), default, range]
    };
    reader.keys.iter().map(row).collect()
}

/// Whether a program's own key collides with the node's: it has the same environment variable as a key or a flag of the node, or the
/// name of one of its TOML tables.
fn is_taken(key: &str, of_node: &[String]) -> bool {
    const FLAGS: [&str; 9] = ["admin", "config", "credentials", "format", "grpc", "http", "id", "peers", "timeout"];
    let collides =
        |other: &str| other.replace('.', "_") == key.replace('.', "_") || other.starts_with(&format!("{key}."));
    of_node.iter().map(String::as_str).chain(FLAGS).any(collides)
}

fn read(path: &PathBuf) -> Result<String, ConfigError> {
    std::fs::read_to_string(path)
        .map_err(|error| ConfigError::Unreadable { path: path.display().to_string(), reason: error.to_string() })
}

/// Refuses a file with a key that is not in `known`.
fn refuse_unknown_keys(known: &[&str], text: &str, path: &str) -> Result<(), ConfigError> {
    let syntax = |error: figment::Error| ConfigError::Syntax { path: path.to_owned(), reason: first_line(&error) };
    let data = Toml::string(text).data().map_err(syntax)?;

    let mut found = Vec::new();
    for dict in data.values() {
        collect_keys(known, "", dict, &mut found);
    }
    match found.into_iter().find(|key| !known.contains(&key.as_str())) {
        None => Ok(()),
        Some(key) => Err(ConfigError::UnknownKey { suggestion: similar(known, &key), key, path: path.to_owned() }),
    }
}

/// The message of the parser, without its picture of the line.
fn first_line(error: &figment::Error) -> String {
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    match (lines.first(), lines.last()) {
        (Some(first), Some(last)) if first != last => format!("{first}: {last}"),
        (Some(first), _) => (*first).to_owned(),
        _ => text,
    }
}

/// Collects the full names of all keys below `dict`. An unknown table counts as one key.
fn collect_keys(known: &[&str], prefix: &str, dict: &Dict, found: &mut Vec<String>) {
    for (name, value) in dict {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let is_table = known.iter().any(|known| known.starts_with(&format!("{key}.")));
        match value {
            Value::Dict(_, inner) if is_table => collect_keys(known, &key, inner, found),
            Value::Array(_, items) if is_table => {
                for item in items {
                    if let Value::Dict(_, inner) = item {
                        collect_keys(known, &key, inner, found);
                    }
                }
            }
            _ => found.push(key),
        }
    }
}

/// The known name that is most similar, if it differs by at most three changed letters.
pub(super) fn similar(known: &[&str], key: &str) -> Option<String> {
    let (changes, best) = known.iter().map(|known| (distance(key, known), *known)).min()?;
    (changes <= 3).then(|| best.to_owned())
}

/// The Levenshtein distance in bytes.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let changed = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

/// The text of a TOML file. Its path is shown as the source of values.
struct File<'a> {
    path: &'a Path,
    text: String,
}

impl Provider for File<'_> {
    fn metadata(&self) -> Metadata {
        Metadata::from(format!("in {}", self.path.display()), self.path)
    }
    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Toml::string(&self.text).data()
    }
}

/// One environment variable.
struct Variable<'a> {
    key: &'a str,
    variable: String,
    value: Value,
}

impl<'a> Variable<'a> {
    /// The variable of a key. `None`: the variable is not set, or it belongs to a flag and is empty.
    fn find(key: &'a str, environment: &BTreeMap<String, String>) -> Result<Option<Self>, ConfigError> {
        let variable = variable_name(key);
        let Some(text) = environment.get(&variable).filter(|_| !is_field_of_node(key)) else { return Ok(None) };
        if text.is_empty() && FLAG_KEYS.contains(&key) {
            return Ok(None);
        }

        let refuse = |value: String, problem: String| {
            Err(ConfigError::Value { key: key.to_owned(), value, origin: format!("from {variable}"), problem })
        };
        if text.contains(char::REPLACEMENT_CHARACTER) {
            // The value is not shown, because it may be a secret.
            return refuse("?".into(), "is not valid UTF-8".into());
        }
        match parse_variable(key, text) {
            Ok(value) => Ok(Some(Variable { key, variable, value })),
            Err(problem) => refuse(format!("{text:?}"), problem.to_string()),
        }
    }
}

/// Converts the text of a variable to the value that the key has in a file.
fn parse_variable(key: &str, text: &str) -> Result<Value, Kind> {
    let string = Value::from(text);
    let problem = |error: figment::Error| error.kind.clone();
    let names = || string.deserialize().map(|Names(names)| names).map_err(problem);

    match key {
        "services" | "join" => Ok(names()?.into()),
        "nodes" => {
            let nodes = names()?.iter().map(|node| node.parse::<NodeEntry>()).collect::<Result<Vec<_>, _>>();
            let nodes = nodes.map_err(|error| Kind::Message(error.to_string()))?;
            Value::serialize(nodes).map_err(problem)
        }
        "insecure_dev" => string.deserialize().map(|Switch(on)| on.unwrap_or_default().into()).map_err(problem),
        // A path or a name may look like a number.
        "backup.key" | "backup.to" | "data" | "cluster_key" | "logs.file" | "tls.certificate" | "tls.key" | "zone" => {
            Ok(string)
        }
        _ => Ok(text.parse::<u64>().map(Value::from).or(text.parse::<bool>().map(Value::from)).unwrap_or(string)),
    }
}

impl Provider for Variable<'_> {
    fn metadata(&self) -> Metadata {
        Metadata::named(format!("from {}", self.variable))
    }
    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let (tables, key) = self.key.rsplit_once('.').map_or((None, self.key), |(tables, key)| (Some(tables), key));
        let tables = tables.into_iter().flat_map(|tables| tables.rsplit('.'));
        let inside = |dict: Dict, table: &str| Dict::from([(table.to_owned(), Value::from(dict))]);
        let dict = tables.fold(Dict::from([(key.to_owned(), self.value.clone())]), inside);
        Ok(Map::from([(Profile::Default, dict)]))
    }
}

/// The command line.
struct FlagSource<'a>(Serialized<&'a Flags>);

impl Provider for FlagSource<'_> {
    fn metadata(&self) -> Metadata {
        Metadata::named(COMMAND_LINE)
    }
    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        self.0.data()
    }
}
