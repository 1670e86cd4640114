//! Commands for an aggregate whose state, which is their reply, does not fit into a log entry.
use corduroy_log::{Config, Log};
use corduroy_runtime::{
    service::{Aggregate, Contract as _, Decide, Refusal, contract},
    testing::ServiceSim,
};

const BATCH_BYTES: u64 = 64 << 10;

/// A command makes a text longer by this many letters.
struct Notes;

contract!(Notes { name: "notes", command: usize, event: usize, state: String });

impl Aggregate for Notes {
    fn decide(&self, _: &String, letters: usize, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(letters);
        Ok(())
    }

    fn evolve(text: &mut String, letters: &usize) {
        text.push_str(&"a".repeat(*letters));
    }
}

fn small_batches(config: &mut Config) {
    config.limits.batch_bytes = BATCH_BYTES;
    config.limits.record_bytes = BATCH_BYTES / 4;
}

#[test]
fn large_default_reply_reaches_its_caller_but_not_the_log() {
    const LARGE: usize = 2 * BATCH_BYTES as usize;
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster_with(3, |node| node.service(Notes), small_batches).await;
        let send = async |id, letters| {
            let answer = cluster.command_as::<Notes>(id, "diary", &letters).await.unwrap();
            (answer.value.len(), answer.replayed)
        };
        let small = cluster.id();
        let large = cluster.id();
        assert_eq!(send(small, 10).await, (10, false));
        assert_eq!(send(large, LARGE).await, (LARGE + 10, false));

        // Each of these gets the state after its own command, although the next one is executed before it is applied.
        let together = futures::future::join_all((0..3).map(|_| send(cluster.id(), 1))).await;
        let mut added: Vec<usize> = together.into_iter().map(|(length, _)| length - LARGE).collect();
        added.sort_unstable();
        assert_eq!(added, [11, 12, 13]);

        cluster.kill(cluster.leader::<Notes>("diary").await);
        assert_eq!(send(small, 10).await, (10, true), "a small reply is stored");
        assert_eq!(send(large, LARGE).await, (LARGE + 13, true), "a large one is made from the current state");

        let leader = cluster.leader::<Notes>("diary").await;
        let read = async |log: Log| {
            let partition = log.partition(Notes::NAME, 0).unwrap();
            partition.command_batches(partition.applied_indexes().start, 1 << 20).await.unwrap()
        };
        let batches = cluster.logs().on(leader, read).await.unwrap();
        let bytes: usize = batches.iter().map(|(_, batch)| batch.bytes().len()).sum();
        assert!((1..4096).contains(&bytes), "five commands have taken {bytes} bytes");
    });
}
