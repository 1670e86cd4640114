//! Maps events of other services to the customers they concern.
//!
//! Requests of an order to other services and its internal events are left out. Customers get the results.
use super::{Account, SEED};
use crate::order::rules::subjects;
use corduroy::service::{EventPosition, Recipients, Sources, Unreadable};
use corduroy_shop_proto::{
    account::{self as pb, command::Command, seed::What},
    order::{self, Kind, Status},
    payment, voucher,
};

pub(crate) fn sources(on: &mut Sources<Account>) {
    on.oneof::<order::OrderContract, _>(|event| event.event, |event, source, to| route(from_order(event)?, source, to));
    on.oneof::<payment::PaymentContract, _>(
        |event| event.event,
        |event, source, to| route(from_payment(event), source, to),
    );
    on.oneof::<voucher::VoucherContract, _>(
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
        Target::AllPartitions(what, partitions) => {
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
    /// A seed goes to all partitions. The number is that of the partitions of its service; 0: not in the event.
    AllPartitions(What, u32),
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
}

fn from_order(event: order::event::Event) -> Result<Target, Unreadable> {
    use order::event::Event;
    let subjects = subjects::of(&event).iter().map(|subject| subject.name.to_owned()).collect();
    let note = |name: &str, customer: String, id: String, change: Change| {
        let Change { number, status, total } = change;
        let order = pb::OrderChange { id, number, status: status.map(Into::into), total };
        Target::customer(customer, pb::Note { name: name.into(), subjects, order: Some(order), ..pb::Note::default() })
    };
    let of = |attempt: Option<order::Attempt>| {
        let attempt = attempt.ok_or_else(|| Unreadable("the order event has no attempt".into()))?;
        Ok::<_, Unreadable>((attempt.customer, attempt.order))
    };
    let (name, (customer, id), change) = match event {
        Event::Placed(placed) => {
            ("OrderPlaced", (placed.customer.clone(), placed.order.clone()), Change::placed(&placed))
        }
        Event::LineAdded(line) => ("LineAdded", (line.customer.clone(), line.order.clone()), Change::line(&line)),
        Event::LineRemoved(line) => ("LineRemoved", (line.customer.clone(), line.order.clone()), Change::line(&line)),
        Event::CheckoutStarted(started) => {
            let number = started.number;
            let total = Some(started.total);
            ("CheckoutStarted", of(started.attempt)?, Change { number, status: Some(Status::Reserving), total })
        }
        Event::PaymentSecured(secured) => ("PaymentSecured", of(secured.attempt)?, Change::none()),
        Event::PaymentDeclined(declined) => ("PaymentDeclined", of(declined.attempt)?, Change::none()),
        Event::StockSecured(secured) => ("StockSecured", of(secured.attempt)?, Change::none()),
        Event::StockDeclined(declined) => ("StockDeclined", of(declined.attempt)?, Change::none()),
        Event::DeliverySecured(secured) => ("DeliverySecured", of(secured.attempt)?, Change::none()),
        Event::DeliveryDeclined(declined) => ("DeliveryDeclined", of(declined.attempt)?, Change::none()),
        Event::Confirmed(confirmed) => ("OrderConfirmed", of(confirmed.attempt)?, Change::to(Status::Confirmed)),
        Event::AttemptFailed(failed) => ("AttemptFailed", of(failed.attempt)?, Change::to(Status::Releasing)),
        Event::DeliveryReleased(released) => ("DeliveryReleased", of(released.attempt)?, Change::none()),
        Event::StockReleased(released) => ("StockReleased", of(released.attempt)?, Change::none()),
        Event::PaymentReleased(released) => ("PaymentReleased", of(released.attempt)?, Change::none()),
        Event::CheckoutRejected(rejected) => ("CheckoutRejected", of(rejected.attempt)?, Change::to(Status::Open)),
        Event::Delivered(delivered) => {
            ("OrderDelivered", (delivered.customer, delivered.order), Change::to(Status::Delivered))
        }
        Event::Completed(completed) => ("OrderCompleted", (completed.customer, completed.order), Change::none()),
        Event::Cancelled(cancelled) => {
            let number = cancelled.number;
            let total = Some(cancelled.total);
            let change = Change { number, status: Some(Status::Cancelled), total };
            ("OrderCancelled", (cancelled.customer, cancelled.order), change)
        }
        Event::Seeded(seeded) => return Ok(Target::AllPartitions(What::Orders(seeded.orders), seeded.partitions)),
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
    Ok(note(name, customer, id, change))
}

impl Change {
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

fn from_payment(event: payment::event::Event) -> Target {
    use payment::event::Event;
    let note = |name: &str, user: String, balance: i64| {
        Target::customer(user, pb::Note { name: name.into(), balance: Some(balance), ..pb::Note::default() })
    };
    match event {
        Event::Opened(opened) => note("AccountOpened", opened.user, 0),
        Event::FundsAdded(funds) => note("FundsAdded", funds.user, funds.available),
        Event::PaidDirect(funds) => note("PaidDirect", funds.user, funds.available),
        Event::Held(held) => note("PaymentHeld", held.user, held.available),
        Event::Refused(refused) => note("PaymentHoldRefused", refused.user, refused.available),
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
            Target::AllPartitions(What::Users(pb::Users { users: seeded.users, money: seeded.money }), 0)
        }
    }
}

fn from_voucher(event: voucher::event::Event) -> Target {
    use voucher::event::Event;
    let note = |name: &str, customer: String, voucher: pb::Voucher| {
        Target::customer(customer, pb::Note { name: name.into(), voucher: Some(voucher), ..pb::Note::default() })
    };
    match event {
        Event::Issued(issued) => {
            let voucher = pb::Voucher { code: issued.code, value: issued.value, redeemed: false };
            note("VoucherIssued", issued.customer, voucher)
        }
        Event::Redeemed(redeemed) => {
            let voucher = pb::Voucher { code: redeemed.code, value: redeemed.value, redeemed: true };
            note("VoucherRedeemed", redeemed.customer, voucher)
        }
    }
}
