//! `corduroy webhook`: URLs that are called for new events.
use corduroy::cli::Request;
use serde_json::json;

/// Manage webhooks: HTTP requests to your URLs for new events.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  corduroy webhook create http://127.0.0.1:9000/seats --topic seats --event SeatHeld
  corduroy webhook test ID              send a test event; `show` prints the response
  corduroy webhook show ID
  corduroy webhook pause ID
  corduroy webhook resume ID
  corduroy webhook delete ID

A failed delivery is retried after 5, 25, 125, 625 and 3125 minutes. Then it becomes a dead letter: see `corduroy dead-letters`.")]
pub(crate) enum Command {
    /// Create a webhook for future events.
    Create {
        /// URL to call.
        url: String,
        /// Topics to subscribe to.
        #[arg(long = "topic", value_name = "NAME", value_delimiter = ',', required = true)]
        topics: Vec<String>,
        /// Only events of these types, such as SeatHeld. Default: all.
        #[arg(long = "event", value_name = "NAME", value_delimiter = ',')]
        events: Vec<String>,
        /// Only events with this key.
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// Sign requests with the secrets of these names, from `webhook.secrets` of the configuration.
        #[arg(long = "secret", value_name = "NAME", value_delimiter = ',')]
        secrets: Vec<String>,
        /// Deliver events with the same key in order.
        #[arg(long)]
        ordered: bool,
        /// Where to begin: with new events, or with the first one that is kept.
        #[arg(long, value_parser = ["latest", "earliest"], default_value = "latest")]
        from: String,
        /// Store events as dead letters if they are older than this when their turn comes, such as 2days.
        #[arg(long, value_name = "TIME")]
        max_age: Option<String>,
    },
    /// List webhooks.
    List,
    /// Show a webhook, its latest deliveries and pending retries.
    Show {
        /// Webhook id, as printed by `list`.
        id: String,
    },
    /// Pause a webhook. Events are kept until it is resumed.
    Pause {
        /// Webhook id, as printed by `list`.
        id: String,
    },
    /// Resume a paused webhook and deliver the events it missed.
    Resume {
        /// Webhook id, as printed by `list`.
        id: String,
    },
    /// Send a test event to a webhook.
    Test {
        /// Webhook id, as printed by `list`.
        id: String,
    },
    /// Delete a webhook.
    Delete {
        /// Webhook id, as printed by `list`.
        id: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        let state =
            |id: String, state: &str| Request::patch("/_corduroy/webhooks").at(id).body(json!({ "state": state }));
        match command {
            Command::Create { url, topics, events, key, secrets, ordered, from, max_age } => {
                let filter = json!({ "types": events, "key": key });
                let body = json!({
                    "url": url, "topics": topics, "filter": filter, "secrets": secrets, "ordered": ordered,
                    "from": from, "maxAge": max_age,
                });
                Request::post("/_corduroy/webhooks").body(body)
            }
            Command::List => {
                Request::get("/_corduroy/webhooks").columns(&["id", "url", "topics", "state", "delivered", "createdBy"])
            }
            Command::Show { id } => Request::get("/_corduroy/webhooks").at(id),
            Command::Pause { id } => state(id, "paused"),
            Command::Resume { id } => state(id, "active"),
            Command::Test { id } => Request::post("/_corduroy/webhooks").at(id).at("test"),
            Command::Delete { id, yes } => Request::delete("/_corduroy/webhooks").at(id).confirm(
                |found| format!("this deletes the webhook to {} and its waiting deliveries", found["url"]),
                yes,
            ),
        }
    }
}
