//! `shop campaign`: campaigns of the demo shop, and their events.
use corduroy::cli::Request;
use serde_json::json;

/// Manage campaigns and their events.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  shop campaign create 'Black Friday' 2026-11-27T00:00:00Z 2026-11-30T23:59:59Z
  shop campaign create-event 0 'Night sale' 2026-11-27T20:00:00Z 2026-11-28T02:00:00Z
  shop campaign list --live
  shop campaign events 0
  shop campaign offer 0 ada 'Welcome back' --percent 15
  shop campaign offers ada
  shop campaign delete 0")]
pub(crate) enum Command {
    /// Create a campaign.
    Create {
        /// Name of the campaign.
        name: String,
        /// Start time, such as 2026-11-27T00:00:00Z.
        start: String,
        /// End time.
        end: String,
        /// Tenant that owns the campaign.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
    /// Create an event of a campaign, within the dates of the campaign.
    CreateEvent {
        /// Campaign id, as printed by `list`.
        campaign: u64,
        /// Name of the event.
        name: String,
        /// Start time, such as 2026-11-27T00:00:00Z.
        start: String,
        /// End time.
        end: String,
    },
    /// List campaigns.
    List {
        /// Only campaigns that are live now.
        #[arg(long)]
        live: bool,
        /// Only campaigns whose name contains this text.
        #[arg(long, value_name = "TEXT")]
        name: Option<String>,
    },
    /// Show a campaign.
    Show {
        /// Campaign id, as printed by `list`.
        campaign: u64,
    },
    /// List the events of a campaign.
    Events {
        /// Campaign id, as printed by `list`.
        campaign: u64,
    },
    /// Make a personal offer to a customer, or replace it.
    Offer {
        /// Campaign id, as printed by `list`.
        campaign: u64,
        /// Id of the customer.
        customer: String,
        /// Name of the offer.
        name: String,
        /// Discount, from 1 to 100.
        #[arg(long, value_name = "N")]
        percent: u32,
    },
    /// List the offers that a customer can redeem now.
    Offers {
        /// Id of the customer.
        customer: String,
    },
    /// Redeem the offer of a customer.
    Redeem {
        /// Campaign id, as printed by `offers`.
        campaign: u64,
        /// Id of the customer.
        customer: String,
    },
    /// Delete a campaign, with its events and offers.
    Delete {
        /// Campaign id, as printed by `list`.
        campaign: u64,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        match command {
            Command::Create { name, start, end, tenant } => {
                let body = json!({ "name": name, "startDate": start, "endDate": end, "tenant": tenant });
                Request::post("/campaign-events").body(body)
            }
            Command::CreateEvent { campaign, name, start, end } => {
                let body = json!({ "name": name, "campaignEventId": campaign, "startDate": start, "endDate": end });
                Request::post("/events").body(body)
            }
            Command::List { live, name } => {
                let path = if live { "/campaign-events/live" } else { "/campaign-events" };
                Request::get(path).query("name", name)
            }
            Command::Show { campaign } => Request::get("/campaign-events").at(campaign),
            Command::Events { campaign } => Request::get("/campaign-events").at(campaign).at("events"),
            Command::Offer { campaign, customer, name, percent } => {
                let body = json!({ "name": name, "discountPercent": percent });
                Request::put("/campaign-events").at(campaign).at("offers").at(customer).body(body)
            }
            Command::Offers { customer } => Request::get("/offers").at(customer),
            Command::Redeem { campaign, customer } => {
                Request::post("/campaign-events").at(campaign).at("offers").at(customer).at("redeem")
            }
            Command::Delete { campaign, yes } => Request::delete("/campaign-events")
                .at(campaign)
                .confirm(|found| format!("this deletes the campaign {} and all of its events", found["name"]), yes),
        }
    }
}
