//! The settings of webhooks: timeout, pauses between retries, allowed hosts, signing secrets and trusted certificates.
use crate::signature::{Secret, Secrets};
use crate::{BodyFormat, rules::retry::RETRY};
use corduroy_runtime::config::SettingsReader;
use rustls::{
    RootCertStore,
    pki_types::{
        CertificateDer,
        pem::{self, PemObject as _},
    },
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

/// Configuration of webhook calls. It must be equal on all nodes of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct WebhookConfig {
    /// How long to wait for the response of a receiver.
    pub timeout: Duration,
    /// Hosts that may be called, such as `hooks.example.com` or `*.example.com`, with or without a port.
    pub targets: Vec<String>,
    /// Whether loopback addresses may be called, too.
    pub loopback: bool,
    /// Secrets that sign the calls, by name.
    pub secrets: Secrets,
    /// Trusted certificate authorities, in addition to those of this machine.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Pauses before a failed call is repeated. After the last one the event becomes a dead letter.
    pub retry: Vec<Duration>,
    /// The formats of bodies that the program adds.
    pub formats: Vec<BodyFormat>,
}

impl WebhookConfig {
    pub(crate) fn read(reader: &mut SettingsReader, formats: Vec<BodyFormat>) -> Self {
        reader.shared(|reader| WebhookConfig::read_keys(reader, formats))
    }

    fn read_keys(reader: &mut SettingsReader, formats: Vec<BodyFormat>) -> Self {
        let targets = reader.names("webhook.targets", Vec::new());
        if let Some(target) = targets.iter().find(|target| !is_host_pattern(target)) {
            let problem = "must be a host such as \"hooks.example.com\", \"*.example.com\" or \"10.0.0.7:8080\"";
            reader.refuse("webhook.targets", format!("{target:?}"), problem);
        }

        WebhookConfig {
            timeout: reader.time(
                "webhook.timeout",
                Duration::from_secs(10),
                Duration::from_millis(10)..=Duration::from_secs(300),
            ),
            targets: targets.iter().map(|target| target.to_ascii_lowercase()).collect(),
            loopback: reader.is_insecure(),
            secrets: read_secrets(reader, "webhook.secrets"),
            authorities: authorities(reader),
            retry: reader.times("webhook.retry", RETRY.into(), Duration::ZERO..=Duration::from_hours(365 * 24)),
            formats,
        }
    }
}

/// Whether a target is valid. `*` is allowed only as the first label: elsewhere it would allow more than expected, or nothing.
fn is_host_pattern(target: &str) -> bool {
    let host = target.strip_prefix("*.").unwrap_or(target);
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:[]".contains(&byte))
}

/// Reads a setting with secrets such as `main=whsec_...`. An error names the position of the wrong one, and does not show it.
pub fn read_secrets(reader: &mut SettingsReader, key: &str) -> Secrets {
    let texts = reader.secrets(key);

    let mut names = BTreeSet::new();
    let mut secrets = Vec::new();
    for (text, number) in texts.iter().zip(1..) {
        match parse_secret(text, &mut names) {
            Ok(secret) => secrets.push(secret),
            Err(problem) => reader.refuse(key, format!("number {number}"), problem),
        }
    }
    secrets.into_iter().collect()
}

/// Parses `NAME=SECRET`, and adds the name to `names`. Refuses a name that is already there.
fn parse_secret(text: &str, names: &mut BTreeSet<String>) -> Result<(String, Secret), &'static str> {
    let (name, secret) = text.split_once('=').ok_or("must be a name and a secret such as \"main=whsec_...\"")?;
    let name = name.trim().to_owned();
    if name.is_empty() || !names.insert(name.clone()) {
        return Err("must have a unique name");
    }
    Ok((name, Secret::parse(secret.trim())?))
}

/// The certificate authorities in a PEM file.
fn authorities(reader: &mut SettingsReader) -> Vec<CertificateDer<'static>> {
    let Some(file) = reader.get::<PathBuf>("webhook.ca_file") else { return Vec::new() };
    read_authorities(&file).unwrap_or_else(|problem| {
        reader.refuse("webhook.ca_file", format!("{file:?}"), problem.to_string());
        Vec::new()
    })
}

