//! `Serialize` for the events, commands, replies and states of the services, from their descriptors.
use crate::{account, activity, campaign, delivery, order, payment, stock, voucher};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, Value};
use serde::{Serialize, Serializer, ser::Error};
use std::sync::LazyLock;

const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

static MESSAGES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("the descriptors are generated"));

/// Implements `Serialize` for the `Event`, the `Command`, the `Reply` and the named state of each service.
macro_rules! serialize {
    ($($service:ident::$state:ident),*) => {
        $(
            serialize!($service, Event, serialize_variant);
            serialize!($service, Command, serialize_variant);
            serialize!($service, Reply, DynamicMessage::serialize);
            serialize!($service, $state, DynamicMessage::serialize);
        )*
    };
    ($service:ident, $message:ident, $serialize:path) => {
        impl Serialize for $service::$message {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let name = concat!("corduroy.", stringify!($service), ".v1.", stringify!($message));
                let descriptor = MESSAGES.get_message_by_name(name).expect("its type was generated from it");
                let message = DynamicMessage::decode(descriptor, &self.encode_to_vec()[..]).map_err(S::Error::custom)?;
                $serialize(&message, to)
            }
        }
    };
}

serialize!(
    account::Account,
    activity::Day,
    campaign::Entry,
    delivery::Delivery,
    order::State,
    payment::Account,
    stock::State,
    voucher::State
);

/// The names of all events of a service, such as `OrderPlaced`. Empty if the shop has no such service.
pub fn event_names(service: &str) -> Vec<String> {
    let event = MESSAGES.get_message_by_name(&format!("corduroy.{service}.v1.Event"));
    event.map(|event| event.fields().map(|field| variant_name(&field)).collect()).unwrap_or_default()
}

/// Writes the field that is set as serde writes a variant of an enum: `{"OrderPlaced": {..}}`.
fn serialize_variant<S: Serializer>(message: &DynamicMessage, to: S) -> Result<S::Ok, S::Error> {
    match message.fields().next() {
        Some((field, Value::Message(data))) => to.collect_map([(variant_name(&field), data)]),
        Some((field, Value::I64(number))) => to.collect_map([(variant_name(&field), number.to_string())]),
        Some((field, other)) => to.collect_map([(variant_name(&field), other.as_str())]),
        None => Err(S::Error::custom("only later builds know this message")),
    }
}

/// The name of the variant's message, such as `OrderPlaced` for `placed`. Otherwise the name of the field.
fn variant_name(field: &FieldDescriptor) -> String {
    let kind = camel_case(field.name());
    let message = field.kind().as_message().map(MessageDescriptor::name).map(str::to_owned);
    message.filter(|message| message.ends_with(&kind)).unwrap_or(kind)
}

/// Converts `line_added` to `LineAdded`.
fn camel_case(name: &str) -> String {
    name.split('_').map(capitalize).collect()
}

fn capitalize(word: &str) -> String {
    word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect()
}
