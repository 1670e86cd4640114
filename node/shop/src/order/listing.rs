//! HTTP routes that list orders: all of them by id, or those of a customer, of some days or with a status.
//!
//! Seeded orders, which were created in bulk, are not stored until they change. They are computed here, and merged with the stored
//! orders. Scans also find aliases, which are skipped: keys such as `ref/17` that only point to an order.
use super::{
    json::{Detail, Summary},
    lookup::{self, as_order, into_order},
    rules::{Order, StatusNames, day_of, of_customer as by_customer, of_day, of_status},
};
use crate::{dates, ids, latest};
use corduroy::{
    Service,
    axum::response::{IntoResponse as _, Response},
    http::Paging,
    prelude::*,
    service::{Row, partition_of},
};
use corduroy_shop_proto::order::{self as pb, Status};
use futures::future;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeMap, ops::RangeInclusive};

/// Maximum number of seeded orders that are computed for one read.
const MAX_SEEDED: usize = 20_000;
/// Maximum number of days that are looked up one by one. For more days it is faster to scan all orders.
const MAX_DAYS: u64 = 31;
/// The names `s2` and `own` of [`StatusNames`], each once, ignoring case.
const STATUSES: [&str; 10] =
    ["New", "Pending", "Placed", "Fulfilled", "Cancelled", "open", "reserving", "releasing", "confirmed", "delivered"];

pub(crate) fn routes() -> Routes {
    const ONE_PAGE: &str = "one page of the list";
    let list = get(list)
        .summary("List orders")
        .query::<Paging>()
        .query::<OrderQuery>()
        .json::<Vec<Summary<'_>>>(StatusCode::OK, ONE_PAGE);
    let in_detail = get(in_detail)
        .summary("List orders with all details")
        .query::<Paging>()
        .query::<OrderQuery>()
        .json::<Vec<Detail<'_>>>(StatusCode::OK, ONE_PAGE);
    let of_customer = get(of_customer)
        .summary("List the orders of a customer, ignoring case")
        .query::<Paging>()
        .json::<Vec<Summary<'_>>>(StatusCode::OK, ONE_PAGE);
    let latest = latest::describe::<Detail<'_>>(get(latest)).summary("List recently changed orders");
    let summary = get(summary)
        .summary("Get the summary of an order")
        .json::<Summary<'_>>(StatusCode::OK, "the order")
        .refuses(&["unknown-order"]);

    Routes::new()
        .route("/orders", list)
        .route("/orders/detail", in_detail)
        .route("/orders/customer/{customer_ref}", of_customer)
        .route("/orders/latest", latest)
        .route("/orders/{order_ref}", summary)
        .needs(Right::Read("order"))
}

#[derive(Deserialize, JsonSchema)]
struct OrderQuery {
    /// New, Pending, Placed, Fulfilled or Cancelled, ignoring case.
    status: Option<String>,
    /// Only orders of this customer, ignoring case.
    customer: Option<String>,
    /// Only confirmed orders that are not delivered.
    #[schemars(with = "Option<bool>")]
    undelivered: Option<String>,
    /// Only orders placed on or after this day or time.
    from: Option<String>,
    /// Only orders placed on or before this day or time.
    to: Option<String>,
}

impl OrderQuery {
    fn filter(&self) -> Result<OrderFilter<'_>, Problem> {
        ids::one_of("status", self.status.as_deref(), &STATUSES)?;
        let undelivered = match self.undelivered.as_deref() {
            None | Some("false") => false,
            Some("true" | "") => true,
            Some(_) => return Err(Problem::malformed("undelivered", "expected true or false")),
        };
        let from = self.from.as_ref().map_or(Ok(0), |text| dates::parse("from", text))?;
        let to = self.to.as_ref().map_or(Ok(u64::MAX), |text| dates::parse_end("to", text))?;

        Ok(OrderFilter {
            customer: self.customer.as_deref(),
            status: self.status.as_deref(),
            undelivered,
            dates: from..=to,
        })
    }
}

