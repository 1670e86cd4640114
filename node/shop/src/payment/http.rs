//! HTTP routes of payment: users and their credit.
use super::rules::Payment;
use crate::{ids, latest};
use corduroy::{http::Paging, prelude::*};
use corduroy_shop_proto::payment::{self as pb, command::Command};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Routes {
    let create = post(create).summary("Create a user").json::<NewUser>(StatusCode::OK, "created");
    let add_funds = post(add_funds)
        .summary("Add credit to a user")
        .json::<Credit>(StatusCode::OK, "added")
        .refuses(&["unknown-user", "rule-violated"]);
    let pay = post(pay).summary("Take credit from a user").json::<Credit>(StatusCode::OK, "paid").refuses(&[
        "unknown-user",
        "out-of-credit",
        "rule-violated",
    ]);
    let find = get(find)
        .summary("Get a user's credit")
        .json::<Credit>(StatusCode::OK, "the account")
        .refuses(&["unknown-user"]);
    let latest = latest::describe::<UserRow>(get(latest)).summary("List recently changed users");

    Routes::new()
        .route("/payment/create_user", create)
        .route("/payment/add_funds/{user_id}/{amount}", add_funds)
        .route("/payment/pay/{user_id}/{amount}", pay)
        .needs(Right::Write("payment"))
        .route("/payment/find_user/{user_id}", find)
        .route("/payment/latest", latest)
        .needs(Right::Read("payment"))
}

#[derive(Serialize, JsonSchema)]
struct NewUser {
    user_id: String,
}

#[derive(Serialize, JsonSchema)]
struct Credit {
    user_id: String,
    credit: i64,
}

#[derive(Serialize, JsonSchema)]
struct UserRow {
    user_id: String,
    credit: i64,
    held: i64,
    spent: i64,
}

/// Sends a command to the account of a user.
pub(crate) async fn send(payments: &Caller<Payment>, user: &str, command: Command) -> Result<pb::Reply, Problem> {
    payments.send(user, &pb::Command { command: Some(command) }).await
}

async fn create(payments: Caller<Payment>) -> Result<Json<NewUser>, Problem> {
    let opened = send(&payments, &payments.new_key(), Command::Open(pb::Open {})).await?;
    Ok(Json(NewUser { user_id: opened.user }))
}

async fn add_funds(
    payments: Caller<Payment>,
    Path((user, amount)): Path<(String, String)>,
) -> Result<Json<Credit>, Problem> {
    change(&payments, &user, Command::AddFunds(pb::Amount { amount: ids::amount("amount", &amount)? })).await
}

async fn pay(payments: Caller<Payment>, Path((user, amount)): Path<(String, String)>) -> Result<Json<Credit>, Problem> {
    change(&payments, &user, Command::Pay(pb::Amount { amount: ids::amount("amount", &amount)? })).await
}

async fn change(payments: &Caller<Payment>, user: &str, command: Command) -> Result<Json<Credit>, Problem> {
    let reply = send(payments, ids::id("user_id", user)?, command).await?;
    Ok(Json(Credit { user_id: reply.user, credit: reply.available }))
}

async fn find(payments: Caller<Payment>, Path(user): Path<String>) -> Result<Json<Credit>, Problem> {
    let account = payments.get(ids::id("user_id", &user)?).await?.ok_or_else(|| Problem::unknown("user", &user))?;
    Ok(Json(Credit { user_id: user, credit: account.available }))
}

async fn latest(payments: Caller<Payment>, paging: Paging) -> Result<Json<Vec<UserRow>>, Problem> {
    let users = latest::latest(&payments, &paging, |user_id, pb::Account { available, held, spent, .. }| {
        Some(UserRow { user_id, credit: available, held, spent })
    });
    users.await.map(Json)
}
