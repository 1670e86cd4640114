//! The console page that shows which services run, and which are paused.
use crate::api::{
    console::{List, PageRequest},
    operations::services::ServiceJson,
};
use askama::Template;
use axum::response::Response;

#[derive(Template)]
#[template(path = "services.html")]
struct Page {
    list: List<ServiceJson>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let found = request.list("/_corduroy/services").await;
    request.show("Services", found.map(|list| Page { list }))
}
