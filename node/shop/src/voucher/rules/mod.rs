//! The voucher service: customers get vouchers for delivered orders.
//!
//! ```text
//!   order delivered ──▶ each enabled strategy: none, or ──▶ issued ──redeem──▶ redeemed
//!                            └──not yet: again after 5 s and 25 s, then a dead letter
//! ```
//!
//! A strategy is a function that decides whether an order earns a voucher. The key of a voucher is an order and a strategy. So an order
//! has at most one voucher per strategy, even if events are repeated or redriven, or a strategy is enabled again. A voucher's code
//! encodes its partition. There, an alias (an aggregate whose key is the code) holds the key of the voucher.
//!
//! - `strategy`: decides which orders earn a voucher. `code`: voucher codes. `redeem`: redeems vouchers.
//! - `inbox`: messages about orders of other systems. `index`: index keys of vouchers.
//!
//! Redeeming a voucher changes no price: the caller applies the discount.
mod code;
mod inbox;
mod index;
mod redeem;
mod strategy;

#[cfg(all(test, feature = "testing"))]
mod tests;

pub use self::{
    code::{alias, partition_of_code},
    inbox::{InvalidField, facts as facts_of_message},
    index::{of_customer, of_order, of_redeemed},
    redeem::is_expired,
    strategy::{LARGE_DELIVERED, STRATEGIES, Strategy, Verdict},
};

use crate::settings::Settings;
use corduroy::service::{
    At, Contract as _, DeadLetterKind, Decide, Head, IndexKey, Input, Refusal, Service, Sources, Start, contract,
};
use corduroy_shop_proto::{
    order::{self, event::Event as OrderEvent},
    voucher as pb,
};
use pb::{command::Command, event::Event, state::State};

/// The rules of the voucher service. An aggregate is a voucher, or an alias that maps a code to one.
#[derive(Clone, Debug)]
pub struct Voucher {
    settings: Settings,
}

impl Voucher {
    /// Creates the rules. `settings.voucher_strategies` decide which orders earn a voucher.
    pub fn new(settings: Settings) -> Self {
        Voucher { settings }
    }
}

/// The key of the voucher that a strategy issues for an order. It is unique, because order ids have no slash.
pub fn key(order: &str, strategy: &str) -> String {
    format!("{order}/{strategy}")
}

contract!(Voucher = pb::VoucherContract);

impl Service for Voucher {
    /// The code of a voucher is in its partition.
    const LOCAL_KEYS: bool = true;
    const INDEXES: &'static [&'static str] = index::NAMES;
    const INDEX_VERSION: u16 = index::VERSION;

    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        match &input.command.command {
            Some(Command::Consider(pb::Consider { facts: Some(facts), strategy })) => {
                self.consider(head, &input, facts, strategy, cx);
                Ok(())
            }
            Some(Command::Redeem(request)) => redeem::redeem(head, input.key, request, cx),
            Some(Command::Receive(message)) => {
                inbox::receive(message, cx);
                Ok(())
            }
            Some(Command::Consider(_)) | None => {
                cx.fault("unknown command type");
                Ok(())
            }
        }
    }

    fn event_names() -> Vec<String> {
        corduroy_shop_proto::event_names(Self::NAME)
    }

    fn knows(event: &pb::Event) -> bool {
        event.event.is_some()
    }

    fn evolve(state: &mut Option<pb::State>, key: &str, event: &pb::Event, at: At) {
        match &event.event {
            Some(Event::Issued(issued)) => {
                let issued = if code::is_alias(key) {
                    State::Alias(self::key(&issued.order, &issued.strategy))
                } else {
                    State::Voucher(new_voucher(issued, at))
                };
                *state = Some(pb::State { state: Some(issued) });
            }
            Some(Event::Redeemed(redeemed)) => {
                if let Some(pb::State { state: Some(State::Voucher(voucher)) }) = state {
                    voucher.redeemed_at = at.time.0;
                    voucher.redeemed_by.clone_from(&redeemed.by);
                    voucher.redeemed_for.clone_from(&redeemed.order);
                }
            }
            None => {}
        }
    }

    fn concerns<'e>(key: &'e str, event: &'e pb::Event) -> Vec<&'e str> {
        match &event.event {
            Some(Event::Issued(issued)) => vec![key, &issued.code_key],
            Some(Event::Redeemed(_)) | None => vec![key],
        }
    }

    fn index(_key: &str, state: &pb::State) -> Vec<IndexKey> {
        index::of(state)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        let strategies: Vec<_> = self.settings.voucher_strategies.iter().map(|strategy| strategy.name).collect();
        on.oneof::<order::OrderContract, _>(
            Start::Earliest,
            |event| event.event,
            move |event, _, to| {
                let OrderEvent::Delivered(delivered) = event else {
                    return Ok(());
                };
                let facts = strategy::facts(&delivered)?;

                for &strategy in &strategies {
                    let consider = pb::Consider { facts: Some(facts.clone()), strategy: strategy.into() };
                    to.send(key(&facts.order, strategy), pb::Command { command: Some(Command::Consider(consider)) });
                }
                Ok(())
            },
        );
    }
}

