//! Orders over gRPC: the service `corduroy.shop.v1.Orders`.
use super::{
    delivering, http as orders, listing, lookup, placing,
    rules::{StatusNames, hold_status, order_ref, total},
};
use crate::{
    grpc::{RpcReply, ShopApi, instant, micros, non_empty, reply, state},
    ids, seeds,
};
use corduroy_node::http::{Call, Page, Problem};
use corduroy_shop_proto::{
    order::{HoldStatus, Kind, Line, Order, Participant, Place},
    shop::{self as pb, HoldOutcome, OrderStatus, orders_server::Orders},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Orders for ShopApi {
    async fn create_order(&self, request: Request<pb::CreateOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("CreateOrder", request)?;
        let place = async {
            let customer = ids::id("customer_id", &asked.customer_id)?.to_owned();
            let line = |line: Line| Line { price: None, ..line };
            let lines = lines(&asked.lines)?.into_iter().map(line).collect();
            let place = Place { customer, lines, needs_delivery: !asked.without_delivery, ..Place::default() };
            Ok(proto(&orders::place(&call, place).await?))
        };
        reply(&call, place_or_notify(&call, "", &asked.customer_id, place)).await
    }

    async fn create_value_order(&self, request: Request<pb::CreateValueOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("CreateValueOrder", request)?;
        let place = async {
            let net = ids::not_negative("net", asked.net.unwrap_or(placing::DEFAULT_NET))?;
            let customer = ids::id_or_none("customer_id", &asked.customer_id)?.to_owned();
            let order_date = micros("order_date", asked.order_date)?;
            let place = Place { customer, kind: Kind::Value.into(), net, order_date, ..Place::default() };
            Ok(proto(&orders::place(&call, place).await?))
        };
        reply(&call, place_or_notify(&call, "", &asked.customer_id, place)).await
    }

    async fn place_order(&self, request: Request<pb::PlaceOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("PlaceOrder", request)?;
        let place = async {
            let (id, customer) = (ids::id("order_id", &asked.order_id)?, ids::id("customer_id", &asked.customer_id)?);
            let lines = lines(&asked.lines)?;
            if let Some(at) = lines.iter().position(|line| line.price.is_none()) {
                return Err(Problem::malformed(&format!("lines[{at}].price"), "the field is missing"));
            }
            let lines = lines.into_iter().map(|line| Line { quoted: true, ..line }).collect();
            Ok(proto(&placing::place_priced(&call, id, customer.to_owned(), lines, !asked.without_delivery).await?))
        };
        reply(&call, place_or_notify(&call, &asked.order_id, &asked.customer_id, place)).await
    }

    async fn add_line(&self, request: Request<pb::AddLineRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("AddLine", request)?;
        let add = async {
            let order = ids::id("order_id", &asked.order_id)?;
            let item = ids::id("item_id", &asked.item_id)?;
            Ok(proto(&orders::add_line(&call, order, item, asked.quantity).await?))
        };
        reply(&call, add).await
    }

    async fn remove_line(&self, request: Request<pb::RemoveLineRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("RemoveLine", request)?;
        let remove = async {
            let order = ids::id("order_id", &asked.order_id)?;
            let item = ids::id("item_id", &asked.item_id)?;
            Ok(proto(&orders::remove_line(&call, order, item).await?.0))
        };
        reply(&call, remove).await
    }

    async fn checkout(&self, request: Request<pb::CheckoutRequest>) -> RpcReply<pb::CheckoutResponse> {
        let (call, asked) = self.change("Checkout", request)?;
        let checkout = async {
            let (order, already_paid) =
                orders::check_out(&call, ids::id("order_id", &asked.order_id)?, asked.r#async).await?;
            Ok(pb::CheckoutResponse { order: Some(proto(&order)), already_paid })
        };
        reply(&call, checkout).await
    }

    async fn cancel_order(&self, request: Request<pb::CancelOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("CancelOrder", request)?;
        let cancel = async { Ok(proto(&orders::cancel_order(&call, ids::id("order_id", &asked.order_id)?).await?)) };
        reply(&call, cancel).await
    }

    async fn deliver_order(&self, request: Request<pb::DeliverOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.change("DeliverOrder", request)?;
        let deliver = async { Ok(proto(&delivering::mark_one(&call, ids::id("order_id", &asked.order_id)?).await?)) };
        reply(&call, deliver).await
    }

    async fn deliver_next_order(&self, request: Request<pb::DeliverNextOrderRequest>) -> RpcReply<pb::Order> {
        let (call, _) = self.change("DeliverNextOrder", request)?;
        reply(&call, async { Ok(proto(&delivering::mark_next(&call).await?)) }).await
    }

    async fn get_order(&self, request: Request<pb::GetOrderRequest>) -> RpcReply<pb::Order> {
        let (call, asked) = self.read(request)?;
        let get = async { Ok(proto(&lookup::order_named(&call, ids::id("order_id", &asked.order_id)?).await?)) };
        reply(&call, get).await
    }

    async fn list_orders(&self, request: Request<pb::ListOrdersRequest>) -> RpcReply<pb::ListOrdersResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let page = Page::new(asked.after, asked.limit)?;
            let customer = non_empty(asked.customer_id);
            let from = micros("from", asked.from)?;
            let to = micros("to", asked.to)?;
            let filter = listing::OrderFilter {
                customer: customer.as_deref(),
                status: state(asked.status, OrderStatus::as_str_name, "ORDER_STATUS_")?,
                dates: from.unwrap_or(0)..=to.unwrap_or(u64::MAX),
                ..listing::OrderFilter::default()
            };
            let (orders, next) = listing::page_of(&call, &filter, &page).await?;
            let orders = orders.iter().map(proto).collect();
            Ok(pb::ListOrdersResponse { orders, next: next.unwrap_or_default() })
        };
        reply(&call, list).await
    }

    async fn seed_orders(&self, request: Request<pb::SeedOrdersRequest>) -> RpcReply<pb::SeedOrdersResponse> {
        let (call, asked) = self.change("SeedOrders", request)?;
        let seed = async {
            let items = ids::nonzero("items", asked.items)?;
            let users = ids::nonzero("users", asked.users)?;
            let orders = ids::seed_count("orders", asked.orders)?;
            let price = ids::not_negative("price", asked.price)?;
            seeds::new_orders(&call, orders, items, users, price).await?;
            Ok(pb::SeedOrdersResponse {})
        };
        reply(&call, seed).await
    }
}

