//! The gRPC service `Stock`: items, their prices and free quantities.
use super::http as stock;
use crate::{
    grpc::{RpcReply, ShopApi, reply},
    ids, seeds,
};
use corduroy_shop_proto::{
    shop::{self as pb, stock_server::Stock},
    stock::{Reply, Seed, command::Command},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Stock for ShopApi {
    async fn create_item(&self, request: Request<pb::CreateItemRequest>) -> RpcReply<pb::Item> {
        let (call, request) = self.change("CreateItem", request)?;
        let create =
            async { Ok(to_proto(stock::create_item(&call, ids::not_negative("price", request.price)?).await?)) };
        reply(&call, create).await
    }

    async fn add_stock(&self, request: Request<pb::AddStockRequest>) -> RpcReply<pb::Item> {
        let (call, request) = self.change("AddStock", request)?;
        let add = async {
            let item = ids::id("item_id", &request.item_id)?;
            let amount = ids::not_negative("amount", request.amount)?;
            Ok(to_proto(stock::execute(&call, item, Command::Add(amount)).await?))
        };
        reply(&call, add).await
    }

    async fn subtract_stock(&self, request: Request<pb::SubtractStockRequest>) -> RpcReply<pb::Item> {
        let (call, request) = self.change("SubtractStock", request)?;
        let subtract = async {
            let item = ids::id("item_id", &request.item_id)?;
            let amount = ids::not_negative("amount", request.amount)?;
            Ok(to_proto(stock::execute(&call, item, Command::Subtract(amount)).await?))
        };
        reply(&call, subtract).await
    }

    async fn get_item(&self, request: Request<pb::GetItemRequest>) -> RpcReply<pb::Item> {
        let (call, request) = self.read(request)?;
        let get = async {
            let id = ids::id("item_id", &request.item_id)?;
            let item = stock::item(&call, id).await?;
            Ok(pb::Item { item_id: id.to_owned(), stock: item.free, price: item.price })
        };
        reply(&call, get).await
    }

    async fn seed_items(&self, request: Request<pb::SeedItemsRequest>) -> RpcReply<pb::SeedItemsResponse> {
        let (call, request) = self.change("SeedItems", request)?;
        let seed = async {
            let items = ids::seed_count("items", request.items)?;
            let stock = ids::not_negative("stock", request.stock)?;
            seeds::new_items(&call, Seed { items, stock, price: ids::not_negative("price", request.price)? }).await?;
            Ok(pb::SeedItemsResponse {})
        };
        reply(&call, seed).await
    }
}

fn to_proto(reply: Reply) -> pb::Item {
    pb::Item { item_id: reply.item, stock: reply.free, price: reply.price }
}
