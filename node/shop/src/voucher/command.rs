//! `shop voucher`: vouchers of the demo shop.
use corduroy::cli::Request;
use serde_json::json;

/// List, show and redeem vouchers.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop voucher list --customer ada
  shop voucher show 0001V4Q8X2ZJ7C5D9N3M
  shop voucher redeem 0001V4Q8X2ZJ7C5D9N3M --customer ada

A delivered order of 100.00 or more, including tax, earns a voucher of 5.00.")]
pub(crate) enum Command {
    /// List vouchers.
    List {
        /// Only vouchers of this customer.
        #[arg(long, value_name = "ID")]
        customer: Option<String>,
        /// Only vouchers earned by this order.
        #[arg(long, value_name = "ID")]
        order: Option<String>,
        /// Only redeemed (true) or unredeemed (false) vouchers.
        #[arg(long, value_name = "BOOL")]
        redeemed: Option<bool>,
    },
    /// Show a voucher.
    Show {
        /// Voucher code, as printed by `list`.
        code: String,
    },
    /// Redeem a voucher. Each voucher can be redeemed once.
    Redeem {
        /// Voucher code, as printed by `list`.
        code: String,
        /// Customer who redeems the voucher. Another customer's voucher is refused.
        #[arg(long, value_name = "ID")]
        customer: Option<String>,
        /// Order that the voucher is redeemed for.
        #[arg(long, value_name = "ID")]
        order: Option<String>,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        match command {
            Command::List { customer, order, redeemed } => Request::get("/vouchers")
                .columns(&["code", "customerId", "orderId", "kind", "value", "redeemed"])
                .query("customer", customer)
                .query("order", order)
                .query("redeemed", redeemed.map(|redeemed| redeemed.to_string())),
            Command::Show { code } => Request::get("/vouchers").at_beside(&code, &["latest"]),
            Command::Redeem { code, customer, order } => {
                let body = json!({ "customerId": customer, "orderId": order });
                Request::post("/vouchers").at(code).at("redeem").body(body)
            }
        }
    }
}
