//! HTTP routes of payment: users and their credit.
use super::rules::Payment;
use crate::{ids, latest};
use corduroy_node::http::{Answer, Call, HttpCall, Problem, idempotency};
use corduroy_shop_proto::payment::{self as pb, command::Command};
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// Executes a command on the account of a user.
pub(crate) async fn execute(call: &Call, user: &str, command: Command) -> Result<pb::Reply, Problem> {
    call.command::<Payment>(user, &pb::Command { command: Some(command) }).await
}

/// Opens an account for a new user. The user id is derived from the idempotency key, so a repeated request opens no
/// second account.
pub(crate) async fn open(call: &Call) -> Result<pb::Reply, Problem> {
    execute(call, &idempotency::text_of(call.command_id("payment")), Command::Open(pb::Open {})).await
}

/// The account of a user, or the problem `unknown-user`.
pub(crate) async fn account(call: &Call, user: &str) -> Result<pb::Account, Problem> {
    call.get::<Payment>(user).await?.ok_or_else(|| Problem::unknown("user", user))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NewUser {
    user_id: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Credit {
    user_id: String,
    credit: i64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct UserRow {
    user_id: String,
    credit: i64,
    held: i64,
    spent: i64,
}

pub(crate) async fn create(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&NewUser { user_id: open(&request.call).await?.user }))
}

pub(crate) async fn find(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let user = request.id("user_id")?;
    let account = account(&request.call, user).await?;
    Ok(Answer::json(&Credit { user_id: user.to_owned(), credit: account.available }))
}

pub(crate) async fn latest(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let users = latest::latest::<Payment, _>(&request, |id, pb::Account { available, held, spent, .. }| {
        Some(UserRow { user_id: id, credit: available, held, spent })
    });
    Ok(Answer::json(&users.await?))
}

pub(crate) async fn add_funds(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let amount = ids::amount(&request, "amount")?;
    change(&request, Command::AddFunds(pb::Amount { amount })).await
}

pub(crate) async fn pay(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let amount = ids::amount(&request, "amount")?;
    change(&request, Command::Pay(pb::Amount { amount })).await
}

async fn change(request: &HttpCall, command: Command) -> Result<Answer, Problem> {
    let reply = execute(&request.call, request.id("user_id")?, command).await?;
    Ok(Answer::json(&Credit { user_id: reply.user, credit: reply.available }))
}
