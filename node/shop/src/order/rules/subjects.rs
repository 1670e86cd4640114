//! Subjects: the names under which order events are sent to clients of `/notifications`.
use corduroy_shop_proto::order::event::Event;

/// The name of an event in notifications, with its aliases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The name, such as `ORDER_PLACED_SUCCESS`.
    pub name: &'static str,
    /// Other names by which subscribers can select it.
    pub aliases: &'static [&'static str],
    /// The notification is about a request (`COMMAND`), not about its result (`EVENT`).
    pub is_command: bool,
}

const fn subject(name: &'static str) -> Subject {
    Subject { name, aliases: &[], is_command: false }
}

/// All subjects.
pub const SUBJECTS: [Subject; 16] = [
    Subject { is_command: true, ..subject("ORDER_CREATE") },
    Subject { aliases: &["ORDER_CREATED"], ..subject("ORDER_PLACED_SUCCESS") },
    subject("ORDER_CONFIRMATION_SUCCESS"),
    Subject { aliases: &["PAYMENT_PROCESSED_SUCCESS"], ..subject("PAYMENT_CHARGE_SUCCESS") },
    subject("PAYMENT_PROCESSED_ERROR"),
    Subject { aliases: &["INVENTORY_UPDATED_SUCCESS", "INVENTORY_RESERVED"], ..subject("INVENTORY_UPDATE_SUCCESS") },
    subject("INVENTORY_UPDATE_ERROR"),
    subject("DELIVERY_SCHEDULED_SUCCESS"),
    subject("DELIVERY_SCHEDULED_ERROR"),
    subject("ORDER_FINALISED_SUCCESS"),
    subject("DELIVERY_SCHEDULED_ROLLBACK"),
    subject("INVENTORY_UPDATE_ROLLBACK"),
    subject("PAYMENT_CHARGE_ROLLBACK"),
    subject("ORDER_PLACED_ROLLBACK"),
    subject("ORDER_CONFIRMATION_ROLLBACK"),
    // For invalid requests. They cause no event, so the node that refuses the request sends the notification.
    subject("ORDER_CONFIRMATION_ERROR"),
];

/// Finds a subject by its name or one of its aliases.
pub fn find(name: &str) -> Option<&'static Subject> {
    SUBJECTS.iter().find(|subject| subject.name == name || subject.aliases.contains(&name))
}

/// The subjects of the notifications about an event, in order. Most events have none.
pub fn of(event: &Event) -> Vec<&'static Subject> {
    let names: &[&str] = match event {
        Event::Placed(_) => &["ORDER_CREATE", "ORDER_PLACED_SUCCESS"],
        Event::CheckoutStarted(_) => &["ORDER_CONFIRMATION_SUCCESS"],
        Event::PaymentSecured(_) => &["PAYMENT_CHARGE_SUCCESS"],
        Event::PaymentDeclined(_) => &["PAYMENT_PROCESSED_ERROR"],
        Event::StockSecured(secured) if secured.all => &["INVENTORY_UPDATE_SUCCESS"],
        Event::StockDeclined(_) => &["INVENTORY_UPDATE_ERROR"],
        Event::DeliverySecured(_) => &["DELIVERY_SCHEDULED_SUCCESS"],
        Event::DeliveryDeclined(_) => &["DELIVERY_SCHEDULED_ERROR"],
        // With an unlimited capacity no slot is held, so the delivery is scheduled with the confirmation.
        Event::Confirmed(confirmed) if confirmed.delivery && !confirmed.slot_held => {
            &["DELIVERY_SCHEDULED_SUCCESS", "ORDER_FINALISED_SUCCESS"]
        }
        Event::Confirmed(_) => &["ORDER_FINALISED_SUCCESS"],
        Event::DeliveryReleased(_) => &["DELIVERY_SCHEDULED_ROLLBACK"],
        Event::StockReleased(_) => &["INVENTORY_UPDATE_ROLLBACK"],
        Event::PaymentReleased(_) => &["PAYMENT_CHARGE_ROLLBACK"],
        Event::CheckoutRejected(rejected) if rejected.released => &["ORDER_CONFIRMATION_ROLLBACK"],
        Event::CheckoutRejected(_) => &["ORDER_PLACED_ROLLBACK"],
        _ => &[],
    };
    names.iter().filter_map(|name| find(name)).collect()
}
