//! Builds the notifications about orders, from events of `order`, or of `account` for a single customer.
//!
//! A subject is the name of a notification, such as `ORDER_PLACED_SUCCESS`. One event can have several (`order/rules/subjects.rs`).
use super::refused_orders::RefusedOrder;
use crate::{
    account::rules::Account,
    order::rules::{
        Order,
        subjects::{self, Subject},
    },
};
use corduroy::log::Record;
use corduroy::service::Decoder;
use corduroy_shop_proto::{account, order};
use prost::Message as _;
use serde::Serialize;
use serde_json::Value;

/// A notification, as sent to the client.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Notification {
    /// `PARTITION-OFFSET-N`: notification N of the event at this offset. For a refused order: its idempotency key.
    pub id: String,
    pub aggregate_id: String,
    resource: &'static str,
    operation: &'static str,
    r#type: &'static str,
    pub subject: &'static str,
    aliases: &'static [&'static str],
    pub customer_id: String,
    /// Sequence number of the customer's event. Only if the client follows a single customer.
    #[serde(skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    data: Value,
    /// The client resumes after this notification by sending this as `after`.
    pub position: String,
}

/// The notifications that a client subscribes to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    pub customer: Option<String>,
    pub order: Option<String>,
    /// Names of subjects. Empty: all.
    pub subjects: Vec<&'static str>,
    /// The client asked for `profile=reservation`: send only the four messages of `reservation_names`, under the names given there.
    pub reservation: bool,
}

impl Filter {
    fn matches(&self, notification: &Notification) -> bool {
        let is = |wanted: &Option<String>, what: &str| wanted.as_ref().is_none_or(|wanted| wanted == what);
        is(&self.customer, &notification.customer_id)
            && is(&self.order, &notification.aggregate_id)
            && (self.subjects.is_empty() || self.subjects.contains(&notification.subject))
    }

    /// The notification about a refused order, if the client subscribes to it. `position`: what the client has
    /// received.
    pub(crate) fn for_refused(&self, order: RefusedOrder, position: &str) -> Option<Notification> {
        let subject = subjects::find("ORDER_CONFIRMATION_ERROR").filter(|_| !self.reservation)?;
        let notification = Notification {
            id: order.key,
            aggregate_id: order.order,
            resource: "ORDER",
            operation: "CREATE",
            r#type: "EVENT",
            subject: subject.name,
            aliases: subject.aliases,
            customer_id: order.customer,
            seq: None,
            data: Value::Null,
            position: position.to_owned(),
        };
        self.matches(&notification).then_some(notification)
    }

    /// The notifications about a record that the client subscribes to, in order. Their positions are still empty.
    pub(crate) fn for_record(&self, topic: &str, partition: u32, record: &Record) -> Vec<Notification> {
        let content = if topic == "account" { read_customer_event(record) } else { read_order_event(record) };
        let Some(EventContent { aggregate_id, customer_id, seq, subjects, data }) = content else { return Vec::new() };

        let named = subjects
            .into_iter()
            .flat_map(|subject| if self.reservation { reservation_names(subject) } else { vec![plain(subject)] });
        let notifications = named.enumerate().map(|(n, NamedSubject { subject, name, resource })| Notification {
            id: format!("{partition}-{}-{n}", record.offset),
            aggregate_id: aggregate_id.clone(),
            resource,
            operation: operation(name),
            r#type: if subject.is_command { "COMMAND" } else { "EVENT" },
            subject: name,
            aliases: if self.reservation { &[] } else { subject.aliases },
            customer_id: customer_id.clone(),
            seq,
            data: data.clone(),
            position: String::new(),
        });
        notifications.filter(|notification| self.matches(notification)).collect()
    }
}

/// A subject as it is sent.
struct NamedSubject {
    subject: &'static Subject,
    /// The name in the notification. A profile may rename the subject.
    name: &'static str,
    /// The resource that the notification concerns.
    resource: &'static str,
}

fn plain(subject: &'static Subject) -> NamedSubject {
    NamedSubject { subject, name: subject.name, resource: resource(subject.name) }
}

/// The messages of the `reservation` profile for a subject. Most subjects have none.
fn reservation_names(subject: &'static Subject) -> Vec<NamedSubject> {
    match subject.name {
        "ORDER_CREATE" => vec![plain(subject)],
        "ORDER_PLACED_SUCCESS" => vec![NamedSubject { subject, name: "ORDER_CREATED", resource: "ORDER" }],
        "INVENTORY_UPDATE_SUCCESS" => {
            vec![
                NamedSubject { subject, name: "INVENTORY_RESERVED", resource: "INVENTORY" },
                NamedSubject { subject, name: "INVENTORY_RESERVED", resource: "ORDER" },
            ]
        }
        _ => Vec::new(),
    }
}

fn operation(name: &str) -> &'static str {
    match name {
        "ORDER_CREATE" => "CREATE",
        "ORDER_PLACED_SUCCESS" | "ORDER_CREATED" => "CREATED",
        _ => "UPDATED",
    }
}

fn resource(name: &str) -> &'static str {
    match name.split('_').next() {
        Some("PAYMENT") => "PAYMENT",
        Some("INVENTORY") => "INVENTORY",
        Some("DELIVERY") => "DELIVERY",
        _ => "ORDER",
    }
}

/// What notifications need from an event.
struct EventContent {
    aggregate_id: String,
    customer_id: String,
    seq: Option<u64>,
    subjects: Vec<&'static Subject>,
    data: Value,
}

