//! The gRPC service `Payments`: users and their credit.
use super::http as payment;
use crate::{
    grpc::{RpcReply, ShopApi, reply},
    ids, seeds,
};
use corduroy_shop_proto::{
    payment::{Amount, Reply, Seed, command::Command},
    shop::{self as pb, payments_server::Payments},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Payments for ShopApi {
    async fn create_user(&self, request: Request<pb::CreateUserRequest>) -> RpcReply<pb::User> {
        let (call, _) = self.change("CreateUser", request)?;
        reply(&call, async { Ok(to_proto(payment::open(&call).await?)) }).await
    }

    async fn add_funds(&self, request: Request<pb::AddFundsRequest>) -> RpcReply<pb::User> {
        let (call, request) = self.change("AddFunds", request)?;
        let add = async {
            let user = ids::id("user_id", &request.user_id)?;
            let amount = ids::not_negative("amount", request.amount)?;
            Ok(to_proto(payment::execute(&call, user, Command::AddFunds(Amount { amount })).await?))
        };
        reply(&call, add).await
    }

    async fn pay(&self, request: Request<pb::PayRequest>) -> RpcReply<pb::User> {
        let (call, request) = self.change("Pay", request)?;
        let pay = async {
            let user = ids::id("user_id", &request.user_id)?;
            let amount = ids::not_negative("amount", request.amount)?;
            Ok(to_proto(payment::execute(&call, user, Command::Pay(Amount { amount })).await?))
        };
        reply(&call, pay).await
    }

    async fn get_user(&self, request: Request<pb::GetUserRequest>) -> RpcReply<pb::User> {
        let (call, request) = self.read(request)?;
        let get = async {
            let user = ids::id("user_id", &request.user_id)?;
            let account = payment::account(&call, user).await?;
            Ok(pb::User { user_id: user.to_owned(), credit: account.available })
        };
        reply(&call, get).await
    }

    async fn seed_users(&self, request: Request<pb::SeedUsersRequest>) -> RpcReply<pb::SeedUsersResponse> {
        let (call, request) = self.change("SeedUsers", request)?;
        let seed = async {
            let users = ids::seed_count("users", request.users)?;
            let money = ids::not_negative("credit", request.credit)?;
            seeds::new_users(&call, Seed { users, money }).await?;
            Ok(pb::SeedUsersResponse {})
        };
        reply(&call, seed).await
    }
}

fn to_proto(reply: Reply) -> pb::User {
    pb::User { user_id: reply.user, credit: reply.available }
}
