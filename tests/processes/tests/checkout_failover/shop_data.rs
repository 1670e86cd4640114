//! The credit, stock and orders that a test has created in the shop, and checks that nothing is lost or created: all
//! orders, users and items are read over HTTP.
use crate::harness::{Cluster, HttpClient};
use futures::{StreamExt as _, stream};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Concurrent reads.
const AT_ONCE: usize = 48;
/// Time in which all checkouts must end once there are no more faults.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

/// What a test has created in the shop.
#[derive(Clone, Debug, Default)]
pub struct ShopData {
    /// Total deposits by user id.
    pub users: BTreeMap<String, i64>,
    /// Total stock added by item id.
    pub items: BTreeMap<String, i64>,
    /// Ids of all orders.
    pub orders: Vec<String>,
}

/// An order, as all routes show it together.
#[derive(Clone, Debug)]
pub struct OrderState {
    /// Whether it is paid.
    pub paid: bool,
    /// `open`, `reserving` and so on.
    pub status: String,
    /// Id of its user.
    pub user: String,
    /// Item id and quantity.
    pub lines: Vec<(String, i64)>,
    /// Total price, in cents.
    pub total: i64,
    /// Number of checkout attempts.
    pub attempt: i64,
    /// Why the last attempt failed; empty if none did.
    pub refusal: String,
    /// The step that failed.
    pub step: String,
    /// The order number that people see (`orderRef`).
    pub name: String,
    /// Results of its payment and of its stock: `PAID`, `MISSING`, `REJECTED` or `ROLLEDBACK`.
    pub outcome: [String; 2],
}

/// All orders, credit and stock.
#[derive(Clone, Debug)]
pub struct ShopState {
    /// Orders by id.
    pub orders: BTreeMap<String, OrderState>,
    /// Credit by user id.
    pub credit: BTreeMap<String, i64>,
    /// Stock by item id.
    pub stock: BTreeMap<String, i64>,
}

impl ShopData {
    /// Creates `users` with a credit of `money` each, `items` with this `stock` and `price`, and `orders` with two
    /// lines each.
    pub async fn seed(
        callers: &HttpClient,
        users: u32,
        money: i64,
        items: u32,
        stock: i64,
        price: i64,
        orders: u32,
    ) -> Self {
        let paths = [
            format!("/payment/batch_init/{users}/{money}"),
            format!("/stock/batch_init/{items}/{stock}/{price}"),
            format!("/orders/batch_init/{orders}/{items}/{users}/{price}"),
        ];
        for path in paths {
            callers.change(0, &path).await;
        }
        ShopData {
            users: (0..users).map(|user| (user.to_string(), money)).collect(),
            items: (0..items).map(|item| (item.to_string(), stock)).collect(),
            orders: (0..orders).map(|order| order.to_string()).collect(),
        }
    }

    /// Adds to the credit of a user.
    pub async fn deposit(&mut self, callers: &HttpClient, user: &str, amount: i64) {
        callers.change(1, &format!("/payment/add_funds/{user}/{amount}")).await;
        *self.users.entry(user.to_owned()).or_default() += amount;
    }

    /// Adds to the stock of an item.
    pub async fn supply(&mut self, callers: &HttpClient, item: &str, amount: i64) {
        callers.change(2, &format!("/stock/add/{item}/{amount}")).await;
        *self.items.entry(item.to_owned()).or_default() += amount;
    }

    /// Creates a user with this credit, and returns its id.
    pub async fn user(&mut self, callers: &HttpClient, credit: i64) -> String {
        let id = callers.user(credit).await;
        self.users.insert(id.clone(), credit);
        id
    }

    /// Creates an item with this price and stock, and returns its id.
    pub async fn item(&mut self, callers: &HttpClient, price: i64, stock: i64) -> String {
        let id = callers.item(price, stock).await;
        self.items.insert(id.clone(), stock);
        id
    }

    /// Creates an order with these lines (item and quantity), and returns its id.
    pub async fn order(&mut self, callers: &HttpClient, user: &str, lines: &[(&str, i64)]) -> String {
        let id = callers.order(user, lines).await;
        self.orders.push(id.clone());
        id
    }

