//! The gRPC service `Sagas`.
use super::http as sagas;
use crate::{
    grpc::{RpcReply, ShopApi, duration, instant, reply, state},
    ids,
    order::{
        lookup,
        rules::{StatusNames, participant_name, step},
    },
};
use corduroy_node::http::Page;
use corduroy_shop_proto::{
    order::{Order, Status},
    shop::{self as pb, OrderStatus, sagas_server::Sagas},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Sagas for ShopApi {
    async fn list_sagas(&self, request: Request<pb::ListSagasRequest>) -> RpcReply<pb::ListSagasResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let state = state(asked.status, OrderStatus::as_str_name, "ORDER_STATUS_")?;
            let older = duration("older", asked.older)?;
            let page = Page::new(asked.after, asked.limit)?;
            let (orders, next) = sagas::page_of(&call, state, older, &page).await?;
            Ok(pb::ListSagasResponse { sagas: orders.iter().map(saga).collect(), next: next.unwrap_or_default() })
        };
        reply(&call, list).await
    }

    async fn get_saga(&self, request: Request<pb::GetSagaRequest>) -> RpcReply<pb::Saga> {
        let (call, asked) = self.read(request)?;
        let get = async {
            let order = lookup::order_named(&call, ids::id("order_id", &asked.order_id)?).await?;
            Ok(saga(&order))
        };
        reply(&call, get).await
    }
}

fn saga(order: &Order) -> pb::Saga {
    let is_running = matches!(order.status(), Status::Reserving | Status::Releasing);
    pb::Saga {
        order_id: order.id.clone(),
        attempt: order.attempt,
        status: StatusNames::of(order).grpc.into(),
        step: step(order).map(participant_name).unwrap_or_default().to_owned(),
        since: instant(order.since).filter(|_| is_running),
        deadline: instant(order.deadline),
    }
}
