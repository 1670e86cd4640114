//! The gRPC service `Deliveries`: the delivery days of orders.
use super::{http as delivery, rules::day_of};
use crate::{
    dates,
    grpc::{RpcReply, ShopApi, non_empty, reply, state},
    ids,
};
use corduroy_node::http::Page;
use corduroy_shop_proto::{
    delivery::{self as internal, Status},
    shop::{self as pb, DeliveryState, deliveries_server::Deliveries},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Deliveries for ShopApi {
    async fn get_delivery(&self, request: Request<pb::GetDeliveryRequest>) -> RpcReply<pb::Delivery> {
        let (call, request) = self.read(request)?;
        let get = async { Ok(to_proto(delivery::get_by_order(&call, ids::id("order_id", &request.order_id)?).await?)) };
        reply(&call, get).await
    }

    async fn list_deliveries(
        &self,
        request: Request<pb::ListDeliveriesRequest>,
    ) -> RpcReply<pb::ListDeliveriesResponse> {
        let (call, request) = self.read(request)?;
        let list = async {
            let day = non_empty(request.day).map(|day| dates::parse_day("day", &day)).transpose()?;
            let state = state(request.state, DeliveryState::as_str_name, "DELIVERY_STATE_")?;
            let page = Page::new(request.after, request.limit)?;
            let (deliveries, next) = delivery::page_of(&call, day, state, &page).await?;
            let deliveries = deliveries.into_iter().map(to_proto).collect();
            Ok(pb::ListDeliveriesResponse { deliveries, next: next.unwrap_or_default() })
        };
        reply(&call, list).await
    }
}

fn to_proto((order_id, delivery): (String, internal::Delivery)) -> pb::Delivery {
    pb::Delivery {
        order_id,
        day: day_of(&delivery).and_then(dates::show_day).unwrap_or_default(),
        state: state_of(delivery.status()).into(),
        customer_id: delivery.customer,
    }
}

fn state_of(status: Status) -> DeliveryState {
    match status {
        Status::Unspecified => DeliveryState::Unspecified,
        Status::Held => DeliveryState::Held,
        Status::Refused => DeliveryState::Refused,
        Status::Voided => DeliveryState::Voided,
        Status::Scheduled => DeliveryState::Scheduled,
        Status::Delivered => DeliveryState::Delivered,
    }
}
