//! [`WorkflowCaller`], with which the handlers of a program start runs and get their results.
use crate::{Command, Progress, Run, Runs, Workflow, service::has_input};
use corduroy::{
    Caller, Problem, ProblemKind,
    axum::{extract::FromRequestParts, http::request::Parts},
    tokio::time::{Instant, sleep, timeout},
};
use std::{fmt, time::Duration};

/// The pauses between two reads of a run that is awaited. Each is twice as long as the one before.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Starts, signals and reads the runs of the workflow `W`, for the sender of a request. An axum extractor.
///
/// It has the rights, idempotency keys and errors of a [`Caller`]. [`Command`] lists the refusals. For the other methods of a caller, such
/// as `new_key` and `list_by`, use [`WorkflowCaller::runs`].
pub struct WorkflowCaller<W>(Caller<Runs<W>>);

impl<W: Workflow> WorkflowCaller<W> {
    /// Starts the run with this key, and returns at once. If it exists with the same input, only returns how far it is.
    ///
    /// # Errors
    /// `run-exists` if the key has a run with another input.
    pub async fn start(&self, key: &str, input: W::Input) -> Result<Progress<W::Output>, Problem> {
        self.0.send(key, &Command::Start(input)).await
    }

    /// As [`WorkflowCaller::start`], but waits for the end of the run. After `limit` it returns [`Progress::Running`], and the run goes
    /// on.
    ///
    /// # Errors
    /// Also `outcome-unknown`, if the run has not even started by then.
    pub async fn start_and_wait(
        &self,
        key: &str,
        input: W::Input,
        limit: Duration,
    ) -> Result<Progress<W::Output>, Problem> {
        let began = Instant::now();
        // The sender may start the run, so it may get its result.
        let reader = WorkflowCaller(self.0.unrestricted());

        match timeout(limit, self.0.send(key, &Command::StartAndWait(input.clone()))).await {
            Ok(Ok(Progress::Running)) => {}
            Ok(Err(problem)) if !problem.is(ProblemKind::OUTCOME_UNKNOWN) => return Err(problem),
            Ok(Ok(ended)) => return Ok(ended),
            Ok(Err(_)) | Err(_) => {
                let run = reader.0.get(key).await.ok().flatten();
                if !run.is_some_and(|run| has_input::<W>(&run, &input)) {
                    return Err(Problem::new(
                        ProblemKind::OUTCOME_UNKNOWN,
                        "the run may start later. Repeat the request",
                    ));
                }
            }
        }

        // The run has started, so a read that fails must not look as if the request had no effect.
        Ok(reader.wait(key, limit.saturating_sub(began.elapsed())).await.unwrap_or_default())
    }

    /// Returns how far a run is.
    ///
    /// # Errors
    /// `unknown-run`, with the status 404, if the key has no run.
    pub async fn progress(&self, key: &str) -> Result<Progress<W::Output>, Problem> {
        let run: Run = self.0.get(key).await?.ok_or_else(|| Problem::unknown("run", key))?;
        run.progress().map_err(|why| Problem::bug(format!("cannot read the output of {}/{key}: {why}", W::NAME)))
    }

    /// As [`WorkflowCaller::progress`], but waits up to `limit` for the end of the run.
    ///
    /// # Errors
    /// As [`WorkflowCaller::progress`].
    pub async fn wait(&self, key: &str, limit: Duration) -> Result<Progress<W::Output>, Problem> {
        let began = Instant::now();
        let mut pause = FIRST_PAUSE;
        loop {
            let progress = self.progress(key).await?;
            let left = limit.saturating_sub(began.elapsed());
            if left.is_zero() || !matches!(progress, Progress::Running) {
                return Ok(progress);
            }

            sleep(pause.min(left)).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }

    /// Gives a run a signal.
    ///
    /// # Errors
    /// `not-found`, `run-ended`, `too-many-signals`.
    pub async fn signal(&self, key: &str, signal: W::Signal) -> Result<Progress<W::Output>, Problem> {
        self.0.send(key, &Command::Signal(signal)).await
    }

    /// Cancels a run. It ends after its compensations, and fails with the refusal `cancelled` and this reason.
    ///
    /// # Errors
    /// `not-found`, `run-ended`, `too-late`.
    pub async fn cancel(&self, key: &str, reason: impl Into<String>) -> Result<Progress<W::Output>, Problem> {
        self.0.send(key, &Command::Cancel(reason.into())).await
    }

    /// The caller of the service that stores the runs.
    pub fn runs(&self) -> &Caller<Runs<W>> {
        &self.0
    }
}

/// For a caller with other options, such as [`Caller::for_user`], or that of a gRPC handler.
impl<W> From<Caller<Runs<W>>> for WorkflowCaller<W> {
    fn from(caller: Caller<Runs<W>>) -> Self {
        WorkflowCaller(caller)
    }
}

impl<W: Workflow, State: Sync> FromRequestParts<State> for WorkflowCaller<W> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &State) -> Result<Self, Problem> {
        Caller::from_request_parts(parts, state).await.map(WorkflowCaller)
    }
}

impl<W: Workflow> fmt::Debug for WorkflowCaller<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkflowCaller").field(&self.0).finish()
    }
}
