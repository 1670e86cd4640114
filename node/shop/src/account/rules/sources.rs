//! Maps events of other services to the customers they concern.
//!
//! An event becomes a `Note`, the command that appends it to the customer's history. A seed, which creates users or orders in bulk, goes
//! to all partitions. The requests of an order to other services and its internal events are left out: customers see only the results.
use super::{Account, SEED};
use crate::order::rules::subjects;
use corduroy::service::{EventPosition, Recipients, Sources, Start, Unreadable};
use corduroy_shop_proto::{
    account::{self as pb, command::Command, seed::What},
    order::{self, Kind, Status},
    payment, voucher,
};

pub(crate) fn sources(on: &mut Sources<Account>) {
    on.oneof::<order::OrderContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_order(event)?, source, to),
    );
    on.oneof::<payment::PaymentContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_payment(event), source, to),
    );
    on.oneof::<voucher::VoucherContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_voucher(event), source, to),
    );
}

/// Sends an event to the account of its customer, and a seed to all partitions.
fn route(target: Target, source: EventPosition<'_>, to: &mut Recipients<'_, Account>) -> Result<(), Unreadable> {
    match target {
        // Without a customer id there is no account. An id with a slash is invalid.
        Target::Customer(customer, _) if customer.is_empty() || customer.contains('/') => {}
        Target::Customer(customer, note) => {
            let EventPosition { topic, partition, offset, time } = source;
            let source = pb::Source { topic: topic.to_owned(), partition, offset, time: time.0 };
            let note = pb::Note { source: Some(source), ..*note };

            // A client may read the account right after it has created the user.
            if note.name != "AccountOpened" {
                to.can_wait();
            }
            to.send(customer, pb::Command { command: Some(Command::Note(note)) });
        }
        Target::AllPartitions { what, partitions } => {
            let seed = pb::Seed { what: Some(what), partition: source.partition, partitions };
            to.to_each(SEED, pb::Command { command: Some(Command::Seed(seed)) });
        }
        Target::Nowhere => {}
    }
    Ok(())
}

/// Where an event goes.
enum Target {
    /// The account of this customer.
    Customer(String, Box<pb::Note>),
    /// A seed goes to all partitions.
    AllPartitions {
        what: What,
        /// Number of partitions of the service that was seeded. 0: the event does not contain it.
        partitions: u32,
    },
    Nowhere,
}

impl Target {
    fn customer(customer: String, note: pb::Note) -> Self {
        Target::Customer(customer, Box::new(note))
    }
}

/// How an event changes an order. `None` and 0: no change.
#[derive(Default)]
struct Change {
    number: u64,
    status: Option<Status>,
    total: Option<i64>,
}

impl Change {
    fn none() -> Self {
        Change::default()
    }

    fn to(status: Status) -> Self {
        Change { status: Some(status), ..Change::default() }
    }

    fn placed(placed: &order::OrderPlaced) -> Self {
        let (status, total) = match placed.kind() {
            Kind::Value => (Status::Confirmed, placed.gross),
            Kind::Items => (Status::Open, crate::order::rules::total_of(&placed.lines)),
        };
        Change { number: placed.number, status: Some(status), total: Some(total) }
    }

    fn line(line: &order::LineChanged) -> Self {
        Change { number: line.number, status: None, total: Some(line.total) }
    }
}

/// Returns the customer and the id of the order that a checkout attempt belongs to.
fn read_attempt(attempt: Option<order::Attempt>) -> Result<CustomerOrder, Unreadable> {
    let attempt = attempt.ok_or_else(|| Unreadable("the order event has no attempt".into()))?;
    Ok(CustomerOrder { customer: attempt.customer, id: attempt.order })
}

/// The order that an event concerns.
struct CustomerOrder {
    customer: String,
    id: String,
}

