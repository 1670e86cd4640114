use super::*;
use corduroy_shop_proto::{
    order::event::Event as OfOrder, payment::event::Event as OfPayment, stock::event::Event as OfStock,
};

const PRICE: i64 = 250;

/// An order for two pieces, and how often the logs say that it was confirmed and paid.
struct PlantedOrder {
    order: &'static str,
    confirmed: usize,
    payments: usize,
    /// Pieces taken from stock.
    pieces: i64,
}

impl PlantedOrder {
    /// Confirmed once and paid once.
    fn good(order: &'static str) -> Self {
        PlantedOrder { order, confirmed: 1, payments: 1, pieces: 2 }
    }

    fn records(&self) -> Vec<(&'static str, Vec<u8>)> {
        let of_order = |event| ("order", order::Event { event: Some(event) }.encode_to_vec());
        let attempt = Some(order::Attempt { order: self.order.into(), attempt: 1, ..order::Attempt::default() });
        let lines = vec![order::Line { item: "cup".into(), quantity: 2, ..order::Line::default() }];
        let started = order::CheckoutStarted {
            attempt: attempt.clone(),
            total: 2 * PRICE,
            lines,
            ..order::CheckoutStarted::default()
        };
        let confirmed = OfOrder::Confirmed(order::OrderConfirmed { attempt, ..order::OrderConfirmed::default() });
        let hold = payment::HoldId { order: self.order.into(), attempt: 1, ..payment::HoldId::default() };
        let paid =
            OfPayment::Posted(payment::PaymentSettled { user: "ada".into(), hold: Some(hold), amount: 2 * PRICE });
        let hold = stock::HoldId { order: self.order.into(), attempt: 1, ..stock::HoldId::default() };
        let lines = vec![stock::Line { item: "cup".into(), quantity: self.pieces, ..stock::Line::default() }];
        let sold = OfStock::Posted(stock::StockSettled { hold: Some(hold), lines, partition: 0 });
        let mut records = vec![of_order(OfOrder::CheckoutStarted(started))];
        records.extend(std::iter::repeat_n(of_order(confirmed), self.confirmed));
        let paid = ("payment", payment::Event { event: Some(paid) }.encode_to_vec());
        records.extend(std::iter::repeat_n(paid, self.payments));
        records.push(("stock", stock::Event { event: Some(sold) }.encode_to_vec()));
        records
    }
}

/// Audits these orders. The checkouts of `paid` were acknowledged, 10.00 and 10 pieces were added, and `left` (cents,
/// pieces) is left.
fn audit(planted: &[PlantedOrder], paid: &[&str], left: (i64, i64)) -> AuditResult {
    let mut ledger = Ledger::default();
    // Topics can be added in any order.
    let mut records: Vec<_> = planted.iter().flat_map(PlantedOrder::records).collect();
    records.sort_by_key(|(topic, _)| std::cmp::Reverse(*topic));
    for (topic, value) in &records {
        ledger.add(topic, value).expect("it was encoded");
    }
    let paid = paid.iter().map(|order| (*order).to_owned()).collect();
    let expectation = Expectation { paid, added: Amounts { money: 1000, pieces: 10 } };
    ledger.audit(&expectation, Amounts { money: left.0, pieces: left.1 })
}

#[test]
fn correct_logs_pass_the_audit() {
    let result = audit(&[PlantedOrder::good("a"), PlantedOrder::good("b")], &["a", "b"], (0, 6));
    assert!(result.is_clean(), "{result:?}");
    assert_eq!(result.to_string(), "2 acknowledged, 2 found, 0 doubled, money and stock conserved");
    let unacknowledged = audit(&[PlantedOrder::good("a"), PlantedOrder::good("b")], &["a"], (0, 6));
    assert!(unacknowledged.is_clean(), "a paid order needs no acknowledgement: {unacknowledged:?}");
    let refused = PlantedOrder { order: "b", confirmed: 0, payments: 0, pieces: 0 };
    assert!(audit(&[PlantedOrder::good("a"), refused], &["a"], (500, 8)).is_clean());
}

#[test]
fn acknowledged_order_without_confirmation_is_lost() {
    let result = audit(&[PlantedOrder::good("a")], &["a", "b"], (500, 8));
    assert!(!result.is_clean());
    assert_eq!((result.found, result.lost, &result.orders[..]), (1, 1, &["b".to_owned()][..]));
    let started = PlantedOrder { order: "b", confirmed: 0, payments: 0, pieces: 0 };
    let same = audit(&[PlantedOrder::good("a"), started], &["a", "b"], (500, 8));
    assert_eq!(same, result, "a started checkout is not enough");
}

#[test]
fn order_confirmed_or_paid_twice_is_doubled() {
    let confirmed = audit(&[PlantedOrder { confirmed: 2, ..PlantedOrder::good("a") }], &["a"], (500, 8));
    assert!(!confirmed.is_clean());
    assert_eq!((confirmed.found, confirmed.doubled, confirmed.money_missing), (1, 1, 0));
    let paid = audit(&[PlantedOrder { payments: 2, ..PlantedOrder::good("a") }], &["a"], (0, 8));
    assert!(!paid.is_clean(), "although no money is missing");
    assert_eq!((paid.doubled, paid.unpaid, paid.money_missing), (1, 0, 0));
}

#[test]
fn order_with_wrong_amounts_is_unpaid() {
    let unpaid = audit(&[PlantedOrder { payments: 0, ..PlantedOrder::good("a") }], &["a"], (1000, 8));
    assert!(!unpaid.is_clean(), "although no money is missing");
    assert_eq!((unpaid.found, unpaid.unpaid, unpaid.money_missing), (1, 1, 0));
    let short = audit(&[PlantedOrder { pieces: 1, ..PlantedOrder::good("a") }], &["a"], (500, 9));
    assert_eq!((short.unpaid, short.pieces_missing), (1, 0));
    let not_ordered = audit(&[PlantedOrder { confirmed: 0, ..PlantedOrder::good("a") }], &[], (500, 8));
    assert_eq!((not_ordered.unpaid, not_ordered.is_clean()), (1, false), "paid without a confirmation");
}

#[test]
fn amounts_neither_taken_nor_left_are_missing() {
    let result = audit(&[PlantedOrder::good("a")], &["a"], (499, 9));
    assert_eq!((result.money_missing, result.pieces_missing), (1, -1));
    assert_eq!(result.to_string(), "1 acknowledged, 1 found, 0 doubled, 1 cents and -1 pieces missing");
}
