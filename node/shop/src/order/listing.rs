//! Lists of orders: all of them by id, or those of a customer, of some days or with a status.
//!
//! Seeded orders are not stored until they change. They are computed here, and merged with the stored orders.
use super::{
    json::{Detail, Summary},
    rules::{Order, StatusNames, day_of, of_customer as by_customer, of_day, of_status},
};
use crate::{dates, ids, latest};
use corduroy_node::{
    http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages},
    service::{Service, partition_of},
};
use corduroy_shop_proto::order::{self as pb, Status, state::State};
use futures::future;
use serde::Serialize;
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

/// Maximum number of seeded orders that are computed for one chunk.
const MAX_SEEDED: usize = 20_000;
/// Maximum number of days that are looked up one by one. For more days it is faster to scan all orders.
const MAX_DAYS: u64 = 31;
/// The names `s2` and `own` of [`StatusNames`], each once, ignoring case.
const STATUSES: [&str; 10] =
    ["New", "Pending", "Placed", "Fulfilled", "Cancelled", "open", "reserving", "releasing", "confirmed", "delivered"];

pub(crate) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(answer(&request, &queried(&request).await?, Summary::of))
}

/// The same orders as [`all`], with all details.
pub(crate) async fn in_detail(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(answer(&request, &queried(&request).await?, Detail::of))
}

pub(crate) async fn latest(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let orders = latest::latest::<Order, _>(&request, |_, state| match state.state {
        Some(State::Order(order)) => Some(order),
        Some(State::Alias(_)) | None => None,
    });
    Ok(Answer::json(&orders.await?.iter().map(Detail::of).collect::<Vec<_>>()))
}

/// The page of orders that the query of the request asks for.
async fn queried(request: &HttpCall) -> Result<Orders, Problem> {
    let undelivered = match request.query("undelivered") {
        None | Some("false") => false,
        Some("true" | "") => true,
        Some(_) => return Err(Problem::malformed("undelivered", "expected true or false")),
    };
    let (customer, status) = (request.query("customer"), request.query("status"));
    let from = request.query("from").map_or(Ok(0), |text| dates::parse("from", text))?;
    let to = request.query("to").map_or(Ok(u64::MAX), |text| dates::parse_end("to", text))?;
    page_of(&request.call, &OrderFilter { customer, status, undelivered, dates: from..=to }, &Page::of(request)?).await
}

pub(crate) async fn of_customer(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let filter = OrderFilter { customer: Some(request.param("customer_ref")), ..OrderFilter::default() };
    Ok(answer(&request, &page_of(&request.call, &filter, &Page::of(&request)?).await?, Summary::of))
}

pub(crate) async fn summary(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&Summary::of(&super::lookup::order(&request, "order_ref").await?)))
}

/// Which orders a list contains. Default: all.
pub(crate) struct OrderFilter<'a> {
    /// Case is ignored.
    pub customer: Option<&'a str>,
    /// One of [`STATUSES`]. Case is ignored.
    pub status: Option<&'a str>,
    /// Only confirmed orders that are not delivered yet.
    pub undelivered: bool,
    /// Range of the order date, in microseconds since 1970.
    pub dates: RangeInclusive<u64>,
}

impl Default for OrderFilter<'_> {
    fn default() -> Self {
        OrderFilter { customer: None, status: None, undelivered: false, dates: 0..=u64::MAX }
    }
}

