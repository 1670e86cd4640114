//! Redeems vouchers. A voucher can be redeemed once.
use super::Voucher;
use corduroy::Timestamp;
use corduroy::service::{Decide, Head, Refusal};
use corduroy_shop_proto::voucher as pb;
use pb::{event::Event, state::State};

/// Whether a voucher has expired at this log time without being redeemed.
pub fn is_expired(voucher: &pb::Voucher, now: Timestamp) -> bool {
    voucher.expires_at != 0 && voucher.expires_at <= now.0 && voucher.redeemed_at == 0
}

/// Redeems the voucher with a code. `alias` is the key under which the code points to its voucher.
pub(crate) fn redeem(
    head: &Head<'_, Voucher>,
    alias: &str,
    request: &pb::Redeem,
    cx: &mut Decide<'_, Voucher>,
) -> Result<(), Refusal> {
    let code = super::code::code_of(alias);
    let unknown = || Refusal::new("unknown-voucher", format!("voucher {code} does not exist")).text("id", code);
    let key = match head.get(alias).and_then(|state| state.state) {
        Some(State::Alias(key)) => key,
        Some(State::Voucher(_)) | None => return Err(unknown()),
    };
    let voucher = find(head, &key).ok_or_else(unknown)?;

    let refuse = |name: &str, why: &str| Refusal::new(name, format!("voucher {code} {why}")).text("code", code);
    if voucher.redeemed_at != 0 {
        return Err(refuse("voucher-redeemed", "is already redeemed"));
    }
    // A request without a customer is accepted: knowing the code is enough.
    if !voucher.customer.is_empty() && !request.customer.is_empty() && voucher.customer != request.customer {
        return Err(refuse("voucher-owner", "was issued to another customer"));
    }
    if is_expired(&voucher, cx.now()) {
        return Err(refuse("voucher-expired", "has expired"));
    }

    let by = if request.customer.is_empty() { voucher.customer.clone() } else { request.customer.clone() };
    let order = request.order.clone();
    let customer = voucher.customer;
    let value = voucher.value;
    let redeemed = pb::VoucherRedeemed { code: code.to_owned(), by, order, customer, value };
    cx.emit_for(&key, pb::Event { event: Some(Event::Redeemed(redeemed)) });
    cx.reply_with(move |head| pb::Reply { voucher: find(head, &key) });
    Ok(())
}

fn find(head: &Head<'_, Voucher>, key: &str) -> Option<pb::Voucher> {
    match head.get(key)?.state? {
        State::Voucher(voucher) => Some(voucher),
        State::Alias(_) => None,
    }
}
