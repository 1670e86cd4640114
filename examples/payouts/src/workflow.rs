//! The payout as a workflow.
use crate::{
    Payout, REVIEW_TIME, Review, Risk,
    accounts::{Accounts, Command, Hold},
    outside::Outside,
};
use corduroy::{Builder, prelude::*};
use corduroy_workflows::prelude::*;
use serde::{Deserialize, Serialize};

pub struct Payouts;

impl Workflow for Payouts {
    const NAME: &str = "payouts";
    type Input = Payout;
    type Signal = Review;
    type Output = ();

    async fn run(cx: &Context<Self>, payout: Payout) -> Result<(), Refusal> {
        let hold = Hold { payout: cx.key().into(), amount: payout.amount };
        let to_account = |command: fn(Hold) -> Command| cx.send::<Accounts>(&payout.account, command(hold.clone()));

        to_account(Command::Reserve).compensate(|_| to_account(Command::Release)).await?;

        if cx.run(CheckRisk(payout.clone())).await? == Risk::High {
            match cx.signal().timeout(REVIEW_TIME).await {
                Some(Review::Approve) => {}
                Some(Review::Reject) => return Err(Refusal::new("rejected", "the reviewer has rejected the payout")),
                None => return Err(Refusal::new("not-reviewed", "nobody has reviewed the payout in time")),
            }
        }

        cx.run(Transfer(payout.clone())).pivot().await?;
        to_account(Command::Settle).await?;
        Ok(())
    }

    fn sources(on: &mut Sources<Runs<Self>>) {
        on.calls::<Accounts>();
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckRisk(pub Payout);

impl WorkflowEffect for CheckRisk {
    const NAME: &str = "check-risk";
    type Workflow = Payouts;
    type Output = Risk;

    /// If the check stays unavailable, a person decides.
    fn fallback(self, _error: &str) -> Option<Result<Risk, Refusal>> {
        Some(Ok(Risk::High))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer(pub Payout);

impl WorkflowEffect for Transfer {
    const NAME: &str = "transfer";
    type Workflow = Payouts;
    type Output = ();
}

async fn transfer(outside: Outside, job: Job<Transfer>) -> Result<(), EffectError> {
    match outside.transfer(&job.idempotency_key, &job.data.0).await? {
        true => Ok(()),
        false => Err(Refusal::new("declined", "the bank has declined the transfer").into()),
    }
}

pub fn add_effects(node: Builder, outside: &Outside) -> Builder {
    let checker = outside.clone();
    let bank = outside.clone();
    node.workflow_effect(async move |job: Job<CheckRisk>| checker.check_risk(&job.data.0).await)
        .workflow_effect(move |job| transfer(bank, job))
}

type Response = Result<Json<Progress<()>>, Problem>;

async fn start(payouts: WorkflowCaller<Payouts>, Path(id): Path<String>, Json(payout): Json<Payout>) -> Response {
    payouts.start_and_wait(&id, payout, Duration::from_secs(2)).await.map(Json)
}

async fn show(payouts: WorkflowCaller<Payouts>, Path(id): Path<String>) -> Response {
    payouts.progress(&id).await.map(Json)
}

async fn review(payouts: WorkflowCaller<Payouts>, Path(id): Path<String>, Json(review): Json<Review>) -> Response {
    payouts.signal(&id, review).await.map(Json)
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/payouts/{id}", [get(show), post(start)])
        .route("/payouts/{id}/review", post(review))
        .needs(Right::Read("payouts"))
}
