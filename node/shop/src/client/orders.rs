//! Orders and checkout.
use super::{
    CheckoutResponse, CreateOrderRequest, CreateValueOrderRequest, ListOrdersRequest, ListOrdersResponse, Order,
    PlaceOrderRequest, SeedOrdersRequest, Shop,
};
use corduroy_client::Error;
use corduroy_shop_proto::shop::{self as pb, orders_client::OrdersClient};

/// Topic of the order service.
const TOPIC: &str = "order";

impl Shop {
    /// Creates an order, with or without items. [`Shop::add_line`] adds more.
    ///
    /// # Errors
    /// `Refused`, and those of all calls: see [`Shop`].
    pub async fn create_order(&self, request: CreateOrderRequest) -> Result<Order, Error> {
        self.change(TOPIC, None, request, method!(OrdersClient::create_order)).await
    }

    /// Places a paid order for an amount.
    ///
    /// # Errors
    /// `Refused`, and those of all calls: see [`Shop`].
    ///
    /// ```
    #[doc = include_str!("../../doc/client.rs")]
    /// use corduroy_shop::client::CreateValueOrderRequest;
    ///
    /// let order = shop.create_value_order(CreateValueOrderRequest { net: Some(15_000), ..Default::default() }).await?;
    /// assert_eq!(shop.deliver_next_order().await?.order_id, order.order_id);
    /// # Ok(()) }) }
    /// ```
    pub async fn create_value_order(&self, request: CreateValueOrderRequest) -> Result<Order, Error> {
        self.change(TOPIC, None, request, method!(OrdersClient::create_value_order)).await
    }

    /// Places an order with your own id, for items at given prices, and starts its checkout. [`Shop::order`] returns
    /// the outcome. Placing the same order again has no further effect.
    ///
    /// # Errors
    /// `Refused`: `id-conflict`, where another order has the id; `malformed`, `rule-violated`.
    pub async fn place_order(&self, request: PlaceOrderRequest) -> Result<Order, Error> {
        let order = request.order_id.clone();
        self.change(TOPIC, Some(&order), request, method!(OrdersClient::place_order)).await
    }

    /// Adds a line to an order, at the current price of the item.
    ///
    /// # Errors
    /// `Refused`: `unknown-order`, `unknown-item`, `order-busy`, `order-closed`, `rule-violated`.
    pub async fn add_line(&self, order: &str, item: &str, quantity: i64) -> Result<Order, Error> {
        let message = pb::AddLineRequest { order_id: order.to_owned(), item_id: item.to_owned(), quantity };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::add_line)).await
    }

    /// Removes the latest line of an item from an order.
    ///
    /// # Errors
    /// As [`Shop::add_line`].
    pub async fn remove_line(&self, order: &str, item: &str) -> Result<Order, Error> {
        let message = pb::RemoveLineRequest { order_id: order.to_owned(), item_id: item.to_owned() };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::remove_line)).await
    }

    /// Charges the user and takes the items from stock. A refused checkout changes nothing and can be retried.
    ///
    /// # Errors
    /// `Refused`: `out-of-credit`, `out-of-stock`, `account-missing`, `item-missing`, `price-changed`,
    /// `no-delivery-slot`, `checkout-timeout`, `checkout-cancelled`, `order-busy`, `order-closed`, `unknown-order`.
    pub async fn checkout(&self, order: &str) -> Result<CheckoutResponse, Error> {
        let message = pb::CheckoutRequest { order_id: order.to_owned(), r#async: false };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::checkout)).await
    }

    /// Starts the checkout of an order without waiting for the outcome. [`Shop::order`] returns it.
    ///
    /// # Errors
    /// `Refused`: `order-busy`, `order-closed`, `unknown-order`.
    pub async fn begin_checkout(&self, order: &str) -> Result<CheckoutResponse, Error> {
        let message = pb::CheckoutRequest { order_id: order.to_owned(), r#async: true };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::checkout)).await
    }

    /// Cancels an unpaid order for items, or an undelivered order for an amount.
    ///
    /// # Errors
    /// `Refused`: `unknown-order`, `order-closed`.
    pub async fn cancel_order(&self, order: &str) -> Result<Order, Error> {
        let message = pb::CancelOrderRequest { order_id: order.to_owned() };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::cancel_order)).await
    }

    /// Marks a confirmed order as delivered.
    ///
    /// # Errors
    /// `Refused`: `unknown-order`, `not-deliverable`.
    pub async fn deliver_order(&self, order: &str) -> Result<Order, Error> {
        let message = pb::DeliverOrderRequest { order_id: order.to_owned() };
        self.change(TOPIC, Some(order), message, method!(OrdersClient::deliver_order)).await
    }

    /// Marks the oldest undelivered order as delivered.
    ///
    /// # Errors
    /// `Refused`: `no-undelivered-order`.
    pub async fn deliver_next_order(&self) -> Result<Order, Error> {
        self.change(TOPIC, None, pb::DeliverNextOrderRequest {}, method!(OrdersClient::deliver_next_order)).await
    }

    /// Returns an order.
    ///
    /// # Errors
    /// `Refused`: `unknown-order`.
    pub async fn order(&self, order: &str) -> Result<Order, Error> {
        let message = pb::GetOrderRequest { order_id: order.to_owned() };
        self.read(TOPIC, order, message, method!(OrdersClient::get_order)).await
    }

    /// Returns one page of orders, ordered by id, that match the request.
    ///
    /// ```
    #[doc = include_str!("../../doc/client.rs")]
    /// use corduroy_shop::client::{CreateOrderRequest, ListOrdersRequest};
    /// # for _ in 0..3 {
    /// #     shop.create_order(CreateOrderRequest { customer_id: "ada".into(), ..Default::default() }).await?;
    /// # }
    ///
    /// let mut request = ListOrdersRequest { customer_id: "ada".into(), limit: Some(2), ..Default::default() };
    /// let mut count = 0;
    /// loop {
    ///     let page = shop.orders(request.clone()).await?;
    ///     count += page.orders.len();
    ///     if page.next.is_empty() {
    ///         break;
    ///     }
    ///     request.after = page.next;
    /// }
    /// assert_eq!(count, 3);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// Those of all calls: see [`Shop`]. `Unavailable` also while the index of orders is rebuilt.
    pub async fn orders(&self, request: ListOrdersRequest) -> Result<ListOrdersResponse, Error> {
        let customer = request.customer_id.clone();
        self.read(TOPIC, &customer, request, method!(OrdersClient::list_orders)).await
    }

    /// Creates the orders 0, 1, 2 and so on, each with two items, replacing existing ones.
    ///
    /// # Errors
    /// `Refused`: `rule-violated`.
    pub async fn seed_orders(&self, request: SeedOrdersRequest) -> Result<(), Error> {
        self.change(TOPIC, None, request, method!(OrdersClient::seed_orders)).await.map(drop)
    }
}
