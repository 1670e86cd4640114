//! `rehearse` reads all that a service has stored.
use corduroy_log::{NewRecord, NewTopic};
use corduroy_runtime::{
    Registry, RehearsalResult,
    service::{Aggregate, Contract, Decide, Effect, Job, Refusal, Sources, Start, Storable},
    testing::ServiceSim,
};
use serde::{Deserialize, Serialize};
use std::{marker::PhantomData, path::Path, time::Duration};

/// A build whose commands are of the type `C`, and that may listen to the topic `notes`.
struct Bank<C, const LISTENS: bool = false>(PhantomData<fn(C)>);

trait Command: Storable + Serialize + From<u8> + Into<u64> {}

impl Command for u8 {}
impl Command for u64 {}

/// The commands that store themselves as a timer and as a dead letter, and the one that stores an effect.
const TIMER: u64 = 1000;
const FAULT: u64 = 2000;
const EFFECT: u64 = 3;

impl<C: Command, const LISTENS: bool> Contract for Bank<C, LISTENS> {
    const NAME: &'static str = "bank";
    type Command = C;
    type Event = ();
    type State = ();
    type Reply = ();
}

impl<C: Command, const LISTENS: bool> Aggregate for Bank<C, LISTENS> {
    fn decide(&self, (): &(), command: C, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command.clone().into() {
            TIMER => cx.timer("later").after(Duration::from_secs(3600), command),
            FAULT => cx.fault("not yet"),
            _ => cx.effect(Transfer::<Self, ()> { currency: (), service: PhantomData }),
        }
        Ok(())
    }

    fn evolve((): &mut (), (): &()) {}

    fn sources(&self, on: &mut Sources<Self>) {
        if LISTENS {
            on.topic::<u8>("notes", Start::Earliest, |note, to| to.send("a", note.data.into()));
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Transfer<S, F> {
    currency: F,
    #[serde(skip)]
    service: PhantomData<fn(S)>,
}

impl<S, F: Clone> Clone for Transfer<S, F> {
    fn clone(&self) -> Self {
        Transfer { currency: self.currency.clone(), service: PhantomData }
    }
}

impl<S, F> std::fmt::Debug for Transfer<S, F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transfer")
    }
}

impl<S: Contract, F> Effect for Transfer<S, F>
where
    Self: Storable,
{
    const NAME: &'static str = "transfer";
    const TIMEOUT: Duration = Duration::MAX;
    type Service = S;

    fn id(&self) -> String {
        String::new()
    }
}

struct Mailer;

corduroy::contract!(Mailer { name: "mailer", command: (), event: (), state: () });

impl Aggregate for Mailer {
    fn decide(&self, (): &(), (): (), _: &mut Decide<Self>) -> Result<(), Refusal> {
        Ok(())
    }

    fn evolve((): &mut (), (): &()) {}
}

/// The build that has written the backups.
fn running(node: Registry) -> Registry {
    with_effect::<()>(node.service(Bank::<u64>(PhantomData)).service(Mailer))
}

fn with_effect<F: Send + 'static>(node: Registry) -> Registry
where
    Transfer<Bank<u64>, F>: Storable,
{
    node.effect(|_: Job<Transfer<Bank<u64>, F>>| std::future::pending())
}

/// Writes the backup of a cluster that has executed a command, and has three notes.
fn back_up(command: u64, to: &Path) {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, running).await;
        cluster.logs().create_topic(NewTopic::new("notes", 1)).await.unwrap();
        cluster.logs().append("notes", 0, vec![NewRecord::new("7"); 3]).await.unwrap();
        cluster.command::<Bank<u64>>("a", &command).await.ok();

        cluster.logs().back_up(2).await.unwrap();
        cluster.logs().export_backup(2, to).unwrap();
    });
}

fn rehearse(build: &Registry, backup: &Path, removed: &[String]) -> Vec<RehearsalResult> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(build.rehearse(&backup.into(), removed, &mut |_| {})).unwrap()
}

fn first_failure(results: Vec<RehearsalResult>) -> String {
    results.into_iter().find_map(|result| result.failure).unwrap_or_default()
}

#[test]
fn unreadable_timer_effect_or_dead_letter_fails_the_rehearsal() {
    let narrow = Registry::default().service(Bank::<u8>(PhantomData)).service(Mailer);
    let other_effect = with_effect::<String>(running(Registry::default()));
    for (command, build, expected) in [
        (TIMER, &narrow, r#"cannot read the command of a timer of "a""#),
        (FAULT, &narrow, r#"cannot read the command of a dead letter of "a""#),
        (EFFECT, &narrow, "it has no function"),
        (
            EFFECT,
            &other_effect,
            r#"cannot read the effect transfer in a pending attempt of "a": currency: invalid type"#,
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        back_up(command, dir.path());

        assert_eq!(first_failure(rehearse(&running(Registry::default()), dir.path(), &[])), "");
        let failure = first_failure(rehearse(build, dir.path(), &[]));
        assert!(failure.contains(expected), "{failure}");
    }
}

#[test]
fn rehearsal_reports_lost_services_new_sources_and_partitions() {
    let dir = tempfile::tempdir().unwrap();
    back_up(TIMER, dir.path());
    let build = Registry::default().service_with(Bank::<u64, true>(PhantomData), 4);

    let failure = first_failure(rehearse(&build, dir.path(), &[]));
    assert!(failure.starts_with(r#"this build has no service "mailer""#), "{failure}");

    let [bank] = &rehearse(&build, dir.path(), &["mailer".into()])[..] else { panic!("one partition") };
    assert_eq!(bank.failure, None);
    assert_eq!(
        bank.warnings,
        [
            "bank will get all 3 old records of its new source notes, and run their effects",
            "bank is declared with 4 partitions, but its topic keeps its 1"
        ]
    );
}
