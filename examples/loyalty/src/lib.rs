//! Loyalty points for delivered orders.
//!
//! A customer earns one point per whole currency unit of each delivered order, and can spend points. Each order counts
//! exactly once, and each spend request takes effect once, even if nodes are killed. This service is stored as JSON, and
//! needs only the contract of the order service, whose events are protobuf.
use corduroy::prelude::*;
use corduroy_shop_proto::order::{OrderContract, event::Event as OrderEvent};
use serde::{Deserialize, Serialize};

/// State of a customer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Points {
    /// Points that can be spent.
    pub balance: u64,
    /// Number of delivered orders.
    pub orders: u64,
}

/// This service uses the same type for commands and events.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// The points of one order.
    Earn(u64),
    /// Points that the customer pays with.
    Spend(u64),
}

/// Customers earn points with delivered orders, and spend them.
pub struct Loyalty;

contract!(Loyalty { name: "loyalty", command: Change, event: Change, state: Points });

impl Aggregate for Loyalty {
    fn decide(&self, &Points { balance, .. }: &Points, change: Change, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        if let Change::Spend(points) = change
            && points > balance
        {
            let few = format!("{} has {balance} points, not {points}", cx.key());
            return Err(Refusal::new("too-few-points", few).number("balance", balance as i64));
        }
        cx.emit(change);
        Ok(())
    }

    fn evolve(points: &mut Points, change: &Change) {
        match *change {
            Change::Earn(earned) => {
                points.balance = points.balance.saturating_add(earned);
                points.orders += 1;
            }
            Change::Spend(spent) => points.balance -= spent,
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.oneof::<OrderContract, _>(
            Start::Earliest,
            |event| event.event,
            |event, _position, to| {
                if let OrderEvent::Delivered(order) = event
                    && !order.customer.is_empty()
                {
                    to.send(order.customer, Change::Earn(order.gross.unsigned_abs() / 100));
                }
                Ok(())
            },
        );
    }
}
