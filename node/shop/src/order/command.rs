//! `shop order`: orders of the demo shop.
use crate::terminal;
use clap::builder::PossibleValue;
use corduroy::cli::Request;
use serde_json::{Value, json};

/// Manage orders.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop order create                     create a paid order for 150.00 net
  shop order create 84.03 --customer ada
  shop order deliver                    mark the oldest undelivered order as delivered
  shop order place USER ITEM=2          order two pieces of an item, unpaid
  shop order checkout OS000001-ORD      charge the user and take the items from stock
  shop order list --customer ada
  shop order show OS000001-ORD

`shop payment create-user` creates users, `shop stock create` creates items.")]
pub(crate) enum Command {
    /// Create a paid order for an amount.
    Create {
        /// Net amount, with at most two decimal places.
        #[arg(default_value = "150")]
        value: String,
        /// Customer who owns the order.
        #[arg(long, value_name = "ID")]
        customer: Option<String>,
    },
    /// Create an unpaid order for items. `checkout` pays it.
    ///
    /// The checkout also looks up the user, the items and their prices. Until then the order has no total, and nothing
    /// is reserved.
    Place {
        /// Id of the user who pays.
        user: String,
        /// Item id and quantity. Without a quantity: 1.
        #[arg(value_name = "ITEM[=N]", required = true, value_parser = parse_item)]
        items: Vec<Value>,
    },
    /// Pay an order and take its items from stock.
    Checkout {
        /// Order id or reference, such as OS000001-ORD.
        order: String,
    },
    /// Cancel an unpaid order for items, or an undelivered order for an amount.
    Cancel {
        /// Order id or reference, such as OS000001-ORD.
        order: String,
    },
    /// Mark an order as delivered.
    Deliver {
        /// Order id or reference, such as OS000001-ORD. Default: the oldest undelivered order.
        order: Option<String>,
    },
    /// List orders, at most 1000.
    List {
        /// Only orders of this customer.
        #[arg(long, value_name = "ID")]
        customer: Option<String>,
        /// Only orders with this status.
        #[arg(long, value_name = "STATUS", value_parser = statuses(), ignore_case = true)]
        status: Option<String>,
    },
    /// Show an order.
    Show {
        /// Order id or reference, such as OS000001-ORD.
        order: String,
    },
}

/// The statuses in lists. Their aliases are the names that `order show` prints.
fn statuses() -> [PossibleValue; 5] {
    let names: [(&str, &'static [&'static str]); 5] = [
        ("New", &["open"]),
        ("Pending", &["reserving", "releasing"]),
        ("Placed", &["confirmed"]),
        ("Fulfilled", &["delivered"]),
        ("Cancelled", &[]),
    ];
    names.map(|(name, aliases)| PossibleValue::new(name).aliases(aliases.iter().copied()))
}

/// Parses `ITEM=3`. Without a quantity: 1.
fn parse_item(text: &str) -> Result<Value, String> {
    let (item, quantity) = text.rsplit_once('=').unwrap_or((text, "1"));
    let quantity: u32 = quantity.parse().map_err(|_| format!("{quantity:?} is not a quantity: expected ITEM=3"))?;
    Ok(json!({ "productId": item, "quantity": quantity }))
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        let request = match command {
            Command::Create { value, customer } => {
                Request::post("/orders/value").body(json!({ "netTotal": value, "customerId": customer }))
            }
            Command::Place { user, items } => {
                Request::post("/orders").body(json!({ "customerRef": user, "orderItems": items }))
            }
            Command::Checkout { order } => Request::post("/orders/checkout").at(order),
            Command::Cancel { order } => Request::post("/orders/cancel").at(order),
            Command::Deliver { order: Some(order) } => Request::post("/orders/deliver").at(order),
            Command::Deliver { order: None } => {
                Request::post("/orders/deliver-next").hint("no-undelivered-order", "`shop order create` creates one")
            }
            Command::List { customer, status } => {
                Request::get("/orders").query("customer", customer).query("status", status)
            }
            Command::Show { order } => Request::get("/orders/detail").at(order),
        };
        request.for_people(terminal::restyle)
    }
}
