//! Settings of the services, their defaults, and the calculation of tax. Settings are read only to decide on inputs (`decide`,
//! `sources`), never to apply events (`evolve`). So a changed setting does not change how old events are applied.
use crate::voucher::rules::{STRATEGIES, Strategy};
use std::time::Duration;

/// Settings of all services. They must be equal on all nodes, or decisions depend on which node leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Time limit of a checkout attempt whose caller waits for the result.
    pub saga_timeout: Duration,
    /// Time limit of a checkout attempt that runs in the background.
    pub saga_async_timeout: Duration,
    /// A refused checkout is answered after this time, even if payment or stock have not released everything yet.
    pub saga_release_wait: Duration,
    /// Maximum number of lines of an order.
    pub max_lines: usize,
    /// Whether a node of the cluster runs the delivery service. Otherwise orders are confirmed without a delivery.
    pub delivers: bool,
    /// Maximum number of deliveries per day. `None`: no limit. Needs a single partition of `delivery`.
    pub delivery_capacity: Option<i64>,
    /// Days from a request to the first possible delivery day.
    pub delivery_lead_days: i64,
    /// Number of possible delivery days.
    pub delivery_horizon_days: i64,
    /// The voucher strategies in use: built-in ones, or your own.
    pub voucher_strategies: Vec<Strategy>,
    /// Pauses before a strategy that returned "later" is asked again. After the last one its input becomes a dead
    /// letter.
    pub voucher_retry: Vec<Duration>,
    /// How long a voucher can be redeemed. `None`: forever.
    pub voucher_valid_for: Option<Duration>,
    /// Codes of the activity types that are counted.
    pub activity_types: Vec<String>,
    /// The rates of value added tax, oldest first.
    pub tax: Vec<TaxRate>,
}

/// A rate of value added tax. It applies until the next rate begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaxRate {
    /// The first order date with this rate, in microseconds since 1970.
    pub from: u64,
    /// The rate in basis points.
    pub basis_points: u32,
}

impl Default for Settings {
    fn default() -> Self {
        /// From 2020-07-01 and from 2021-01-01 (UTC).
        const LOWERED: TaxRate = TaxRate { from: 1_593_561_600_000_000, basis_points: 1600 };
        const RAISED: TaxRate = TaxRate { from: 1_609_459_200_000_000, basis_points: 1900 };

        Settings {
            saga_timeout: Duration::from_secs(10),
            saga_async_timeout: Duration::from_secs(900),
            saga_release_wait: Duration::from_secs(5),
            max_lines: 1000,
            delivers: true,
            delivery_capacity: None,
            delivery_lead_days: 1,
            delivery_horizon_days: 14,
            voucher_strategies: STRATEGIES.into(),
            voucher_retry: vec![Duration::from_secs(5), Duration::from_secs(25)],
            voucher_valid_for: None,
            activity_types: crate::activity::rules::TYPES.map(|known| known.code.to_owned()).into(),
            tax: vec![TaxRate { from: 0, basis_points: 1900 }, LOWERED, RAISED],
        }
    }
}

impl Settings {
    /// The tax rate at an order date (microseconds since 1970), in basis points.
    pub fn vat_bp(&self, order_date: u64) -> u32 {
        let rate = self.tax.iter().rev().find(|rate| rate.from <= order_date);
        rate.map_or(0, |rate| rate.basis_points)
    }
}

/// Adds the tax to a net amount, in cents, and rounds half up. `None`: the result is too large for an `i64`.
pub fn gross(net: i64, vat_bp: u32) -> Option<i64> {
    let tax = net.checked_mul(i64::from(vat_bp))?.checked_add(5_000)? / 10_000;
    net.checked_add(tax)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A6: the rate is 16 percent for half a year, exact to the second at both ends.
    #[test]
    fn tax_rate_depends_on_the_order_date() {
        const SECOND: u64 = 1_000_000;
        let lowered = 1_593_561_600 * SECOND;
        let raised = 1_609_459_200 * SECOND;
        let settings = Settings::default();
        for (date, bp) in
            [(0, 1900), (lowered - SECOND, 1900), (lowered, 1600), (raised - SECOND, 1600), (raised, 1900)]
        {
            assert_eq!(settings.vat_bp(date), bp, "at {date}");
        }
        assert_eq!(gross(15_000, 1900), Some(17_850));
        assert_eq!((gross(3, 1600), gross(4, 1600)), (Some(3), Some(5)), "half up");
        assert_eq!(gross(i64::MAX, 1900), None);
    }
}
