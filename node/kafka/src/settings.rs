//! Translates between Kafka's settings of a topic and those that the log stores. No I/O.
//!
//! **Invariant**: a setting is accepted only if the topic then behaves as its clients expect. A refusal says what to do.
//!
//! **Invariant**: each reported setting is accepted, and is then reported with the same value.
use crate::codec::{
    Code, Error,
    batch::HEADER_BYTES,
    messages::{Config, ConfigChange},
};
use corduroy_log::Retention;
use corduroy_proto::v1::KafkaSettings;
use std::time::Duration;

/// The operations of a [`ConfigChange`]. The last two are for lists, and `cleanup.policy` is the only one.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const COMPRESSIONS: [&str; 6] = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];
/// Settings for which any number is right. They tune the files of a broker or its compaction, or ask for fewer syncs than the log makes.
const TUNING: [&str; 12] = [
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// A setting of which only one value holds.
struct Fixed {
    name: &'static str,
    value: &'static str,
    /// Why other values are refused.
    why: &'static str,
}

const NO_TIME_LIMIT: &str = "9223372036854775807";
const ANY_TIMESTAMP: &str =
    "Corduroy accepts any timestamp: remove the setting, or use message.timestamp.type=LogAppendTime";
const NO_TIERS: &str = "Corduroy has no tiered storage: remove the setting";
const FIXED: [Fixed; 9] = [
    Fixed {
        name: "cleanup.policy",
        value: "delete",
        why: "Corduroy has no compaction: use delete, with retention.ms=-1 to keep all records",
    },
    Fixed { name: "local.retention.bytes", value: "-2", why: NO_TIERS },
    Fixed { name: "local.retention.ms", value: "-2", why: NO_TIERS },
    Fixed { name: "message.timestamp.after.max.ms", value: NO_TIME_LIMIT, why: ANY_TIMESTAMP },
    Fixed { name: "message.timestamp.before.max.ms", value: NO_TIME_LIMIT, why: ANY_TIMESTAMP },
    Fixed { name: "message.timestamp.difference.max.ms", value: NO_TIME_LIMIT, why: ANY_TIMESTAMP },
    Fixed { name: "preallocate", value: "false", why: "all topics of a node share its files: remove the setting" },
    Fixed { name: "remote.storage.enable", value: "false", why: NO_TIERS },
    Fixed {
        name: "unclean.leader.election.enable",
        value: "false",
        why: "only a majority elects a leader: remove the setting. After a loss of nodes, use `corduroy members remove --force`",
    },
];

/// The settings of a topic that clients can change.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Settings {
    pub retention: Retention,
    pub kafka: KafkaSettings,
}

/// The facts of a topic and its node that decide which settings can hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capabilities {
    pub partitions: u32,
    pub replication: u32,
    /// `limits.record`.
    pub record_bytes: u64,
}

impl Capabilities {
    fn majority(self) -> u32 {
        self.replication / 2 + 1
    }
}

/// A setting as DescribeConfigs reports it.
#[derive(Debug, PartialEq)]
pub(crate) struct Reported {
    pub name: &'static str,
    pub value: String,
    pub is_default: bool,
}

impl Settings {
    /// The defaults, changed by these settings.
    pub(crate) fn from_configs(configs: &[Config], topic: Capabilities) -> Result<Self, Error> {
        let mut settings = Settings::default();
        for Config { name, value } in configs {
            settings.set(name, required(name, value.as_deref())?, topic)?;
        }
        Ok(settings)
    }

    /// These settings after the changes of an IncrementalAlterConfigs request.
    pub(crate) fn changed(mut self, changes: &[ConfigChange], topic: Capabilities) -> Result<Self, Error> {
        for ConfigChange { name, operation, value } in changes {
            let value = required(name, value.as_deref());
            match (*operation, &**name) {
                (SET, _) | (APPEND, "cleanup.policy") => self.set(name, value?, topic)?,
                (DELETE, _) => self.reset(name)?,
                (SUBTRACT, "cleanup.policy") if value?.trim() == "compact" => {}
                _ => {
                    let text = format!("{name:.100}: operation {operation} is not possible: set or delete the setting");
                    return Err(Code::INVALID_CONFIG.because(text));
                }
            }
        }
        Ok(self)
    }

