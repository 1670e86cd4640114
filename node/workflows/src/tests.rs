//! The rules of runs, without a cluster.
#![allow(clippy::unwrap_used, reason = "test code")]
use crate::{Command, Event, Outcome, Run, Status, effect::StepEffect, prelude::*, testing::TestRun};
use corduroy::{
    Payload, Service,
    prelude::*,
    service::Place,
    testing::{Rules, Then},
};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU32, Ordering};

const KEY: &str = "k";
const HOUR: Duration = Duration::from_hours(1);

/// A service that only the tests play.
struct Desk;
contract!(Desk { name: "desk", command: String, event: (), state: (), reply: String });

/// Defines a workflow whose input, signals and output are texts.
macro_rules! workflow {
    ($name:ident $(, $constant:ident: $type:ty = $value:expr)*; |$cx:ident| $body:expr) => {
        struct $name;

        impl Workflow for $name {
            const NAME: &str = "test";
            $(const $constant: $type = $value;)*
            type Input = String;
            type Signal = String;
            type Output = String;

            async fn run($cx: &Context<Self>, _: String) -> Result<String, Refusal> {
                $body
            }

            fn sources(on: &mut Sources<Runs<Self>>) {
                on.calls::<Desk>();
            }
        }
    };
}

trait TextWorkflow: Workflow<Input = String, Signal = String, Output = String> {}

impl<W: Workflow<Input = String, Signal = String, Output = String>> TextWorkflow for W {}

fn ask<'a, W: Workflow>(cx: &'a Context<W>, what: &str) -> crate::Call<'a, String> {
    cx.send::<Desk>("desk", what.into())
}

/// Its compensation names its reply.
fn book<'a, W: Workflow>(cx: &'a Context<W>, what: &str) -> crate::Call<'a, String> {
    ask(cx, what).compensate(move |booking| ask(cx, &format!("undo {booking}")))
}

fn no() -> Refusal {
    Refusal::new("no", "not today")
}

/// A run whose steps can end in any order, and that may stop.
struct Driver<W: Workflow> {
    rules: Rules<Runs<W>>,
    events: Vec<Event>,
    /// The commands that were sent to the desk.
    sent: Vec<String>,
    dead_letters: usize,
}

impl<W: TextWorkflow> Driver<W> {
    fn start() -> Self {
        let mut driver =
            Driver { rules: Rules::new(Runs::default()), events: Vec::new(), sent: Vec::new(), dead_letters: 0 };
        driver.send(Command::Start("input".into())).unwrap();
        driver
    }

    /// The same run, with another build.
    fn deploy<N: TextWorkflow>(self) -> Driver<N> {
        let Driver { events, sent, dead_letters, .. } = self;
        Driver { rules: Rules::new(Runs::default()).given(KEY, &events), events, sent, dead_letters }
    }

    fn note(&mut self, then: &Then<Runs<W>>) {
        assert_eq!(then.fault(), None);
        self.events.extend(then.events());
        self.sent.extend(then.sent::<Desk>().into_iter().map(|sent| sent.value));
        self.dead_letters += then.added_dead_letters().len();
    }

    fn send(&mut self, command: Command<String, String>) -> Result<(), String> {
        let then = self.rules.when(KEY, &command);
        self.note(&then);
        then.refusal().map_or(Ok(()), |refusal| Err(refusal.name().into()))
    }

    fn reply(&mut self, step: usize, result: Result<&str, Refusal>) {
        let tag = self.run().id_of(step).to_tag();
        for then in self.rules.receive_reply::<Desk>(KEY, &tag, result.map(String::from)) {
            self.note(&then);
        }
    }

    fn cancel(&mut self) -> Result<(), String> {
        self.send(Command::Cancel("why not".into()))
    }

    fn skip(&mut self, step: usize) -> Result<(), String> {
        self.send(Command::Skip { step, reason: "it hangs".into() })
    }

    fn wait(&mut self, duration: Duration) {
        for then in self.rules.wait(duration) {
            self.note(&then);
        }
    }

    fn run(&self) -> Run {
        self.rules.state(KEY).unwrap()
    }

