//! `/_corduroy/people`: forgets a person, and shows where their key may still be. Only nodes of a program with
//! [`Builder::people`](crate::Builder::people) have these routes.
use super::cluster::collect;
use crate::{
    api::{
        grpc::admin::clock_status,
        http::{Call, Json, Path, Problem, Routes, get, post},
    },
    engine::people::key_store::{Erasure, Person},
    monitoring::{
        erasure::{KeyPlaces, PersonReport, backup_facts},
        status::{ClusterReport, cluster_time, unix_micros},
    },
    security::access::Right,
};
use axum::http::StatusCode;
use corduroy_log::{CLUSTER_TOPIC, Consistency, Timestamp};
use corduroy_proto::runtime::ReportCall;
use std::{collections::BTreeMap, time::SystemTime};

pub(super) fn routes() -> Routes {
    let show = get(show)
        .summary("Find out where the key of a forgotten person may still be")
        .json::<PersonReport>(StatusCode::OK, "the person, gathered from all nodes")
        .refuses(&["not-found", "rule-violated"]);
    let forget = post(forget)
        .summary("Forget a person: destroy the key of their sealed data")
        .json::<PersonReport>(StatusCode::OK, "forgotten; nobody can open their data any more")
        .refuses(&["not-found", "rule-violated"]);

    Routes::new()
        .route("/_corduroy/people/{id}", show.needs(Right::Operate))
        .route("/_corduroy/people/{id}/forget", forget.needs(Right::Admin))
        .strict()
}

async fn show(call: Call, Path(id): Path<String>) -> Result<Json<PersonReport>, Problem> {
    let erasure = find_erasure(&call, &id).await?;
    let now = Timestamp(unix_micros(cluster_time(SystemTime::now(), Some(clock_status(call.log()?)))));

    Ok(Json(match erasure {
        Some(erasure) => PersonReport::of_forgotten(id, now, &erasure, Box::pin(find_places(&call, now)).await?),
        None => PersonReport::of_active(id, now),
    }))
}

async fn forget(call: Call, Path(id): Path<String>) -> Result<Json<PersonReport>, Problem> {
    // An unknown id is refused. Otherwise a typing error would look like an erasure.
    if find_erasure(&call, &id).await?.is_none() {
        call.services().people().forget(&id).await?;
    }

    // Without this conversion, the error of a report would say that the request has had no effect.
    show(call, Path(id)).await.map_err(Problem::executed_in_part)
}

/// `None`: the person has a key.
async fn find_erasure(call: &Call, id: &str) -> Result<Option<Erasure>, Problem> {
    match call.services().people().find(id).await? {
        Person::Unknown => Err(Problem::unknown("person", id)),
        Person::Active(_) => Ok(None),
        Person::Forgotten(erasure) => Ok(Some(erasure)),
    }
}

/// Asks all members what they and the backups still have.
async fn find_places(call: &Call, now: Timestamp) -> Result<KeyPlaces, Problem> {
    let log = call.log()?;
    // A node that has just joined may have a copy of the keys.
    log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;

    let mut members = BTreeMap::from_iter(log.nodes().into_iter().map(|node| (node.id, Vec::new())));
    let reports = collect(&call.state().shared, log, ReportCall { elections_since: Some(now.0) }).await;
    for report in &reports {
        members.extend(report.status.as_ref().map(|status| (status.node, report.erased_key_offsets.clone())));
    }

    // This node has just read the cluster map. Another one may still report a hold that has ended.
    let diagnostics = ClusterReport::from_reports(reports, now.0).diagnostics;
    let backups = backup_facts(&diagnostics, log.is_held());
    Ok(KeyPlaces { members, removed: log.removed_nodes(), backups })
}
