//! The client of the demo shop: orders and checkout, payment, stock, deliveries, vouchers, campaigns, accounts,
//! activity and sagas. [`Shop::services`] has the tools for operators.
//!
//! The messages are those of `corduroy.shop.v1`. Amounts are in cents. Order ids can be replaced by order refs
//! (`OS000001-ORD`).

/// Creates a function that calls a gRPC method over a given channel. It allows large responses, for lists.
macro_rules! method {
    ($client:ident::$method:ident) => {
        |channel, request| async move {
            $client::new(channel).max_decoding_message_size(64 << 20).$method(request).await
        }
    };
}

mod campaigns;
mod orders;
mod sagas;
mod services;

pub use corduroy_shop_proto::shop::{
    Account, AccountOrder, AccountVoucher, Campaign, CheckoutResponse, Counter, CreateCampaignRequest,
    CreateEventRequest, CreateOrderRequest, CreateValueOrderRequest, CustomerEvent, Day, Delivery, DeliveryState,
    Event, HoldOutcome, Item, Line, ListCampaignsRequest, ListCampaignsResponse, ListCustomerEventsRequest,
    ListCustomerEventsResponse, ListDeliveriesRequest, ListDeliveriesResponse, ListEventsRequest, ListEventsResponse,
    ListOrdersRequest, ListOrdersResponse, ListSagasRequest, ListSagasResponse, ListVouchersRequest,
    ListVouchersResponse, Order, OrderStatus, PlaceOrderRequest, Profile, RedeemVoucherRequest, Saga, SeedItemsRequest,
    SeedOrdersRequest, SeedUsersRequest, Source, UpdateCampaignRequest, UpdateEventRequest, User, Voucher, voucher,
};

use corduroy_client::{Channel, Client, Error, FirstNode, Services};
use tonic::{Request, Response, Status};

/// A client of the services of the demo shop. Clones share the session. Retries, errors and sessions are those of
/// [`Services`].
#[derive(Clone, Debug)]
pub struct Shop(Services);

impl Shop {
    /// Returns a client of the demo shop. The nodes must run its services.
    ///
    /// ```
    #[doc = include_str!("../../doc/client.rs")]
    /// use corduroy_client::Error;
    /// use corduroy_shop::client::CreateOrderRequest;
    ///
    /// let ada = shop.create_user().await?.user_id;
    /// let tea = shop.create_item(250).await?.item_id;
    /// shop.add_stock(&tea, 10).await?;
    ///
    /// let order = shop.create_order(CreateOrderRequest { customer_id: ada.clone(), ..Default::default() }).await?;
    /// shop.add_line(&order.order_id, &tea, 2).await?;
    /// let refused = shop.checkout(&order.order_id).await.expect_err("the customer has no credit");
    /// assert!(matches!(refused, Error::Refused { name, .. } if name == "out-of-credit"));
    ///
    /// shop.add_funds(&ada, 1000).await?;
    /// shop.checkout(&order.order_id).await?;
    /// assert_eq!((shop.user(&ada).await?.credit, shop.item(&tea).await?.stock), (500, 8));
    /// # Ok(()) }) }
    /// ```
    pub fn new(client: &Client) -> Self {
        Shop(client.services())
    }

    /// The client of all services, with the same session.
    pub fn services(&self) -> &Services {
        &self.0
    }

    /// Returns a client with a fixed idempotency key (1 to 255 visible ASCII characters), for one change. Repeating
    /// that change with the same key, from any process and after a crash, returns the same answer and has no further
    /// effect. Without a fixed key, each change gets a new one.
    ///
    /// ```
    #[doc = include_str!("../../doc/client.rs")]
    /// let ada = shop.with_key("sign-up-17").create_user().await?;
    /// assert_eq!(shop.with_key("sign-up-17").create_user().await?, ada);
    /// # Ok(()) }) }
    /// ```
    pub fn with_key(&self, key: impl Into<String>) -> Self {
        Shop(self.0.with_key(key))
    }

    /// Sends a change with an idempotency key. The partition of `home`, a key of the topic, decides on it. `None`: the
    /// call creates something, whose key is the idempotency key.
    async fn change<Q, A, F, Fut>(&self, topic: &str, home: Option<&str>, message: Q, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        self.0
            .change(home.map_or(FirstNode::LeaderOfNew(topic), |key| FirstNode::LeaderOf(topic, key)), message, send)
            .await
    }

    /// Sends a read. `home` is the key of the topic under which the data is stored.
    async fn read<Q, A, F, Fut>(&self, topic: &str, home: &str, message: Q, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        self.0.read(FirstNode::LeaderOf(topic, home), message, send).await
    }
}
