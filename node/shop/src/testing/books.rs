//! Checks that the states of all services agree with each other: money, stock, vouchers, counters and accounts.
use crate::{activity::rules as activity, order::rules::total_of, voucher::rules::LARGE_DELIVERED};
use corduroy_shop_proto::{account, activity as days, order, payment, stock, voucher};
use order::{Kind, Status};
use std::collections::{BTreeMap, BTreeSet};

/// A delivered order of at least this value earns a voucher, in cents.
const VOUCHER_FROM: i64 = 10_000;
/// Value of that voucher, in cents.
const REWARD: i64 = 500;

/// The states of all services, by key. The checks do not support aggregates of a batch init, which are stored as
/// ranges.
#[derive(Clone, Debug, Default)]
pub struct Books {
    /// States of `order`.
    pub orders: BTreeMap<String, order::State>,
    /// States of `payment`.
    pub payments: BTreeMap<String, payment::Account>,
    /// Payments that belong to no order, in cents by user.
    pub paid_otherwise: BTreeMap<String, i64>,
    /// States of `stock`.
    pub stock: BTreeMap<String, stock::State>,
    /// States of `voucher`.
    pub vouchers: BTreeMap<String, voucher::State>,
    /// States of `activity`: the counters of each day.
    pub days: BTreeMap<String, days::Day>,
    /// States of `account`: the history of each customer.
    pub customers: BTreeMap<String, account::Account>,
}

impl Books {
    /// The first error once all events have been processed, with the invariant of `node/shop/README.md` that is violated.
    /// `None`: there is none.
    pub fn error(&self) -> Option<String> {
        let checks = [
            Books::imbalance,
            Books::sagas,
            Books::payments,
            Books::stock,
            Books::vouchers,
            Books::activity,
            Books::accounts,
        ];
        checks.into_iter().find_map(|check| check(self))
    }

    /// The first account or item whose parts do not add up to its total. This must hold at any time, also while events
    /// are being processed.
    pub fn imbalance(&self) -> Option<String> {
        let account = self.payments.iter().find(|(_, account)| {
            let payment::Account { available, held, spent, deposited, .. } = **account;
            !adds_up([available, held, spent], deposited)
        });
        let item = || self.items().find(|(_, item)| !adds_up([item.free, item.held, item.sold], item.added));

        let account = account.map(|(user, account)| format!("user {user} has {account:?} (INV-10)"));
        account.or_else(|| item().map(|(key, item)| format!("item {key} is {item:?} (INV-14)")))
    }

    /// All orders, without the references to them.
    pub fn orders(&self) -> impl Iterator<Item = (&str, &order::Order)> {
        self.orders.iter().filter_map(|(id, state)| match &state.state {
            Some(order::state::State::Order(order)) => Some((id.as_str(), order)),
            _ => None,
        })
    }

    /// All items.
    pub fn items(&self) -> impl Iterator<Item = (&str, &stock::Item)> {
        self.stock.iter().filter_map(|(key, state)| match &state.state {
            Some(stock::state::State::Item(item)) => Some((key.as_str(), item)),
            _ => None,
        })
    }

    /// Paid orders for items.
    fn paid_orders(&self) -> impl Iterator<Item = &order::Order> {
        let is_paid = |order: &&order::Order| {
            order.kind() == Kind::Items && matches!(order.status(), Status::Confirmed | Status::Delivered)
        };
        self.orders().map(|(_, order)| order).filter(is_paid)
    }

    /// Every checkout has ended, and the total of each paid order is the sum of its lines.
    fn sagas(&self) -> Option<String> {
        let is_running = |order: &order::Order| matches!(order.status(), Status::Reserving | Status::Releasing);
        let open = self.orders().find(|(_, order)| is_running(order));
        let open = open.map(|(id, order)| format!("order {id} is still {:?} (INV-2)", order.status()));
        let wrong = || self.paid_orders().find(|order| order.gross != total_of(&order.lines));
        open.or_else(|| wrong().map(|order| format!("the total of {order:?} is not the sum of its lines (INV-5)")))
    }

    /// Users have paid exactly the totals of their orders, and no money is held.
    fn payments(&self) -> Option<String> {
        let mut owed = self.paid_otherwise.clone();
        for order in self.paid_orders() {
            *owed.entry(order.customer.clone()).or_default() += order.gross;
        }

        for (user, account) in &self.payments {
            let owed = owed.remove(user).unwrap_or_default();
            if (account.held, account.spent) != (0, owed) {
                return Some(format!("user {user} must have paid {owed}, but has {account:?} (INV-3, INV-13)"));
            }
        }

        owed.into_iter().find(|(_, owed)| *owed != 0).map(|(user, owed)| format!("unknown user {user} owes {owed}"))
    }

