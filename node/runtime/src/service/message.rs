//! *Messages*: the commands that services send each other, and their replies. Both are records in the topic of their sender, after
//! the events of the same decision.
//!
//! ```text
//!   orders:    decide ─▶ CommandSent ─────┐                         ┌─▶ decide
//!   accounts:                             └─▶ decide ─▶ ReplySent ──┘
//! ```
//!
//! Each side reads the topic of the other one as a source. So a message takes effect exactly once for the same reasons as an event
//! does, also after a retention or a restore.
//!
//! **Invariant**: only a header makes a record a message, and rules cannot set headers. So no event can pass for one.
use super::{Payload, Refusal, Storable as _, Unreadable, encoded, hash_parts};
use bytes::Bytes;
use corduroy_log::{NewRecord, Record};
use corduroy_proto::{Header, runtime as pb};
use serde::{Deserialize, Serialize};

/// The header of a message. Its value is the name of the service that gets it.
pub const MESSAGE_HEADER: &str = "corduroy-message-to";

/// Whether a record with these headers is a message between services ([`Decide::send`](super::Decide::send)), and so no event.
pub fn is_message(headers: &[Header]) -> bool {
    headers.iter().any(|header| header.name == MESSAGE_HEADER)
}

/// The answer to a command that was sent with [`Decide::send`](super::Decide::send).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replied<T> {
    /// The key of the aggregate that has sent the command.
    pub key: String,
    /// The tag that it has given the command.
    pub tag: String,
    /// The reply of the other service, or its refusal.
    pub result: Result<T, Refusal>,
}

/// The value of a message. `to` and `key` name the aggregate that gets it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    CommandSent { to: String, key: String, tag: String, command: Payload },
    ReplySent { to: String, key: String, tag: String, result: Result<Payload, Refusal> },
}

impl Message {
    pub(crate) fn reply(sender: &pb::Sender, result: Result<Payload, Refusal>) -> Self {
        Message::ReplySent { to: sender.service.clone(), key: sender.key.clone(), tag: sender.tag.clone(), result }
    }

    /// Decodes a record. `None`: it is no message, or one for another service.
    pub(crate) fn read(record: &NewRecord, service: &str) -> Result<Option<Self>, Unreadable> {
        if !record.headers.iter().any(|header| header.name == MESSAGE_HEADER && header.value == service) {
            return Ok(None);
        }
        Message::from_stored(&record.value).map(Some).map_err(|why| Unreadable(format!("not a message: {why}")))
    }

    /// The refusal in a record. `None`: it is no reply, or one to a command that has succeeded.
    pub(crate) fn refusal_in(record: &Record) -> Option<Refusal> {
        match is_message(&record.headers).then(|| Message::from_stored(&record.value))? {
            Ok(Message::ReplySent { result, .. }) => result.err(),
            Ok(Message::CommandSent { .. }) | Err(_) => None,
        }
    }

    /// The service that gets it.
    pub(crate) fn receiver(&self) -> &str {
        let (Message::CommandSent { to, .. } | Message::ReplySent { to, .. }) = self;
        to
    }

    /// `key` is that of the aggregate that sends it.
    pub(crate) fn to_record(&self, key: &str) -> NewRecord {
        NewRecord::new(encoded(self)).with_key(key.to_owned()).with_header(MESSAGE_HEADER, self.receiver().to_owned())
    }
}

/// The sender of the command at a position. `key` is that of its record.
pub(crate) fn sender_at(source: &pb::SourceCause, key: &str, tag: String) -> pb::Sender {
    // The time tells a topic from an earlier one with the same name.
    let position = format!("{}/{}/{}", source.partition, source.offset, source.time);
    pb::Sender {
        service: source.topic.clone(),
        key: key.to_owned(),
        tag,
        command_id: Bytes::copy_from_slice(&hash_parts(&["message", &source.topic, &position])),
        principal: format!("service:{}", source.topic),
    }
}
