//! The order service: orders, and the saga of their checkout.
//!
//! ```text
//!   value order:  ──place──▶ Confirmed ──deliver──▶ Delivered              (Confirmed ──cancel──▶ Cancelled)
//!   item order:   ──place──▶ Open ──checkout──▶ Reserving ──all held──▶ Confirmed ──deliver──▶ Delivered
//!                             ▲                     │ refused, deadline or cancel
//!                             └────rejected──── Releasing ──cancel was requested──▶ Cancelled
//!                 Open ──cancel──▶ Cancelled
//! ```
//!
//! The participants of a checkout are payment, stock and delivery. Each is asked for a hold: a reservation of money, items or a slot. The
//! order stores which participants were asked and what each has answered, so a new leader continues the saga from there. Until
//! [`OrderConfirmed`](corduroy_shop_proto::order::OrderConfirmed) every hold can be released; after it every hold will be posted (made
//! final).
//!
//! - `references`: order references, and the keys of aliases. `status`: the names of a status, the status of holds, and
//!   totals. `index`: indexes of orders.
//! - `subjects`: the names of order events in notifications.
//! - `work`: an order during one decision.
//! - `place`, `lines`, `mark_delivered`, `seed`: placing orders, changing their lines, marking them as delivered, seeding.
//! - `checkout`, `answers`, `release`, `cancel`: the saga, forward and back. `sources`: events of the participants.
//! - `evolve`: applies events to the state. `refusals`: refusals and their names.
//!
//! **Invariant**: a new attempt begins only from Open, and an order is Open only while nothing is held for it.
mod answers;
mod cancel;
mod checkout;
mod evolve;
mod index;
mod lines;
mod mark_delivered;
mod place;
mod references;
mod refusals;
mod release;
mod seed;
mod sources;
mod status;
pub mod subjects;
mod work;

#[cfg(all(test, feature = "testing"))]
mod tests;

pub use self::{
    index::{day_of, of_customer, of_day, of_status},
    lines::sum_or_max as total_of,
    references::{DUE, due_key, order_ref, parse_ref, partition_of_ref, ref_key},
    status::{S1Status, StatusNames, hold_status, step, total},
    work::name as participant_name,
};

use crate::settings::Settings;
use corduroy::service::{At, Contract as _, Decide, Head, IndexKey, Input, Refusal, Service, Sources, contract};
use corduroy_shop_proto::order as pb;
use pb::{command::Command, event::Event};
use work::Work;

/// The order service. An aggregate is an order, or an alias that contains the id of an order. Orders have an alias for
/// their number ([`ref_key`]) and, while they wait for their delivery, one for their order date ([`due_key`]).
#[derive(Clone, Debug)]
pub struct Order {
    settings: Settings,
}

impl Order {
    /// The service with these settings.
    pub fn new(settings: Settings) -> Self {
        Order { settings }
    }
}

contract!(Order = pb::OrderContract);

impl Service for Order {
    /// The aliases of an order are in its partition.
    const LOCAL_KEYS: bool = true;
    const INDEXES: &'static [&'static str] = index::NAMES;
    const INDEX_VERSION: u16 = index::VERSION;

    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let settings = &self.settings;
        let Some(command) = &input.command.command else {
            cx.fault("unknown command");
            return Ok(());
        };

        let order = match (command, work::find(head, input.key)) {
            (Command::Place(place), order) => return place::place(settings, head, input.key, place, order, cx),
            (Command::Seed(seed), _) => return seed::seed(head, seed, cx),
            (Command::ChooseNext(chosen), _) => {
                cx.reply(pb::Reply { chosen: chosen.clone(), ..pb::Reply::default() });
                return Ok(());
            }
            (_, Some(order)) => order,
            // These commands come from participants and timers, so no client waits. For a missing order there is nothing to do.
            (Command::Answer(_) | Command::Deadline(_) | Command::ReleaseWait(_) | Command::LinkVoucher(_), None) => {
                cx.ignore();
                return Ok(());
            }
            (_, None) => return Err(refusals::unknown_order(input.key)),
        };

        let mut work = Work::new(head, input.key, order, cx);
        match command {
            Command::AddLine(line) => lines::add(settings, &mut work, line)?,
            Command::RemoveLine(item) => lines::remove(&mut work, item)?,
            Command::Checkout(checkout) => checkout::checkout(settings, &mut work, checkout)?,
            Command::MarkDelivered(_) => mark_delivered::deliver(settings, &mut work)?,
            Command::Cancel(_) => cancel::cancel(settings, &mut work)?,
            Command::Answer(answer) => answers::answer(settings, &mut work, answer),
            Command::Deadline(timer) => release::deadline(settings, &mut work, timer),
            Command::ReleaseWait(timer) => release::release_wait(&mut work, timer),
            Command::LinkVoucher(linked) => mark_delivered::link(&mut work, linked),
            Command::Place(_) | Command::Seed(_) | Command::ChooseNext(_) => {}
        }
        Ok(())
    }

    fn is_public(command: &pb::Command) -> bool {
        // The stock service checks only the prices that are quoted in the lines of an order.
        match &command.command {
            Some(Command::Place(place)) => place.prices.is_empty() && place.lines.iter().all(is_quoted),
            Some(Command::Checkout(checkout)) => checkout.prices.is_empty(),
            Some(Command::Cancel(_)) => true,
            _ => false,
        }
    }

    fn event_names() -> Vec<String> {
        corduroy_shop_proto::event_names(Self::NAME)
    }

    fn knows(event: &Self::Event) -> bool {
        event.event.is_some()
    }

    fn evolve(state: &mut Option<Self::State>, key: &str, event: &Self::Event, at: At) {
        evolve::evolve(state, key, event, at);
    }

    fn evolve_partition(partition: &mut Self::Partition, _key: &str, event: &Self::Event, at: At) {
        evolve::partition(partition, event, at);
    }

    fn concerns<'e>(key: &'e str, event: &'e Self::Event) -> Vec<&'e str> {
        let aliases = match &event.event {
            Some(Event::Seeded(seeded)) => return seeded.replaced.iter().map(String::as_str).collect(),
            Some(Event::Placed(placed)) => [placed.ref_key.as_str(), &placed.due_key],
            Some(Event::Confirmed(confirmed)) => [confirmed.due_key.as_str(), ""],
            Some(Event::Delivered(delivered)) => [delivered.due_key.as_str(), ""],
            Some(Event::Cancelled(cancelled)) => [cancelled.due_key.as_str(), ""],
            _ => ["", ""],
        };
        std::iter::once(key).chain(aliases.into_iter().filter(|alias| !alias.is_empty())).collect()
    }

    fn seeded(partition: &Self::Partition, key: &str, stored: Option<&Self::State>) -> Option<Self::State> {
        seed::seeded(partition, key, stored)
    }

    fn index(_key: &str, state: &Self::State) -> Vec<IndexKey> {
        index::of(state)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        sources::sources(on);
    }
}

fn is_quoted(line: &pb::Line) -> bool {
    line.quoted && line.price.is_some()
}