/// Places an order. If the request is invalid, this node notifies its subscribers of the refusal.
async fn place_or_notify(
    call: &Call,
    order: &str,
    customer: &str,
    place: impl Future<Output = Result<pb::Order, Problem>>,
) -> Result<pb::Order, Problem> {
    place.await.inspect_err(|problem| placing::notify_refusal(call, problem, order, customer))
}

fn lines(asked: &[pb::Line]) -> Result<Vec<Line>, Problem> {
    let line = |(at, line): (usize, &pb::Line)| {
        let item = ids::id(&format!("lines[{at}].item_id"), &line.item_id)?.to_owned();
        Ok(Line { item, quantity: line.quantity, price: line.price, quoted: false })
    };
    asked.iter().enumerate().map(line).collect()
}

/// The order as a message of the API.
fn proto(order: &Order) -> pb::Order {
    let is_value = order.kind() == Kind::Value;
    let line = |line: &Line| pb::Line { item_id: line.item.clone(), quantity: line.quantity, price: line.price };
    pb::Order {
        order_id: order.id.clone(),
        order_ref: order_ref(order.number),
        customer_id: order.customer.clone(),
        status: StatusNames::of(order).grpc.into(),
        lines: order.lines.iter().map(line).collect(),
        total: total(order),
        net: is_value.then_some(order.net),
        vat_rate: is_value.then_some(order.vat_bp),
        order_date: instant(order.order_date),
        delivered_at: instant(order.delivered_at),
        attempt: order.attempt,
        last_refusal: order.last_refusal.as_ref().map(|refusal| refusal.reason.clone()),
        vouchers: order.vouchers.iter().map(|voucher| voucher.code.clone()).collect(),
        payment: outcome(order, Participant::Payment).into(),
        stock: outcome(order, Participant::Stock).into(),
    }
}

fn outcome(order: &Order, participant: Participant) -> HoldOutcome {
    match hold_status(order, participant) {
        HoldStatus::Asked => HoldOutcome::Unspecified,
        HoldStatus::Held => HoldOutcome::Held,
        HoldStatus::Refused => HoldOutcome::Refused,
        HoldStatus::Voided => HoldOutcome::Voided,
    }
}