impl OrderFilter<'_> {
    fn matches(&self, order: &pb::Order) -> bool {
        let is_status = |status: &str| {
            let names = StatusNames::of(order);
            [names.s2, names.own].iter().any(|name| name.eq_ignore_ascii_case(status))
        };
        self.customer.is_none_or(|customer| order.customer.eq_ignore_ascii_case(customer))
            && self.status.is_none_or(is_status)
            && self.dates.contains(&order.order_date)
            && (!self.undelivered || order.status() == Status::Confirmed)
    }

    /// How to find the orders. `None`: none can match, because the range of dates is empty, or no status fits.
    fn lookup(&self) -> Option<Lookup> {
        if self.dates.is_empty() {
            return None;
        }
        if let Some(customer) = self.customer {
            return Some(Lookup::Customer(customer.to_owned()));
        }
        let days = day_of(*self.dates.start())..=day_of(*self.dates.end());
        if days.end() - days.start() < MAX_DAYS {
            return Some(Lookup::Days(days));
        }
        if self.status.is_none() && !self.undelivered {
            return Some(Lookup::All);
        }
        // An order of each status shows which status the filter means, by either name or by `undelivered`.
        let all = (0..).map_while(|status| Status::try_from(status).ok());
        let order_date = *self.dates.start();
        let mut orders = all.map(|status| pb::Order { status: status.into(), order_date, ..pb::Order::default() });
        orders.find(|order| self.matches(order)).map(|order| Lookup::Status(StatusNames::of(&order).s2))
    }
}

