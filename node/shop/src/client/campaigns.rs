//! Campaigns and their events.
use super::{
    Campaign, CreateCampaignRequest, CreateEventRequest, Event, ListCampaignsRequest, ListCampaignsResponse,
    ListEventsRequest, ListEventsResponse, Shop, UpdateCampaignRequest, UpdateEventRequest,
};
use corduroy_client::Error;
use corduroy_shop_proto::shop::{self as pb, campaigns_client::CampaignsClient};

/// Topic of the campaign service.
const TOPIC: &str = "campaign";

/// Campaigns.
impl Shop {
    /// Creates a campaign.
    ///
    /// # Errors
    /// `Refused`: `malformed`, `rule-violated`.
    pub async fn create_campaign(&self, request: CreateCampaignRequest) -> Result<Campaign, Error> {
        self.change(TOPIC, None, request, method!(CampaignsClient::create_campaign)).await
    }

    /// Updates the given fields of a campaign. With a version: only if the campaign still has that version.
    ///
    /// # Errors
    /// `Refused`: `unknown-campaign`, `precondition-failed`, `malformed`, `rule-violated`.
    pub async fn update_campaign(&self, request: UpdateCampaignRequest) -> Result<Campaign, Error> {
        self.change(TOPIC, None, request, method!(CampaignsClient::update_campaign)).await
    }

    /// Deletes a campaign and its events. With a version: only if the campaign still has that version.
    ///
    /// # Errors
    /// `Refused`: `unknown-campaign`, `precondition-failed`.
    pub async fn delete_campaign(&self, campaign: u64, version: Option<u64>) -> Result<(), Error> {
        let message = pb::DeleteCampaignRequest { campaign_id: campaign, version };
        self.change(TOPIC, None, message, method!(CampaignsClient::delete_campaign)).await.map(drop)
    }

    /// Returns a campaign.
    ///
    /// # Errors
    /// `Refused`: `unknown-campaign`.
    pub async fn campaign(&self, campaign: u64) -> Result<Campaign, Error> {
        let message = pb::GetCampaignRequest { campaign_id: campaign };
        self.read(TOPIC, "", message, method!(CampaignsClient::get_campaign)).await
    }

    /// Returns one page of campaigns, ordered by id.
    ///
    /// # Errors
    /// Those of all calls: see [`Shop`].
    pub async fn campaigns(&self, request: ListCampaignsRequest) -> Result<ListCampaignsResponse, Error> {
        self.read(TOPIC, "", request, method!(CampaignsClient::list_campaigns)).await
    }
}

/// Events of campaigns.
impl Shop {
    /// Creates an event of a campaign, within the dates of the campaign.
    ///
    /// # Errors
    /// `Refused`: `unknown-campaign`, `malformed`, `rule-violated`.
    pub async fn create_event(&self, request: CreateEventRequest) -> Result<Event, Error> {
        self.change(TOPIC, None, request, method!(CampaignsClient::create_event)).await
    }

    /// Updates the given fields of an event. With a version: only if the event still has that version.
    ///
    /// # Errors
    /// `Refused`: `unknown-event`, `precondition-failed`, `malformed`, `rule-violated`.
    pub async fn update_event(&self, request: UpdateEventRequest) -> Result<Event, Error> {
        self.change(TOPIC, None, request, method!(CampaignsClient::update_event)).await
    }

    /// Deletes an event. With a version: only if the event still has that version.
    ///
    /// # Errors
    /// `Refused`: `unknown-event`, `precondition-failed`.
    pub async fn delete_event(&self, event: u64, version: Option<u64>) -> Result<(), Error> {
        let message = pb::DeleteEventRequest { event_id: event, version };
        self.change(TOPIC, None, message, method!(CampaignsClient::delete_event)).await.map(drop)
    }

    /// Returns an event.
    ///
    /// # Errors
    /// `Refused`: `unknown-event`.
    pub async fn event(&self, event: u64) -> Result<Event, Error> {
        let message = pb::GetEventRequest { event_id: event };
        self.read(TOPIC, "", message, method!(CampaignsClient::get_event)).await
    }

    /// Returns one page of events, ordered by id, of all campaigns or of one.
    ///
    /// # Errors
    /// Those of all calls: see [`Shop`].
    pub async fn events(&self, request: ListEventsRequest) -> Result<ListEventsResponse, Error> {
        self.read(TOPIC, "", request, method!(CampaignsClient::list_events)).await
    }
}
