//! Tools for the operators of services, over HTTP.
//!
//! - `services`: pauses and resumes a service.
//! - `dead_letters` and `timers` of all services.
//! - `states`: the current states of a service. `inspect`: one aggregate at a point in time.
//! - `why`: the steps of a request in all services.
//! - `groups`: consumer groups.
mod dead_letters;
pub(crate) mod groups;
mod inspect;
pub(crate) mod services;
mod states;
pub(crate) mod timers;
mod why;

pub(crate) use self::why::{StepJson, StoryJson};

use crate::api::http::{Call, Problem, Routes, ServicePartition, names};

/// All routes for operators.
pub(crate) fn routes() -> Routes {
    let all = [
        services::routes(),
        dead_letters::routes(),
        timers::routes(),
        states::routes(),
        inspect::routes(),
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
