//! gRPC methods of campaigns and their events.
use super::http::{self as campaigns, EntryFilter, Kind, folded};
use crate::{
    grpc::{RpcReply, ShopApi, instant, micros, non_empty, reply},
    ids,
};
use corduroy_node::http::{Page, Problem};
use corduroy_shop_proto::{
    campaign::{Change, Condition, Create, Entry, Tenant},
    shop::{self as pb, campaigns_server::Campaigns},
};
use prost_types::Timestamp;
use tonic::{Request, async_trait};

#[async_trait]
impl Campaigns for ShopApi {
    async fn create_campaign(&self, request: Request<pb::CreateCampaignRequest>) -> RpcReply<pb::Campaign> {
        let (call, asked) = self.change("CreateCampaign", request)?;
        let create = async {
            let start = date("start", asked.start)?;
            let end = date("end", asked.end)?;
            let tenant = asked.tenant.as_deref().map(|tenant| ids::id("tenant", tenant)).transpose()?;
            let create = Create { name: asked.name, start, end, tenant: tenant.map(str::to_owned), campaign: None };
            Ok(campaign(campaigns::create_entry(&call, Kind::Campaign, create).await?))
        };
        reply(&call, create).await
    }

    async fn update_campaign(&self, request: Request<pb::UpdateCampaignRequest>) -> RpcReply<pb::Campaign> {
        let (call, asked) = self.change("UpdateCampaign", request)?;
        let update = async {
            if let Some(tenant) = &asked.tenant {
                ids::id_or_none("tenant", tenant)?;
            }
            let tenant = asked.tenant.map(|tenant| Tenant { name: non_empty(tenant) });
            let change = change(asked.version, asked.name, asked.start, asked.end)?;
            let change = Change { tenant, ..change };
            Ok(campaign(campaigns::update_entry(&call, Kind::Campaign, asked.campaign_id, change).await?))
        };
        reply(&call, update).await
    }

    async fn delete_campaign(
        &self,
        request: Request<pb::DeleteCampaignRequest>,
    ) -> RpcReply<pb::DeleteCampaignResponse> {
        let (call, asked) = self.change("DeleteCampaign", request)?;
        let delete = async {
            campaigns::delete_entry(&call, Kind::Campaign, asked.campaign_id, condition(asked.version)).await?;
            Ok(pb::DeleteCampaignResponse {})
        };
        reply(&call, delete).await
    }

    async fn get_campaign(&self, request: Request<pb::GetCampaignRequest>) -> RpcReply<pb::Campaign> {
        let (call, asked) = self.read(request)?;
        reply(&call, async { Ok(campaign(campaigns::find(&call, Kind::Campaign, asked.campaign_id).await?)) }).await
    }

    async fn list_campaigns(&self, request: Request<pb::ListCampaignsRequest>) -> RpcReply<pb::ListCampaignsResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let filter = EntryFilter {
                name: non_empty(asked.name).as_deref().map(folded),
                from: micros("from", asked.from)?,
                to: micros("to", asked.to)?,
                tenant: non_empty(asked.tenant),
                is_live: asked.live,
                ..EntryFilter::default()
            };
            let page = Page::new(asked.after, asked.limit)?;
            let found = campaigns::page_of(&call, Kind::Campaign, filter, &page).await?;
            let campaigns = found.entries.into_iter().map(campaign).collect();
            Ok(pb::ListCampaignsResponse { campaigns, next: found.more.unwrap_or_default() })
        };
        reply(&call, list).await
    }

    async fn create_event(&self, request: Request<pb::CreateEventRequest>) -> RpcReply<pb::Event> {
        let (call, asked) = self.change("CreateEvent", request)?;
        let create = async {
            let start = date("start", asked.start)?;
            let end = date("end", asked.end)?;
            let create = Create { name: asked.name, start, end, tenant: None, campaign: Some(asked.campaign_id) };
            let created = campaigns::create_entry(&call, Kind::Event, create).await;
            Ok(event(created.map_err(|problem| problem.with_renamed_path("campaign", "campaign_id"))?))
        };
        reply(&call, create).await
    }

    async fn update_event(&self, request: Request<pb::UpdateEventRequest>) -> RpcReply<pb::Event> {
        let (call, asked) = self.change("UpdateEvent", request)?;
        let update = async {
            let change = change(asked.version, asked.name, asked.start, asked.end)?;
            Ok(event(campaigns::update_entry(&call, Kind::Event, asked.event_id, change).await?))
        };
        reply(&call, update).await
    }

    async fn delete_event(&self, request: Request<pb::DeleteEventRequest>) -> RpcReply<pb::DeleteEventResponse> {
        let (call, asked) = self.change("DeleteEvent", request)?;
        let delete = async {
            campaigns::delete_entry(&call, Kind::Event, asked.event_id, condition(asked.version)).await?;
            Ok(pb::DeleteEventResponse {})
        };
        reply(&call, delete).await
    }

    async fn get_event(&self, request: Request<pb::GetEventRequest>) -> RpcReply<pb::Event> {
        let (call, asked) = self.read(request)?;
        reply(&call, async { Ok(event(campaigns::find(&call, Kind::Event, asked.event_id).await?)) }).await
    }

    async fn list_events(&self, request: Request<pb::ListEventsRequest>) -> RpcReply<pb::ListEventsResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let filter = EntryFilter {
                name: non_empty(asked.name).as_deref().map(folded),
                from: micros("from", asked.from)?,
                to: micros("to", asked.to)?,
                tenant: non_empty(asked.tenant),
                within: asked.campaign_id,
                is_live: asked.live,
                ..EntryFilter::default()
            };
            let page = Page::new(asked.after, asked.limit)?;
            let found = campaigns::page_of(&call, Kind::Event, filter, &page).await?;
            let events = found.entries.into_iter().map(event).collect();
            Ok(pb::ListEventsResponse { events, next: found.more.unwrap_or_default() })
        };
        reply(&call, list).await
    }
}

/// A required date, in microseconds since 1970.
fn date(path: &str, at: Option<Timestamp>) -> Result<u64, Problem> {
    micros(path, at)?.ok_or_else(|| Problem::malformed(path, "the field is missing"))
}

fn condition(version: Option<u64>) -> Option<Condition> {
    version.map(|version| Condition { any: false, versions: vec![version] })
}

/// The changes that campaigns and events have in common.
fn change(
    version: Option<u64>,
    name: Option<String>,
    start: Option<Timestamp>,
    end: Option<Timestamp>,
) -> Result<Change, Problem> {
    let start = micros("start", start)?;
    let end = micros("end", end)?;
    Ok(Change { condition: condition(version), name, start, end, tenant: None, campaign: None })
}

fn campaign(entry: Entry) -> pb::Campaign {
    pb::Campaign {
        campaign_id: entry.id,
        name: entry.name,
        start: instant(entry.start),
        end: instant(entry.end),
        created_at: instant(entry.created),
        tenant: entry.tenant,
        version: entry.version,
    }
}

fn event(entry: Entry) -> pb::Event {
    pb::Event {
        event_id: entry.id,
        campaign_id: entry.campaign.unwrap_or_default(),
        name: entry.name,
        start: instant(entry.start),
        end: instant(entry.end),
        created_at: instant(entry.created),
        version: entry.version,
    }
}