fn from_order(event: order::event::Event) -> Result<Target, Unreadable> {
    use order::event::Event;
    let subjects = subjects::of(&event).iter().map(|subject| subject.name.to_owned()).collect();

    let (name, CustomerOrder { customer, id }, change) = match event {
        Event::Placed(placed) => {
            let order = CustomerOrder { customer: placed.customer.clone(), id: placed.order.clone() };
            ("OrderPlaced", order, Change::placed(&placed))
        }
        Event::LineAdded(line) => {
            let order = CustomerOrder { customer: line.customer.clone(), id: line.order.clone() };
            ("LineAdded", order, Change::line(&line))
        }
        Event::LineRemoved(line) => {
            let order = CustomerOrder { customer: line.customer.clone(), id: line.order.clone() };
            ("LineRemoved", order, Change::line(&line))
        }
        Event::CheckoutStarted(started) => {
            let number = started.number;
            let total = Some(started.total);
            let change = Change { number, status: Some(Status::Reserving), total };
            ("CheckoutStarted", read_attempt(started.attempt)?, change)
        }
        Event::PaymentSecured(secured) => ("PaymentSecured", read_attempt(secured.attempt)?, Change::none()),
        Event::PaymentDeclined(declined) => ("PaymentDeclined", read_attempt(declined.attempt)?, Change::none()),
        Event::StockSecured(secured) => ("StockSecured", read_attempt(secured.attempt)?, Change::none()),
        Event::StockDeclined(declined) => ("StockDeclined", read_attempt(declined.attempt)?, Change::none()),
        Event::DeliverySecured(secured) => ("DeliverySecured", read_attempt(secured.attempt)?, Change::none()),
        Event::DeliveryDeclined(declined) => ("DeliveryDeclined", read_attempt(declined.attempt)?, Change::none()),
        Event::Confirmed(confirmed) => {
            ("OrderConfirmed", read_attempt(confirmed.attempt)?, Change::to(Status::Confirmed))
        }
        Event::AttemptFailed(failed) => ("AttemptFailed", read_attempt(failed.attempt)?, Change::to(Status::Releasing)),
        Event::DeliveryReleased(released) => ("DeliveryReleased", read_attempt(released.attempt)?, Change::none()),
        Event::StockReleased(released) => ("StockReleased", read_attempt(released.attempt)?, Change::none()),
        Event::PaymentReleased(released) => ("PaymentReleased", read_attempt(released.attempt)?, Change::none()),
        Event::CheckoutRejected(rejected) => {
            ("CheckoutRejected", read_attempt(rejected.attempt)?, Change::to(Status::Open))
        }
        Event::Delivered(delivered) => {
            let order = CustomerOrder { customer: delivered.customer, id: delivered.order };
            ("OrderDelivered", order, Change::to(Status::Delivered))
        }
        Event::Completed(completed) => {
            ("OrderCompleted", CustomerOrder { customer: completed.customer, id: completed.order }, Change::none())
        }
        Event::Cancelled(cancelled) => {
            let number = cancelled.number;
            let total = Some(cancelled.total);
            let change = Change { number, status: Some(Status::Cancelled), total };
            ("OrderCancelled", CustomerOrder { customer: cancelled.customer, id: cancelled.order }, change)
        }
        Event::Seeded(seeded) => {
            return Ok(Target::AllPartitions { what: What::Orders(seeded.orders), partitions: seeded.partitions });
        }
        Event::Joined(_)
        | Event::StockRequested(_)
        | Event::DeliveryRequested(_)
        | Event::DeliveryReleaseRequested(_)
        | Event::StockReleaseRequested(_)
        | Event::PaymentReleaseRequested(_)
        | Event::AnswerNoted(_)
        | Event::CallersTold(_)
        // The voucher service has an event for this, too.
        | Event::VoucherLinked(_) => return Ok(Target::Nowhere),
    };

    let Change { number, status, total } = change;
    let order = pb::OrderChange { id, number, status: status.map(Into::into), total };
    Ok(Target::customer(customer, pb::Note { name: name.into(), subjects, order: Some(order), ..pb::Note::default() }))
}

fn from_payment(event: payment::event::Event) -> Target {
    use payment::event::Event;
    match event {
        Event::Opened(opened) => note_balance("AccountOpened", opened.user, 0),
        Event::FundsAdded(funds) => note_balance("FundsAdded", funds.user, funds.available),
        Event::PaidDirect(funds) => note_balance("PaidDirect", funds.user, funds.available),
        Event::Held(held) => note_balance("PaymentHeld", held.user, held.available),
        Event::Refused(refused) => note_balance("PaymentHoldRefused", refused.user, refused.available),
        // The balance changed when the amount was held.
        Event::Posted(posted) => {
            Target::customer(posted.user, pb::Note { name: "PaymentPosted".into(), ..pb::Note::default() })
        }
        Event::Voided(voided) => {
            let name = "PaymentVoided".into();
            let returned = voided.amount;
            Target::customer(voided.user, pb::Note { name, returned, ..pb::Note::default() })
        }
        Event::Seeded(seeded) => {
            let users = pb::Users { users: seeded.users, money: seeded.money };
            Target::AllPartitions { what: What::Users(users), partitions: 0 }
        }
    }
}

fn note_balance(name: &str, user: String, balance: i64) -> Target {
    Target::customer(user, pb::Note { name: name.into(), balance: Some(balance), ..pb::Note::default() })
}

fn from_voucher(event: voucher::event::Event) -> Target {
    use voucher::event::Event;
    match event {
        Event::Issued(issued) => {
            let voucher = pb::Voucher { code: issued.code, value: issued.value, redeemed: false };
            note_voucher("VoucherIssued", issued.customer, voucher)
        }
        Event::Redeemed(redeemed) => {
            let voucher = pb::Voucher { code: redeemed.code, value: redeemed.value, redeemed: true };
            note_voucher("VoucherRedeemed", redeemed.customer, voucher)
        }
    }
}

fn note_voucher(name: &str, customer: String, voucher: pb::Voucher) -> Target {
    Target::customer(customer, pb::Note { name: name.into(), voucher: Some(voucher), ..pb::Note::default() })
}