fn read_order_event(record: &Record) -> Option<EventContent> {
    let subjects = subjects::of(&order::Event::decode(record.value.clone()).ok()?.event?);
    if subjects.is_empty() {
        return None;
    }

    let data = Decoder::of::<Order>().event(&record.value).data;
    let customer = data["customer"].as_str().or(data["attempt"]["customer"].as_str()).unwrap_or_default();
    let aggregate_id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
    Some(EventContent { aggregate_id, customer_id: customer.to_owned(), seq: None, subjects, data })
}

fn read_customer_event(record: &Record) -> Option<EventContent> {
    use account::event::Event;
    let event = match account::Event::decode(record.value.clone()).ok()?.event? {
        Event::Customer(event) => event,
        Event::Seeded(_) => return None,
    };

    let subjects: Vec<_> = event.subjects.iter().filter_map(|name| subjects::find(name)).collect();
    let data = Decoder::of::<Account>().event(&record.value).data;
    let aggregate_id = event.order.map(|order| order.id).unwrap_or_default();
    (!subjects.is_empty()).then_some(EventContent {
        aggregate_id,
        customer_id: event.customer,
        seq: Some(event.seq),
        subjects,
        data,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy::Timestamp;
    use order::event::Event;

    fn record(event: Event) -> Record {
        let value = order::Event { event: Some(event) }.encode_to_vec().into();
        corduroy::log::NewRecord { value, ..Default::default() }.with_key("7").at(17, Timestamp(0))
    }

    fn placed() -> Record {
        record(Event::Placed(order::OrderPlaced { order: "7".into(), customer: "ada".into(), ..Default::default() }))
    }

    fn stock(all: bool) -> Record {
        let attempt = Some(order::Attempt { order: "7".into(), customer: "ada".into(), ..Default::default() });
        record(Event::StockSecured(order::StockSecured { attempt, all, ..Default::default() }))
    }

    fn sent(filter: &Filter, record: &Record) -> Vec<(String, &'static str, &'static str, &'static str, &'static str)> {
        let show = |notification: Notification| {
            (notification.id, notification.subject, notification.resource, notification.operation, notification.r#type)
        };
        filter.for_record("order", 2, record).into_iter().map(show).collect()
    }

    #[test]
    fn event_gives_one_notification_per_subject() {
        let all = Filter::default();
        assert_eq!(
            sent(&all, &placed()),
            [
                ("2-17-0".into(), "ORDER_CREATE", "ORDER", "CREATE", "COMMAND"),
                ("2-17-1".into(), "ORDER_PLACED_SUCCESS", "ORDER", "CREATED", "EVENT"),
            ]
        );
        assert_eq!(sent(&all, &stock(false)), []);
        assert_eq!(
            sent(&all, &stock(true)),
            [("2-17-0".into(), "INVENTORY_UPDATE_SUCCESS", "INVENTORY", "UPDATED", "EVENT")]
        );
        let notification = &all.for_record("order", 2, &stock(true))[0];
        assert_eq!((notification.aggregate_id.as_str(), notification.customer_id.as_str()), ("7", "ada"));
    }

    #[test]
    fn reservation_profile_has_four_messages() {
        let filter = Filter { reservation: true, ..Filter::default() };
        let all: Vec<_> =
            [placed(), stock(false), stock(true)].iter().flat_map(|record| sent(&filter, record)).collect();
        let subjects: Vec<_> = all.iter().map(|(_, subject, resource, ..)| (*subject, *resource)).collect();
        let expected = [
            ("ORDER_CREATE", "ORDER"),
            ("ORDER_CREATED", "ORDER"),
            ("INVENTORY_RESERVED", "INVENTORY"),
            ("INVENTORY_RESERVED", "ORDER"),
        ];
        assert_eq!(subjects, expected);
    }

    #[test]
    fn refusal_notification_has_no_data() {
        let refused = || RefusedOrder { key: "key".into(), order: "7".into(), customer: "ada".into() };
        let sent = Filter::default().for_refused(refused(), "0:17").expect("all are subscribed");
        assert_eq!(
            (sent.subject, sent.position.as_str(), &sent.data),
            ("ORDER_CONFIRMATION_ERROR", "0:17", &Value::Null)
        );
        let others = Filter { customer: Some("bob".into()), ..Filter::default() };
        assert_eq!(others.for_refused(refused(), "-"), None);
        let reservation = Filter { reservation: true, ..Filter::default() };
        assert_eq!(reservation.for_refused(refused(), "-"), None, "it is not one of the four messages");
    }

    #[test]
    fn notifications_are_filtered() {
        let of = |customer: &str, order: &str, subjects: &[&'static str]| Filter {
            customer: Some(customer.into()),
            order: Some(order.into()),
            subjects: subjects.into(),
            reservation: false,
        };
        assert_eq!(sent(&of("ada", "7", &[]), &placed()).len(), 2);
        assert_eq!(sent(&of("bob", "7", &[]), &placed()), []);
        assert_eq!(sent(&of("ada", "8", &[]), &placed()), []);
        let second = sent(&of("ada", "7", &["ORDER_PLACED_SUCCESS"]), &placed());
        assert_eq!(
            second,
            [("2-17-1".into(), "ORDER_PLACED_SUCCESS", "ORDER", "CREATED", "EVENT")],
            "its id is the same"
        );
    }
}