async fn list(orders: Caller<Order>, Query(query): Query<OrderQuery>, paging: Paging) -> Result<Response, Problem> {
    let page = page_of(&orders, &query.filter()?, &paging).await?;
    Ok(paging.respond(Vec::from_iter(orders_in(&page).map(Summary::of)), page.next.clone()))
}

async fn in_detail(
    orders: Caller<Order>,
    Query(query): Query<OrderQuery>,
    paging: Paging,
) -> Result<Response, Problem> {
    let page = page_of(&orders, &query.filter()?, &paging).await?;
    Ok(paging.respond(Vec::from_iter(orders_in(&page).map(Detail::of)), page.next.clone()))
}

async fn of_customer(orders: Caller<Order>, Path(customer): Path<String>, paging: Paging) -> Result<Response, Problem> {
    let page = page_of(&orders, &OrderFilter { customer: Some(&customer), ..OrderFilter::default() }, &paging).await?;
    Ok(paging.respond(Vec::from_iter(orders_in(&page).map(Summary::of)), page.next.clone()))
}

async fn latest(orders: Caller<Order>, paging: Paging) -> Result<Response, Problem> {
    let latest = latest::latest(&orders, &paging, |_, state| into_order(state)).await?;
    Ok(Json(Vec::from_iter(latest.iter().map(Detail::of))).into_response())
}

async fn summary(orders: Caller<Order>, Path(order): Path<String>) -> Result<Response, Problem> {
    Ok(Json(Summary::of(&lookup::order(&orders, "order_ref", &order).await?)).into_response())
}

/// Which orders a list contains. Default: all.
struct OrderFilter<'a> {
    /// Case is ignored.
    customer: Option<&'a str>,
    /// One of [`STATUSES`]. Case is ignored.
    status: Option<&'a str>,
    /// Only confirmed orders that are not delivered yet.
    undelivered: bool,
    /// Range of the order date, in microseconds since 1970.
    dates: RangeInclusive<u64>,
}

impl Default for OrderFilter<'_> {
    fn default() -> Self {
        OrderFilter { customer: None, status: None, undelivered: false, dates: 0..=u64::MAX }
    }
}

impl OrderFilter<'_> {
    fn matches(&self, order: &pb::Order) -> bool {
        self.customer.is_none_or(|customer| order.customer.eq_ignore_ascii_case(customer))
            && self.status.is_none_or(|status| has_status(order, status))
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

        // The filter selects a status by one of its names or by `undelivered`. Find out which, with a sample order of each.
        let all = (0..).map_while(|status| Status::try_from(status).ok());
        let order_date = *self.dates.start();
        let mut orders = all.map(|status| pb::Order { status: status.into(), order_date, ..pb::Order::default() });
        orders.find(|order| self.matches(order)).map(|order| Lookup::Status(StatusNames::of(&order).s2))
    }
}

