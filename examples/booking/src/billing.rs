//! Charges the card of a customer for each held seat, and refunds what was paid too late.
use crate::seats::{self, Order, Seats};
use corduroy::{axum::http::Request, prelude::*};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use serde::{Deserialize, Serialize};

/// A call to the card processor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Payment {
    Charge(Order),
    Refund(Order),
}

impl Effect for Payment {
    const NAME: &str = "payment";
    type Service = Billing;

    fn id(&self) -> String {
        match self {
            Payment::Charge(order) => format!("charge {}", order.id),
            Payment::Refund(order) => format!("refund {}", order.id),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Start(Payment),
    Done(Payment),
    Declined(Order),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Charged(Order),
    Declined(Order),
    Refunded(Order),
}

/// The state of a customer is the number of seats that were paid for.
pub struct Billing;

contract!(Billing { name: "billing", command: Command, event: Event, state: u32 });

impl Aggregate for Billing {
    fn decide(&self, _paid: &u32, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Start(payment) => cx.effect(payment),
            Command::Done(Payment::Charge(order)) => cx.emit(Event::Charged(order)),
            Command::Done(Payment::Refund(order)) => cx.emit(Event::Refunded(order)),
            Command::Declined(order) => cx.emit(Event::Declined(order)),
        }
        Ok(())
    }

    fn evolve(paid: &mut u32, event: &Event) {
        match event {
            Event::Charged(_) => *paid = paid.saturating_add(1),
            Event::Refunded(_) => *paid = paid.saturating_sub(1),
            Event::Declined(_) => {}
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Seats>(Start::Earliest, |event, to| match event.data {
            seats::Event::Held(order) => to.send(order.customer.clone(), Command::Start(Payment::Charge(order))),
            seats::Event::PaidTooLate(order) => to.send(order.customer.clone(), Command::Start(Payment::Refund(order))),
            _ => {}
        });
    }
}

pub async fn call_processor(url: String, job: Job<Payment>) -> EffectResult<Payment> {
    let body = serde_json::to_string(&job.data)?;
    let request = Request::post(url).header("Idempotency-Key", job.idempotency_key).body(body)?;
    let status = Client::builder(TokioExecutor::new()).build_http().request(request).await?.status();
    match (status, job.data) {
        (StatusCode::OK, payment) => Ok(Command::Done(payment)),
        (StatusCode::PAYMENT_REQUIRED, Payment::Charge(order)) => Ok(Command::Declined(order)),
        _ => Err(format!("the card processor answered {status}").into()),
    }
}
