//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. `settings` decides what the settings of a topic mean.
use crate::{
    codec::{Code, Error, messages::*},
    context::Context,
    settings::{Capabilities, Reported, Settings},
    topics::{admin_error, check_changeable, check_visible, default_replication},
};
use corduroy_runtime::kafka_port::Session;

/// Kinds of a [`Resource`].
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Sources of a [`ConfigEntry`].
const SET_FOR_TOPIC: i8 = 1;
const SET_FOR_BROKER: i8 = 4;
const DEFAULT: i8 = 5;

/// A topic as this node knows it.
struct Current {
    settings: Settings,
    capabilities: Capabilities,
}

impl Current {
    fn of(cx: &Context, name: &str) -> Result<Self, Error> {
        let topic = cx.log().find_topic(name).map_err(admin_error)?;
        Ok(Current {
            settings: Settings { retention: topic.retention, kafka: cx.log().kafka_settings(name) },
            capabilities: Capabilities {
                partitions: topic.partitions.len() as u32,
                replication: topic.replication,
                record_bytes: cx.log().limits().record_bytes,
            },
        })
    }
}

pub(crate) async fn describe(cx: &Context, request: DescribeConfigs) -> DescribeConfigsResponse {
    // The client may just have changed a topic at another node. Without a majority, this node reports what it knows.
    cx.session.refresh_topics().await.ok();

    let resources = request.resources.into_iter().map(|resource| describe_resource(cx, resource)).collect();
    DescribeConfigsResponse { resources, ..Default::default() }
}

fn describe_resource(cx: &Context, Resource { kind, name, keys }: Resource) -> ResourceConfigs {
    let all = match kind {
        TOPIC => topic_entries(cx, &name),
        BROKER => Ok(broker_entries(cx)),
        _ => Err(Code::INVALID_REQUEST.because("only topics and brokers have settings")),
    };

    match all {
        Ok(mut configs) => {
            configs.retain(|entry| keys.is_empty() || keys.contains(&entry.name));
            ResourceConfigs { kind, name, configs, ..Default::default() }
        }
        Err(Error { code, text }) => ResourceConfigs { error: code, text: Some(text), kind, name, configs: Vec::new() },
    }
}

fn topic_entries(cx: &Context, topic: &str) -> Result<Vec<ConfigEntry>, Error> {
    check_visible(cx, topic)?;
    let Current { settings, capabilities } = Current::of(cx, topic)?;

    let is_read_only = cx.session.check_writable(topic).is_err();
    let entry = |Reported { name, value, is_default }| ConfigEntry {
        name: name.into(),
        value,
        is_read_only,
        is_default,
        source: if is_default { DEFAULT } else { SET_FOR_TOPIC },
        ..Default::default()
    };
    Ok(settings.report(capabilities).into_iter().map(entry).collect())
}

fn broker_entries(cx: &Context) -> Vec<ConfigEntry> {
    let entry = |name: &str, value| ConfigEntry {
        name: name.into(),
        value,
        is_read_only: true,
        source: SET_FOR_BROKER,
        ..Default::default()
    };
    vec![
        entry("auto.create.topics.enable", (cx.auto_create_partitions > 0).to_string()),
        entry("default.replication.factor", default_replication(cx).to_string()),
        entry("delete.topic.enable", "true".into()),
        entry("log.retention.ms", "-1".into()),
        entry("message.max.bytes", cx.log().limits().record_bytes.to_string()),
        entry("num.partitions", cx.auto_create_partitions.max(1).to_string()),
    ]
}

/// Replaces all settings of topics. Those that the request leaves out get their defaults, as in Kafka.
pub(crate) async fn replace(cx: &Context, request: AlterConfigs) -> AlterConfigsResponse {
    let mut alterations = Alterations::new(cx, request.only_validates);
    for NewConfigs { kind, name, configs } in request.resources {
        alterations.alter(kind, name, |topic| Settings::from_configs(&configs, topic.capabilities)).await;
    }
    alterations.response
}

/// Changes the settings of topics that the request names.
pub(crate) async fn change(cx: &Context, request: IncrementalAlterConfigs) -> AlterConfigsResponse {
    let mut alterations = Alterations::new(cx, request.only_validates);
    for ConfigChanges { kind, name, changes } in request.resources {
        alterations.alter(kind, name, |topic| topic.settings.changed(&changes, topic.capabilities)).await;
    }
    alterations.response
}

/// A request that alters one resource after the other.
struct Alterations<'c> {
    cx: &'c Context,
    /// Counts the age of the request from the end of the last resource.
    session: Session,
    only_validates: bool,
    response: AlterConfigsResponse,
}

impl<'c> Alterations<'c> {
    fn new(cx: &'c Context, only_validates: bool) -> Self {
        Alterations { cx, session: cx.session.clone(), only_validates, response: AlterConfigsResponse::default() }
    }

    /// Gives a resource the settings that `decide` returns, and adds the result to the response.
    async fn alter(&mut self, kind: i8, name: String, decide: impl FnOnce(&Current) -> Result<Settings, Error>) {
        let altered = match kind {
            TOPIC => self.alter_topic(&name, decide).await,
            _ => Err(Code::INVALID_REQUEST.because(
                "only topics can be altered. Nodes read their settings, such as limits.record, from their configuration when they start",
            )),
        };
        self.session.note_progress();

        let error = altered.as_ref().map_or_else(|error| error.code, |()| Code::NONE);
        let text = altered.err().map(|error| error.text);
        self.response.resources.push(AlterationResult { error, text, kind, name });
    }

    async fn alter_topic(
        &self,
        name: &str,
        decide: impl FnOnce(&Current) -> Result<Settings, Error>,
    ) -> Result<(), Error> {
        check_changeable(self.cx, name)?;
        self.session.refresh_topics().await.map_err(admin_error)?;

        let current = Current::of(self.cx, name)?;
        let new = decide(&current)?;
        if self.only_validates || new == current.settings {
            return Ok(());
        }

        let reported = new.report(current.capabilities).into_iter().filter(|setting| !setting.is_default);
        let own = Vec::from_iter(reported.map(|setting| format!("{}={}", setting.name, setting.value)));
        let summary = if own.is_empty() { "default settings".into() } else { own.join(", ") };
        self.session.alter_topic(name, new.retention, new.kafka, &summary).await.map_err(admin_error)
    }
}