    fn error(&self) -> String {
        self.run().error.unwrap_or_default()
    }

    /// The output, the name of the refusal, or `running`.
    fn result(&self) -> String {
        match self.run().progress().unwrap() {
            Progress::Running => "running".into(),
            Progress::Completed(output) => output,
            Progress::Failed(refusal) => refusal.name().into(),
        }
    }
}

workflow!(Trip; |cx| {
    book(cx, "flight").await?;
    book(cx, "hotel").await?;
    book(cx, "car").await
});

#[test]
fn failure_undoes_the_successful_steps_in_reverse_order() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    trip.reply(2, Ok("H2"));
    trip.reply(3, Err(no()));
    assert_eq!((&trip.sent[3..], trip.run().status()), (&["undo H2".into()][..], Status::Compensating));

    trip.reply(4, Ok(""));
    assert_eq!(trip.result(), "running");
    trip.reply(5, Ok(""));
    assert_eq!(trip.sent, ["flight", "hotel", "car", "undo H2", "undo F1"]);
    assert_eq!(trip.result(), "no");
}

#[test]
fn repeated_or_foreign_result_changes_nothing() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    let before = trip.run();

    trip.reply(1, Err(no()));
    trip.reply(3, Ok("early"));
    trip.reply(0, Ok("no step"));
    trip.rules.receive_reply::<Desk>(KEY, "1/2", Ok("of an earlier run".into()));
    assert_eq!(trip.run(), before);
}

#[test]
fn cancellation_waits_for_the_step_under_way_and_undoes_it() {
    for (hotel, undone) in [(Ok("H2"), &["undo H2", "undo F1"][..]), (Err(no()), &["undo F1"])] {
        let mut trip = Driver::<Trip>::start();
        trip.reply(1, Ok("F1"));
        trip.cancel().unwrap();
        assert_eq!(trip.sent, ["flight", "hotel"]);

        trip.reply(2, hotel);
        (3..=4).for_each(|step| trip.reply(step, Ok("")));
        assert_eq!(trip.sent[2..], *undone);
        assert_eq!((trip.result().as_str(), trip.cancel()), ("cancelled", Err("run-ended".into())));
    }
}

#[test]
fn refused_compensation_stops_the_run_until_it_is_resumed_or_skipped() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    trip.reply(2, Ok("H2"));
    trip.reply(3, Err(no()));
    trip.reply(4, Err(no()));
    assert!(
        trip.error().starts_with("step 4, `compensation: command \"undo H2\" to desk/desk`, was refused: no"),
        "{}",
        trip.error()
    );
    assert_eq!((trip.run().status(), trip.dead_letters), (Status::Stopped, 1));

    let redriven = trip.rules.redrive(1).unwrap();
    trip.note(&redriven);
    trip.reply(5, Err(no()));
    assert_eq!(trip.skip(4), Err("rule-violated".into()));
    trip.skip(5).unwrap();
    trip.reply(6, Ok(""));
    assert_eq!(trip.sent[3..], ["undo H2", "undo H2", "undo F1"]);
    assert_eq!(trip.result(), "no");
}

#[test]
fn skipped_step_fails_the_run_and_is_not_undone() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    for step in [0, 1, 3] {
        assert_eq!(trip.skip(step), Err("rule-violated".into()), "step {step}");
    }

    trip.skip(2).unwrap();
    trip.reply(3, Ok(""));
    assert_eq!((&trip.sent[2..], trip.result().as_str()), (&["undo F1".into()][..], "skipped"));
}

#[test]
fn late_success_of_a_step_that_was_given_up_is_a_dead_letter() {
    for give_up in [Command::Skip { step: 1, reason: "it hangs".into() }, Command::Terminate("it hangs".into())] {
        let mut trip = Driver::<Trip>::start();
        let tag = trip.run().id_of(1).to_tag();
        trip.send(give_up).unwrap();

        assert_eq!(trip.rules.receive_reply::<Desk>(KEY, &tag, Err(no()))[0].fault(), None);
        let late = trip.rules.receive_reply::<Desk>(KEY, &tag, Ok("F1".into()));
        assert!(late[0].fault().is_some_and(|why| why.starts_with("step 1 has succeeded after")), "{late:?}");
    }
}

