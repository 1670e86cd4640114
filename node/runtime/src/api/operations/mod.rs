//! Tools for the operators of services, over HTTP.
//!
//! - `services`: pauses and resumes a service, and skips an event of its sources.
//! - `dead_letters` and `timers` of all services.
//! - `states`: the current states of a service. `inspect`: one aggregate at a point in time.
//! - `requests`: the latest requests and their outcomes. `why`: the steps of a request in all services.
//! - `groups`: consumer groups.
mod dead_letters;
pub(crate) mod groups;
mod inspect;
pub(crate) mod requests;
pub(crate) mod services;
mod states;
pub(crate) mod timers;
mod why;

pub(crate) use self::why::{StepJson, StoryJson};

use crate::{
    api::http::{Call, Json, Problem, Routes, ServicePartition, names},
    security::access::Right,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// All routes for operators.
pub(crate) fn routes() -> Routes {
    let all = [
        services::routes(),
        dead_letters::routes(),
        timers::routes(),
        states::routes(),
        inspect::routes(),
        requests::routes(),
        why::routes(),
        groups::routes(),
    ];
    all.into_iter().fold(Routes::new(), Routes::merge).strict()
}

/// The partitions of a service, or of all services. An unknown service is refused.
fn partitions_of<'c>(call: &'c Call, service: Option<&str>) -> Result<Vec<ServicePartition<'c>>, Problem> {
    let mut found = call.service_partitions(None);
    if let Some(name) = service {
        let mut known: Vec<&str> = found.iter().map(|at| at.service).collect();
        known.dedup();
        // A node that is starting does not know any services yet.
        if !known.is_empty() {
            names::one_of("service", service, &known)?;
        }
        found.retain(|at| at.service.eq_ignore_ascii_case(name));
    }
    Ok(found)
}

/// The text that replaces keys and errors of a topic or service, if the sender may not read it. The right `operate` alone shows that
/// dead letters and timers exist, but not their content.
fn hidden_text(call: &Call, topic: &str) -> Option<String> {
    let right = Right::Read(topic);
    (!call.principal().may(right)).then(|| format!("(needs {})", right.rule()))
}

/// Body of a request that removes an input.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Reason {
    /// Why. It is kept in the log of the service.
    reason: String,
}

/// The reason in the body of a request, which must have one.
fn required_reason(body: Option<Json<Reason>>) -> Result<String, Problem> {
    match body.unwrap_or_default().0.reason.trim() {
        "" => Err(Problem::rule("reason", "expected a reason")),
        reason => Ok(reason.to_owned()),
    }
}