/// Why the file of `webhook.ca_file` cannot be used. The text follows the name of the file.
#[derive(Debug, thiserror::Error)]
enum CaFileError {
    #[error("cannot be read: {0}")]
    Unreadable(pem::Error),
    #[error("has no certificate in PEM (-----BEGIN CERTIFICATE-----)")]
    NoCertificate,
    /// The first certificate has the number 1.
    #[error("certificate {number} is not valid for an authority: {error}")]
    InvalidCertificate { number: u32, error: rustls::Error },
}

fn read_authorities(file: &Path) -> Result<Vec<CertificateDer<'static>>, CaFileError> {
    let found = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let found = found.map_err(CaFileError::Unreadable)?;
    if found.is_empty() {
        return Err(CaFileError::NoCertificate);
    }

    for (certificate, number) in found.iter().zip(1..) {
        let added = RootCertStore::empty().add(certificate.clone());
        added.map_err(|error| CaFileError::InvalidCertificate { number, error })?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_runtime::config::{ConfigSources, NodeConfig};
    use std::io::Write as _;

    const NODE: &str = "cluster_id = \"01920000-0000-7000-8000-000000000001\"\nnode_id = 1\ndata = \"data\"\ninsecure_dev = true\n\
        [[nodes]]\nid = 1\npeer = \"127.0.0.1:7101\"\n";

    fn load(text: &str) -> Result<WebhookConfig, String> {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        write!(file, "{NODE}{text}").expect("written");
        let sources = ConfigSources { file: Some(file.path().into()), ..ConfigSources::default() };
        let loaded = NodeConfig::load_with(&sources, |reader| WebhookConfig::read(reader, Vec::new()));
        Ok(loaded.map_err(|error| error.to_string().replace(&file.path().display().to_string(), "FILE"))?.own)
    }

    #[test]
    fn webhook_settings_are_checked_and_secrets_are_not_shown() {
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let text = format!(
            "[webhook]\nretry = \"5m, 30s\"\ntimeout = \"3s\"\ntargets = \"Hooks.example.com, *.mall.example\"\n\
         secrets = \"main={secret}\"\n"
        );
        let config = load(&text).expect("valid");
        assert_eq!(config.retry, [300, 30].map(Duration::from_secs));
        assert_eq!((config.timeout, config.loopback), (Duration::from_secs(3), true));
        assert_eq!(config.targets, ["hooks.example.com", "*.mall.example"]);
        assert!(config.secrets.get("main").is_some());
        assert!(format!("{config:?}").contains("Secret(..)"));
        let minutes: Vec<u64> = load("").expect("valid").retry.iter().map(|pause| pause.as_secs() / 60).collect();
        assert_eq!(minutes, [5, 25, 125, 625, 3125]);
        for (text, says) in [
            ("[webhook]\nretry = \"soon\"\n", "webhook.retry = \"soon\""),
            ("[webhook]\ntargets = \"http://a/\"\n", "webhook.targets = \"http://a/\""),
            ("[webhook]\ntargets = \"*\"\n", "webhook.targets = \"*\""),
            ("[webhook]\ntargets = \"*mall.example\"\n", "webhook.targets = \"*mall.example\""),
            ("[webhook]\nca_file = \"/dev/null\"\n", "webhook.ca_file = \"/dev/null\" (in FILE): has no certificate"),
            ("[webhook]\nca_file = \"/nowhere.pem\"\n", "webhook.ca_file = \"/nowhere.pem\" (in FILE): cannot be read"),
            ("[webhook]\nsecrets = \"a=whsec_hidden\"\n", "webhook.secrets = number 1"),
            (&format!("[webhook]\nsecrets = \"a={secret}, a={secret}\"\n"), "webhook.secrets = number 2"),
        ] {
            let refusal = load(text).expect_err(text);
            assert!(refusal.starts_with(says) && !refusal.contains("hidden"), "{refusal}");
        }
    }
}
