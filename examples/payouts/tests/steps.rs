//! Single runs, without a cluster.
use corduroy_workflows::{prelude::*, testing::TestRun};
use payouts::{
    Payout, REVIEW_TIME, Review, Risk,
    accounts::{Account, Accounts, Command},
    workflow::{CheckRisk, Payouts, Transfer},
};

#[test]
fn payout_without_a_review_releases_its_money() {
    let mut run = TestRun::<Payouts>::start("p1", Payout { account: "ada".into(), amount: 2000 });
    run.reply::<Accounts>(Ok(Account::default()));
    run.end_effect::<CheckRisk>(Ok(Risk::High));

    run.wait(REVIEW_TIME);
    assert!(matches!(run.reply::<Accounts>(Ok(Account::default())).value, Command::Release(_)));
    assert!(matches!(run.progress(), Progress::Failed(refusal) if refusal.name() == "not-reviewed"));
}

/// A second approval, the deadline and a cancellation all come while the money is at the bank.
#[test]
fn nothing_disturbs_a_transfer_that_has_begun() {
    let mut run = TestRun::<Payouts>::start("p1", Payout { account: "ada".into(), amount: 2000 });
    run.reply::<Accounts>(Ok(Account::default()));
    run.end_effect::<CheckRisk>(Ok(Risk::High));
    run.signal(Review::Approve).unwrap();

    run.signal(Review::Approve).unwrap();
    run.wait(2 * REVIEW_TIME);
    assert_eq!(run.cancel().unwrap_err().name(), "too-late");
    assert_eq!(run.state().waits_for().count(), 1);

    run.end_effect::<Transfer>(Ok(()));
    assert!(matches!(run.reply::<Accounts>(Ok(Account::default())).value, Command::Settle(_)));
    assert_eq!(run.progress(), Progress::Completed(()));
}