workflow!(WithPivot; |cx| {
    book(cx, "reserve").await?;
    ask(cx, "transfer").pivot().await?;
    book(cx, "gift").await?;
    ask(cx, "settle").await
});

#[test]
fn pivot_refuses_cancellations_and_keeps_the_steps_before_it() {
    let mut run = Driver::<WithPivot>::start();
    run.reply(1, Ok("R1"));
    assert_eq!(run.cancel(), Err("too-late".into()));
    run.reply(2, Ok(""));
    assert_eq!(run.cancel(), Err("too-late".into()));

    run.reply(3, Ok("G3"));
    run.reply(4, Err(no()));
    run.reply(5, Ok(""));
    assert_eq!((&run.sent[4..], run.result().as_str()), (&["undo G3".into()][..], "no"));

    let mut declined = Driver::<WithPivot>::start();
    declined.reply(1, Ok("R1"));
    declined.reply(2, Err(no()));
    assert_eq!(declined.sent[2..], ["undo R1"]);
}

workflow!(Together; |cx| {
    let (list, single) = cx.all(["a", "b"].map(|what| book(cx, what))).and(book(cx, "c")).await;
    Ok(list.into_iter().chain([single]).collect::<Result<Vec<_>, _>>()?.join(" "))
});

#[test]
fn all_gives_the_values_in_the_order_of_the_steps() {
    let mut run = Driver::<Together>::start();
    assert_eq!(run.sent, ["a", "b", "c"]);
    [(3, "C"), (1, "A"), (2, "B")].into_iter().for_each(|(step, reply)| run.reply(step, Ok(reply)));
    assert_eq!(run.result(), "A B C");

    let mut failing = Driver::<Together>::start();
    [(2, Err(no())), (3, Ok("C")), (1, Ok("A")), (4, Ok("")), (5, Ok(""))]
        .into_iter()
        .for_each(|(step, reply)| failing.reply(step, reply));
    assert_eq!((&failing.sent[3..], failing.result().as_str()), (&["undo C".into(), "undo A".into()][..], "no"));
}

workflow!(Race; |cx| {
    let winner = cx.first(["a", "b"].map(|what| book(cx, what))).await?;
    ask(cx, &format!("confirm {winner}")).await
});

#[test]
fn first_keeps_its_winner_and_undoes_a_loser_that_succeeds() {
    let mut run = Driver::<Race>::start();
    run.reply(2, Ok("B"));
    run.reply(3, Ok("done"));
    assert_eq!((run.result().as_str(), run.cancel()), ("running", Err("too-late".into())));

    run.reply(1, Ok("A"));
    run.reply(4, Ok(""));
    assert_eq!(run.sent, ["a", "b", "confirm B", "undo A"]);
    assert_eq!(run.result(), "done");
}

workflow!(TwoSignals; |cx| {
    let (first, _) = cx.signal().timeout(HOUR).and(ask(cx, "slow")).await;
    let second = cx.signal().timeout(24 * HOUR).await;
    Ok(format!("{first:?} {second:?}"))
});

