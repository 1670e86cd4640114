//! Turns events of other services into commands for orders: answers to requests for holds, and issued vouchers.
//!
//! A hold is a reservation for one checkout attempt, at a participant: payment, stock or delivery. The incarnation in its id tells apart
//! orders that had the same id.
use super::{Order, work};
use corduroy::service::{EventPosition, Recipients, Sources, Start, Unreadable};
use corduroy_shop_proto::{delivery, order as pb, payment, stock, voucher};
use pb::{HoldStatus, Participant, command::Command};

/// The answer of a participant to a request for a hold or its release.
struct ParticipantAnswer {
    participant: Participant,
    status: HoldStatus,
    hold: Option<HoldId>,
    refusal: Option<pb::Refusal>,
    available: i64,
}

/// The checkout attempt that a hold belongs to. Each participant has its own message for it.
struct HoldId {
    order: String,
    incarnation: u64,
    attempt: u32,
}

impl From<payment::HoldId> for HoldId {
    fn from(id: payment::HoldId) -> Self {
        HoldId { order: id.order, incarnation: id.incarnation, attempt: id.attempt }
    }
}

impl From<stock::HoldId> for HoldId {
    fn from(id: stock::HoldId) -> Self {
        HoldId { order: id.order, incarnation: id.incarnation, attempt: id.attempt }
    }
}

impl From<delivery::HoldId> for HoldId {
    fn from(id: delivery::HoldId) -> Self {
        HoldId { order: id.order, incarnation: id.incarnation, attempt: id.attempt }
    }
}

pub(crate) fn sources(on: &mut Sources<Order>) {
    on.oneof::<payment::PaymentContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_payment(event), source, to),
    );
    on.oneof::<stock::StockContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_stock(event), source, to),
    );
    on.oneof::<delivery::DeliveryContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, source, to| route(from_delivery(event), source, to),
    );
    on.oneof::<voucher::VoucherContract, _>(
        Start::Earliest,
        |event| event.event,
        |event, _, to| {
            from_voucher(event, to);
            Ok(())
        },
    );
}

/// Routes an answer to the order that it concerns.
fn route(
    parsed: Option<ParticipantAnswer>,
    source: EventPosition<'_>,
    to: &mut Recipients<'_, Order>,
) -> Result<(), Unreadable> {
    let Some(ParticipantAnswer { participant, status, hold, refusal, available }) = parsed else { return Ok(()) };
    let Some(HoldId { order, incarnation, attempt }) = hold else {
        return Err(Unreadable(format!("answer of {} without a hold", work::name(participant))));
    };

    let answer = pb::HoldAnswer {
        participant: participant.into(),
        partition: source.partition,
        incarnation,
        attempt,
        status: status.into(),
        position: source.offset + 1,
        refusal,
        available,
    };
    to.send(order, pb::Command { command: Some(Command::Answer(answer)) });
    Ok(())
}

fn from_voucher(event: voucher::event::Event, to: &mut Recipients<'_, Order>) {
    if let voucher::event::Event::Issued(issued) = event {
        let relative = issued.kind() == voucher::Kind::Relative;
        let voucher = Some(pb::Voucher { code: issued.code, strategy: issued.strategy, relative, value: issued.value });
        let linked = pb::Linked { order: issued.order.clone(), incarnation: issued.incarnation, voucher };
        to.send(issued.order, pb::Command { command: Some(Command::LinkVoucher(linked)) });
    }
}

fn from_payment(event: payment::event::Event) -> Option<ParticipantAnswer> {
    use payment::event::Event;
    let answer = |hold: Option<payment::HoldId>, status| ParticipantAnswer::new(Participant::Payment, status, hold);
    Some(match event {
        Event::Held(held) => ParticipantAnswer { available: held.available, ..answer(held.hold, HoldStatus::Held) },
        Event::Refused(refused) => answer(refused.hold, HoldStatus::Refused).with_refusal(pb::Refusal {
            reason: refused.reason,
            requested: refused.amount,
            available: refused.available,
            ..pb::Refusal::default()
        }),
        Event::Voided(voided) => answer(voided.hold, HoldStatus::Voided),
        Event::Opened(_) | Event::Seeded(_) | Event::FundsAdded(_) | Event::PaidDirect(_) | Event::Posted(_) => {
            return None;
        }
    })
}

fn from_stock(event: stock::event::Event) -> Option<ParticipantAnswer> {
    use stock::event::Event;
    let answer = |hold: Option<stock::HoldId>, status| ParticipantAnswer::new(Participant::Stock, status, hold);
    Some(match event {
        Event::Held(held) => answer(held.hold, HoldStatus::Held),
        Event::Refused(refused) => answer(refused.hold, HoldStatus::Refused).with_refusal(pb::Refusal {
            reason: refused.reason,
            item: refused.item,
            requested: refused.requested,
            available: refused.available,
            price: refused.price,
            ..pb::Refusal::default()
        }),
        Event::Voided(voided) => answer(voided.hold, HoldStatus::Voided),
        Event::Created(_)
        | Event::Seeded(_)
        | Event::Added(_)
        | Event::Subtracted(_)
        | Event::Posted(_)
        | Event::Forgotten(_) => return None,
    })
}

fn from_delivery(event: delivery::event::Event) -> Option<ParticipantAnswer> {
    use delivery::event::Event;
    let answer = |hold: Option<delivery::HoldId>, status| ParticipantAnswer::new(Participant::Delivery, status, hold);
    Some(match event {
        Event::Held(held) => answer(held.hold, HoldStatus::Held),
        Event::Refused(refused) => answer(refused.hold, HoldStatus::Refused).with_refusal(pb::Refusal {
            reason: refused.reason,
            from_day: refused.from,
            to_day: refused.to,
            ..pb::Refusal::default()
        }),
        Event::Voided(voided) => answer(voided.hold, HoldStatus::Voided),
        Event::Scheduled(_) | Event::Delivered(_) => return None,
    })
}

impl ParticipantAnswer {
    fn new(participant: Participant, status: HoldStatus, hold: Option<impl Into<HoldId>>) -> Self {
        ParticipantAnswer { participant, status, hold: hold.map(Into::into), refusal: None, available: 0 }
    }

    fn with_refusal(self, refusal: pb::Refusal) -> Self {
        let step = work::name(self.participant).to_owned();
        ParticipantAnswer { available: refusal.available, refusal: Some(pb::Refusal { step, ..refusal }), ..self }
    }
}