    /// Creates orders concurrently, each for a user and with lines (item and quantity). Returns their ids.
    pub async fn place_orders(&mut self, callers: &HttpClient, wanted: &[(&str, Vec<(&str, i64)>)]) -> Vec<String> {
        let orders = wanted.iter().map(|(user, lines)| callers.order(user, lines));
        let ids: Vec<String> = stream::iter(orders).buffered(AT_ONCE).collect().await;
        self.orders.extend_from_slice(&ids);
        ids
    }

    /// Waits until no checkout is in progress and every service has handled all events, and reads everything.
    pub async fn read_settled(&self, cluster: &Cluster, callers: &HttpClient) -> ShopState {
        let ended = async {
            while self.in_progress(callers).await > 0 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let ended = tokio::time::timeout(SETTLE_TIMEOUT, ended).await;
        assert!(ended.is_ok(), "orders are still reserving or releasing\n{}", cluster.logs());
        cluster.settle().await;
        self.read(callers).await
    }

    async fn in_progress(&self, callers: &HttpClient) -> usize {
        let reserving = list_orders(callers, "status=reserving").await.len();
        reserving + list_orders(callers, "status=releasing").await.len()
    }

    /// Reads everything, from all nodes in turn.
    pub async fn read(&self, callers: &HttpClient) -> ShopState {
        let (credit, stock) = self.read_credit_and_stock(callers).await;
        let seen = self
            .orders
            .iter()
            .enumerate()
            .map(|(node, id)| async move { (id.clone(), order(callers, node, id).await) });
        let orders = stream::iter(seen).buffer_unordered(AT_ONCE).collect().await;
        ShopState { orders, credit, stock }
    }

    async fn read_credit_and_stock(&self, callers: &HttpClient) -> (BTreeMap<String, i64>, BTreeMap<String, i64>) {
        let amounts = |path: &'static str, field: &'static str, ids: Vec<String>| async move {
            let read = ids.into_iter().enumerate().map(|(node, id)| async move {
                let found = get(callers, node, &format!("{path}/{id}")).await;
                (id, found[field].as_i64().unwrap_or_else(|| panic!("{found}")))
            });
            stream::iter(read).buffer_unordered(AT_ONCE).collect::<BTreeMap<_, _>>().await
        };
        let credit = amounts("/payment/find_user", "credit", self.users.keys().cloned().collect()).await;
        let stock = amounts("/stock/find", "stock", self.items.keys().cloned().collect()).await;
        (credit, stock)
    }

    /// Asserts what must hold while no checkout is in progress, as far as HTTP shows it: INV-1 to INV-3, INV-5, INV-6,
    /// INV-10 to INV-16 (A29).
    pub async fn check(&self, callers: &HttpClient, state: &ShopState) {
        let mut spent = BTreeMap::<&str, i64>::new();
        let mut sold = BTreeMap::<&str, i64>::new();
        let names: BTreeSet<&str> = state.orders.values().map(|order| order.name.as_str()).collect();
        assert_eq!(names.len(), self.orders.len(), "INV-6: two orders have the same number");
        for (id, order) in &state.orders {
            let status = if order.paid { "confirmed" } else { "open" };
            assert_eq!(order.status, status, "order {id} is not settled: {order:?}");
            let held = order.outcome.iter().map(|outcome| outcome == "PAID").collect::<Vec<_>>();
            if order.paid {
                assert_eq!(held, [true; 2], "INV-1: paid order {id} was not charged or not served: {order:?}");
                *spent.entry(&order.user).or_default() += order.total;
                order.lines.iter().for_each(|(item, quantity)| *sold.entry(item).or_default() += quantity);
            } else {
                assert_eq!(held, [false; 2], "INV-2: unpaid order {id} was charged or served: {order:?}");
            }
        }
        for (user, deposited) in &self.users {
            let left = state.credit[user];
            let spent = spent.get(user.as_str()).copied().unwrap_or_default();
            assert!(left >= 0, "INV-10: user {user} has {left}");
            assert_eq!(left + spent, *deposited, "INV-3, INV-10, INV-13: user {user} has {left} and spent {spent}");
        }
        for (item, added) in &self.items {
            let left = state.stock[item];
            let sold = sold.get(item.as_str()).copied().unwrap_or_default();
            assert!(left >= 0, "INV-14: the stock of item {item} is {left}");
            assert_eq!(left + sold, *added, "INV-14 to INV-16: item {item} has a stock of {left}, and {sold} sold");
        }
        // The list of orders is complete and has no duplicates.
        let all = list_orders(callers, "limit=300").await;
        let listed: BTreeSet<(&str, &str)> =
            all.iter().map(|row| (text(row, "orderRef"), text(row, "statusName"))).collect();
        let status = |order: &OrderState| if order.paid { "Placed" } else { "New" };
        let expected = state.orders.values().map(|order| (order.name.as_str(), status(order))).collect();
        assert_eq!((listed, all.len()), (expected, state.orders.len()), "the list of all orders");
    }

    /// Checks all paid orders out again, and asserts that this changes nothing (A29).
    pub async fn check_out_paid_orders_again(&self, callers: &HttpClient, state: &ShopState) {
        let paid: Vec<_> = state.orders.iter().filter(|(_, order)| order.paid).map(|(id, _)| id).collect();
        let again = paid.into_iter().enumerate().map(|(node, id)| async move {
            let path = format!("/orders/checkout/{id}");
            let answer = callers.retry(node, "POST", &path, &format!("again-{id}"), None).await;
            assert_eq!((answer.status, &answer.body["alreadyPaid"]), (200, &Value::Bool(true)), "{answer:?}");
        });
        stream::iter(again).buffer_unordered(AT_ONCE).collect::<()>().await;
        let (credit, stock) = self.read_credit_and_stock(callers).await;
        assert_eq!((&credit, &stock), (&state.credit, &state.stock));
    }
}

/// Reads a path, from any node that answers.
async fn get(callers: &HttpClient, node: usize, path: &str) -> Value {
    let found = callers.retry(node, "GET", path, "read", None).await;
    assert_eq!(found.status, 200, "GET {path}: {found:?}");
    found.body
}

/// Returns all orders that match a query, from all pages.
async fn list_orders(callers: &HttpClient, query: &str) -> Vec<Value> {
    let mut rows = Vec::new();
    let mut path = format!("/orders?{query}");
    loop {
        let page = callers.retry(rows.len(), "GET", &path, "read", None).await;
        assert_eq!(page.status, 200, "GET {path}: {page:?}");
        rows.extend(page.body.as_array().unwrap_or_else(|| panic!("{page:?}")).iter().cloned());
        let next = page.header("link").and_then(|link| link.strip_prefix('<')?.split_once('>'));
        match next {
            Some((next, _)) => path = next.to_owned(),
            None => return rows,
        }
    }
}

/// Reads an order from all routes that show it.
pub async fn order(callers: &HttpClient, node: usize, id: &str) -> OrderState {
    let found = get(callers, node, &format!("/orders/find/{id}")).await;
    let detail = get(callers, node + 1, &format!("/orders/detail/{id}")).await;
    let payment = get(callers, node + 2, &format!("/payment/checkid/{id}")).await;
    let stock = get(callers, node + 3, &format!("/stock/checkid/{id}")).await;
    let number = |value: &Value| value.as_i64().unwrap_or_else(|| panic!("no number: {value} in {detail}"));
    let lines: Vec<(String, i64)> = serde_json::from_value(found["items"].clone()).expect("pairs");
    let total = number(&found["total_cost"]);
    let refusal = &detail["lastRefusal"];
    let cents = |text: &str| text.replace('.', "").parse::<i64>().expect("an amount");
    let prices = detail["lines"].as_array().expect("lines").iter();
    let sum: i64 = prices.map(|line| cents(text(line, "price")) * number(&line["quantity"])).sum();
    assert_eq!(sum, total, "INV-5: {detail}");
    OrderState {
        paid: found["paid"].as_bool().expect("a boolean"),
        status: text(&detail, "status").to_owned(),
        user: text(&found, "user_id").to_owned(),
        lines,
        total,
        attempt: number(&detail["attempt"]),
        refusal: refusal["reason"].as_str().unwrap_or_default().to_owned(),
        step: refusal["step"].as_str().unwrap_or_default().to_owned(),
        name: text(&detail, "orderRef").to_owned(),
        outcome: [payment, stock].map(|outcome| outcome.as_str().expect("a text").to_owned()),
    }
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("no {field} in {value}"))
}
