//! The console page "Consumers", and the page of one consumer, which can reset its cursor (its offset, stored in the log).
use super::{
    PageError,
    diagnostics::Findings,
    format,
    groups::{confirmed_field, read_confirmed},
    page_request::{FormToken, PageRequest, field},
    topics::RecordPage,
};
use crate::{
    api::{http::escaped, operations::groups::OffsetChange},
    monitoring::status::{Consumer, ConsumerLag, Diagnostics, Page},
    security::access::{Right, consumer_of},
};
use askama::Template;
use axum::{body::Bytes, extract::Path, response::Response};
use futures::future::try_join_all;
use serde_json::json;

#[derive(Template)]
#[template(path = "consumers.html")]
struct Consumers<'a> {
    consumers: Vec<Consumer<'a>>,
    findings: Findings<'a>,
}

impl Consumers<'_> {
    fn has_uncommitted(&self) -> bool {
        self.consumers.iter().any(|consumer| consumer.max_lag.is_some())
    }
}

#[derive(Template)]
#[template(path = "consumer.html")]
struct Positions<'a> {
    form_token: FormToken,
    topic: &'a str,
    name: &'a str,
    /// Each position, with the offset that the reset would set.
    positions: Vec<(ConsumerLag, Option<u64>)>,
    may_reset: bool,
    /// The time of a reset that is yet to be confirmed, as entered. Empty: there is none.
    to: &'a str,
}

impl Positions<'_> {
    /// The moves that the page shows, for the form that confirms them.
    fn confirmed(&self) -> String {
        let changes = self.positions.iter().filter_map(|(read, target)| {
            let topic = self.topic.to_owned();
            Some(OffsetChange { topic, partition: read.source, before: Some(read.offset), offset: (*target)? })
        });
        confirmed_field(&Vec::from_iter(changes))
    }
}

pub(super) async fn page(request: PageRequest) -> Response {
    match request.get::<Diagnostics>("/_corduroy/diagnostics").await {
        Ok(all) => {
            let findings = Findings { health: &all.health, page: Page::Consumers };
            let page = Consumers { consumers: Consumer::all(&all.consumers), findings };
            request.show("Consumers", Ok(page))
        }
        Err(error) => request.show("Consumers", Err::<PageError, _>(error)),
    }
}

pub(super) async fn one(request: PageRequest, Path(topic): Path<String>) -> Response {
    let request = &request;
    let topic = topic.as_str();
    let kind = request.query("kind").unwrap_or("cursor");
    let name = request.query("name").unwrap_or_default();

    let rights = [Right::Operate, Right::Read(topic), Right::Cursor(consumer_of(name))];
    let may_reset = kind == "cursor" && rights.into_iter().all(|right| request.has(right));
    let to = request.query("to").filter(|_| may_reset).unwrap_or_default();

    let content = async {
        let mut reads = request.get::<Diagnostics>("/_corduroy/diagnostics").await?.consumers;
        reads.retain(|read| read.name == name && read.topic == topic && read.kind == kind);
        let positions = try_join_all(reads.into_iter().map(|read| with_target(request, topic, read, to))).await?;
        Ok(Positions {
            topic,
            name,
            may_reset: may_reset && !positions.is_empty(),
            positions,
            to,
            form_token: request.form_token(),
        })
    };
    request.show(&format!("{name} in {topic}"), content.await)
}

/// Adds the offset that a reset to the time `to` would set. Empty `to`: there is no reset.
async fn with_target(
    request: &PageRequest,
    topic: &str,
    read: ConsumerLag,
    to: &str,
) -> Result<(ConsumerLag, Option<u64>), PageError> {
    // A reset moves only the cursors that exist.
    if to.is_empty() || read.max_lag.is_some() {
        return Ok((read, None));
    }

    let query = format!("limit=1&at={}", escaped(&format::in_utc(to)));
    let target = RecordPage::read(request, topic, read.source, &query).await?.first();
    Ok((read, Some(target)))
}

pub(super) async fn reset(request: PageRequest, Path(topic): Path<String>, form: Bytes) -> Response {
    let topic = escaped(&topic);
    let name = field(&form, "cursor");
    let to = format::in_utc(&field(&form, "to"));

    let outcome = async {
        let confirmed = read_confirmed(&form)?;
        let reset = json!({ "name": name, "to": to, "confirmed": confirmed });
        request.post(&format!("/_corduroy/topics/{topic}/cursors/reset"), None, &reset).await
    };
    request.finish(outcome.await, &format!("/_corduroy/console/consumers/{topic}?name={}", escaped(&name)))
}
