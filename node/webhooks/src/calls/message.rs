//! Builds the body of a webhook request, as a CloudEvent or in a format that the program adds. Also applies the subscription's filter.
use crate::{
    BodyFormat,
    proto::{Call, Subscription},
    rules::{Webhook, event_id},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use corduroy_log::{ClusterId, Record};
use corduroy_runtime::{
    http::time,
    service::{Contract as _, Decoder},
    streams::{HeaderJson, RecordContent},
};
use serde::Serialize;
use serde_json::Value;

/// An event as CloudEvents 1.0, without its data.
#[derive(Serialize)]
struct CloudEvent<'r> {
    specversion: &'static str,
    id: String,
    source: String,
    r#type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'r str>,
    /// A key that cannot be a subject: it is empty, binary, or has control characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    keybase64: Option<String>,
    /// A string that contains JSON, because attributes cannot be lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<String>,
    time: String,
    /// A text, because numbers in attributes have only 32 bits.
    #[serde(skip_serializing_if = "Option::is_none")]
    eventtimems: Option<String>,
    datacontenttype: &'static str,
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
    // This topic has only the events that an operator sends to try a webhook. Filters do not apply to them.
    if call.topic == Webhook::NAME {
        return Some(cloud_event(cluster, decoder, call, record));
    }

    if corduroy::service::is_message(&record.headers) {
        return None;
    }
    if subscription.key.as_deref().is_some_and(|wanted| record.key.as_deref() != Some(wanted.as_bytes())) {
        return None;
    }
    if !subscription.types.is_empty() && !subscription.types.contains(&decoder.event(&record.value).name) {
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
    let (name, datacontenttype, data) = match RecordContent::of(decoder, record) {
        RecordContent::Event(name, data) => (Some(name), "application/json", format!(r#""data":{data}"#)),
        RecordContent::Json(json) => (None, "application/json", format!(r#""data":{json}"#)),
        RecordContent::Text(text) => (None, "text/plain; charset=utf-8", format!(r#""data":{}"#, Value::from(text))),
        RecordContent::Binary(base64) => (None, "application/octet-stream", format!(r#""data_base64":"{base64}""#)),
        RecordContent::Null => (None, "application/octet-stream", r#""nullvalue":true"#.to_owned()),
    };

    let subject = record.key.as_deref().and_then(|key| str::from_utf8(key).ok());
    let subject = subject.filter(|key| !key.is_empty() && !key.contains(char::is_control));
    let event = CloudEvent {
        specversion: "1.0",
        id: event_id(call),
        source: format!("/corduroy/{cluster}/{topic}"),
        r#type: name.unwrap_or_else(|| "Record".to_owned()),
        subject,
        keybase64: record.key.as_ref().filter(|_| subject.is_none()).map(|key| STANDARD.encode(key)),
        headers: serde_json::to_string(&HeaderJson::all_of(record)).ok().filter(|_| !record.headers.is_empty()),
        time: time::show(record.time.0),
        eventtimems: record.event_time_ms.map(|time| time.to_string()),
        datacontenttype,
    };

    // Serializing cannot fail: the fields are texts. The data is added as it is, with its white space.
    let attributes = serde_json::to_string(&event).unwrap_or_default();
    format!("{},{data}}}", attributes.trim_end_matches('}')).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::{NewRecord, Timestamp};

    #[test]
    fn json_record_is_sent_unchanged() {
        let value = r#"{"id":12345678901234567890123,"rate":1.10,"a":1,"a":2}"#;
        let record = NewRecord::new(value).at(7, Timestamp(0));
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
