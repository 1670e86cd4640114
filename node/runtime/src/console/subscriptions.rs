//! The page "Subscriptions": how many events of its sources each service has not read yet.
use super::{
    cluster::{Cluster, SourceProgress},
    format::Count,
    page_request::PageRequest,
};
use askama::Template;
use axum::response::Response;
use std::collections::BTreeMap;

#[derive(Template)]
#[template(path = "subscriptions.html")]
struct Page {
    services: Vec<Service>,
    /// The partitions of the selected service and topic. Empty: none is selected.
    selected: Vec<SourceProgress>,
}

/// A service and a topic that it reads.
struct Service {
    service: String,
    topic: String,
    lag: Count,
    /// Number of pairs of partitions with an unknown lag, which `lag` does not include.
    unknown: usize,
}

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        let sources = request.get::<Cluster>("/_corduroy/cluster").await?.subscriptions;
        let mut by_topic: BTreeMap<(String, String), (u64, usize)> = BTreeMap::new();
        for source in &sources {
            let (lag, unknown) = by_topic.entry((source.service.clone(), source.topic.clone())).or_default();
            *lag = lag.saturating_add(source.lag.unwrap_or(0));
            *unknown += usize::from(source.lag.is_none());
        }
        let services = by_topic.into_iter().map(|((service, topic), (lag, unknown))| {
            let lag = Count(lag);
            Service { service, topic, lag, unknown }
        });
        let services = services.collect();
        let is_selected = |source: &SourceProgress| {
            request.query("service") == Some(&source.service) && request.query("topic") == Some(&source.topic)
        };
        Ok(Page { services, selected: sources.into_iter().filter(is_selected).collect() })
    };
    request.show("Subscriptions", content.await)
}
