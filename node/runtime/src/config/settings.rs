//! The settings of a node: keys and ranges. Each is explained at the field that it sets, and for users in
//! `docs/reference/settings.md`.
//!
//! A default is in the `Default` of the struct that has the field: in `mod.rs`, or in `Limits` and `Timing` of the log.
use super::{
    ConfigError, LogFile, NodeConfig, SecurityConfig, ServiceConfig, SettingsReader, StateLimits, YEAR, units::Size,
};
use corduroy_log::{Config, DiskTimeouts, Limits, NodeAddress, Timing};
use corduroy_tls::OwnCertificate;
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr, path::PathBuf, time::Duration};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

const HOUR: Duration = Duration::from_secs(3_600);

/// The settings of a node that should be equal on all nodes, because the node that leads or is asked decides with its own value.
/// Programs add theirs with [`SettingsReader::shared`].
const SHARED_KEYS: &[&str] = &[
    "access.max_validity",
    "backup.every",
    "backup.keep",
    "backup.key",
    "backup.to",
    "dead_letters.alert_at",
    "dead_letters.auto_redrive",
    "gateway.timeout",
    "idempotency.keep",
    "idempotency.quota",
    "ingest.backoff",
    "limits.batch",
    "limits.keys",
    "limits.partitions",
    "limits.record",
    "timing.election_max",
    "timing.election_min",
    "timing.heartbeat",
    "timing.rule_timeout",
];

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl NodeConfig {
    /// Reads all settings of a node, and then validates those that have flags. A setting that is read after the first
    /// `?` would be missing in [`keys`](super::keys).
    pub(super) fn read(reader: &mut SettingsReader) -> Result<Self, ConfigError> {
        let limits = limits(reader);
        let timing = timing(reader);
        let services = services(reader);
        let shutdown_timeout = reader.time("shutdown_timeout", ms(10_000), ms(100)..=ms(600_000));
        let client_bytes = reader.size("limits.clients", 512 * MIB, 192 * MIB..=64 * GIB);
        let alert_at = reader.number("dead_letters.alert_at", 1, 1..=1_000_000);
        let host_names = host_names(reader);
        let log_file = log_file(reader);
        let security = security(reader);
        let zone = zone(reader);
        let backup = super::backup::read(reader);
        reader.shared_keys.extend(SHARED_KEYS.iter().map(ToString::to_string));

        let cluster_key = reader.cluster_key()?;
        let cluster = reader.cluster(cluster_key.as_ref())?;
        let join = reader.join()?;
        let own = if join.is_some() { reader.newcomer() } else { reader.own_entry()?.clone() };
        let data = reader.data()?;
        let (listen, nodes) = match &join {
            Some(join) => (reader.listen_newcomer(&own, join)?, vec![NodeAddress::new(own.id, own.peer.clone())]),
            None => {
                let listen = reader.listen(&own)?;
                (listen, reader.nodes(own.id, &listen)?)
            }
        };

        let listen_peer = Some(listen.peer.to_string());
        let hosted = reader.services(&own)?;
        let log = Config::new(data, cluster, own.id, nodes);
        let log = Config { listen: listen_peer, zone, services: hosted, limits, timing, ..log };
        Ok(NodeConfig {
            log,
            join,
            cluster_key,
            security,
            listen,
            shutdown_timeout,
            client_bytes,
            services,
            host_names,
            alert_at,
            log_file,
            backup,
        })
    }
}

