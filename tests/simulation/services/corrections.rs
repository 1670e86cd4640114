//! The recipe of the book that corrects the wrong events of a bad deploy, without a restore.
use super::successor::{Failure, until_done};
use corduroy::{Contract as _, Services, calls::CommandOptions, prelude::*, service::Consistency};
use corduroy_runtime::testing::ServiceSim;
use serde::{Deserialize, Serialize};
use std::{cell::Cell, collections::BTreeSet, ops::Range};

const PARTITIONS: u32 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Transfer { cents: u64 },
    RefundFee { offset: u64, cents: u64 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event {
    Transferred { cents: u64, fee: u64 },
    FeeRefunded { offset: u64, cents: u64 },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    fees: u64,
    /// The offsets of the events that were corrected.
    #[serde(default)]
    corrected: BTreeSet<u64>,
}

/// The fee is one percent. The bad deploy takes ten.
struct Accounts {
    fee_percent: u64,
}

contract!(Accounts { name: "accounts", command: Command, event: Event, state: Account });

impl Aggregate for Accounts {
    const PARTITIONS: u32 = PARTITIONS;

    fn decide(&self, account: &Account, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Transfer { cents } => cx.emit(Event::Transferred { cents, fee: cents * self.fee_percent / 100 }),
            Command::RefundFee { offset, .. } if account.corrected.contains(&offset) => {}
            Command::RefundFee { offset, cents } => cx.emit(Event::FeeRefunded { offset, cents }),
        }
        Ok(())
    }

    fn evolve(account: &mut Account, event: &Event) {
        match event {
            Event::Transferred { fee, .. } => account.fees += fee,
            Event::FeeRefunded { offset, cents } => {
                account.fees -= cents;
                account.corrected.insert(*offset);
            }
        }
    }
}

async fn correct(services: &Services, partition: u32, times: Range<Timestamp>) -> Result<(), Failure> {
    let log = services.log()?;
    let first = log.offset_at(Accounts::NAME, partition, times.start, Consistency::Linearizable).await?.offset;
    let end = log.offset_at(Accounts::NAME, partition, times.end, Consistency::Linearizable).await?.offset;

    let mut events = log.subscribe(Accounts::NAME, partition, first)?;
    while events.next_offset() < end {
        for record in events.next().await? {
            let Event::Transferred { cents, fee } = Accounts::read_event(&record.value)? else { continue };
            if record.offset < end && fee > cents / 100 {
                let key = String::from_utf8(record.key.unwrap_or_default().to_vec())?;
                let refund = Command::RefundFee { offset: record.offset, cents: fee - cents / 100 };
                services.command::<Accounts>(&key, &refund, &CommandOptions::new(services.new_id())).await?;
            }
        }
    }
    Ok(())
}

#[test]
fn each_wrong_event_is_corrected_once_while_the_service_works() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(3, |node| node.service(Accounts { fee_percent: 1 })).await;
        let now = || sim.world().env(1).clock.now();
        let deploy = async |fee_percent: u64| {
            for node in 1..=3 {
                cluster.deploy(node, move |node| node.service(Accounts { fee_percent })).await;
                cluster.ready().await;
            }
            sim.sleep(Duration::from_secs(3)).await;
        };
        let corrections = async || {
            let accounts = cluster.aggregates::<Accounts>(1).await;
            accounts.values().map(|account| account.corrected.len()).sum::<usize>()
        };

        let is_done = Cell::new(false);
        let load = async {
            let mut transfers: u64 = 0;
            while !is_done.get() {
                let key = format!("account-{}", transfers % 7);
                cluster.command::<Accounts>(&key, &Command::Transfer { cents: 100 }).await.unwrap();
                transfers += 1;
                sim.sleep(Duration::from_millis(30)).await;
            }
            transfers
        };
        let incident = async {
            let began = now();
            sim.sleep(Duration::from_secs(1)).await;
            deploy(10).await;
            deploy(1).await;
            let ended = now();

            let job = |services: Services| async move {
                for partition in 0..PARTITIONS {
                    correct(&services, partition, began..ended).await?;
                }
                Ok::<(), Failure>(())
            };
            // The first run dies half way, together with a leader.
            let leader = cluster.logs().await_leader(Accounts::NAME, 0).await;
            let crash = async {
                let deadline = sim.world().elapsed() + Duration::from_secs(10);
                while corrections().await == 0 {
                    assert!(sim.world().elapsed() < deadline, "nothing was corrected");
                    sim.sleep(Duration::from_millis(1)).await;
                }
                cluster.restart(leader).await;
            };
            let (first_run, ()) = futures::join!(cluster.on(leader, &job), crash);
            assert!(first_run.is_none(), "{first_run:?}");

            until_done(sim, &cluster, &job).await;
            until_done(sim, &cluster, &job).await;
            is_done.set(true);
        };
        let (transfers, ()) = futures::join!(load, incident);

        cluster.rest().await;
        let accounts = cluster.aggregates::<Accounts>(1).await;
        assert_eq!(accounts.values().map(|account| account.fees).sum::<u64>(), transfers);
    });
}
