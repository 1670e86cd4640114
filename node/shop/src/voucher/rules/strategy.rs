//! Strategies: pure functions that decide which orders earn a voucher.
use corduroy::service::Unreadable;
use corduroy_shop_proto::{order, voucher as pb};
use pb::Kind;

/// Decides what an order earns. [`Settings::voucher_strategies`](crate::settings::Settings::voucher_strategies) has
/// those in use.
#[derive(Clone, Copy, Debug)]
pub struct Strategy {
    /// Unique name. It must not change, because it is part of the key of each voucher.
    pub name: &'static str,
    /// Decides on an order. It must be pure, because it can be called again for the same order.
    pub decide: fn(&pb::Facts) -> Verdict,
}

/// Names are unique, so equal names mean the same strategy.
impl PartialEq for Strategy {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Strategy {}

/// The decision of a strategy on an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The order earns no voucher.
    None,
    /// The order earns a voucher of this value, in cents (absolute) or basis points (relative).
    Voucher(Kind, i64),
    /// Not yet decided. The strategy is called again after the pauses in `voucher.retry`.
    Later,
}

/// Name of the built-in strategy: a voucher of 5.00 for a delivered order of 100.00 or more, tax included.
pub const LARGE_DELIVERED: &str = "Order.Large-Delivered-Five-Euro";

/// All built-in strategies. `voucher.strategies` in the configuration selects some of them.
pub const STRATEGIES: [Strategy; 1] = [Strategy { name: LARGE_DELIVERED, decide: large_delivered }];

fn large_delivered(order: &pb::Facts) -> Verdict {
    if order.delivered && order.gross >= 10_000 { Verdict::Voucher(Kind::Absolute, 500) } else { Verdict::None }
}

/// The facts in a delivered order that strategies decide on.
pub(crate) fn facts(delivered: &order::OrderDelivered) -> Result<pb::Facts, Unreadable> {
    if delivered.order.is_empty() {
        return Err(Unreadable("the delivered order has no id".into()));
    }
    Ok(pb::Facts {
        order: delivered.order.clone(),
        incarnation: delivered.incarnation,
        customer: delivered.customer.clone(),
        net: delivered.net,
        vat_bp: delivered.vat_bp,
        gross: delivered.gross,
        order_date: delivered.order_date,
        delivered: true,
    })
}
