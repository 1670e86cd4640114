//! The page "Groups", and the page of one consumer group.
use super::{format, page_request::PageRequest};
use crate::api::{
    http::escaped,
    operations::groups::{Group, GroupSummary},
};
use askama::Template;
use axum::{extract::Path, response::Response};

#[derive(Template)]
#[template(path = "groups.html")]
struct Groups {
    groups: Vec<GroupSummary>,
}

#[derive(Template)]
#[template(path = "group.html")]
struct Details {
    group: Group,
}

pub(super) async fn page(request: PageRequest) -> Response {
    request.show("Groups", request.get("/_corduroy/groups").await.map(|groups| Groups { groups }))
}

pub(super) async fn one(request: PageRequest, Path(name): Path<String>) -> Response {
    let group = request.get(&format!("/_corduroy/groups/{}", escaped(&name))).await;
    request.show(&format!("Group {name}"), group.map(|group| Details { group }))
}