    fn set(&mut self, name: &str, value: &str, topic: Capabilities) -> Result<(), Error> {
        let value = value.trim();
        let refusal = |why: &str| Code::INVALID_CONFIG.because(format!("{name:.100}={value:.100}: {why}"));
        let number = |min: i64| {
            let number = value.parse().ok().filter(|number: &i64| *number >= min);
            number.ok_or_else(|| refusal(&format!("expected a whole number, at least {min}")))
        };

        match name {
            // A retention is a minimum, so rounding it up breaks no promise.
            "retention.ms" => {
                let limit = u64::try_from(number(-1)?).ok();
                self.retention.age = limit.map(|millis| Duration::from_secs(millis.div_ceil(1000).max(1)));
            }
            "retention.bytes" => {
                let limit = u64::try_from(number(i64::MIN)?).ok();
                self.retention.bytes = limit.map(|bytes| bytes.saturating_mul(topic.partitions.into()).max(1));
            }
            "max.message.bytes" => {
                // The limit is for a batch with its header. So Kafka's default, 1 MiB and 12 bytes, fits the default of `limits.record`.
                let bytes = number(0)?.cast_unsigned();
                if bytes > topic.record_bytes + HEADER_BYTES as u64 {
                    return Err(refusal(&format!(
                        "a record can have {} bytes: ask for less, or raise limits.record and limits.batch on all nodes, up to 8 MiB",
                        topic.record_bytes
                    )));
                }
                self.kafka.max_batch_bytes = Some(bytes as u32);
            }
            "message.timestamp.type" => match value {
                "CreateTime" => self.kafka.uses_log_time = false,
                "LogAppendTime" => self.kafka.uses_log_time = true,
                _ => return Err(refusal("expected CreateTime or LogAppendTime")),
            },
            "min.insync.replicas" => {
                let wanted = number(1)?;
                if wanted > topic.majority().into() {
                    return Err(refusal(&format!(
                        "an append waits for a majority, which is {} of {} replicas: ask for less, or give the topic {} replicas",
                        topic.majority(),
                        topic.replication,
                        wanted.saturating_mul(2) - 1,
                    )));
                }
            }
            // Consumers get the same records with any of them.
            "compression.type" if COMPRESSIONS.contains(&value) => {}
            "compression.type" => return Err(refusal(&format!("expected one of {}", COMPRESSIONS.join(", ")))),
            _ if TUNING.contains(&name) => {
                if !value.parse().is_ok_and(|number: f64| number >= 0.0) {
                    return Err(refusal("expected a number, at least 0"));
                }
            }
            _ => match FIXED.iter().find(|fixed| fixed.name == name) {
                Some(fixed) if fixed.value.eq_ignore_ascii_case(value) => {}
                Some(fixed) => return Err(refusal(fixed.why)),
                None => return Err(refusal("Corduroy has no such setting: remove it")),
            },
        }
        Ok(())
    }

    /// Gives a setting its default.
    fn reset(&mut self, name: &str) -> Result<(), Error> {
        match name {
            "retention.ms" => self.retention.age = None,
            "retention.bytes" => self.retention.bytes = None,
            "max.message.bytes" => self.kafka.max_batch_bytes = None,
            "message.timestamp.type" => self.kafka.uses_log_time = false,
            "min.insync.replicas" | "compression.type" => {}
            _ if TUNING.contains(&name) || FIXED.iter().any(|fixed| fixed.name == name) => {}
            _ => return Err(Code::INVALID_CONFIG.because(format!("{name:.100}: Corduroy has no such setting"))),
        }
        Ok(())
    }

    /// The settings that are in effect, sorted by name.
    pub(crate) fn report(self, topic: Capabilities) -> Vec<Reported> {
        let setting = |name, own: Option<String>, default: &str| Reported {
            name,
            is_default: own.is_none(),
            value: own.unwrap_or_else(|| default.into()),
        };
        let limit = |limit: u128| i64::try_from(limit).unwrap_or(i64::MAX).to_string();

        let max_batch_bytes = self.kafka.max_batch_bytes.map(|bytes| bytes.to_string());
        let timestamp_type = self.kafka.uses_log_time.then(|| "LogAppendTime".into());
        let bytes = self.retention.bytes.map(|bytes| limit((bytes / u64::from(topic.partitions)).into()));
        let age = self.retention.age.map(|age| limit(age.as_millis()));
        vec![
            setting("cleanup.policy", None, "delete"),
            setting("compression.type", None, "uncompressed"),
            setting("max.message.bytes", max_batch_bytes, &topic.record_bytes.to_string()),
            setting("message.timestamp.type", timestamp_type, "CreateTime"),
            setting("min.insync.replicas", None, &topic.majority().to_string()),
            setting("retention.bytes", bytes, "-1"),
            setting("retention.ms", age, "-1"),
            setting("unclean.leader.election.enable", None, "false"),
        ]
    }
}

/// Refuses null, as Kafka does.
fn required<'v>(name: &str, value: Option<&'v str>) -> Result<&'v str, Error> {
    value.ok_or_else(|| Code::INVALID_CONFIG.because(format!("{name:.100} is null: give it a value, or leave it out")))
}

#[cfg(test)]
mod tests;