fn limits(reader: &mut SettingsReader) -> Limits {
    let default = Limits::default();
    // A batch must fit into a message between nodes, which has at most 16 MiB.
    let batch_bytes = reader.size("limits.batch", default.batch_bytes, 4 * KIB..=8 * MIB);
    let in_flight_bytes = reader.size("limits.in_flight", default.in_flight_bytes, batch_bytes..=GIB);
    let min_free = reader.number("limits.min_free_percent", u32::from(default.min_free_percent), 0..=50);

    Limits {
        record_bytes: reader.size("limits.record", default.record_bytes, 1..=batch_bytes),
        batch_bytes,
        in_flight_bytes,
        node_in_flight_bytes: reader.size(
            "limits.node_in_flight",
            default.node_in_flight_bytes,
            in_flight_bytes..=64 * GIB,
        ),
        segment_bytes: reader.size("limits.segment", default.segment_bytes, (2 * batch_bytes).max(MIB)..=4 * GIB),
        commit_bytes: reader.size("limits.commit", default.commit_bytes, 64 * KIB..=64 * MIB),
        hot_tail_bytes: reader.size("limits.hot_tail", default.hot_tail_bytes, 0..=GIB),
        hot_tail_total_bytes: reader.size("limits.hot_tail_total", default.hot_tail_total_bytes, 0..=64 * GIB),
        index_cache_bytes: reader.size("limits.index_cache", default.index_cache_bytes, 0..=64 * GIB),
        move_bytes_per_second: reader.size("limits.move_per_second", default.move_bytes_per_second, MIB..=1024 * GIB),
        scrub_bytes_per_second: reader.size(
            "limits.scrub_per_second",
            default.scrub_bytes_per_second,
            MIB..=1024 * GIB,
        ),
        view_cache_bytes: reader.size("limits.view_cache", default.view_cache_bytes, 0..=64 * GIB),
        checkpoint_bytes: reader.size("limits.checkpoint", default.checkpoint_bytes, MIB..=1024 * GIB),
        partitions: reader.number("limits.partitions", default.partitions, 1..=4096),
        keys: reader.number("limits.keys", default.keys, 1..=1_000_000_000),
        reserve_bytes: reader.size("limits.reserve", default.reserve_bytes, 0..=GIB),
        min_free_percent: min_free as u8,
    }
}

fn timing(reader: &mut SettingsReader) -> Timing {
    let default = Timing::default();
    let heartbeat = reader.time("timing.heartbeat", default.heartbeat, ms(10)..=ms(5_000));
    let election_min = reader.time("timing.election_min", default.election_min, heartbeat * 2..=ms(60_000));
    let overdue = reader.time("timing.disk_overdue", default.disk.overdue, ms(20)..=ms(60_000));
    let stuck = reader.time("timing.disk_stuck", default.disk.stuck, overdue + ms(1)..=ms(300_000));
    let failed = reader.time("timing.disk_failed", default.disk.failed, stuck + ms(1)..=HOUR);

    Timing {
        heartbeat,
        election_min,
        election_max: reader.time("timing.election_max", default.election_max, election_min + ms(1)..=ms(120_000)),
        quiet_after: reader.time("timing.quiet_after", default.quiet_after, ms(100)..=YEAR),
        append_timeout: reader.time("timing.append_timeout", default.append_timeout, ms(100)..=ms(600_000)),
        read_timeout: reader.time("timing.read_timeout", default.read_timeout, ms(100)..=ms(600_000)),
        scrub_interval: reader.time("timing.scrub_interval", default.scrub_interval, ms(10_000)..=YEAR),
        disk: DiskTimeouts { overdue, stuck, failed },
        checkpoint_interval: reader.time(
            "timing.checkpoint_interval",
            default.checkpoint_interval,
            ms(10_000)..=24 * HOUR,
        ),
    }
}

fn services(reader: &mut SettingsReader) -> ServiceConfig {
    let ServiceConfig { keep, auto_redrive, timeout, rule_timeout, backoff, mut listed_nodes, .. } =
        ServiceConfig::default();
    for node in reader.flags.nodes.iter().flatten() {
        for service in node.services.iter().flatten().collect::<BTreeSet<_>>() {
            *listed_nodes.entry(service.clone()).or_default() += 1;
        }
    }

    ServiceConfig {
        keep: StateLimits {
            client_keys: reader.time("idempotency.keep", keep.client_keys, ms(60_000)..=YEAR),
            quota: reader.number("idempotency.quota", keep.quota, 0..=u64::MAX),
            changed_bytes: reader.size("limits.state", keep.changed_bytes, KIB..=256 * MIB),
            ..keep
        },
        auto_redrive: reader.times("dead_letters.auto_redrive", auto_redrive, ms(100)..=YEAR),
        timeout: reader.time("gateway.timeout", timeout, ms(1_000)..=HOUR),
        rule_timeout: reader.time("timing.rule_timeout", rule_timeout, ms(500)..=HOUR),
        backoff: reader.time("ingest.backoff", backoff, ms(1)..=ms(60_000)),
        replication: reader.optional("replication", 1..=9),
        listed_nodes,
    }
}

fn zone(reader: &mut SettingsReader) -> String {
    let zone: String = reader.get("zone").unwrap_or_default();
    if zone.len() > 63 || !zone.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
        reader.refuse(
            "zone",
            format!("{zone:?}"),
            "is not a valid zone: use up to 63 letters, digits, '.', '_' and '-'",
        );
    }
    zone
}

