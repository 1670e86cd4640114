//! Code of the book that the payout itself does not need.
use corduroy::{prelude::*, testing::Rules};
use corduroy_workflows::{Command, prelude::*, testing::TestRun};
use payouts::accounts::{self, Accounts};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Book(String);

impl WorkflowEffect for Book {
    const NAME: &str = "book";
    type Workflow = Rewards;
    /// The number of the booking.
    type Output = u64;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Unbook(u64);

impl WorkflowEffect for Unbook {
    const NAME: &str = "unbook";
    type Workflow = Rewards;
    type Output = ();
}

/// An evening out, for each large deposit.
struct Rewards;

impl Workflow for Rewards {
    const NAME: &str = "rewards";
    const VERSION: u32 = 2;
    type Input = ();
    type Signal = ();
    type Output = Vec<u64>;

    async fn run(cx: &Context<Self>, (): ()) -> Result<Vec<u64>, Refusal> {
        if cx.version() >= 2 {
            cx.sleep(Duration::from_hours(1)).await;
        }

        let book = |what: &str| cx.run(Book(what.into())).compensate(|number| cx.run(Unbook(number)));
        let results = cx.all([book("dinner"), book("opera")]).await;
        let mut numbers = results.into_iter().collect::<Result<Vec<_>, _>>()?;
        numbers.push(cx.first([book("taxi"), book("coach")]).await?);
        Ok(numbers)
    }

    fn sources(on: &mut Sources<Runs<Self>>) {
        on.events::<Accounts>(Start::Latest, |event, to| {
            if let accounts::Event::Deposited(10_000..) = event.data {
                to.send(event.key, Command::Start(()));
            }
        });
    }
}

#[test]
fn booking_that_loses_the_race_is_undone() {
    let mut run = TestRun::<Rewards>::start("ada", ());
    run.wait(Duration::from_hours(1));
    let booked = [1, 2, 3, 4].map(|number| run.end_effect::<Book>(Ok(number)).0);
    assert_eq!(booked, ["dinner", "opera", "taxi", "coach"]);

    assert_eq!(run.end_effect::<Unbook>(Ok(())).0, 4);
    assert_eq!(run.progress(), Progress::Completed(vec![1, 2, 3]));
}

#[test]
fn only_the_first_large_deposit_starts_a_run() {
    let mut rules = Rules::new(Runs::<Rewards>::default());
    let mut deposit = |amount| rules.receive::<Accounts>("ada", &accounts::Event::Deposited(amount));
    assert!(deposit(5).is_empty());
    assert!(!deposit(10_000)[0].events().is_empty());

    let again = deposit(20_000);
    assert!(again[0].events().is_empty() && again[0].fault().is_none(), "{again:?}");
}
