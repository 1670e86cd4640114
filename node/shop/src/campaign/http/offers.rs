//! HTTP routes of personal offers. Their responses are not cached, and by default they have every earlier change.
use super::{Kind, READ, WRITE, find, is_visible, send, send_and_get};
use crate::{
    campaign::rules::{Campaign, campaign_key, is_live, offers_for, offers_of},
    dates, ids,
};
use corduroy::{axum::response::Response, http::Paging, prelude::*, service::Page};
use corduroy_shop_proto::campaign::{self as pb, command::Command};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    let [of_campaign, of_customer] = [get(of_campaign), get(of_customer)]
        .map(|list| list.needs(READ).query::<Paging>().json::<Vec<OfferJson>>(StatusCode::OK, "one page of the list"));
    let of_campaign = of_campaign.summary("List the offers of a campaign").refuses(&["unknown-campaign"]);
    let of_customer = of_customer.summary("List the offers that a customer can redeem now");

    let make = put(make)
        .summary("Make an offer to a customer, or replace it")
        .body::<OfferRequest>()
        .example(r#"{"name":"Welcome back","discountPercent":15}"#)
        .json::<OfferJson>(StatusCode::OK, "the offer")
        .refuses(&["unknown-campaign", "rule-violated", "offer-redeemed"]);
    let withdraw = delete(withdraw)
        .summary("Withdraw an offer")
        .response(StatusCode::NO_CONTENT, "withdrawn")
        .refuses(&["unknown-campaign", "unknown-offer", "offer-redeemed"]);
    let redeem = post(redeem)
        .summary("Redeem an offer")
        .json::<OfferJson>(StatusCode::OK, "the redeemed offer")
        .refuses(&["unknown-campaign", "unknown-offer", "offer-redeemed", "campaign-not-live"]);

    Routes::new()
        .route("/campaign-events/{id}/offers", of_campaign)
        .route("/campaign-events/{id}/offers/{customer}", [make, withdraw])
        .route("/campaign-events/{id}/offers/{customer}/redeem", redeem)
        .route("/offers/{customer}", of_customer)
        .needs(WRITE)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct OfferRequest {
    name: String,
    #[schemars(range(min = 1, max = 100))]
    discount_percent: u32,
}

/// A personal offer.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct OfferJson {
    campaign_event_id: u64,
    customer: String,
    name: String,
    discount_percent: u32,
    redeemed_on: Option<String>,
}

impl From<pb::Offer> for OfferJson {
    fn from(pb::Offer { campaign, customer, name, discount_percent, redeemed }: pb::Offer) -> Self {
        OfferJson {
            campaign_event_id: campaign,
            customer,
            name,
            discount_percent,
            redeemed_on: redeemed.map(dates::show),
        }
    }
}

#[derive(Deserialize)]
struct OfferPath {
    id: String,
    customer: String,
}

impl OfferPath {
    fn campaign_key(&self) -> Result<String, Problem> {
        Kind::Campaign.id(&self.id).map(campaign_key)
    }

    fn customer(&self) -> Result<String, Problem> {
        Ok(ids::id("customer", &self.customer)?.to_owned())
    }
}

async fn make(
    campaigns: Caller<Campaign>,
    Path(path): Path<OfferPath>,
    Json(OfferRequest { name, discount_percent }): Json<OfferRequest>,
) -> Result<Json<OfferJson>, Problem> {
    let wanted = pb::MakeOffer { customer: path.customer()?, name, discount_percent };
    offer_in(send_and_get(&campaigns, &path.campaign_key()?, Command::MakeOffer(wanted)).await?)
}

async fn redeem(campaigns: Caller<Campaign>, Path(path): Path<OfferPath>) -> Result<Json<OfferJson>, Problem> {
    offer_in(send_and_get(&campaigns, &path.campaign_key()?, Command::RedeemOffer(path.customer()?)).await?)
}

async fn withdraw(campaigns: Caller<Campaign>, Path(path): Path<OfferPath>) -> Result<StatusCode, Problem> {
    send(&campaigns, &path.campaign_key()?, Command::WithdrawOffer(path.customer()?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn offer_in(reply: pb::Entry) -> Result<Json<OfferJson>, Problem> {
    reply.offer.map(|offer| Json(offer.into())).ok_or_else(|| Problem::bug("the reply has no offer"))
}

async fn of_campaign(campaigns: Caller<Campaign>, Path(id): Path<String>, paging: Paging) -> Result<Response, Problem> {
    let prefix = offers_of(Kind::Campaign.id(&id)?);
    let page = campaigns.for_tenant().list(&prefix, paging.after(), paging.limit()).await?;

    // The owner is checked last, so the page has no offer from after the campaign was given to another tenant.
    find(&campaigns, Kind::Campaign, &id).await?;
    Ok(respond(&paging, page))
}

async fn of_customer(
    campaigns: Caller<Campaign>,
    Path(customer): Path<String>,
    paging: Paging,
) -> Result<Response, Problem> {
    let prefix = offers_for(ids::id("customer", &customer)?);
    let campaigns = campaigns.for_tenant();
    let limit = paging.limit() as usize;

    // Not with `Paging::fill`, whose link to the next page can have the key of another tenant's offer.
    let mut rows = Vec::new();
    let mut unread = Some(paging.after().to_owned());
    while let Some(after) = unread.filter(|_| rows.len() <= limit) {
        let page = campaigns.list(&prefix, after, paging.limit()).await?;
        for row in page.rows {
            if can_redeem(&campaigns, &row.state).await? {
                rows.push(row);
            }
        }
        unread = page.next;
    }

    let has_more = rows.len() > limit;
    rows.truncate(limit);
    let next = rows.last().filter(|_| has_more).map(|row| row.key.clone());
    Ok(respond(&paging, Page { rows, next }))
}

/// Whether an offer is open, and its campaign is live and visible to the sender.
async fn can_redeem(campaigns: &Caller<Campaign>, state: &pb::Entry) -> Result<bool, Problem> {
    let Some(offer) = state.offer.as_ref().filter(|offer| offer.redeemed.is_none()) else { return Ok(false) };
    let campaign = campaigns.get(&campaign_key(offer.campaign)).await?;
    Ok(campaign.is_some_and(|campaign| is_live(&campaign, campaigns.now().0) && is_visible(campaigns, &campaign)))
}

fn respond(paging: &Paging, page: Page<pb::Entry>) -> Response {
    let offers = page.rows.into_iter().filter_map(|row| row.state.offer).map(OfferJson::from);
    paging.respond(Vec::from_iter(offers), page.next)
}
