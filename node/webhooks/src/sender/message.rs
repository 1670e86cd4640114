//! Bodies of webhook requests.
use crate::{
    BodyFormat,
    proto::{Call, Subscription},
    rules::{Webhook, event_id},
};
use corduroy_log::{ClusterId, Record};
use corduroy_node::{
    http::time,
    service::{Decoder, Service as _},
    streams,
};
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// An event as CloudEvents 1.0.
#[derive(Serialize)]
struct CloudEvent<'r> {
    specversion: &'static str,
    id: String,
    source: String,
    r#type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<Cow<'r, str>>,
    time: String,
    datacontenttype: &'static str,
    data: Box<RawValue>,
}

/// The body of the request for a call, as JSON. `record` is its event. `None`: the subscription excludes the event.
pub(crate) fn body_of(
    cluster: &ClusterId,
    decoder: &Decoder,
    formats: &[BodyFormat],
    subscription: &Subscription,
    call: &Call,
    record: &Record,
) -> Option<Vec<u8>> {
    let key = record.key.as_deref().map(String::from_utf8_lossy);
    // Only test events come from this topic. Filters do not apply to them.
    if call.topic == Webhook::NAME {
        return Some(cloud_event(cluster, decoder, call, record));
    }
    if subscription.key.as_deref().is_some_and(|wanted| key.as_deref() != Some(wanted)) {
        return None;
    }
    let name = || streams::content_of(decoder, record).0;
    if !subscription.types.is_empty() && !name().is_some_and(|name| subscription.types.contains(&name)) {
        return None;
    }
    match format_of(formats, subscription, &call.topic) {
        Some(format) => Some((format.body)(record)?.to_string().into_bytes()),
        None => Some(cloud_event(cluster, decoder, call, record)),
    }
}

/// The format for an event of this topic. `None`: CloudEvents. That is also used if this build no longer has the format,
/// so that the event is not skipped.
fn format_of<'f>(formats: &'f [BodyFormat], subscription: &Subscription, topic: &str) -> Option<&'f BodyFormat> {
    formats.iter().find(|format| format.name == subscription.format && format.topic == topic)
}

/// The media type of the body for an event of this topic. CloudEvents SDKs recognize an event by it.
pub(crate) fn media_type_of(formats: &[BodyFormat], subscription: &Subscription, topic: &str) -> &'static str {
    format_of(formats, subscription, topic).map_or("application/cloudevents+json", |_| "application/json")
}

/// Formats an event as CloudEvents 1.0, in structured mode.
fn cloud_event(cluster: &ClusterId, decoder: &Decoder, call: &Call, record: &Record) -> Vec<u8> {
    let topic = &call.topic;
    let (name, data) = streams::content_of(decoder, record);
    let event = CloudEvent {
        specversion: "1.0",
        id: event_id(call),
        source: format!("/corduroy/{cluster}/{topic}"),
        r#type: name.unwrap_or_else(|| "Record".to_owned()),
        subject: record.key.as_deref().filter(|key| !key.is_empty()).map(String::from_utf8_lossy),
        time: time::show(record.time.0),
        datacontenttype: "application/json",
        data,
    };
    // Serializing cannot fail: the fields are texts and JSON.
    serde_json::to_vec(&event).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::Timestamp;

    #[test]
    fn json_record_is_sent_unchanged() {
        let value = r#"{"id":12345678901234567890123,"rate":1.10,"a":1,"a":2}"#;
        let record = Record { offset: 7, time: Timestamp(0), key: None, value: value.into(), headers: Vec::new() };
        let call = Call { topic: "news".into(), offset: 7, ..Call::default() };
        let body = body_of(&ClusterId::default(), &Decoder::default(), &[], &Subscription::default(), &call, &record)
            .expect("not excluded");
        let body = String::from_utf8(body).expect("JSON");
        assert!(body.ends_with(&format!(r#""data":{value}}}"#)), "{body}");
    }

    #[test]
    fn media_type_names_the_format_of_the_body() {
        for (format, topic, expected) in [
            ("", "seats", "application/cloudevents+json"),
            ("short", "seats", "application/json"),
            ("short", Webhook::NAME, "application/cloudevents+json"),
        ] {
            let subscription = Subscription { format: format.into(), ..Subscription::default() };
            assert_eq!(
                media_type_of(&[BodyFormat { name: "short", topic: "seats", body: |_| None }], &subscription, topic),
                expected,
                "{format:?} {topic}"
            );
        }
    }
}