    /// Exactly the pieces of paid orders have been sold, and no stock is held.
    fn stock(&self) -> Option<String> {
        let mut ordered = BTreeMap::<&str, i64>::new();
        for line in self.paid_orders().flat_map(|order| &order.lines) {
            *ordered.entry(&line.item).or_default() += line.quantity;
        }

        for (key, item) in self.items() {
            let ordered = ordered.remove(key).unwrap_or_default();
            if (item.held, item.sold) != (0, ordered) {
                return Some(format!(
                    "{ordered} pieces of item {key} were ordered, but it is {item:?} (INV-1, INV-16)"
                ));
            }
        }

        ordered.into_iter().next().map(|(key, pieces)| format!("{pieces} pieces of unknown item {key} were ordered"))
    }

    /// Every delivered order that is large enough has exactly one voucher, and lists it. No other order has one.
    fn vouchers(&self) -> Option<String> {
        let mut codes = BTreeSet::new();
        let mut earned = BTreeMap::<&str, Vec<&voucher::Voucher>>::new();
        for state in self.vouchers.values() {
            let Some(voucher::state::State::Voucher(voucher)) = &state.state else { continue };
            if !codes.insert(&voucher.code) {
                return Some(format!("two vouchers have the code {} (INV-24)", voucher.code));
            }
            earned.entry(&voucher.order).or_default().push(voucher);
        }

        for (id, order) in self.orders() {
            let large = order.status() == Status::Delivered && order.gross >= VOUCHER_FROM;
            let has = earned.remove(id).unwrap_or_default();
            let is_valid = has.iter().all(|voucher| voucher.strategy == LARGE_DELIVERED && voucher.value == REWARD);
            if has.len() != usize::from(large) || !is_valid {
                return Some(format!(
                    "order {id}, {:?} of {}, has {has:?} (INV-22, INV-23)",
                    order.status(),
                    order.gross
                ));
            }

            let listed: Vec<&str> = order.vouchers.iter().map(|voucher| voucher.code.as_str()).collect();
            if listed != has.iter().map(|voucher| voucher.code.as_str()).collect::<Vec<_>>() {
                return Some(format!("order {id} lists vouchers {listed:?}, but has {has:?}"));
            }
        }

        earned.first_key_value().map(|(order, vouchers)| format!("{vouchers:?} belong to unknown order {order}"))
    }

    /// The sums of the daily counters equal the numbers of orders.
    fn activity(&self) -> Option<String> {
        let count = |which: &dyn Fn(&order::Order) -> bool| self.orders().filter(|(_, order)| which(order)).count();
        let recounts = [
            ("ORDER_CREATED", count(&|_| true)),
            ("ORDER_COMPLETED", count(&|order| order.completed)),
            ("ORDER_CANCELLED", count(&|order| order.status() == Status::Cancelled)),
        ];

        let wrong = recounts.into_iter().find(|(code, recount)| self.sum_counters(code) != *recount as u64);
        wrong.map(|(code, recount)| {
            format!("{code} counted {} times for {recount} orders (INV-26)", self.sum_counters(code))
        })
    }

    /// The sum of the counters of an activity type over all days.
    fn sum_counters(&self, code: &str) -> u64 {
        let counters = self.days.values().flat_map(|day| &day.counters);
        let number = activity::with_code(code).map(|known| known.number);
        counters.filter(|counter| Some(counter.r#type) == number).map(|counter| counter.quantity).sum()
    }

    /// The history of each customer has the current status of each order and the current balance, and every event once.
    fn accounts(&self) -> Option<String> {
        for (id, order) in self.orders().filter(|(_, order)| !order.customer.is_empty()) {
            let customer = self.customers.get(&order.customer);
            let known = customer.and_then(|customer| customer.orders.iter().find(|known| known.id == id));
            if known.is_none_or(|known| known.status != order.status) {
                let customer = &order.customer;
                return Some(format!(
                    "customer {customer} has {known:?} in the history, but order {id} is {:?} (INV-21)",
                    order.status()
                ));
            }
        }

        for (id, customer) in &self.customers {
            if customer.offsets.len() as u64 != customer.seq.min(crate::account::rules::MAX_EVENTS as u64) {
                let events = customer.offsets.len();
                let seq = customer.seq;
                return Some(format!("customer {id} has {events} events, but sequence number {seq} (INV-20)"));
            }
            if let Some(payment) = self.payments.get(id).filter(|payment| payment.available != customer.balance) {
                return Some(format!(
                    "customer {id} has balance {} in the history, but {} (INV-21)",
                    customer.balance, payment.available
                ));
            }
        }
        None
    }
}

/// Whether no part is negative, and the sum of the parts is `total`.
fn adds_up(parts: [i64; 3], total: i64) -> bool {
    parts.iter().all(|part| *part >= 0) && parts.iter().sum::<i64>() == total
}
