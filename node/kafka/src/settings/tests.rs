#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;

const TOPIC: Capabilities = Capabilities { partitions: 2, replication: 3, record_bytes: 1 << 20 };

/// Takes `name=value` for each setting, or only the name for null.
fn parse(settings: &str) -> Result<Settings, Error> {
    let config = |setting: &str| {
        let mut parts = setting.splitn(2, '=').map(String::from);
        Config { name: parts.next().unwrap(), value: parts.next() }
    };
    Settings::from_configs(&Vec::from_iter(settings.split_whitespace().map(config)), TOPIC)
}

fn reported(settings: Settings) -> Vec<String> {
    settings.report(TOPIC).iter().map(|setting| format!("{}={}", setting.name, setting.value)).collect()
}

#[test]
fn reported_settings_are_accepted_and_reported_again() {
    for (given, expected) in [
        ("", "max.message.bytes=1048576"),
        ("max.message.bytes=1048588", "max.message.bytes=1048588"),
        ("max.message.bytes=0", "max.message.bytes=0"),
        ("message.timestamp.type=LogAppendTime", "message.timestamp.type=LogAppendTime"),
        ("min.insync.replicas=1", "min.insync.replicas=2"),
        ("retention.ms=-1", "retention.ms=-1"),
        ("retention.ms=0", "retention.ms=1000"),
        ("retention.ms=9223372036854775807", "retention.ms=9223372036854775807"),
        ("retention.bytes=-7", "retention.bytes=-1"),
        ("retention.bytes=0", "retention.bytes=0"),
        ("retention.bytes=9223372036854775807", "retention.bytes=9223372036854775807"),
        ("segment.ms=1 min.cleanable.dirty.ratio=0.5 compression.type=lz4", "compression.type=uncompressed"),
    ] {
        let first = reported(parse(given).unwrap());
        assert!(first.contains(&expected.into()), "{given}: {first:?}");
        assert_eq!(reported(parse(&first.join(" ")).unwrap()), first);
    }
}

#[test]
fn setting_that_cannot_hold_is_refused_with_the_remedy() {
    for (given, remedy) in [
        ("max.message.bytes=2000000", "raise limits.record"),
        ("min.insync.replicas=3", "give the topic 5 replicas"),
        ("cleanup.policy=compact,delete", "use delete"),
        ("unclean.leader.election.enable=true", "members remove --force"),
        ("message.timestamp.after.max.ms=3600000", "LogAppendTime"),
        ("message.timestamp.type=Now", "expected CreateTime"),
        ("compression.type=zip", "expected one of"),
        ("retention.ms=-2", "at least -1"),
        ("retention.ms", "give it a value"),
        ("segment.ms=soon", "expected a number"),
        ("segment.size=1", "remove it"),
    ] {
        let error = parse(given).unwrap_err();
        assert!(error.code == Code::INVALID_CONFIG && error.text.contains(remedy), "{given}: {error:?}");
    }
}

#[test]
fn incremental_change_keeps_the_other_settings() {
    let before = parse("retention.ms=5000 retention.bytes=10 max.message.bytes=99").unwrap();
    let change = |name: &str, operation, value: Option<&str>| {
        before.changed(&[ConfigChange { name: name.into(), operation, value: value.map(Into::into) }], TOPIC)
    };

    assert_eq!(
        change("retention.ms", SET, Some("7000")),
        parse("retention.ms=7000 retention.bytes=10 max.message.bytes=99")
    );
    assert_eq!(change("retention.ms", DELETE, None), parse("retention.bytes=10 max.message.bytes=99"));
    assert_eq!(change("max.message.bytes", DELETE, None), parse("retention.ms=5000 retention.bytes=10"));
    assert_eq!(change("cleanup.policy", SUBTRACT, Some("compact")), Ok(before));
    for (name, operation, value) in [
        ("cleanup.policy", APPEND, Some("compact")),
        ("cleanup.policy", SUBTRACT, Some("delete")),
        ("retention.ms", APPEND, Some("1")),
        ("retention.ms", SET, None),
        ("retention", DELETE, None),
    ] {
        assert!(change(name, operation, value).is_err(), "{name}, operation {operation}");
    }
}