/// Whether the status of an order has this name, which is one of [`STATUSES`]. Case is ignored.
fn has_status(order: &pb::Order, status: &str) -> bool {
    let names = StatusNames::of(order);
    [names.s2, names.own].iter().any(|name| name.eq_ignore_ascii_case(status))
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

fn orders_in(page: &Page<pb::State>) -> impl Iterator<Item = &pb::Order> {
    page.rows.iter().filter_map(|row| as_order(&row.state))
}

/// One page of the orders that match the filter.
async fn page_of(
    orders: &Caller<Order>,
    filter: &OrderFilter<'_>,
    paging: &Paging,
) -> Result<Page<pb::State>, Problem> {
    let partitions = orders.partitions()?.end;
    let Some(lookup) = &filter.lookup() else { return Ok(Page { rows: Vec::new(), next: None }) };

    let fetch = |after: String, limit| async move {
        let pages = (0..partitions).map(|partition| read_partition(orders, partition, lookup, &after, limit));
        future::try_join_all(pages).await.map(Page::merge)
    };
    paging.fill(fetch, |state| as_order(state).is_some_and(|order| filter.matches(order))).await
}

/// Orders of a partition after an id, both stored and seeded ones.
async fn read_partition(
    orders: &Caller<Order>,
    partition: u32,
    lookup: &Lookup,
    after: &str,
    limit: u32,
) -> Result<Page<pb::State>, Problem> {
    // The seeds are read first: if an order changes in the meantime, its stored state replaces the computed one.
    let seeds = orders.partition_state(partition).await?;
    let entries = index_entries(lookup, !seeds.seeds.is_empty());
    let stored = read_stored(&orders.in_partition(partition), &entries, after, limit).await?;

    let customer = match lookup {
        Lookup::Customer(customer) => Some(customer.as_str()),
        Lookup::Days(_) | Lookup::Status(_) | Lookup::All => None,
    };
    let seeded = if customer.is_none() && !entries.is_empty() { 0 } else { seeded_count(&seeds, customer) };
    let partitions = orders.partitions()?.end;
    let own = Decimals::new(seeded, after.to_owned()).filter(|key| partition_of(key, partitions) == partition);

    let mut states = BTreeMap::new();
    let mut next = stored.next;
    let mut last = None;
    for (looked, key) in own.enumerate() {
        if next.as_ref().is_some_and(|next| key > *next) {
            break;
        }
        if states.len() == limit as usize || looked == MAX_SEEDED {
            next = last;
            break;
        }
        if let Some(state) = Order::seeded(&seeds, &key, None)
            && as_order(&state).is_some_and(|order| customer.is_none_or(|customer| order.customer == customer))
        {
            states.insert(key.clone(), state);
        }
        last = Some(key);
    }

    states.extend(stored.rows.into_iter().map(|row| (row.key, row.state)));
    Ok(Page { rows: states.into_iter().map(|(key, state)| Row { key, state }).collect(), next })
}

/// The entries of the index that find the stored orders. Without any, all orders must be read.
fn index_entries(lookup: &Lookup, has_seeds: bool) -> Vec<IndexKey> {
    // Seeded orders are open until they change.
    let seeded_status = StatusNames::of_status(Status::Open).s2;
    match lookup {
        Lookup::Customer(customer) => vec![by_customer(customer)],
        // Unchanged seeded orders are not in the index, and only a scan by key shows which have changed. So if there are seeds, a search
        // for open orders or by day must scan.
        Lookup::Status(name) if *name != seeded_status || !has_seeds => vec![of_status(name)],
        Lookup::Days(days) if !has_seeds => days.clone().map(of_day).collect(),
        Lookup::Status(_) | Lookup::Days(_) | Lookup::All => Vec::new(),
    }
}

/// The stored orders that have one of these entries in the index, or all.
async fn read_stored(
    orders: &Caller<Order>,
    entries: &[IndexKey],
    after: &str,
    limit: u32,
) -> Result<Page<pb::State>, Problem> {
    if entries.is_empty() {
        let page = orders.list("", after, limit).await?;
        return Ok(Page { next: page.next.as_deref().map(skip_aliases), ..page });
    }
    let pages = Vec::from_iter(entries.iter().map(|entry| orders.list_by(entry, after, limit)));
    future::try_join_all(pages).await.map(Page::merge)
}

/// The number of ids that seeded orders may have: "0" to n-1. With a customer, only seeds that may contain this
/// customer count.
fn seeded_count(partition: &pb::Partition, customer: Option<&str>) -> u64 {
    let has = |range: &pb::Range| {
        customer.is_none_or(|customer| ids::decimal(customer).is_some_and(|number| number < range.users))
    };
    partition.seeds.iter().filter(|range| has(range)).map(|range| range.orders).max().unwrap_or_default()
}

/// The key after which the next read begins. After an alias, all others of its kind are skipped: there may be many,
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