impl Voucher {
    /// Lets a strategy decide on an order, and issues the voucher that it earns.
    fn consider(
        &self,
        head: &Head<'_, Self>,
        input: &Input<'_, Self>,
        facts: &pb::Facts,
        name: &str,
        cx: &mut Decide<'_, Self>,
    ) {
        let Some(strategy) = self.settings.voucher_strategies.iter().find(|strategy| strategy.name == name) else {
            return cx.fault(format!("strategy {name} is not enabled: add it to `voucher.strategies`"));
        };
        if head.get(input.key).is_some() {
            return;
        }

        match (strategy.decide)(facts) {
            Verdict::None => {}
            Verdict::Voucher(kind, value) => self.issue(head, facts, name, kind, value, cx),
            Verdict::Later => {
                let pauses = &self.settings.voucher_retry;
                let pause = usize::try_from(input.tries).ok().and_then(|tries| pauses.get(tries));
                match pause {
                    Some(pause) => cx.retry(*pause),
                    None => cx.fault_as(
                        DeadLetterKind::Exhausted,
                        format!("strategy {name} returned \"not yet\" {} times", pauses.len() + 1),
                    ),
                }
            }
        }
    }

    /// Issues a voucher with a new code for an order.
    fn issue(
        &self,
        head: &Head<'_, Self>,
        facts: &pb::Facts,
        strategy: &str,
        kind: pb::Kind,
        value: i64,
        cx: &mut Decide<'_, Self>,
    ) {
        let code = code::draw(cx, |code| head.get(&alias(code)).is_none());
        let valid_for = self.settings.voucher_valid_for.map(|span| u64::try_from(span.as_micros()));
        let expires_at = valid_for.map_or(0, |span| cx.now().0.saturating_add(span.unwrap_or(u64::MAX)));

        let issued = pb::VoucherIssued {
            order: facts.order.clone(),
            incarnation: facts.incarnation,
            strategy: strategy.to_owned(),
            code_key: alias(&code),
            code,
            kind: kind.into(),
            value,
            customer: facts.customer.clone(),
            expires_at,
        };
        cx.emit(pb::Event { event: Some(Event::Issued(issued)) });
    }
}

fn new_voucher(issued: &pb::VoucherIssued, at: At) -> pb::Voucher {
    pb::Voucher {
        order: issued.order.clone(),
        strategy: issued.strategy.clone(),
        code: issued.code.clone(),
        kind: issued.kind,
        value: issued.value,
        customer: issued.customer.clone(),
        created_at: at.time.0,
        expires_at: issued.expires_at,
        ..pb::Voucher::default()
    }
}
