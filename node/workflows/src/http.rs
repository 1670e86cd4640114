//! The routes with which operators list, inspect and steer the runs of all workflows.
use crate::{
    Command, Runs, Workflow,
    replay::describe,
    run::{End, Run, Status},
    service::STATUS_INDEX,
};
use corduroy::{
    Caller, IndexKey, Json, Page, Problem, Right, Routes,
    axum::{
        extract::{FromRequestParts, State},
        http::{StatusCode, request::Parts},
        response::Response,
    },
    http::{Endpoint, Paging, Path, Query, get, post, time},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{collections::BTreeMap, pin::Pin, sync::Arc};

pub(crate) const WORKFLOWS: &str = "/_corduroy/workflows";

type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, Problem>> + Send + 'a>>;

/// The workflows of a program, by name.
#[derive(Default)]
pub(crate) struct Catalog(BTreeMap<&'static str, Entry>);

struct Entry {
    version: u32,
    /// Makes the caller for a request.
    connect: fn(&mut Parts) -> Reply<'_, Box<dyn AnyCaller>>,
}

impl Catalog {
    pub(crate) fn add<W: Workflow>(&mut self) {
        fn connect<W: Workflow>(parts: &mut Parts) -> Reply<'_, Box<dyn AnyCaller>> {
            Box::pin(async { Ok(Box::new(Caller::<Runs<W>>::from_request_parts(parts, &()).await?) as _) })
        }
        self.0.insert(W::NAME, Entry { version: W::VERSION, connect: connect::<W> });
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied()
    }
}

/// What an operator does to a run.
enum Operation {
    Cancel(String),
    Terminate(String),
    Skip(usize, String),
    Resume,
}

/// The caller of any workflow.
trait AnyCaller: Send + Sync {
    fn list(&self, status: Option<Status>, after: String, limit: u32) -> Reply<'_, Page<Run>>;

    fn get<'a>(&'a self, key: &'a str) -> Reply<'a, Option<Run>>;

    fn send<'a>(&'a self, key: &'a str, operation: Operation) -> Reply<'a, ()>;
}

impl<W: Workflow> AnyCaller for Caller<Runs<W>> {
    fn list(&self, status: Option<Status>, after: String, limit: u32) -> Reply<'_, Page<Run>> {
        Box::pin(async move {
            match status {
                Some(status) => self.list_by(&IndexKey::new(STATUS_INDEX, status.name()), after, limit).await,
                None => Caller::list(self, "", after, limit).await,
            }
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Reply<'a, Option<Run>> {
        Box::pin(Caller::get(self, key))
    }

    fn send<'a>(&'a self, key: &'a str, operation: Operation) -> Reply<'a, ()> {
        let command = match operation {
            Operation::Cancel(reason) => Command::Cancel(reason),
            Operation::Terminate(reason) => Command::Terminate(reason),
            Operation::Skip(step, reason) => Command::Skip { step, reason },
            Operation::Resume => Command::Resume,
        };
        Box::pin(async move {
            // Checked first, because the response shows the run.
            self.require(Right::Read(W::NAME))?;
            Caller::send(self, key, &command).await.map(drop)
        })
    }
}

/// The workflow and the run that the path of a request names. An axum extractor.
struct Selected {
    caller: Box<dyn AnyCaller>,
    /// Empty if the path names no run.
    key: String,
}

impl FromRequestParts<Arc<Catalog>> for Selected {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, catalog: &Arc<Catalog>) -> Result<Self, Problem> {
        let Path(mut path) = Path::<BTreeMap<String, String>>::from_request_parts(parts, &()).await?;
        let name = path.remove("workflow").unwrap_or_default();
        let entry = catalog.0.get(name.as_str()).ok_or_else(|| Problem::unknown("workflow", &name))?;
        Ok(Selected { caller: (entry.connect)(parts).await?, key: path.remove("key").unwrap_or_default() })
    }
}

impl Selected {
    async fn show(self) -> Result<Json<RunJson>, Problem> {
        let run = self.caller.get(&self.key).await?.ok_or_else(|| Problem::unknown("run", &self.key))?;
        Ok(Json(RunJson::of(self.key, &run)))
    }

    async fn change(self, operation: Operation) -> Result<Json<RunJson>, Problem> {
        self.caller.send(&self.key, operation).await?;
        self.show().await
    }
}

pub(crate) fn routes(catalog: Catalog) -> Routes {
    let workflows =
        get(list_workflows).summary("List workflows").json::<Vec<WorkflowJson>>(StatusCode::OK, "all of this program");
    let runs = get(list_runs).summary("List the runs of a workflow").query::<Paging>().query::<Filter>().json::<Vec<
        SummaryJson,
    >>(
        StatusCode::OK,
        "one page of the list, by key",
    );

    let with_run = |endpoint: Endpoint<Arc<Catalog>>, summary| {
        endpoint.summary(summary).json::<RunJson>(StatusCode::OK, "the run")
    };
    let cancel = post(async |run: Selected, Json(body): Json<Reason>| run.change(Operation::Cancel(body.reason)).await);
    let terminate =
        post(async |run: Selected, Json(body): Json<Reason>| run.change(Operation::Terminate(body.reason)).await);
    let skip =
        post(async |run: Selected, Json(body): Json<Skip>| run.change(Operation::Skip(body.step, body.reason)).await);
    let resume = post(async |run: Selected| run.change(Operation::Resume).await);

    let run = format!("{WORKFLOWS}/{{workflow}}/runs/{{key}}");
    Routes::new()
        .route(WORKFLOWS, workflows)
        .route(&format!("{WORKFLOWS}/{{workflow}}/runs"), runs)
        .route(&run, with_run(get(Selected::show), "Get a run with its steps"))
        .route(&format!("{run}/cancel"), with_run(cancel, "Cancel a run, and undo its steps").body::<Reason>())
        .route(&format!("{run}/terminate"), with_run(terminate, "End a run without undoing its steps").body::<Reason>())
        .route(&format!("{run}/skip"), with_run(skip, "End a step as if it was refused").body::<Skip>())
        .route(&format!("{run}/resume"), with_run(resume, "Resume a stopped run"))
        .needs(Right::Operate)
        .built_in()
        .with_state(Arc::new(catalog))
}

async fn list_workflows(State(catalog): State<Arc<Catalog>>) -> Json<Vec<WorkflowJson>> {
    Json(catalog.0.iter().map(|(name, entry)| WorkflowJson { name: (*name).into(), version: entry.version }).collect())
}

async fn list_runs(workflow: Selected, Query(filter): Query<Filter>, paging: Paging) -> Result<Response, Problem> {
    let has_version = |run: &Run| filter.version.is_none_or(|version| version == run.version);
    let page = paging.fill(|after, limit| workflow.caller.list(filter.status, after, limit), has_version).await?;
    let rows = Vec::from_iter(page.rows.into_iter().map(|row| SummaryJson::of(row.key, &row.state)));
    Ok(paging.respond(rows, page.next))
}

#[derive(Deserialize, JsonSchema)]
struct Filter {
    /// Only runs with this status.
    status: Option<Status>,
    /// Only runs that were started with this version of the workflow.
    version: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RunChange")]
struct Reason {
    /// Why, for people: 1 to 1000 bytes.
    reason: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StepSkip")]
struct Skip {
    /// Number of the step, from 1.
    step: usize,
    /// Why, for people: 1 to 1000 bytes.
    reason: String,
}

/// A workflow.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Workflow")]
pub(crate) struct WorkflowJson {
    pub name: String,
    /// The version in the build of this node.
    pub version: u32,
}

/// A run in a list.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RunSummary")]
pub(crate) struct SummaryJson {
    pub key: String,
    pub status: Status,
    /// The version of the workflow that the run was started with.
    pub version: u32,
    pub started_at: String,
    pub updated_at: String,
    /// The steps that have not ended, for people.
    pub waits_for: Vec<String>,
    /// Why the run is stopped, has failed, is cancelled or was terminated.
    pub reason: Option<String>,
}

/// A run.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Run")]
pub(crate) struct RunJson {
    #[serde(flatten)]
    pub summary: SummaryJson,
    pub input: Value,
    /// Null unless the run has completed.
    pub output: Value,
    /// The signals that no step has taken yet.
    pub signals: Vec<Value>,
    /// Empty once the run has ended, unless it was terminated. Its events still have them.
    pub steps: Vec<StepJson>,
}

/// A step of a run.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RunStep")]
pub(crate) struct StepJson {
    /// Its number, from 1.
    pub number: usize,
    /// What it does, for people.
    pub action: String,
    /// How it has ended, for people. Null: it has not.
    pub result: Option<String>,
    pub ended_at: Option<String>,
}

impl SummaryJson {
    fn of(key: String, run: &Run) -> Self {
        let reason = match &run.end {
            Some(End::Completed(_)) => None,
            Some(End::Failed(refusal)) => Some(refusal.to_string()),
            Some(End::Cancelled(reason) | End::Terminated(reason)) => Some(reason.clone()),
            None => match (&run.error, &run.cancellation) {
                (Some(error), Some(cancellation)) => {
                    Some(format!("{error}. Once resumed, it is cancelled: {}", cancellation.reason))
                }
                (error, cancellation) => error.clone().or_else(|| Some(cancellation.as_ref()?.reason.clone())),
            },
        };

        SummaryJson {
            key,
            status: run.status(),
            version: run.version,
            started_at: time::show(run.started.0),
            updated_at: time::show(run.updated.0),
            waits_for: run.pending().map(|(_, record)| describe(&record.action, record.role)).collect(),
            reason,
        }
    }
}

impl RunJson {
    fn of(key: String, run: &Run) -> Self {
        let steps = (1..).zip(&run.steps).map(|(number, record)| StepJson {
            number,
            action: describe(&record.action, record.role),
            result: record.outcome().map(ToString::to_string),
            ended_at: record.result.as_ref().map(|result| time::show(result.time.0)),
        });
        let as_value = |payload: &corduroy::Payload| serde_json::to_value(payload).unwrap_or(json!(payload.as_json()));

        RunJson {
            summary: SummaryJson::of(key, run),
            input: as_value(&run.input),
            output: if let Some(End::Completed(output)) = &run.end { as_value(output) } else { Value::Null },
            signals: run.signals.iter().map(|signal| as_value(&signal.value)).collect(),
            steps: steps.collect(),
        }
    }
}
