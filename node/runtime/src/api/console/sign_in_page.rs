//! The page for browsers that are not signed in.
use super::{add_headers, assets};
use askama::Template;
use axum::response::{Html, IntoResponse as _, Response};

#[derive(Template)]
#[template(path = "sign_in.html")]
struct Page<'a> {
    next: &'a str,
    refusal: Option<&'a str>,
    assets: &'a str,
}

/// Renders the page. `next`: the path to go to after signing in. `refusal`: why the last attempt failed.
pub(crate) async fn sign_in_page(next: &str, refusal: Option<&str>) -> Response {
    let page = Page { next, refusal, assets: &assets::VERSION };
    // Rendering into a string does not fail.
    add_headers(Html(page.render().unwrap_or_default()).into_response()).await
}
