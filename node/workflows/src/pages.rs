//! The console page "Workflows" with the runs of one of them, and the page of a run with its steps.
use crate::{
    http::{RunJson, StepJson, SummaryJson, WORKFLOWS, WorkflowJson},
    run::{Status, shorten},
};
use corduroy::{
    Right,
    axum::{body::Bytes, extract::Path, http::Method, response::Response},
    console::{ConsolePage, FormToken, HOME, List, OPERATIONS, PageError, PageRequest, ROWS, UtcTime, field, table},
    http::{escaped, get, html, post},
};
use serde_json::json;

/// Characters of a key in the list, at most.
const MAX_KEY: usize = 40;

pub(crate) fn pages() -> [ConsolePage; 4] {
    [
        ConsolePage::new("workflows", get(list)).link(OPERATIONS, "Workflows", Right::Operate),
        ConsolePage::new("workflows/{workflow}/{key}", get(one)),
        ConsolePage::new("workflows/{workflow}/{key}/cancel", post(cancel)),
        ConsolePage::new("workflows/{workflow}/{key}/resume", post(resume)),
    ]
}

async fn list(request: PageRequest) -> Response {
    show(&request, "Workflows", load_list(&request).await)
}

async fn load_list(request: &PageRequest) -> Result<String, PageError> {
    let workflows: Vec<WorkflowJson> = request.get(WORKFLOWS).await?;
    let Some(workflow) = request.query("workflow").or(workflows.first().map(|first| first.name.as_str())) else {
        return Ok(r#"<p class="empty">This program has no workflows.</p>"#.into());
    };

    let status = request.query("status");
    let filter = status.map(|status| format!("&status={}", escaped(status))).unwrap_or_default();
    let after = escaped(request.query("after").unwrap_or_default());
    let runs =
        request.list(&format!("{WORKFLOWS}/{}/runs?limit={ROWS}&after={after}{filter}", escaped(workflow))).await?;

    let form = format!(
        r#"<form class="bar"><label>Workflow <select name="workflow">{}</select></label><label>Status <select name="status"><option value="">all</option>{}</select></label><button>Show</button></form>"#,
        options(workflows.iter().map(|workflow| workflow.name.as_str()), Some(workflow)),
        options(Status::ALL.into_iter().map(Status::name), status),
    );
    Ok(form + &live(&runs_html(workflow, &runs)))
}

async fn one(request: PageRequest, Path((workflow, key)): Path<(String, String)>) -> Response {
    let route = route_of(&workflow, &key);
    let may_change = request.may(Method::POST, &format!("{route}/cancel")).await;

    let page = request.get::<RunJson>(&route).await.map(|run| {
        let cancel = cancel_form(&workflow, &key, request.form_token());
        let forms = match run.summary.status {
            Status::Running if may_change => cancel,
            Status::Stopped if may_change => resume_form(&workflow, &key, request.form_token()) + &cancel,
            _ => String::new(),
        };
        live(&details_html(&workflow, &run)) + &forms
    });
    show(&request, "Run", page)
}

async fn cancel(request: PageRequest, Path((workflow, key)): Path<(String, String)>, form: Bytes) -> Response {
    let reason = json!({ "reason": field(&form, "reason") });
    let cancelled = request.post(&format!("{}/cancel", route_of(&workflow, &key)), None, &reason).await;
    request.finish(cancelled, &page_of(&workflow, &key))
}

async fn resume(request: PageRequest, Path((workflow, key)): Path<(String, String)>) -> Response {
    let resumed = request.post(&format!("{}/resume", route_of(&workflow, &key)), None, &json!({})).await;
    request.finish(resumed, &page_of(&workflow, &key))
}

fn route_of(workflow: &str, key: &str) -> String {
    format!("{WORKFLOWS}/{}/runs/{}", escaped(workflow), escaped(key))
}

fn page_of(workflow: &str, key: &str) -> String {
    format!("{HOME}/workflows/{}/{}", escaped(workflow), escaped(key))
}

fn show(request: &PageRequest, title: &str, content: Result<String, PageError>) -> Response {
    match content {
        Ok(content) => request.html(title, &content),
        Err(error) => request.show(title, Err::<PageError, _>(error)),
    }
}

/// HTML that updates itself. Forms are outside of it, so that they keep what was typed.
fn live(content: &str) -> String {
    format!(r#"<div id="live" hx-get="" hx-trigger="every 2s">{content}</div>"#)
}

fn options<'a>(names: impl Iterator<Item = &'a str>, chosen: Option<&str>) -> String {
    names
        .map(|name| format!("<option{}>{}</option>", if Some(name) == chosen { " selected" } else { "" }, html(name)))
        .collect()
}

fn runs_html(workflow: &str, runs: &List<SummaryJson>) -> String {
    let headings = r#"<th>Run</th><th>Status</th><th>Waits for, or reason</th><th class="wide">Changed</th>"#;
    let rows = runs.rows.iter().map(|run| run_row(workflow, run));
    let more =
        runs.next.as_ref().map(|next| format!(r#"<p class="pager"><a href="{}" rel="next">More</a></p>"#, html(next)));
    table(headings, rows, "No matching runs.") + &more.unwrap_or_default()
}

fn run_row(workflow: &str, run: &SummaryJson) -> String {
    let details = Vec::from_iter(run.reason.iter().chain(&run.waits_for).map(|text| html(text)));
    format!(
        r#"<tr><th scope="row"><a class="id" href="{}">{}</a></th><td>{}</td><td class="name">{}</td><td class="wide">{}</td></tr>"#,
        page_of(workflow, &run.key),
        html(&shorten(&run.key, MAX_KEY).replace(char::is_control, "\u{fffd}")),
        status_html(run.status),
        details.join("<br>"),
        time_html(&run.updated_at),
    )
}

fn status_html(status: Status) -> String {
    let class = match status {
        Status::Running | Status::Completed => "good",
        Status::Stopped => "bad",
        Status::Compensating | Status::Failed | Status::Cancelled | Status::Terminated => "warn",
    };
    format!(r#"<span class="state unbroken {class}">{}</span>"#, status.name())
}

fn time_html(time: &str) -> String {
    UtcTime::try_from(time.to_owned()).map(|time| time.to_string()).unwrap_or_default()
}

fn details_html(workflow: &str, RunJson { summary, input, output, signals, steps }: &RunJson) -> String {
    let path = format!("{}/{}", escaped(workflow), escaped(&summary.key));
    let facts = [
        ("Workflow", format!(r#"<a href="{HOME}/workflows?workflow={}">{}</a>"#, escaped(workflow), html(workflow))),
        ("Key", html(&summary.key)),
        ("Status", status_html(summary.status)),
        ("Version", summary.version.to_string()),
        ("Started", time_html(&summary.started_at)),
        ("History", format!(r#"<a href="{HOME}/states/{path}">Events</a>, <a href="{HOME}/why?key={path}">Why</a>"#)),
    ];
    let facts: String = facts
        .iter()
        .map(|(name, value)| format!(r#"<div><dt>{name}</dt><dd class="name">{value}</dd></div>"#))
        .collect();
    let reason = summary.reason.as_ref().map(|reason| format!(r#"<p class="notice">{}</p>"#, html(reason)));

    let headings = r#"<th class="num">Step</th><th>Action</th><th>Result</th><th class="wide">Ended</th>"#;
    let steps = table(
        headings,
        steps.iter().map(step_row),
        "No steps are stored. The events of a run that has ended still have them.",
    );

    let values = [("Waiting signals", &json!(signals)), ("Input", input), ("Output", output)];
    let values = values.into_iter().filter(|(_, value)| !value.is_null() && **value != json!([]));
    let values: String =
        values.map(|(title, value)| format!("<h2>{title}</h2><pre>{}</pre>", html(&format!("{value:#}")))).collect();

    format!(r#"{}<dl class="facts">{facts}</dl><h2>Steps</h2>{steps}{values}"#, reason.unwrap_or_default())
}

fn step_row(StepJson { number, action, result, ended_at }: &StepJson) -> String {
    format!(
        r#"<tr><td class="num">{number}</td><td class="name">{}</td><td class="name">{}</td><td class="wide">{}</td></tr>"#,
        html(action),
        result.as_deref().map_or_else(|| "<strong>pending</strong>".into(), html),
        ended_at.as_deref().map(time_html).unwrap_or_default(),
    )
}

fn resume_form(workflow: &str, key: &str, token: FormToken) -> String {
    format!(
        r#"<form class="bar" method="post" action="{}/resume">{token}<button>Resume the run</button></form>"#,
        page_of(workflow, key),
    )
}

fn cancel_form(workflow: &str, key: &str, token: FormToken) -> String {
    format!(
        r#"<details class="panel"><summary>Cancel&hellip;</summary><p>The run undoes its steps in reverse order, and ends. It cannot be started again.</p><form class="bar" method="post" action="{}/cancel">{token}<label>Reason <input name="reason" required></label><button class="danger">Cancel the run</button></form></details>"#,
        page_of(workflow, key),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_show_no_markup_of_a_run() {
        let markup = "\"><img src=x>";
        let run = json!({
            "key": markup, "status": "stopped", "version": 1, "startedAt": markup, "updatedAt": markup, "waitsFor": [markup],
            "reason": markup, "input": markup, "output": markup, "signals": [markup],
            "steps": [{ "number": 1, "action": markup, "result": markup, "endedAt": markup }],
        });
        let run: RunJson = serde_json::from_value(run).expect("a run");

        for page in [details_html(markup, &run), run_row(markup, &run.summary), options([markup].into_iter(), None)] {
            assert!(page.contains("&lt;img") && !page.contains("<img"), "{page}");
        }
        assert!(!cancel_form(markup, markup, FormToken::default()).contains("<img"));
    }
}