fn security(reader: &mut SettingsReader) -> SecurityConfig {
    let first = reader.keys.len();
    let default = SecurityConfig::default();
    let security = SecurityConfig {
        anonymous_bytes: reader.size("limits.anonymous", default.anonymous_bytes, 32 * MIB..=64 * GIB),
        proxies: proxies(reader),
        max_validity: reader.optional_time("access.max_validity", ms(1_000)..=10 * YEAR),
        certificate: certificate(reader),
    };

    if reader.is_insecure()
        && let Some(key) = reader.keys[first..].iter().find(|key| reader.is_set(key)).cloned()
    {
        reader.refuse(&key, "...", "needs a cluster key: omit this setting, or --insecure-dev");
    }
    security
}

fn certificate(reader: &mut SettingsReader) -> Option<OwnCertificate> {
    let (key, path, problem) = match (reader.get::<PathBuf>("tls.certificate"), reader.get::<PathBuf>("tls.key")) {
        (None, None) => return None,
        (Some(chain), None) => ("tls.certificate", chain, "needs tls.key, too".to_owned()),
        (None, Some(key)) => ("tls.key", key, "needs tls.certificate, too".to_owned()),
        (Some(chain), Some(key)) => match OwnCertificate::load(&chain, &key) {
            Ok(certificate) => return Some(certificate),
            Err(error) => ("tls.certificate", chain, error.to_string()),
        },
    };
    reader.refuse(key, format!("{path:?}"), problem);
    None
}

fn proxies(reader: &mut SettingsReader) -> Vec<IpNet> {
    let names = reader.names("gateway.proxies", Vec::new());
    names.iter().filter_map(|text| parse_proxy(reader, text)).collect()
}

/// Parses a network or a single address, and refuses any other text.
fn parse_proxy(reader: &mut SettingsReader, text: &str) -> Option<IpNet> {
    let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let problem = "is not an IP address, or a network such as \"10.0.0.0/8\"";
    network.map_err(|_| reader.refuse("gateway.proxies", format!("{text:?}"), problem)).ok()
}

/// Host names without ports, converted to lower case.
fn host_names(reader: &mut SettingsReader) -> Vec<String> {
    let names = reader.names("gateway.names", Vec::new());
    if let Some(wrong) = names.iter().find(|name| !is_host_name(name)) {
        let problem = "is not a host name such as \"app.example.com\" (without port)";
        reader.refuse("gateway.names", format!("{wrong:?}"), problem);
    }
    names.iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase()).collect()
}

fn is_host_name(name: &str) -> bool {
    !name.starts_with('-') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn log_file(reader: &mut SettingsReader) -> Option<LogFile> {
    let size = reader.size("logs.size", 64 * MIB, 64 * KIB..=64 * GIB);
    let Some(path) = reader.get::<PathBuf>("logs.file") else {
        if reader.is_set("logs.size") {
            reader.refuse("logs.size", Size(size), "is the size of logs.file: set that, too, or omit this setting");
        }
        return None;
    };

    if path.file_name().is_none() {
        reader.refuse("logs.file", format!("{path:?}"), "is not the path of a file");
    }
    Some(LogFile { path, size })
}

#[cfg(test)]
mod tests {
    use super::*;
    use figment::Figment;

    fn shared_values(figment: Figment) -> Vec<String> {
        let mut reader = SettingsReader::new(figment);
        let _ = NodeConfig::read(&mut reader);
        reader.shared(|reader| (reader.switch("own.enabled", true), reader.secrets("own.secrets")));
        reader.number("own.threads", 1, 1..=9);
        reader.shared_settings().iter().map(|setting| format!("{} = {}", setting.key, setting.value)).collect()
    }

    #[test]
    fn shared_settings_are_the_listed_and_marked_ones_without_secrets() {
        let values = shared_values(Figment::from(("own.secrets", "hidden")));
        assert_eq!(values.len(), SHARED_KEYS.len() + 1, "{values:?}");
        assert!(values.contains(&"own.enabled = true".to_owned()), "{values:?}");
    }

    #[test]
    fn shared_settings_are_compared_by_value_and_not_by_spelling() {
        let defaults = shared_values(Figment::new());
        assert_eq!(shared_values(Figment::from(("idempotency.keep", "24h"))), defaults);
        assert_ne!(shared_values(Figment::from(("idempotency.keep", "1m"))), defaults);
        assert_ne!(shared_values(Figment::from(("limits.record", "1025KiB"))), defaults);
    }
}
