//! Dead letters as a client sees them at other nodes after it has changed them.
use corduroy_log::{Consistency, NewRecord, NewTopic};
use corduroy_proto::runtime::query_call::What;
use corduroy_runtime::{
    calls::{CommandOptions, Services},
    service::{At, CommandId, Decide, Head, Input, Refusal, Service, Sources, Start, contract},
    testing::ServiceSim,
};
use std::time::Duration;

/// A service that can read no event, so each becomes a dead letter.
#[derive(Clone, Copy)]
struct FailingReader;

contract!(FailingReader { name: "unable", command: (), event: (), state: u64, reply: () });

impl Service for FailingReader {
    const PARTITIONS: u32 = 1;
    type Partition = ();

    fn decide(&self, _: &Head<'_, Self>, _: Input<'_, Self>, _: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        Ok(())
    }

    fn evolve(_: &mut Option<u64>, _: &str, (): &(), _: At) {}

    fn sources(&self, on: &mut Sources<Self>) {
        on.topic::<corduroy_runtime::service::Raw>("news", Start::Earliest, |_, to| {
            to.invalid("this service can read no event");
        });
    }
}

/// Discarding a dead letter writes no event, so the offset in the session token is the same before and after.
#[test]
fn discarded_dead_letter_is_gone_at_a_replica_that_lags() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(3, |node| node.service(FailingReader)).await;
        cluster.logs().create_topic(NewTopic::new("news", 1)).await.unwrap();
        cluster.logs().append("news", 0, vec![NewRecord::new("")]).await.unwrap();
        cluster.rest().await;

        let leader = cluster.leader::<FailingReader>("").await;
        let lagging = leader % 3 + 1;
        (1..=3).filter(|node| *node != lagging).for_each(|node| sim.world().cut(node, lagging));
        let discard = async |services: Services| {
            services.discard("unable", 0, 1, "unreadable", &CommandOptions::new(CommandId([1; 16]))).await.unwrap()
        };
        let offset = cluster.on(leader, discard).await.unwrap().positions[0].offset;

        let read = cluster.on(lagging, async move |services: Services| {
            services.query("unable", 0, What::Letters(true), Consistency::Session(offset)).await
        });
        let heal = async {
            sim.sleep(Duration::from_secs(1)).await;
            sim.world().heal_all();
        };
        let (read, ()) = futures::join!(read, heal);
        assert_eq!(read.unwrap().unwrap().value.letters, []);
    });
}
