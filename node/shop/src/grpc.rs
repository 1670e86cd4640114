//! The gRPC services of the shop, `corduroy.shop.v1`. They do the same as the HTTP routes.
//!
//! Each service is implemented in the `grpc.rs` of its folder. **Invariant**: these files only convert requests and
//! replies. What a request does is in functions that the HTTP routes call, too.

pub(crate) use corduroy_node::grpc::{RpcReply, duration, instant, micros, non_empty, reply};

use corduroy_node::{
    grpc::{GrpcCalls, MAX_REQUEST},
    http::Problem,
};
use corduroy_shop_proto::shop::{
    accounts_server::AccountsServer, activities_server::ActivitiesServer, campaigns_server::CampaignsServer,
    deliveries_server::DeliveriesServer, orders_server::OrdersServer, payments_server::PaymentsServer,
    sagas_server::SagasServer, stock_server::StockServer, vouchers_server::VouchersServer,
};
use std::ops::Deref;
use tonic::service::RoutesBuilder;

/// Implements all gRPC services of the shop.
#[derive(Clone)]
pub(crate) struct ShopApi(GrpcCalls);

impl Deref for ShopApi {
    type Target = GrpcCalls;

    fn deref(&self) -> &GrpcCalls {
        &self.0
    }
}

/// Adds the gRPC services to a node.
pub(crate) fn add(calls: GrpcCalls, to: &mut RoutesBuilder) {
    let api = ShopApi(calls);
    to.add_service(OrdersServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(PaymentsServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(StockServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(DeliveriesServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(VouchersServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(CampaignsServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(AccountsServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(ActivitiesServer::new(api.clone()).max_decoding_message_size(MAX_REQUEST))
        .add_service(SagasServer::new(api).max_decoding_message_size(MAX_REQUEST));
}

/// Reads an optional filter by state. Returns the name that HTTP routes use: `HELD` for `DELIVERY_STATE_HELD`. `name`
/// returns the protobuf name of a state, which starts with `prefix`.
pub(crate) fn state<S: TryFrom<i32>>(
    asked: i32,
    name: impl Fn(&S) -> &'static str,
    prefix: &str,
) -> Result<Option<&'static str>, Problem> {
    let state = S::try_from(asked).map_err(|_| Problem::malformed("status", "unknown number"))?;
    Ok(name(&state).strip_prefix(prefix).filter(|name| *name != "UNSPECIFIED"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_shop_proto::shop::OrderStatus;

    #[test]
    fn unknown_state_number_is_refused() {
        let of = |asked| {
            state(asked, OrderStatus::as_str_name, "ORDER_STATUS_").map_err(|problem| problem.name().to_owned())
        };
        assert_eq!(of(OrderStatus::Releasing.into()), Ok(Some("RELEASING")));
        assert_eq!((of(0), of(99)), (Ok(None), Err("malformed".into())), "an unknown filter must not match everything");
    }
}
