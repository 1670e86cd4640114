//! HTTP routes of vouchers.
use super::rules::{Voucher, alias, of_customer, of_order, of_redeemed, partition_of_code};
use crate::{dates, ids, latest, money};
use corduroy_node::{
    http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages},
    service::IndexKey,
};
use corduroy_shop_proto::voucher as pb;
use pb::{Kind, command::Command, state::State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Sorts after the keys of all aliases and before those of all vouchers.
const FIRST_VOUCHER: &str = "$";

/// A voucher in JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VoucherJson {
    code: String,
    order_id: String,
    strategy: String,
    kind: &'static str,
    /// An amount or a percentage, depending on `kind`, with two decimal places.
    value: String,
    customer_id: String,
    created_at: String,
    expires_at: Option<String>,
    redeemed: bool,
    redeemed_at: Option<String>,
}

impl VoucherJson {
    fn of(voucher: pb::Voucher) -> Self {
        let at = |micros: u64| (micros != 0).then(|| dates::show(micros));
        VoucherJson {
            kind: if voucher.kind() == Kind::Relative { "relative" } else { "absolute" },
            value: money::show(voucher.value),
            created_at: dates::show(voucher.created_at),
            expires_at: at(voucher.expires_at),
            redeemed: voucher.redeemed_at != 0,
            redeemed_at: at(voucher.redeemed_at),
            code: voucher.code,
            order_id: voucher.order,
            strategy: voucher.strategy,
            customer_id: voucher.customer,
        }
    }
}

/// The body of a request that redeems a voucher: by which customer and for which order.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Redeem {
    customer_id: Option<String>,
    order_id: Option<String>,
}

/// A filter for vouchers. A missing field matches all vouchers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VoucherFilter<'a> {
    pub customer: Option<&'a str>,
    /// The order for which the voucher was issued.
    pub order: Option<&'a str>,
    pub redeemed: Option<bool>,
}

impl VoucherFilter<'_> {
    fn matches(&self, voucher: &pb::Voucher) -> bool {
        self.customer.is_none_or(|customer| voucher.customer == customer)
            && self.order.is_none_or(|order| voucher.order == order)
            && self.redeemed.is_none_or(|redeemed| (voucher.redeemed_at != 0) == redeemed)
    }
}

/// The partition of a code and its key there, or the problem `unknown-voucher`.
fn locate(call: &Call, code: &str) -> Result<(u32, String), Problem> {
    let partitions = call.partitions::<Voucher>()?;
    let partition = partition_of_code(code).filter(|partition| *partition < partitions);
    Ok((partition.ok_or_else(|| Problem::unknown("voucher", code))?, alias(code)))
}

/// The voucher with a code, or the problem `unknown-voucher`.
pub(crate) async fn get_by_code(call: &Call, code: &str) -> Result<pb::Voucher, Problem> {
    let unknown = || Problem::unknown("voucher", code);
    let (partition, alias) = locate(call, code)?;
    let key = match call.get_in::<Voucher>(partition, &alias).await?.and_then(|state| state.state) {
        Some(State::Alias(key)) => key,
        Some(State::Voucher(_)) | None => return Err(unknown()),
    };
    match call.get_in::<Voucher>(partition, &key).await?.and_then(|state| state.state) {
        Some(State::Voucher(voucher)) => Ok(voucher),
        Some(State::Alias(_)) | None => Err(unknown()),
    }
}

/// Redeems the voucher with a code.
pub(crate) async fn redeem_by_code(call: &Call, code: &str, request: pb::Redeem) -> Result<pb::Voucher, Problem> {
    let (partition, alias) = locate(call, code)?;
    let command = pb::Command { command: Some(Command::Redeem(request)) };
    let reply = call.command_in::<Voucher>(partition, &alias, &command).await?;
    reply.voucher.ok_or_else(|| Problem::defect("voucher"))
}

pub(crate) async fn get(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&VoucherJson::of(get_by_code(&request.call, request.id("code")?).await?)))
}

pub(crate) async fn redeem(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let code = request.id("code")?;
    let Redeem { customer_id, order_id } = request.json_or_default()?;
    let named = |path, id: Option<String>| match id {
        Some(id) => ids::id(path, &id).map(str::to_owned),
        None => Ok(String::new()),
    };
    let redeem = pb::Redeem { customer: named("customerId", customer_id)?, order: named("orderId", order_id)? };
    Ok(Answer::json(&VoucherJson::of(redeem_by_code(&request.call, code, redeem).await?)))
}

pub(crate) async fn latest(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let vouchers = latest::latest::<Voucher, _>(&request, |_, state| match state.state {
        Some(State::Voucher(voucher)) => Some(VoucherJson::of(voucher)),
        Some(State::Alias(_)) | None => None,
    });
    Ok(Answer::json(&vouchers.await?))
}

pub(crate) async fn list(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let redeemed = match request.query("redeemed") {
        None => None,
        Some("true") => Some(true),
        Some("false") => Some(false),
        Some(_) => return Err(Problem::malformed("redeemed", "expected true or false")),
    };
    let filter = VoucherFilter { customer: request.query("customer"), order: request.query("order"), redeemed };
    let (vouchers, more) = page_of(&request.call, &filter, &Page::of(&request)?).await?;
    Ok(pages::answer(&request, &(vouchers.into_iter().map(VoucherJson::of).collect::<Vec<_>>(), more)))
}

/// A page of vouchers. If there may be more, also the key after which the next page starts.
pub(crate) async fn page_of(
    call: &Call,
    filter: &VoucherFilter<'_>,
    page: &Page,
) -> Result<(Vec<pb::Voucher>, Option<String>), Problem> {
    let VoucherFilter { customer, order, redeemed } = *filter;
    // The most selective index first.
    let by = order.map(of_order).or_else(|| customer.map(of_customer)).or_else(|| redeemed.map(of_redeemed));
    let fetch = |partition, after, size| chunk(call, by.as_ref(), partition, after, size);
    page.collect(call.partitions::<Voucher>()?, fetch, |voucher| filter.matches(voucher)).await
}

async fn chunk(
    call: &Call,
    by: Option<&IndexKey>,
    partition: u32,
    after: String,
    size: usize,
) -> Result<Chunk<pb::Voucher>, Problem> {
    let after = if after.as_str() < FIRST_VOUCHER { FIRST_VOUCHER } else { &after };
    let (stored, horizon) = pages::fetch_aggregates::<Voucher>(call, by, partition, after, size).await?;
    let row = |(key, state): (String, pb::State)| match state.state {
        Some(State::Voucher(voucher)) => Some((key, voucher)),
        Some(State::Alias(_)) | None => None,
    };
    Ok(Chunk { rows: stored.into_iter().filter_map(row).collect(), horizon })
}
