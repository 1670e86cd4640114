//! The effects of workflows. Each is wrapped into an ordinary [`Effect`] of the service, whose result ends a step.
use crate::{
    Command, Runs, Workflow,
    run::{Outcome, Run, StepId},
};
use corduroy::{App, Builder, Contract, Effect, EffectError, EffectResult, Job, Payload, Refusal, Storable};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::time::Duration;

/// A call to the outside, as a step of a workflow. [`Context::run`](crate::Context::run) takes it, and the function from
/// [`WorkflowEffects::workflow_effect`] carries it out, **at least once**.
///
/// That function can end in three ways:
///
/// - It returns an output.
/// - It returns a [`Refusal`], with `Err(refusal.into())`. That means that the outside has not acted.
/// - It returns another error, and is retried. After the last attempt, nobody knows whether the outside has acted. So the effect becomes
///   a dead letter, and the run waits for an operator.
///
/// [`Job::idempotency_key`] follows from the workflow, the key of the run, the effect with its fields, and the number of equal effects
/// that the run had before. So it is the same in all attempts, and after a restore.
pub trait WorkflowEffect: Storable + Serialize + DeserializeOwned {
    /// Its name in the log, unique within the workflow. It must stay the same in later builds.
    const NAME: &'static str;
    /// See [`Effect::TIMEOUT`].
    const TIMEOUT: Duration = Duration::from_secs(30);
    /// See [`Effect::ATTEMPTS`].
    const ATTEMPTS: u32 = 12;
    /// See [`Effect::BACKOFF`].
    const BACKOFF: Duration = Duration::from_secs(1);
    /// See [`Effect::CONCURRENCY`].
    const CONCURRENCY: usize = 16;

    /// The workflow that runs it.
    type Workflow: Workflow;
    /// What its function returns.
    type Output: Storable;

    /// The result that takes the place of the dead letter, if the effect fails for good. The outside may have acted nevertheless.
    fn fallback(self, _error: &str) -> Option<Result<Self::Output, Refusal>> {
        None
    }
}

/// Adds the functions of [`WorkflowEffect`]s to a program, or to a node.
pub trait WorkflowEffects: Sized {
    /// Sets the async function that carries out an effect, or replaces it. Each attempt calls a clone of the function.
    fn workflow_effect<E: WorkflowEffect, F>(
        self,
        function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<E::Output, EffectError>> + Send + 'static;
}

impl WorkflowEffects for App {
    fn workflow_effect<E: WorkflowEffect, F>(
        self,
        function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<E::Output, EffectError>> + Send + 'static,
    {
        self.node(move |node, _| node.workflow_effect(function.clone()))
    }
}

impl WorkflowEffects for Builder {
    fn workflow_effect<E: WorkflowEffect, F>(
        self,
        function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<E::Output, EffectError>> + Send + 'static,
    {
        self.effect(move |job| attempt(job, function))
    }
}

/// Calls the function of an effect, unless its step has ended: it may have been skipped, or its run terminated.
async fn attempt<E: WorkflowEffect, F>(
    job: Job<StepEffect<E>>,
    function: impl FnOnce(Job<E>) -> F,
) -> EffectResult<StepEffect<E>>
where
    F: Future<Output = Result<E::Output, EffectError>>,
{
    let id = job.data.id;
    let run = job.services().get::<Runs<E::Workflow>>(&job.key, job.consistency).await?.value;
    if !run.is_some_and(|run| run.is_pending(id)) {
        return Ok(Command::StepEnded { id, outcome: Outcome::Abandoned });
    }

    end_step::<E>(id, function(job.map(|effect| effect.data)).await)
}

/// The command for the result of an attempt, or the error with which it is retried.
pub(crate) fn end_step<E: WorkflowEffect>(
    id: StepId,
    result: Result<E::Output, EffectError>,
) -> EffectResult<StepEffect<E>> {
    let outcome = match result {
        Ok(output) => Outcome::Done(Payload::of(&output).map_err(EffectError::permanent)?),
        Err(error) => Outcome::Refused(error.refusal().cloned().ok_or(error)?),
    };
    Ok(Command::StepEnded { id, outcome })
}

/// The effect of a step, as the service stores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepEffect<E> {
    pub id: StepId,
    /// Number of equal effects among the earlier steps.
    repetition: usize,
    pub data: E,
}

impl<E> StepEffect<E> {
    /// `run` has the step already.
    pub(crate) fn new(data: E, run: &Run, step: usize) -> Self {
        let (own, earlier) = run.steps[..step].split_last().expect("steps are numbered from 1");
        let repetition = earlier.iter().filter(|record| record.action == own.action).count();
        StepEffect { id: run.id_of(step), repetition, data }
    }
}

impl<E: WorkflowEffect> Effect for StepEffect<E> {
    const NAME: &'static str = E::NAME;
    const TIMEOUT: Duration = E::TIMEOUT;
    const ATTEMPTS: u32 = E::ATTEMPTS;
    const BACKOFF: Duration = E::BACKOFF;
    const CONCURRENCY: usize = E::CONCURRENCY;
    type Service = Runs<E::Workflow>;

    /// Not the number of the step: after a restore, the run may take another path to the same effect.
    fn id(&self) -> String {
        let data = self.data.to_stored().expect("it was stored in the step");
        format!("{} {}", self.repetition, Payload::from_bytes(&data))
    }

    fn fallback(self, error: &str) -> Option<<Self::Service as Contract>::Command> {
        end_step::<E>(self.id, self.data.fallback(error)?.map_err(EffectError::from)).ok()
    }
}
