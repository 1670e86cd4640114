//! The gRPC service `Accounts`: customer accounts and their events.
use super::http as account;
use crate::{
    grpc::{RpcReply, ShopApi, instant, reply},
    ids,
    order::rules::{StatusNames, order_ref},
};
use corduroy_node::{http::Page, service::At};
use corduroy_shop_proto::{
    account::{CustomerEvent, Order, Profile, Voucher},
    order::Status,
    shop::{self as pb, accounts_server::Accounts},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Accounts for ShopApi {
    async fn get_account(&self, request: Request<pb::GetAccountRequest>) -> RpcReply<pb::Account> {
        let (call, request) = self.read(request)?;
        let get = async {
            let customer_id = ids::id("customer_id", &request.customer_id)?.to_owned();
            let account = account::get_account(&call, &customer_id).await?;
            Ok(pb::Account {
                customer_id,
                balance: account.balance,
                orders: account.orders.into_iter().map(order).collect(),
                vouchers: account.vouchers.into_iter().map(voucher).collect(),
                seq: account.seq,
            })
        };
        reply(&call, get).await
    }

    async fn list_customer_events(
        &self,
        request: Request<pb::ListCustomerEventsRequest>,
    ) -> RpcReply<pb::ListCustomerEventsResponse> {
        let (call, request) = self.read(request)?;
        let list = async {
            let limit = Page::new(String::new(), request.limit)?.limit();
            let customer = ids::id("customer_id", &request.customer_id)?;
            let page = account::events_of(&call, customer, request.after, limit).await?;
            let events = page.events.into_iter().map(event).collect();
            Ok(pb::ListCustomerEventsResponse { events, next: page.next.unwrap_or(0), first: page.first })
        };
        reply(&call, list).await
    }

    async fn set_profile(&self, request: Request<pb::SetProfileRequest>) -> RpcReply<pb::Profile> {
        let (call, request) = self.change("SetProfile", request)?;
        let update = async {
            let pb::Profile { display_name, contact } = request.profile.unwrap_or_default();
            let customer = ids::id("customer_id", &request.customer_id)?;
            let updated = account::update_profile(&call, customer, Profile { display_name, contact }).await?;
            Ok(pb::Profile { display_name: updated.display_name, contact: updated.contact })
        };
        reply(&call, update).await
    }
}

fn event((at, event): (At, CustomerEvent)) -> pb::CustomerEvent {
    pb::CustomerEvent {
        seq: event.seq,
        at: instant(event.source.as_ref().map_or(at.time.0, |source| source.time)),
        name: event.name,
        subjects: event.subjects,
        order_id: event.order.map(|order| order.id).unwrap_or_default(),
        balance: event.balance,
        source: event.source.map(|from| pb::Source {
            topic: from.topic,
            partition: from.partition,
            offset: from.offset,
        }),
    }
}

fn order(order: Order) -> pb::AccountOrder {
    let order_ref = if order.number > 0 { order_ref(order.number) } else { String::new() };
    let status = Status::try_from(order.status).unwrap_or_default();
    let status = StatusNames::of_status(status).grpc.into();
    pb::AccountOrder { order_id: order.id, order_ref, status, total: order.total }
}

fn voucher(Voucher { code, value, redeemed }: Voucher) -> pb::AccountVoucher {
    pb::AccountVoucher { code, value, redeemed }
}
