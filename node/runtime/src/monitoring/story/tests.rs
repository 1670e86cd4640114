//! Stories in a simulated cluster, among the steps of other requests.
use super::{Question, Step, find};
use crate::{
    engine::calls::{CommandOptions, id_of_key},
    service::{Aggregate, Consistency, Decide, Effect, Job, Refusal, Sources, Start, contract, partition_of},
    testing::{ServiceSim, SimServices},
};
use corduroy_proto::runtime::step::Cause;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// A question is looked up outside, and answered after a while.
struct Desk;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Ask,
    Found,
    Answer,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct LookUp;

impl Effect for LookUp {
    const NAME: &'static str = "look-up";
    type Service = Desk;

    fn id(&self) -> String {
        String::new()
    }
}

contract!(Desk { name: "desk", command: Command, event: Command, state: u32 });

impl Aggregate for Desk {
    const PARTITIONS: u32 = 2;

    fn decide(&self, _: &u32, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Ask => cx.effect(LookUp),
            Command::Found => cx.timer("answer").after(SECOND, Command::Answer),
            Command::Answer => {}
        }
        cx.emit(command);
        Ok(())
    }

    fn evolve(events: &mut u32, _: &Command) {
        *events += 1;
    }
}

/// Files each answer under a key of its own. The file of `locked` has to be opened first.
struct Archive;

contract!(Archive { name: "archive", command: String, event: String, state: u32 });

impl Aggregate for Archive {
    const PARTITIONS: u32 = 3;

    fn decide(&self, events: &u32, question: String, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        if question == "locked" && *events == 0 {
            return Err(Refusal::new("locked", "open it first"));
        }
        cx.emit(question);
        Ok(())
    }

    fn evolve(events: &mut u32, _: &String) {
        *events += 1;
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Desk>(Start::Earliest, |event, to| {
            if matches!(event.data, Command::Answer) {
                to.send(format!("file-{}", event.key), event.key);
            }
        });
    }
}

async fn start(sim: &ServiceSim) -> SimServices {
    sim.cluster(3, |node| node.service(Desk).service(Archive).effect(async |_: Job<LookUp>| Ok(Command::Found))).await
}

/// The steps of a key, with their depths.
async fn story(cluster: &SimServices, key: &str) -> Vec<(usize, Step)> {
    let question = Question {
        key: key.into(),
        service: None,
        since: 0,
        services: vec!["archive".into(), "desk".into()],
        consistency: Consistency::Linearizable,
    };
    let story = cluster.on(2, async move |services| Box::pin(find(&services, &question)).await).await.expect("it runs");
    assert!(story.gaps.is_empty() && !story.is_cut, "{:?}", story.gaps);
    story.steps
}

/// Depth, kind of cause and key of each step.
fn outline(steps: &[(usize, Step)]) -> Vec<String> {
    let line = |(depth, step): &(usize, Step)| {
        let cause = match step.content.cause.as_ref().expect("each step has a cause") {
            Cause::Command(_) => "command",
            Cause::Effect(_) => "effect",
            Cause::Timer(_) => "timer",
            Cause::Source(_) => "event",
            Cause::Redrive(_) => "redrive",
            Cause::Parked(_) => "parked",
            Cause::Discard(_) | Cause::Cancel(_) | Cause::Skip(_) | Cause::Schedule(_) => "other",
        };
        format!("{depth} {cause} {}", String::from_utf8_lossy(step.keys().next().unwrap_or_default()))
    };
    steps.iter().map(line).collect()
}

fn request(key: &str) -> Vec<String> {
    vec![format!("0 command {key}"), format!("1 effect {key}"), format!("2 timer {key}"), format!("3 event file-{key}")]
}

#[test]
fn each_key_of_a_request_finds_all_of_its_steps_and_no_others() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = start(sim).await;
        let keys: Vec<String> = (0..24).map(|number| format!("q{number}")).collect();
        // Requests share batches, and their later steps have other leaders.
        for (round, keys) in keys.chunks(8).enumerate() {
            let ask = async |key: &String| {
                let id = id_of_key("", "desk", &format!("request-{key}"));
                cluster.command_as::<Desk>(id, key, &Command::Ask).await.expect("accepted");
            };
            join_all(keys.iter().map(ask)).await;
            cluster.kill(round as u64 + 1);
            sim.sleep(SECOND / 2).await;
            cluster.restart(round as u64 + 1).await;
            cluster.ready().await;
        }
        sim.sleep(5 * SECOND).await;
        cluster.rest().await;
        for key in &keys {
            // The first can only be followed forward, and the last only backward.
            for asked in [format!("request-{key}"), key.clone(), format!("file-{key}")] {
                assert_eq!(outline(&story(&cluster, &asked).await), request(key), "{asked}");
            }
        }
        assert!(story(&cluster, "q").await.is_empty());
    });
}

#[test]
fn story_goes_on_after_a_dead_letter_and_after_waiting_behind_one() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = start(sim).await;
        for request in ["first", "second"] {
            cluster
                .command_as::<Desk>(id_of_key("", "desk", request), "locked", &Command::Ask)
                .await
                .expect("accepted");
            sim.sleep(3 * SECOND).await;
        }
        let steps = story(&cluster, "first").await;
        assert_eq!(outline(&steps), request("locked"));
        let letter = steps[3].1.letters().next().expect("it was refused").id;

        cluster.command::<Archive>("file-locked", &"open".into()).await.expect("accepted");
        let options = CommandOptions::new(cluster.id());
        let partition = partition_of("file-locked", 3);
        let redrive =
            cluster.on(1, async move |services| services.redrive("archive", partition, letter, &options).await);
        redrive.await.expect("it runs").expect("redriven");
        cluster.rest().await;
        for (asked, last) in [("first", "4 redrive file-locked"), ("second", "4 parked file-locked")] {
            assert_eq!(outline(&story(&cluster, asked).await), [request("locked"), vec![last.into()]].concat());
        }
    });
}
