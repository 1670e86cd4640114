//! Index keys of vouchers.
use corduroy::service::IndexKey;
use corduroy_shop_proto::voucher as pb;
use pb::state::State;

/// Version of the indexes. Increment it when [`of`] returns other keys: the indexes are then rebuilt.
pub(crate) const VERSION: u16 = 1;
/// The names of the indexes.
pub(crate) const NAMES: &[&str] = &["customer", "order", "redeemed"];

/// The index key of vouchers that belong to a customer.
pub fn of_customer(customer: &str) -> IndexKey {
    IndexKey::new("customer", customer)
}

/// The index key of vouchers that were issued for an order.
pub fn of_order(order: &str) -> IndexKey {
    IndexKey::new("order", order)
}

/// The index key of vouchers that are redeemed, or are not.
pub fn of_redeemed(redeemed: bool) -> IndexKey {
    IndexKey::new("redeemed", redeemed.to_string())
}

/// All index keys of a voucher. An alias, which only maps a code to its voucher, has none.
pub(crate) fn of(state: &pb::State) -> Vec<IndexKey> {
    match &state.state {
        Some(State::Voucher(voucher)) => {
            let redeemed = voucher.redeemed_at != 0;
            vec![of_customer(&voucher.customer), of_order(&voucher.order), of_redeemed(redeemed)]
        }
        Some(State::Alias(_)) | None => Vec::new(),
    }
}
