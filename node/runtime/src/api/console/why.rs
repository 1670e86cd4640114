//! The console page "Why": a timeline of the story of a key. The story consists of the steps in all services that concern the
//! key, with their causes and consequences. A step is one input that a service has processed.
use super::{format, page_request::PageRequest};
use crate::api::{
    http::escaped,
    operations::{StepJson, StoryJson},
};
use askama::Template;
use axum::response::Response;

#[derive(Template)]
#[template(path = "why.html")]
struct Page<'a> {
    /// Empty: nothing was asked yet.
    key: &'a str,
    rows: Vec<Row>,
    gaps: Vec<String>,
}

/// A step with its bar in the timeline. The bar runs from the time of the step's cause to the time of the step. `begin` and
/// `width` are percentages of the duration of the whole request.
struct Row {
    step: StepJson,
    begin: f64,
    width: f64,
}

fn rows(steps: Vec<StepJson>) -> Vec<Row> {
    let mut bars = Vec::new();
    for request in steps.chunk_by(|_, next| next.depth > 0) {
        let total = request.iter().map(|step| step.after_seconds).fold(1e-6, f64::max);
        // The times of the causes of the current step.
        let mut causes: Vec<f64> = Vec::new();
        for step in request {
            causes.truncate(step.depth);
            let begin = causes.last().copied().unwrap_or(0.0);
            let end = (step.after_seconds / total * 99.0).max(begin);
            causes.push(end);
            bars.push((begin, end - begin + 1.0));
        }
    }

    steps.into_iter().zip(bars).map(|(step, (begin, width))| Row { step, begin, width }).collect()
}

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        let Some(key) = request.query("key") else { return Ok(Page { key: "", rows: Vec::new(), gaps: Vec::new() }) };
        let StoryJson { steps, gaps } = request.get(&format!("/_corduroy/why/{}", escaped(key))).await?;
        Ok(Page { key, rows: rows(steps), gaps })
    };
    request.show("Why", content.await)
}
