//! Tests of the rules, and simulations. Real processes and databases are in `tests/processes/tests/reporting.rs`.
mod recipes;

use booking::{
    billing::{self, Billing, Payment},
    seats::{Command, Event, Order, Seat, Seats},
};
use corduroy::{
    prelude::*,
    testing::{Rules, Simulation},
};
use std::collections::BTreeMap;

fn order(id: u64, seat: &str) -> Order {
    Order { id: id.to_string(), seat: seat.into(), customer: "ada".into() }
}

#[test]
fn late_charge_is_refunded() {
    let mut seats = Rules::new(Seats { refunds: true });
    assert_eq!(seats.when("A1", &Command::Hold(order(1, "A1"))).reply(), Some(Seat::Held(order(1, "A1"))));
    assert_eq!(seats.when("A1", &Command::Hold(order(2, "A1"))).refusal().unwrap().name(), "seat-taken");
    assert_eq!(seats.wait(Duration::from_mins(10))[0].events(), [Event::Released]);

    let late = seats.receive::<Billing>("ada", &billing::Event::Charged(order(1, "A1")))[0].events();
    let thens = Rules::new(Billing).receive::<Seats>("A1", &late[0]);
    assert_eq!(thens[0].effects::<Payment>(), [Payment::Refund(order(1, "A1"))]);
}

#[test]
fn refund_without_charge_leaves_zero_paid_seats() {
    let refunded = billing::Command::Done(Payment::Refund(order(1, "A1")));
    assert_eq!(Rules::new(Billing).when("ada", &refunded).reply(), Some(0));
}

/// The card processor remembers idempotency keys: 1 for a charge, and -1 for a refund.
fn simulation(seats: Seats) -> Simulation<BTreeMap<String, i64>> {
    Simulation::with_outside(booking::app(seats), BTreeMap::new())
        .effect(|cards, job: Job<Payment>| {
            cards.insert(job.idempotency_key, if let Payment::Charge(_) = job.data { 1 } else { -1 });
            Ok(billing::Command::Done(job.data))
        })
        .workload(|clients| {
            for id in 0..12 {
                let seat = format!("A{}", clients.number(1..=9));
                clients.send::<Seats>(&seat, Command::Hold(order(id, &seat)));
            }
        })
        .invariant("customers pay for the seats that they get", |end| {
            let paid: i64 = end.outside.values().sum();
            let sold = end.states::<Seats>().values().filter(|seat| matches!(seat, Seat::Sold(_))).count();
            assert!(paid == sold as i64, "{paid} paid, {sold} sold");
        })
}

#[test]
fn customers_pay_for_their_seats() {
    simulation(Seats { refunds: true }).run();
}

/// `cargo test --workspace --test integration missing_refund -- --nocapture` prints the report.
#[test]
fn missing_refund_is_found_and_shrunk() {
    let report = simulation(Seats { refunds: false }).try_run().unwrap_err().to_string();
    println!("{report}");
    for part in
        ["1 paid, 0 sold", "1 action and", "all nodes lose their power", "-> Released", "repeat: CORDUROY_SIM_SEED="]
    {
        assert!(report.contains(part), "{part}");
    }
}
