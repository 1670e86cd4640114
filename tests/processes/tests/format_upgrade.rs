//! R60: a rolling update to a build with a newer event format. The running cluster emits no event at which a node of
//! the old build would halt.
//!
//! The test service stores notes. Format 2 adds a field to their events, `loud`. Nodes of the old build halt at an
//! event that uses it.
use corduroy_log::{Consistency, Format, Halt, testing::rounds};
use corduroy_node::{
    client::Services,
    service::{At, Decide, Head, Input, Refusal, Service, protobuf},
    testing::{Sim, SimServices},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
struct Note {
    /// 0 in events of format 1.
    #[prost(uint32, tag = "1")]
    loud: u32,
}

/// The service in a build whose latest format is `FORMAT`.
struct Notes<const FORMAT: u32>;

protobuf!(Note);
impl<const FORMAT: u32> corduroy_node::service::Contract for Notes<FORMAT> {
    const NAME: &'static str = "notes";
    type Command = ();
    type Event = Note;
    type State = Note;
    type Reply = u32;
}

impl<const FORMAT: u32> Service for Notes<FORMAT> {
    const PARTITIONS: u32 = 3;
    type Partition = ();

    fn decide(&self, _: &Head<'_, Self>, _: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let loud = u32::from(FORMAT >= 2 && cx.format() >= Format(2));
        cx.emit(Note { loud });
        cx.reply(loud);
        Ok(())
    }

    fn evolve(state: &mut Option<Note>, _: &str, event: &Note, _: At) {
        *state = Some(event.clone());
    }

    fn knows(event: &Note) -> bool {
        FORMAT >= 2 || event.loud == 0
    }
}

/// Creates notes with these keys, and returns the field `loud` of each.
async fn note(notes: &SimServices, keys: impl Iterator<Item = u32>) -> Vec<u32> {
    let mut loud = Vec::new();
    for key in keys {
        loud.push(notes.command::<Notes<2>>(&format!("note-{key}"), &()).await.expect("the note is created").value);
    }
    loud
}

/// The event format of the cluster, as each running node knows it.
fn formats(notes: &SimServices) -> Vec<u32> {
    let logs = notes.logs();
    logs.nodes().into_iter().filter_map(|node| logs.log(node)).map(|log| log.format().0).collect()
}

#[test]
fn new_event_format_is_used_once_every_node_supports_it() {
    for seed in 1..=u64::from(rounds(2, 5)) {
        Sim::seed(seed).run(async |sim| {
            let build = Arc::new(AtomicU32::new(1));
            let started = build.clone();
            let notes = sim.cluster(3, move |node| match started.load(Ordering::Relaxed) {
                1 => node.service(Notes::<1>),
                _ => node.service(Notes::<2>).format(Format(2)),
            });
            let notes = notes.await;
            assert_eq!(note(&notes, 0..9).await, [0; 9]);

            build.store(2, Ordering::Relaxed);
            for node in 1..=2 {
                notes.restart(node).await;
                notes.ready().await;
                sim.sleep(Duration::from_secs(10)).await;
                assert_eq!(note(&notes, 10..19).await, [0; 9], "node 3 would halt");
                assert_eq!(formats(&notes), [1; 3]);
            }
            notes.restart(3).await;
            notes.ready().await;
            sim.sleep(Duration::from_secs(10)).await;
            assert_eq!(formats(&notes), [2; 3]);
            assert_eq!(note(&notes, 20..29).await, [1; 9]);

            // Leaders know the format from the log, so it does not depend on which nodes run.
            notes.kill(1);
            assert_eq!(note(&notes, 30..39).await, [1; 9]);

            build.store(1, Ordering::Relaxed);
            notes.restart(1).await;
            sim.sleep(Duration::from_secs(10)).await;
            let halted = sim.world().halted(1);
            assert!(matches!(&halted, Some(Halt::UnknownEntry(_))), "{halted:?}");
            build.store(2, Ordering::Relaxed);
            notes.restart(1).await;
            notes.ready().await;
            let look = async |notes: Services<_>| notes.get::<Notes<2>>("note-35", Consistency::Linearizable).await;
            let found = notes.on(1, look).await.unwrap().unwrap();
            assert_eq!(found.value, Some(Note { loud: 1 }), "nothing was lost");
            notes.rest().await;
        });
    }
}
