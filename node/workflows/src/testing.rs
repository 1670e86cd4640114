//! Tests of workflows: [`TestRun`] without a cluster, and [`FakeEffects`] for a [`Simulation`].
use crate::{
    Action, Command, Outcome, Progress, Run, Runs, Workflow, WorkflowEffect,
    effect::{StepEffect, end_step},
};
use corduroy::{
    Contract, EffectError, Job, Payload, Refusal, Storable,
    testing::{Keyed, Rules, Simulation, Then},
};
use std::{fmt, time::Duration};

/// One run without a cluster. The test plays the services, the outside and the clock. The [crate] has an example.
///
/// Each method replays the function. It panics if the run stops, for example because it is not deterministic.
pub struct TestRun<W: Workflow> {
    rules: Rules<Runs<W>>,
    key: String,
}

impl<W: Workflow> TestRun<W> {
    /// Starts a run.
    #[track_caller]
    pub fn start(key: &str, input: W::Input) -> Self {
        let mut run = TestRun { rules: Rules::new(Runs::default()), key: key.to_owned() };
        run.send(&Command::Start(input)).unwrap_or_else(|refusal| panic!("the start is refused: {refusal}"));
        run
    }

    /// Answers the oldest command that the run has sent to the service `C` and waits for. Returns that command with its key.
    ///
    /// # Panics
    /// There is no such command.
    #[track_caller]
    pub fn reply<C: Contract>(&mut self, result: Result<C::Reply, Refusal>) -> Keyed<C::Command> {
        self.end_step(&format!("a reply of {}", C::NAME), result, |action| match action {
            Action::Command { service, key, command } if service == C::NAME => {
                Some(Keyed { key: key.clone(), value: command.decode().expect("it was checked") })
            }
            _ => None,
        })
    }

    /// Ends the oldest effect of this type that the run waits for. Returns that effect.
    ///
    /// # Panics
    /// There is no such effect.
    #[track_caller]
    pub fn end_effect<E: WorkflowEffect<Workflow = W>>(&mut self, result: Result<E::Output, Refusal>) -> E {
        self.end_step(&format!("the effect {}", E::NAME), result, |action| match action {
            Action::Effect { name, data } if name == E::NAME => Some(data.decode().expect("it was checked")),
            _ => None,
        })
    }

    /// Gives the run a signal.
    ///
    /// # Errors
    /// As [`Command::Signal`].
    #[track_caller]
    pub fn signal(&mut self, signal: W::Signal) -> Result<(), Refusal> {
        self.send(&Command::Signal(signal))
    }

    /// Cancels the run.
    ///
    /// # Errors
    /// As [`Command::Cancel`].
    #[track_caller]
    pub fn cancel(&mut self) -> Result<(), Refusal> {
        self.send(&Command::Cancel("the test has cancelled the run".into()))
    }

    /// Lets log time pass, so that sleeps and timeouts end.
    #[track_caller]
    pub fn wait(&mut self, duration: Duration) {
        for then in self.rules.wait(duration) {
            self.check(&then);
        }
    }

    /// How far the run is.
    #[track_caller]
    pub fn progress(&self) -> Progress<W::Output> {
        self.state().progress().expect("it was checked")
    }

    /// The state of the run, which has its status and what it waits for.
    ///
    /// # Panics
    /// The run was deleted, after [`Workflow::KEEP`].
    #[track_caller]
    pub fn state(&self) -> Run {
        self.rules.state(&self.key).expect("the run was deleted")
    }

    /// Ends the first pending step for which `select` returns a value.
    #[track_caller]
    fn end_step<T>(
        &mut self,
        what: &str,
        result: Result<impl Storable, Refusal>,
        select: impl Fn(&Action) -> Option<T>,
    ) -> T {
        let run = self.state();
        let Some((step, selected)) = run.pending().find_map(|(step, record)| Some((step, select(&record.action)?)))
        else {
            let waits = Vec::from_iter(run.waits_for().map(ToString::to_string)).join(", ");
            panic!("the run does not wait for {what}. It is {}, and waits for [{waits}]", run.status().name());
        };

        let outcome = match result {
            Ok(value) => Outcome::Done(Payload::of(&value).unwrap_or_else(|why| panic!("{why}"))),
            Err(refusal) => Outcome::Refused(refusal),
        };
        self.send(&Command::StepEnded { id: run.id_of(step), outcome }).expect("a result is never refused");
        selected
    }

    #[track_caller]
    fn send(&mut self, command: &Command<W::Input, W::Signal>) -> Result<(), Refusal> {
        let then = self.rules.when(&self.key, command);
        self.check(&then);
        then.refusal().map_or(Ok(()), Err)
    }

    #[track_caller]
    fn check(&self, then: &Then<Runs<W>>) {
        let error = self.rules.state(&self.key).and_then(|run| run.error);
        if let Some(error) = then.fault().or(error.as_deref()) {
            panic!("the run is stopped: {error}");
        }
    }
}

impl<W: Workflow> fmt::Debug for TestRun<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestRun").field("key", &self.key).field("state", &self.rules.state(&self.key)).finish()
    }
}

/// Replaces the functions of [`WorkflowEffect`]s in a [`Simulation`] with the outside `O`.
pub trait FakeEffects<O>: Sized {
    /// As [`Simulation::effect`].
    fn workflow_effect<E: WorkflowEffect>(
        self,
        fake: impl Fn(&mut O, Job<E>) -> Result<E::Output, EffectError> + Send + Sync + 'static,
    ) -> Self;
}

impl<O: Clone + Send + Sync + 'static> FakeEffects<O> for Simulation<O> {
    fn workflow_effect<E: WorkflowEffect>(
        self,
        fake: impl Fn(&mut O, Job<E>) -> Result<E::Output, EffectError> + Send + Sync + 'static,
    ) -> Self {
        self.effect(move |outside, job: Job<StepEffect<E>>| {
            let id = job.data.id;
            end_step::<E>(id, fake(outside, job.map(|effect| effect.data)))
        })
    }
}
