//! The console page with the timers and effects (calls from a service to the outside) that are due next.
use crate::api::{
    console::{List, PageRequest, ROWS, format},
    operations::timers::Timer,
};
use askama::Template;
use axum::response::Response;

#[derive(Template)]
#[template(path = "timers.html")]
struct Page {
    list: List<Timer>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let found = request.list(&format!("/_corduroy/timers?limit={ROWS}")).await;
    request.show("Timers and effects", found.map(|list| Page { list }))
}