/// How orders are found.
enum Lookup {
    All,
    Customer(String),
    /// Days of the order date, counted from 1970.
    Days(RangeInclusive<u64>),
    /// By [`StatusNames::s2`].
    Status(&'static str),
}

/// One page of orders, and the id after which the next page begins, if there may be one.
type Orders = (Vec<pb::Order>, Option<String>);

fn answer<'o, T: Serialize>(
    request: &HttpCall,
    (orders, more): &'o Orders,
    show: impl Fn(&'o pb::Order) -> T,
) -> Answer {
    pages::answer(request, &(orders.iter().map(show).collect::<Vec<_>>(), more.clone()))
}

/// One page of the orders that match the filter.
pub(crate) async fn page_of(call: &Call, filter: &OrderFilter<'_>, page: &Page) -> Result<Orders, Problem> {
    ids::one_of("status", filter.status, &STATUSES)?;
    let partitions = call.partitions::<Order>()?;
    let Some(lookup) = filter.lookup() else { return Ok((Vec::new(), None)) };
    let fetch = |partition, after, size| chunk(call, &lookup, partition, partitions, after, size);
    page.collect(partitions, fetch, |order| filter.matches(order)).await
}

/// Orders of a partition after an id, both stored and seeded ones.
async fn chunk(
    call: &Call,
    lookup: &Lookup,
    partition: u32,
    partitions: u32,
    after: String,
    size: usize,
) -> Result<Chunk<pb::Order>, Problem> {
    // The seeds are read first: if an order changes in the meantime, its stored state replaces the computed one.
    let partition_state = call.partition_state::<Order>(partition).await?;
    let limit = u32::try_from(size).unwrap_or(u32::MAX);
    // Seeded orders are open until they change.
    let seeded_status = StatusNames::of_status(Status::Open).s2;
    let by: Vec<_> = match lookup {
        Lookup::Customer(customer) => vec![by_customer(customer)],
        // Only a scan by key shows which seeded orders have changed, so the index is used for their first status only
        // if nothing was seeded.
        Lookup::Status(name) if *name != seeded_status || partition_state.seeds.is_empty() => vec![of_status(name)],
        Lookup::Days(days) if partition_state.seeds.is_empty() => days.clone().map(of_day).collect(),
        Lookup::Status(_) | Lookup::Days(_) | Lookup::All => Vec::new(),
    };
    let (stored, mut horizon) = if by.is_empty() {
        let (stored, more) = call.scan::<Order>(partition, "", &after, limit).await?;
        let behind = stored.last().map(|(key, _)| skip_aliases(key)).filter(|_| more);
        (stored, behind)
    } else {
        let found = by.iter().map(|by| call.find_in::<Order>(partition, by, &after, limit));
        let found = future::try_join_all(found).await?;
        let behind = found.iter().filter_map(|found| found.next.clone()).min();
        (found.into_iter().flat_map(|found| found.aggregates).collect(), behind)
    };
    let customer = match lookup {
        Lookup::Customer(customer) => Some(customer.as_str()),
        Lookup::Days(_) | Lookup::Status(_) | Lookup::All => None,
    };
    let seeded = if customer.is_none() && !by.is_empty() { 0 } else { seeded_count(&partition_state, customer) };
    let own = Decimals::new(seeded, after).filter(|key| partition_of(key, partitions) == partition);
    let mut rows: BTreeMap<String, pb::Order> = BTreeMap::new();
    let mut last = None;
    for (looked, key) in own.enumerate() {
        if horizon.as_ref().is_some_and(|horizon| key > *horizon) {
            break;
        }
        if rows.len() == size || looked == MAX_SEEDED {
            horizon = last;
            break;
        }
        if let Some(State::Order(order)) = Order::seeded(&partition_state, &key, None).and_then(|state| state.state)
            && customer.is_none_or(|customer| order.customer == customer)
        {
            rows.insert(key.clone(), order);
        }
        last = Some(key);
    }
    for (key, state) in stored {
        if let Some(State::Order(order)) = state.state {
            rows.insert(key, order);
        }
    }
    Ok(Chunk { rows: rows.into_iter().collect(), horizon })
}

/// The number of ids that seeded orders may have: "0" to n-1. With a customer, only seeds that may contain this
/// customer count.
fn seeded_count(partition: &pb::Partition, customer: Option<&str>) -> u64 {
    let has = |range: &pb::Range| {
        customer.is_none_or(|customer| ids::decimal(customer).is_some_and(|number| number < range.users))
    };
    partition.seeds.iter().filter(|range| has(range)).map(|range| range.orders).max().unwrap_or_default()
}

/// The key after which the next chunk begins. After an alias, all others of its kind are skipped: there may be many,
/// they are next to each other, and none is an order.
fn skip_aliases(key: &str) -> String {
    match key.split_once('/') {
        // '0' is the character after '/'.
        Some((kind, _)) => format!("{kind}0"),
        None => key.to_owned(),
    }
}

/// The numbers from 0 to `count` - 1 as texts in text order, beginning after `after`.
struct Decimals {
    count: u64,
    after: String,
    /// Numbers to visit, as a stack.
    open: Vec<u64>,
}

impl Decimals {
    fn new(count: u64, after: String) -> Self {
        Decimals { count, after, open: (0..10.min(count)).rev().collect() }
    }
}

impl Iterator for Decimals {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        while let Some(number) = self.open.pop() {
            let text = number.to_string();
            let is_after = text > self.after;
            // Longer numbers with this prefix also come before `after`, unless `after` has the prefix, too.
            if !is_after && !self.after.starts_with(&text) {
                continue;
            }
            if number > 0 {
                let longer = (0..10).rev().filter_map(|digit| number.checked_mul(10)?.checked_add(digit));
                self.open.extend(longer.filter(|longer| *longer < self.count));
            }
            if is_after {
                return Some(text);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_in_text_order() {
        for count in [0, 1, 9, 10, 11, 123, 1000] {
            let mut sorted: Vec<String> = (0..count).map(|number| number.to_string()).collect();
            sorted.sort();
            for after in ["", "0", "1", "10", "12x", "5", "99", "9a", "zz", "due0"] {
                let found: Vec<_> = Decimals::new(count, after.into()).collect();
                let expected: Vec<_> = sorted.iter().filter(|text| text.as_str() > after).cloned().collect();
                assert_eq!(found, expected, "{count} after {after:?}");
            }
        }
    }

    #[test]
    fn orders_are_found_by_each_name_of_a_status() {
        for status in (0..).map_while(|status| Status::try_from(status).ok()) {
            let names = StatusNames::of_status(status);
            for name in [names.own, names.s2] {
                assert!(ids::one_of("status", Some(name), &STATUSES).is_ok(), "{name}");
            }
        }
    }

    #[test]
    fn aliases_are_skipped() {
        assert_eq!(skip_aliases("17"), "17");
        for (alias, behind) in [("due/0005/17", "due0"), ("ref/12", "ref0")] {
            assert_eq!(skip_aliases(alias), behind);
            assert!(*alias < *behind && behind < "refa");
        }
    }
}