#[test]
fn signal_goes_to_the_next_step_that_still_waits() {
    let signal = |text: &str| Command::Signal(text.into());

    let mut early = Driver::<TwoSignals>::start();
    early.send(signal("x")).unwrap();
    early.send(signal("y")).unwrap();
    early.reply(3, Ok(""));
    assert_eq!((early.result().as_str(), early.rules.timers()), (r#"Some("x") Some("y")"#, 0));

    let mut late = Driver::<TwoSignals>::start();
    late.wait(HOUR);
    late.send(signal("x")).unwrap();
    late.reply(3, Ok(""));
    assert_eq!(late.result(), r#"None Some("x")"#);
    assert_eq!(late.send(signal("z")), Err("run-ended".into()));
}

#[test]
fn stopped_run_keeps_the_order_of_a_signal_and_its_timeout() {
    for (is_in_time, expected) in [(true, r#"Some("x") None"#), (false, r#"None Some("x")"#)] {
        let mut stopped = Driver::<TwoSignals>::start().deploy::<Trip>();
        let timeout = Command::StepEnded { id: stopped.run().id_of(2), outcome: Outcome::Done(Payload::default()) };
        let signal = Command::Signal("x".into());
        for input in if is_in_time { [signal, timeout] } else { [timeout, signal] } {
            stopped.send(input).unwrap();
        }
        assert_eq!(stopped.run().status(), Status::Stopped);

        let mut run = stopped.deploy::<TwoSignals>();
        run.reply(3, Ok(""));
        run.wait(24 * HOUR);
        assert_eq!(run.result(), expected);
    }
}

#[test]
fn ended_run_leaves_no_timer() {
    for (end, kept_steps) in [(Command::Cancel("why not".into()), 0), (Command::Terminate("why not".into()), 3)] {
        let mut run = Driver::<TwoSignals>::start();
        assert_eq!(run.rules.timers(), 1);
        run.send(end).unwrap();
        assert_eq!((run.rules.timers(), run.run().steps.len(), run.sent.len()), (0, kept_steps, 1));
    }
}

#[test]
fn run_refuses_more_signals_or_bytes_than_it_can_keep() {
    let mut trip = Driver::<Trip>::start();
    assert_eq!(trip.send(Command::Signal("x".repeat(300 << 10))), Err("too-large".into()));
    (0..100).for_each(|_| trip.send(Command::Signal("x".into())).unwrap());
    assert_eq!(trip.send(Command::Signal("x".into())), Err("too-many-signals".into()));

    trip.reply(1, Ok(&"x".repeat(300 << 10)));
    assert!(trip.error().starts_with("step 1 exceeds the limit of 262144 bytes"), "{}", trip.error());
    assert!(serde_json::to_vec(&trip.run()).unwrap().len() < 10_000, "the result is not stored");
}

/// Otherwise a client could keep a run from undoing its steps.
#[test]
fn large_signal_or_command_leaves_room_for_steps_and_results() {
    fn large() -> String {
        "x".repeat((256 << 10) - 100)
    }
    fn assert_undoes<W: TextWorkflow>(mut run: Driver<W>, booking: usize) {
        let number = "7".repeat(200);
        run.reply(booking, Ok(&number));
        run.cancel().unwrap();
        run.reply(booking + 1, Err(no()));
        assert_eq!((run.error(), run.sent.last()), (String::new(), Some(&format!("undo {number}"))));
    }
    workflow!(TakesSignal; |cx| {
        cx.signal().await;
        book(cx, &"f".repeat(200)).await?;
        book(cx, "hotel").await
    });
    workflow!(LargeCommand; |cx| {
        book(cx, &large()).await?;
        book(cx, "hotel").await
    });

    let mut unread = Driver::<Trip>::start();
    unread.send(Command::Signal(large())).unwrap();
    assert_undoes(unread, 1);

    let mut taken = Driver::<TakesSignal>::start();
    taken.send(Command::Signal(large())).unwrap();
    assert_eq!(taken.send(Command::Signal(large())), Err("too-large".into()));
    assert_undoes(taken, 2);

    assert_undoes(Driver::<LargeCommand>::start(), 1);
}

#[test]
fn terminated_run_keeps_the_steps_that_an_operator_must_undo() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    trip.send(Command::Terminate("it hangs".into())).unwrap();

    let outcomes = Vec::from_iter(trip.run().steps.iter().map(|step| step.outcome().unwrap().to_string()));
    assert_eq!(outcomes, ["done: \"F1\"", "skipped: it hangs"]);
}

workflow!(Kept, KEEP: Option<Duration> = Some(HOUR); |cx| {
    cx.sleep(HOUR).await;
    Ok(format!("{}", cx.now().0))
});

#[test]
fn key_starts_one_run_until_that_is_deleted() {
    let mut run = Driver::<Kept>::start();
    let woken = run.rules.now() + HOUR;
    run.wait(HOUR + HOUR / 2);
    let again = run.rules.when(KEY, &Command::Start("input".into()));
    assert_eq!((again.reply(), again.events()), (Some(Progress::Completed(woken.0.to_string())), Vec::new()));
    assert_eq!(run.send(Command::Start("other".into())), Err("run-exists".into()));

    run.wait(HOUR / 2);
    assert_eq!(run.cancel(), Err("not-found".into()));
    run.send(Command::Start("other".into())).unwrap();
    assert_eq!(run.result(), "running");
}

#[test]
fn waiting_caller_is_answered_at_the_end_or_before_a_long_wait() {
    fn answer<W: TextWorkflow>(replies: usize) -> Option<Result<Progress<String>, Refusal>> {
        let mut rules = Rules::new(Runs::<W>::default());
        let caller = rules.when(KEY, &Command::StartAndWait(String::new())).deferred().unwrap();
        let run = rules.state(KEY).unwrap();
        let thens =
            (1..=replies).flat_map(|step| rules.receive_reply::<Desk>(KEY, &run.id_of(step).to_tag(), Ok("ok".into())));
        thens.last()?.answer_to(caller)
    }
    workflow!(Waits; |cx| {
        ask(cx, "first").await?;
        Ok(cx.signal().await)
    });

    assert_eq!(answer::<Trip>(2), None);
    assert_eq!(answer::<Trip>(3), Some(Ok(Progress::Completed("ok".into()))));
    assert_eq!(answer::<Waits>(1), Some(Ok(Progress::Running)));
}

workflow!(Swapped; |cx| {
    book(cx, "hotel").await?;
    book(cx, "flight").await
});
workflow!(Shorter; |cx| book(cx, "flight").await);
workflow!(Versioned, VERSION: u32 = 2; |cx| {
    if cx.version() >= 2 {
        ask(cx, "visa").await?;
    }
    book(cx, "flight").await?;
    book(cx, "hotel").await
});

#[test]
fn changed_function_stops_the_run_which_continues_after_a_rollback() {
    let mut trip = Driver::<Trip>::start();
    trip.reply(1, Ok("F1"));
    let check = Runs::<Shorter>::check_state(KEY, &trip.run()).unwrap_err().to_string();
    assert!(
        check.starts_with(
            "step 2 was `command \"hotel\" to desk/desk, with a compensation`, but the function no longer gets there"
        ),
        "{check}"
    );

    let mut changed = trip.deploy::<Swapped>();
    changed.reply(2, Ok("H2"));
    let expected = r#"step 1 was `command "flight" to desk/desk, with a compensation`, but is now `command "hotel""#;
    assert!(changed.error().starts_with(expected), "{}", changed.error());
    assert_eq!((changed.send(Command::Resume), changed.dead_letters), (Err("run-stopped".into()), 1));

    let mut back = changed.deploy::<Trip>();
    back.send(Command::Resume).unwrap();
    back.reply(3, Ok("C3"));
    assert_eq!((back.result().as_str(), back.sent.len()), ("C3", 3));
}

#[test]
fn compensation_can_be_added_to_a_recorded_step_but_not_removed() {
    workflow!(Bare; |cx| ask(cx, "flight").await);

    assert_eq!(Runs::<Trip>::check_state(KEY, &Driver::<Bare>::start().run()), Ok(()));
    assert!(Runs::<Bare>::check_state(KEY, &Driver::<Trip>::start().run()).is_err());
}

#[test]
fn defect_after_the_last_step_stops_the_run_which_can_be_cancelled() {
    fn check<W: TextWorkflow>(expected: &str) {
        let mut run = Driver::<W>::start();
        run.reply(1, Ok("F1"));
        assert!(run.error().starts_with(expected), "{}", run.error());

        run.cancel().unwrap();
        run.reply(2, Ok(""));
        assert_eq!((run.result().as_str(), &run.sent[1..]), ("cancelled", &["undo F1".into()][..]), "{expected}");
    }

    struct Other;
    contract!(Other { name: "other", command: (), event: (), state: String });
    workflow!(Undeclared; |cx| book(cx, "flight").await.and(cx.send::<Other>(KEY, ()).await));
    workflow!(Panics; |cx| book(cx, "flight").await.map(|_| panic!("a bug")));
    workflow!(Foreign; |cx| book(cx, "flight").await.and(std::future::pending().await));
    workflow!(Large; |cx| book(cx, "flight").await.map(|_| "x".repeat(2 << 20)));

    check::<Undeclared>("step 2 sends a command to other, which the workflow does not declare");
    check::<Panics>("the function panicked before step 2");
    check::<Foreign>("step 2 awaits a future that is no step");
    check::<Large>("its result has 2097154 bytes");
}

#[test]
fn cancellation_waits_for_a_build_that_knows_all_compensations() {
    workflow!(PanicsFirst; |_cx| panic!("a bug"));
    workflow!(PanicsInUndo; |cx| ask(cx, "flight").compensate(|_| -> crate::Call<'_, ()> { panic!("a bug") }).await);

    fn check<W: TextWorkflow>() {
        let mut broken = Driver::<Shorter>::start().deploy::<W>();
        broken.cancel().unwrap();
        broken.reply(1, Ok("F1"));
        assert_eq!(broken.run().status(), Status::Stopped);

        let mut fixed = broken.deploy::<Shorter>();
        fixed.send(Command::Resume).unwrap();
        assert_eq!(fixed.sent, ["flight", "undo F1"]);
    }
    check::<PanicsFirst>();
    check::<PanicsInUndo>();
    check::<Swapped>();
}

#[test]
fn run_keeps_the_version_that_all_nodes_had_at_its_start() {
    let mut old = Driver::<Trip>::start().deploy::<Versioned>();
    old.reply(1, Ok("F1"));
    old.reply(2, Ok("H2"));
    assert_eq!(old.result(), "H2");

    let mixed = Place { partitions: 1, event_format: Some(1), ..Place::default() };
    let started = Rules::new(Runs::<Versioned>::default()).at(mixed).when(KEY, &Command::Start(String::new()));
    assert_eq!(started.sent::<Desk>()[0].value, "flight");

    let mut rolled_back = Driver::<Versioned>::start().deploy::<Trip>();
    rolled_back.reply(1, Ok(""));
    assert_eq!(rolled_back.error(), "it was started by version 2 of the workflow, but this build has version 1");
}

#[test]
fn new_field_with_a_default_changes_no_step() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Mail {
        to: String,
    }
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct NewMail {
        to: String,
        #[serde(default)]
        is_urgent: bool,
    }
    macro_rules! effect {
        ($effect:ty, $workflow:ty) => {
            impl WorkflowEffect for $effect {
                const NAME: &str = "mail";
                type Workflow = $workflow;
                type Output = String;
            }
        };
    }
    effect!(Mail, Old);
    effect!(NewMail, New);
    workflow!(Old; |cx| cx.run(Mail { to: "ada".into() }).await);
    workflow!(New; |cx| cx.run(NewMail { to: "ada".into(), is_urgent: cx.key() != KEY }).await);

    let run = Driver::<Old>::start().run();
    assert_eq!(Runs::<New>::check_state(KEY, &run), Ok(()));
    assert!(Runs::<New>::check_state("urgent", &run).is_err());
}

#[test]
fn effect_has_the_same_id_on_another_path_but_not_when_repeated() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Charge(u32);

    impl WorkflowEffect for Charge {
        const NAME: &str = "charge";
        type Workflow = Charges;
        type Output = ();
    }
    workflow!(Charges; |cx| {
        if cx.key() == "detour" {
            cx.sleep(HOUR).await;
        }
        cx.all([5, 5, 7].map(|amount| cx.run(Charge(amount)))).await;
        Ok(String::new())
    });

    let mut rules = Rules::new(Runs::<Charges>::default());
    let ids = |then: &Then<Runs<Charges>>| Vec::from_iter(then.effects::<StepEffect<Charge>>().iter().map(Effect::id));
    assert_eq!(ids(&rules.when("direct", &Command::Start(String::new()))), ["0 5", "1 5", "0 7"]);
    rules.when("detour", &Command::Start(String::new()));
    assert_eq!(ids(&rules.wait(HOUR)[0]), ["0 5", "1 5", "0 7"]);
}

#[test]
fn misuse_stops_the_run_at_once_and_names_the_step() {
    fn error_of<W: TextWorkflow>() -> String {
        let run = Driver::<W>::start();
        assert_eq!((run.run().status(), run.dead_letters, run.sent.len()), (Status::Stopped, 1, 0), "{:?}", run.events);
        run.error()
    }

    workflow!(Foreign; |_cx| std::future::pending().await);
    workflow!(Channel; |cx| {
        let (_sender, receiver) = futures::channel::oneshot::channel::<()>();
        futures::future::select(ask(cx, "a").into_future(), receiver).await;
        Ok(String::new())
    });
    workflow!(Timer; |_cx| {
        corduroy::tokio::time::sleep(HOUR).await;
        Ok(String::new())
    });
    workflow!(Joined; |cx| futures::future::join(ask(cx, "a").into_future(), ask(cx, "b").into_future()).await.0);
    workflow!(Dropped; |cx| futures::FutureExt::now_or_never(ask(cx, "a").into_future()).unwrap_or(Err(no())));
    workflow!(Wide; |cx| cx.all((0..201).map(|_| ask(cx, "a"))).await.remove(0));
    workflow!(Large; |cx| ask(cx, &"x".repeat(300 << 10)).await);
    workflow!(Empty; |cx| cx.first([""; 0].map(|what| ask(cx, what))).await);
    workflow!(RacingPivot; |cx| ask(cx, "a").pivot().timeout(HOUR).await.ok_or_else(no)?);
    workflow!(Panics; |_cx| panic!("a bug"));

    for (error, expected) in [
        (error_of::<Foreign>(), "step 1 awaits a future that is no step"),
        (error_of::<Channel>(), "step 1 awaits a future that is no step"),
        (error_of::<Timer>(), "the function panicked before step 1"),
        (error_of::<Joined>(), "the function goes on while it waits for step 1"),
        (error_of::<Dropped>(), "the function goes on while it waits for step 1"),
        (error_of::<Wide>(), "step 201 exceeds the limit of 200 steps"),
        (error_of::<Large>(), "step 1 exceeds the limit of 262144 bytes"),
        (error_of::<Empty>(), "step 1 is invalid: `first` needs at least one step"),
        (error_of::<RacingPivot>(), "step 1 is invalid: a pivot must be awaited alone"),
        (error_of::<Panics>(), "the function panicked before step 1: a bug"),
    ] {
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn run_at_the_limit_of_steps_can_still_be_cancelled() {
    workflow!(Endless; |cx| {
        book(cx, "flight").await?;
        loop {
            cx.sleep(HOUR).await;
        }
    });

    let mut run = Driver::<Endless>::start();
    run.reply(1, Ok("F1"));
    run.wait(300 * HOUR);
    assert!(run.error().starts_with("step 201 exceeds"), "{}", run.error());

    run.cancel().unwrap();
    run.reply(201, Ok(""));
    assert_eq!((run.result().as_str(), &run.sent[1..]), ("cancelled", &["undo F1".into()][..]));
}

#[test]
#[should_panic(expected = r#"the run is stopped: step 1 was `command "0" to desk/desk`, but is now `command "1""#)]
fn test_run_panics_at_a_function_that_is_not_deterministic() {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    workflow!(Counting; |cx| ask(cx, &CALLS.fetch_add(1, Ordering::Relaxed).to_string()).await);

    TestRun::<Counting>::start(KEY, String::new()).reply::<Desk>(Ok(String::new()));
}

#[test]
fn events_are_json_with_the_values_of_the_workflow() {
    let ended = Event::StepEnded { step: 2, outcome: Outcome::Done(Payload::of(&[1, 2]).unwrap()) };
    let failed = Event::Failed { error: no().number("code", 7) };
    let stored =
        [ended, failed].map(|event| String::from_utf8(corduroy::Storable::to_stored_checked(&event).unwrap()).unwrap());
    assert_eq!(
        stored,
        [
            r#"{"StepEnded":{"step":2,"outcome":{"Done":[1,2]}}}"#,
            r#"{"Failed":{"error":{"name":"no","detail":"not today","fields":{"code":7}}}}"#
        ]
    );
}
