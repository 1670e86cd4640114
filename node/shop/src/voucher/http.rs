//! HTTP routes of vouchers.
//!
//! A voucher is stored under its order and strategy. It is found by its code through an alias: a key that only points to the voucher.
use super::rules::{Voucher, alias, of_customer, of_order, of_redeemed, partition_of_code};
use crate::{dates, ids, latest, money};
use corduroy::{axum::response::Response, http::Paging, prelude::*};
use corduroy_shop_proto::voucher as pb;
use pb::{Kind, command::Command, state::State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sorts after the keys of all aliases and before those of all vouchers.
const FIRST_VOUCHER: &str = "$";

pub(crate) fn routes() -> Routes {
    let list = get(list)
        .summary("List vouchers")
        .query::<Paging>()
        .query::<VoucherFilter>()
        .json::<Vec<VoucherJson>>(StatusCode::OK, "one page of the list");
    let latest = latest::describe::<VoucherJson>(get(latest)).summary("List recently changed vouchers");
    let show = get(show)
        .summary("Get a voucher")
        .json::<VoucherJson>(StatusCode::OK, "the voucher")
        .refuses(&["unknown-voucher"]);
    let redeem = post(redeem)
        .summary("Redeem a voucher")
        .optional_body::<Redeem>()
        .example(r#"{"customerId":"ada","orderId":"8"}"#)
        .json::<VoucherJson>(StatusCode::OK, "redeemed")
        .refuses(&["unknown-voucher", "voucher-redeemed", "voucher-expired", "voucher-owner"]);

    Routes::new()
        .route("/vouchers", list)
        .route("/vouchers/latest", latest)
        .route("/vouchers/{code}", show)
        .needs(Right::Read("voucher"))
        .route("/vouchers/{code}/redeem", redeem.needs(Right::Write("voucher")))
}

/// A voucher in JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct VoucherJson {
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
struct Redeem {
    customer_id: Option<String>,
    order_id: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
struct VoucherFilter {
    /// Only those of this customer.
    customer: Option<String>,
    /// Only those earned by this order id.
    order: Option<String>,
    /// Only redeemed ones, or only the others.
    redeemed: Option<bool>,
}

impl VoucherFilter {
    fn matches(&self, state: &pb::State) -> bool {
        let Some(State::Voucher(voucher)) = &state.state else { return false };
        self.customer.as_ref().is_none_or(|customer| voucher.customer == *customer)
            && self.order.as_ref().is_none_or(|order| voucher.order == *order)
            && self.redeemed.is_none_or(|redeemed| (voucher.redeemed_at != 0) == redeemed)
    }

    /// The most selective entry of the index that all matching vouchers have.
    fn index_entry(&self) -> Option<IndexKey> {
        let of_order = self.order.as_deref().map(of_order);
        of_order.or_else(|| self.customer.as_deref().map(of_customer)).or_else(|| self.redeemed.map(of_redeemed))
    }
}

/// `None`: the state is that of an alias.
fn to_json(state: pb::State) -> Option<VoucherJson> {
    match state.state? {
        State::Voucher(voucher) => Some(VoucherJson::of(voucher)),
        State::Alias(_) => None,
    }
}

async fn list(
    vouchers: Caller<Voucher>,
    Query(filter): Query<VoucherFilter>,
    paging: Paging,
) -> Result<Response, Problem> {
    let is_wanted = |state: &pb::State| filter.matches(state);
    let page = match filter.index_entry() {
        Some(entry) => paging.fill(|after, limit| vouchers.list_by(&entry, after, limit), is_wanted).await?,
        None => {
            paging.fill(|after, limit| vouchers.list("", after.max(FIRST_VOUCHER.into()), limit), is_wanted).await?
        }
    };
    Ok(paging.respond(Vec::from_iter(page.rows.into_iter().filter_map(|row| to_json(row.state))), page.next))
}

async fn latest(vouchers: Caller<Voucher>, paging: Paging) -> Result<Json<Vec<VoucherJson>>, Problem> {
    latest::latest(&vouchers, &paging, |_, state| to_json(state)).await.map(Json)
}

/// A caller for the partition that a code names, or the problem `unknown-voucher`.
fn partition_with(vouchers: &Caller<Voucher>, code: &str) -> Result<Caller<Voucher>, Problem> {
    let partitions = vouchers.partitions()?;
    let partition = partition_of_code(code).filter(|partition| partitions.contains(partition));
    Ok(vouchers.in_partition(partition.ok_or_else(|| Problem::unknown("voucher", code))?))
}

async fn show(vouchers: Caller<Voucher>, Path(code): Path<String>) -> Result<Json<VoucherJson>, Problem> {
    let partition = partition_with(&vouchers, ids::id("code", &code)?)?;
    let voucher = match partition.get(&alias(&code)).await?.and_then(|state| state.state) {
        Some(State::Alias(key)) => partition.get(&key).await?.and_then(to_json),
        Some(State::Voucher(_)) | None => None,
    };
    voucher.map(Json).ok_or_else(|| Problem::unknown("voucher", &code))
}

async fn redeem(
    vouchers: Caller<Voucher>,
    Path(code): Path<String>,
    request: Option<Json<Redeem>>,
) -> Result<Json<VoucherJson>, Problem> {
    let code = ids::id("code", &code)?;
    let Json(Redeem { customer_id, order_id }) = request.unwrap_or_default();
    let customer = customer_id.as_deref().map_or(Ok(""), |id| ids::id("customerId", id))?.to_owned();
    let order = order_id.as_deref().map_or(Ok(""), |id| ids::id("orderId", id))?.to_owned();

    let command = pb::Command { command: Some(Command::Redeem(pb::Redeem { customer, order })) };
    let reply = partition_with(&vouchers, code)?.send(&alias(code), &command).await?;
    Ok(Json(VoucherJson::of(reply.voucher.ok_or_else(|| Problem::bug("the reply has no voucher"))?)))
}
