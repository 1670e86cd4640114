//! The page of a topic: the newest records of all its partitions, with filters.
use super::{
    PageError,
    format::{self, UtcTime},
    page_request::{PageRequest, ROWS},
    retention::RetentionForm,
    topics::{KeyLinks, Record},
};
use crate::api::http::escaped;
use askama::Template;
use axum::{extract::Path, response::Response};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "search.html")]
struct Page<'a> {
    topic: &'a str,
    /// The filters, as entered.
    key: &'a str,
    text: &'a str,
    header: &'a str,
    found: Found,
    key_links: KeyLinks,
    /// `None`: there is no form to change the retention.
    retention: Option<RetentionForm>,
}

/// The response of the route that searches records.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Found {
    pub(super) records: Vec<Record>,
    pub(super) searched: u64,
    pub(super) remaining: u64,
    pub(super) searched_back_to: Option<UtcTime>,
    pub(super) unreadable: Vec<Unreadable>,
    next: Option<String>,
    partitions: u32,
    key_partition: Option<u32>,
    /// Link to the page that searches further.
    #[serde(skip)]
    pub(super) further: Option<String>,
    /// Earlier pages have searched the newer records.
    #[serde(skip)]
    pub(super) is_continued: bool,
}

#[derive(Deserialize)]
pub(super) struct Unreadable {
    pub(super) partition: u32,
    pub(super) error: String,
}

impl Found {
    /// Searches a topic. `filters`: the parameters of the page that are passed on to the route.
    pub(super) async fn search(request: &PageRequest, topic: &str, filters: &[&str]) -> Result<Self, PageError> {
        let mut path = format!("/_corduroy/topics/{}/search?limit={ROWS}", escaped(topic));
        for name in filters.iter().chain(&["before"]) {
            path.extend(request.exact_query(name).map(|value| format!("&{name}={}", escaped(value))));
        }

        let found: Found = request.get_stale(topic, &path).await?;
        let further = found.next.as_ref().map(|next| request.link_with("before", next));
        Ok(Found { further, is_continued: request.query("before").is_some(), ..found })
    }

    /// The text for a page without records. It says that there are none only if that is certain.
    pub(super) fn why_empty(&self) -> &'static str {
        match self {
            Found { remaining: 1.., .. } => "Nothing found so far.",
            Found { unreadable, .. } if !unreadable.is_empty() => "Nothing found in the partitions that could be read.",
            Found { is_continued: true, .. } => "No further records match.",
            Found { searched: 0, .. } => "No records.",
            Found { .. } => "No record matches.",
        }
    }
}

pub(super) async fn page(request: PageRequest, Path(topic): Path<String>) -> Response {
    const FILTERS: [&str; 3] = ["key", "text", "header"];
    let [key, text, header] = FILTERS.map(|name| request.exact_query(name).unwrap_or_default());

    let page = Found::search(&request, &topic, &FILTERS).await.map(|found| Page {
        topic: &topic,
        key,
        text,
        header,
        found,
        key_links: KeyLinks::new(&request, &topic),
        retention: RetentionForm::new(&request, &topic),
    });
    request.show(&topic, page)
}
