//! Loyalty points for delivered orders.
//!
//! A customer earns one point per whole currency unit of each delivered order, and can spend points. Each order counts
//! exactly once, and each spend request takes effect once, even if nodes are killed. `docs/use/writing-a-service.md`
//! explains this file.
use corduroy::{At, Decide, Head, Input, PeerEvent, Refusal, Routes, Service, Unreadable};
use corduroy_shop_proto::order::{self, event::Event as OrderEvent};

/// State of a customer.
#[derive(Clone, Copy, PartialEq, prost::Message, serde::Serialize)]
pub struct Points {
    /// Points that can be spent.
    #[prost(uint64, tag = "1")]
    pub balance: u64,
    /// Number of delivered orders.
    #[prost(uint64, tag = "2")]
    pub orders: u64,
}

/// Earns or spends points. This service uses the same message for commands and events.
#[derive(Clone, Copy, PartialEq, prost::Message, serde::Serialize)]
pub struct Change {
    /// `true` earns points, `false` spends them.
    #[prost(bool, tag = "1")]
    pub earn: bool,
    /// Points to earn or spend.
    #[prost(uint64, tag = "2")]
    pub points: u64,
}

/// Customers earn points with delivered orders, and spend them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loyalty;

impl Service for Loyalty {
    const NAME: &'static str = "loyalty";
    const LISTENS: &'static [&'static str] = &["order"];

    type State = Points;
    type Partition = ();
    type Event = Change;
    type Command = Change;
    type Reply = Points;

    /// Runs on the leader. The balance includes all earlier decisions.
    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let customer = input.key.to_owned();
        let balance = head.get(&customer).unwrap_or_default().balance;
        let Change { earn, points } = *input.command;
        if !earn && points > balance {
            let few = format!("{customer} has {balance} points, not {points}");
            return Err(Refusal::new("too-few-points", few).number("balance", balance as i64));
        }
        cx.emit(&customer, *input.command);
        cx.reply_with(move |head| head.get(&customer).unwrap_or_default());
        Ok(())
    }

    /// Runs on every replica.
    fn evolve(state: &mut Option<Points>, _customer: &str, change: &Change, _at: At) {
        let points = state.get_or_insert_default();
        if change.earn {
            points.balance = points.balance.saturating_add(change.points);
            points.orders += 1;
        } else {
            points.balance = points.balance.saturating_sub(change.points);
        }
    }

    /// Runs on the leader of each partition, for every event of the `order` service, in log order.
    fn route(&self, event: &PeerEvent<'_>, to: &mut Routes<'_, Self>) -> Result<(), Unreadable> {
        if let OrderEvent::Delivered(delivered) = event.decode_oneof(|event: order::Event| event.event)? {
            to.to(delivered.customer, Change { earn: true, points: delivered.gross.unsigned_abs() / 100 });
        }
        Ok(())
    }
}
