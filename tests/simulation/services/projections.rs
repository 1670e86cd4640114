//! Where a projection begins, and that a retention waits for it.
use super::starts::{KEYS, SECOND, Sums, change_sums, first_kept, trim, trimmed_sums};
use corduroy_log::{Log, NodeId};
use corduroy_runtime::{
    projection::{Batch, Projection, ProjectionError, RunsOn},
    service::{Contract as _, Start},
    testing::{ServiceSim, SimServices},
};
use std::{
    cell::Cell,
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Mutex},
};

const EARLIEST: usize = 0;
const LATEST: usize = 1;
const STATES: usize = 2;

#[derive(Default)]
struct Database {
    position: String,
    sums: BTreeMap<String, u64>,
    is_down: bool,
    /// Calls of `apply`. Each fourth one fails, so the projection is opened again at many positions.
    calls: u64,
}

type Shared = Arc<Mutex<Database>>;

/// Keeps a copy of the sums. `CHOICE` selects its start.
struct Replica<const CHOICE: usize>(Shared);

impl<const CHOICE: usize> Projection for Replica<CHOICE> {
    const NAME: &'static str = ["earliest", "latest", "states"][CHOICE];
    const RUNS_ON: RunsOn = RunsOn::AllNodes;
    const START: Start = [Start::Earliest, Start::Latest, Start::States][CHOICE];
    type Source = Sums;

    async fn position(&mut self) -> Result<String, ProjectionError> {
        Ok(self.0.lock().unwrap().position.clone())
    }

    async fn apply(&mut self, batch: Batch<Self>) -> Result<(), ProjectionError> {
        let mut database = self.0.lock().unwrap();
        database.calls += 1;
        if database.is_down || database.calls.is_multiple_of(4) {
            return Err("the database is down".into());
        }

        assert_eq!(database.position, batch.previous);
        for amount in batch.states.into_iter().chain(batch.events) {
            if amount.data == 0 {
                database.sums.remove(&amount.key);
            } else {
                *database.sums.entry(amount.key).or_default() += amount.data;
            }
        }
        database.position = batch.position;
        Ok(())
    }
}

fn start<const CHOICE: usize>(cluster: &SimServices, node: NodeId, database: &Shared) {
    let database = database.clone();
    cluster.start_projection(node, move || ready(Ok(Replica::<CHOICE>(database.clone()))));
}

fn sums_in(database: &Shared) -> BTreeMap<String, u64> {
    database.lock().unwrap().sums.clone()
}

#[test]
fn projection_gets_states_and_later_events_once_after_a_retention() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = trimmed_sums(sim).await;
        let database = Shared::default();
        let is_done = Cell::new(false);
        let restart = async {
            start::<STATES>(&cluster, 3, &database);
            let deadline = sim.world().elapsed() + 60 * SECOND;
            while sums_in(&database).is_empty() {
                assert!(sim.world().elapsed() < deadline, "no state has come");
                sim.sleep(SECOND / 100).await;
            }
            assert!((sums_in(&database).len() as u64) < KEYS * 3 / 4, "the restart is after the last state");

            cluster.restart(3).await;
            start::<STATES>(&cluster, 3, &database);
            sim.sleep(3 * SECOND).await;
            is_done.set(true);
        };
        futures::join!(restart, change_sums(sim, &cluster, &is_done));

        cluster.rest().await;
        sim.sleep(15 * SECOND).await;
        assert!(sums_in(&database) == cluster.aggregates::<Sums>(1).await);
    });
}

#[test]
fn latest_projection_keeps_its_start_although_no_event_has_come() {
    ServiceSim::seed(2).run(async |sim| {
        let cluster = sim.cluster(1, |node| node.service(Sums)).await;
        cluster.command::<Sums>("old", &1).await.unwrap();
        let database = Shared::default();
        start::<LATEST>(&cluster, 1, &database);
        sim.sleep(3 * SECOND).await;

        cluster.restart(1).await;
        cluster.command::<Sums>("meanwhile", &1).await.unwrap();
        start::<LATEST>(&cluster, 1, &database);
        sim.sleep(3 * SECOND).await;
        assert_eq!(sums_in(&database), [("meanwhile".to_owned(), 1)].into());
    });
}

#[test]
fn retention_waits_while_a_projection_or_its_node_is_down() {
    ServiceSim::seed(3).run(async |sim| {
        let cluster = sim.cluster(3, |node| node.service_with(Sums, 1)).await;
        let add_and_trim = async |amount: u64| {
            cluster.command::<Sums>("ann", &amount).await.unwrap();
            trim(sim, &cluster, Sums::NAME).await;
            first_kept(&cluster, Sums::NAME, 0)
        };
        assert_eq!(add_and_trim(1000).await, 1);

        let database = Shared::default();
        start::<EARLIEST>(&cluster, 3, &database);
        sim.sleep(3 * SECOND).await;
        assert_eq!(add_and_trim(1).await, 2, "the cursor follows the position");
        let entries = || cluster.logs().log(1).unwrap().partition(Sums::NAME, 0).unwrap().applied_indexes().end;
        let before = entries();
        sim.sleep(10 * SECOND).await;
        assert_eq!(entries(), before, "an idle projection writes nothing");

        database.lock().unwrap().is_down = true;
        assert_eq!(add_and_trim(10).await, 2);
        database.lock().unwrap().is_down = false;
        sim.sleep(20 * SECOND).await;
        assert_eq!(add_and_trim(100).await, 4);
        assert_eq!(sums_in(&database), [("ann".to_owned(), 111)].into());

        cluster.kill(3);
        sim.sleep(5 * SECOND).await;
        assert_eq!(add_and_trim(1).await, 4);
        let leader = cluster.leader::<Sums>("ann").await;
        let delay = cluster.logs().log(leader).unwrap().partition(Sums::NAME, 0).unwrap().retention_delay();
        let text = delay.unwrap().to_string();
        assert!(text.contains("earliest@3") && text.contains("cursors delete sums/0 _projection@3/earliest"), "{text}");

        let delete = async |log: Log| log.delete_cursor(Sums::NAME, 0, "_projection@3/earliest").await;
        cluster.logs().on(1, delete).await.unwrap().unwrap();
        assert_eq!(add_and_trim(1).await, 6);
    });
}
