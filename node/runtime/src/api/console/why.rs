//! The console page "Why": the outcome of a request, and its steps in all services on a time axis. A step is one input that a service
//! has processed.
use super::{format, page_request::PageRequest, requests::duration};
use crate::api::{
    http::escaped,
    operations::{StepJson, StoryJson, requests::RequestJson},
};
use askama::Template;
use axum::response::Response;
use serde_json::Value;

/// The share of the time axis that the shortest bar takes, in percent.
const MIN_BAR: f64 = 1.0;

#[derive(Default, Template)]
#[template(path = "why.html")]
struct Page<'a> {
    /// Empty: nothing was asked yet.
    key: &'a str,
    latest: Option<RequestJson>,
    gaps: Vec<String>,
    /// Newest first.
    timelines: Vec<Timeline>,
}

/// The steps of one request.
struct Timeline {
    request: RequestJson,
    /// It is the request at the top of the page, or a later one.
    is_open: bool,
    /// Length of the axis.
    seconds: f64,
    rows: Vec<Row>,
    /// The steps that are folded away.
    routine: Vec<Row>,
}

/// A step with its bar, which runs from the time of its cause to its own. `begin` and `width` are percentages of the axis.
struct Row {
    step: StepJson,
    begin: f64,
    width: f64,
}

impl Row {
    /// The classes that give the row its colour.
    fn class(&self) -> &str {
        self.step.trouble.as_deref().or(self.step.unseen_cause.as_ref().map(|_| "unseen-cause")).unwrap_or_default()
    }
}

impl Timeline {
    fn new(request: RequestJson, steps: Vec<StepJson>) -> Self {
        // Routine steps are often the last ones, and would squeeze the others.
        let seconds = steps.iter().filter(|step| !step.routine).map(|step| step.after_seconds).fold(0.0, f64::max);

        let mut rows = Vec::new();
        // Where the bars of the steps above the current one end.
        let mut causes: Vec<f64> = Vec::new();
        for step in steps {
            causes.truncate(step.depth);
            let own = (step.after_seconds / seconds.max(1e-6)).min(1.0) * (100.0 - MIN_BAR);
            let begin = causes.last().copied().unwrap_or(own);
            let end = own.max(begin);
            causes.push(end);
            rows.push(Row { step, begin, width: end - begin + MIN_BAR });
        }

        let (routine, rows) = rows.into_iter().partition(|row| row.step.routine);
        Timeline { request, is_open: false, seconds, rows, routine }
    }

    /// The services of the routine steps.
    fn followers(&self) -> String {
        let mut services = Vec::from_iter(self.routine.iter().map(|row| row.step.service.as_str()));
        services.sort_unstable();
        services.dedup();
        services.join(", ")
    }
}

/// Splits a story into its requests, newest first.
fn timelines(mut steps: Vec<StepJson>) -> Vec<Timeline> {
    let mut timelines = Vec::new();
    let mut is_open = true;
    while let Some(first) = steps.iter().rposition(|step| step.request.is_some()) {
        let mut own = steps.split_off(first);
        let Some(request) = own[0].request.take() else { break };

        let is_of_client = request.id.is_some();
        timelines.push(Timeline { is_open, ..Timeline::new(request, own) });
        is_open &= !is_of_client;
    }
    timelines
}

fn pretty(value: &Value) -> String {
    format!("{value:#}")
}

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        let Some(key) = request.query("key") else { return Ok(Page::default()) };
        let since = request.query("since").map(|since| format!("?since={}", escaped(since))).unwrap_or_default();

        let story: StoryJson = request.get(&format!("/_corduroy/why/{}{since}", escaped(key))).await?;
        Ok(Page { key, latest: story.request, gaps: story.gaps, timelines: timelines(story.steps) })
    };
    request.show("Why", content.await)
}
