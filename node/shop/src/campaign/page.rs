//! The console page of campaigns: their events, and which of them are live.
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::console::{List, PageRequest, UtcTime};
use futures::future;
use serde::Deserialize;
use std::collections::BTreeSet;

#[derive(Template)]
#[template(path = "campaigns.html")]
struct Page {
    list: List<Campaign>,
}

/// A row of the page.
struct Campaign {
    campaign: Entry,
    is_live: bool,
    /// Events of the campaign, and whether each is live.
    events: Vec<(Entry, bool)>,
}

/// A campaign, or an event of one.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    id: u64,
    name: String,
    start_date: UtcTime,
    end_date: UtcTime,
    tenant: Option<String>,
    /// For an event, the id of its campaign.
    campaign_event_id: Option<u64>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let content = async {
        // Despite its name, `/campaign-events` returns campaigns. `/events` returns the events of all campaigns.
        let (campaigns, events, live, live_events) = future::try_join4(
            request.get::<Vec<Entry>>("/campaign-events"),
            request.get::<Vec<Entry>>("/events"),
            request.get::<Vec<Entry>>("/campaign-events/live"),
            request.get::<Vec<Entry>>("/events/live"),
        )
        .await?;

        let live = collect_ids(live);
        let live_events = collect_ids(live_events);

        let mut campaigns: Vec<Campaign> = campaigns
            .into_iter()
            .map(|campaign| Campaign { is_live: live.contains(&campaign.id), campaign, events: Vec::new() })
            .collect();
        for event in events {
            let is_live = live_events.contains(&event.id);
            let row = campaigns.iter_mut().find(|row| Some(row.campaign.id) == event.campaign_event_id);
            if let Some(row) = row {
                row.events.push((event, is_live));
            }
        }

        Ok(Page { list: List { rows: campaigns, next: None } })
    };
    request.show("Campaigns", content.await)
}

fn collect_ids(entries: Vec<Entry>) -> BTreeSet<u64> {
    entries.into_iter().map(|entry| entry.id).collect()
}
