//! Payment, stock, deliveries, vouchers, accounts and activity.
use super::{
    Account, Day, Delivery, Item, ListCustomerEventsRequest, ListCustomerEventsResponse, ListDeliveriesRequest,
    ListDeliveriesResponse, ListVouchersRequest, ListVouchersResponse, Profile, RedeemVoucherRequest, SeedItemsRequest,
    SeedUsersRequest, Shop, User, Voucher,
};
use corduroy_client::Error;
use corduroy_shop_proto::shop::{
    self as pb, accounts_client::AccountsClient, activities_client::ActivitiesClient,
    deliveries_client::DeliveriesClient, payments_client::PaymentsClient, stock_client::StockClient,
    vouchers_client::VouchersClient,
};

/// Users.
impl Shop {
    /// Creates a user without credit.
    ///
    /// # Errors
    /// Those of all calls: see [`Shop`].
    pub async fn create_user(&self) -> Result<User, Error> {
        self.change("payment", None, pb::CreateUserRequest {}, method!(PaymentsClient::create_user)).await
    }

    /// Adds credit to a user's account.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`, `rule-violated`.
    pub async fn add_funds(&self, user: &str, amount: i64) -> Result<User, Error> {
        let message = pb::AddFundsRequest { user_id: user.to_owned(), amount };
        self.change("payment", Some(user), message, method!(PaymentsClient::add_funds)).await
    }

    /// Takes credit from a user's account, without an order.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`, `out-of-credit`, `rule-violated`.
    pub async fn pay(&self, user: &str, amount: i64) -> Result<User, Error> {
        let message = pb::PayRequest { user_id: user.to_owned(), amount };
        self.change("payment", Some(user), message, method!(PaymentsClient::pay)).await
    }

    /// Returns a user's credit.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`.
    pub async fn user(&self, user: &str) -> Result<User, Error> {
        let message = pb::GetUserRequest { user_id: user.to_owned() };
        self.read("payment", user, message, method!(PaymentsClient::get_user)).await
    }

    /// Returns a customer's balance, orders and vouchers. It includes all changes that this `Shop` has made or read.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`, also if the customer has no events yet.
    pub async fn account(&self, customer: &str) -> Result<Account, Error> {
        let message = pb::GetAccountRequest { customer_id: customer.to_owned() };
        self.read("account", customer, message, method!(AccountsClient::get_account)).await
    }

    /// Returns one page of a customer's events, after the event with a `seq`.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`, also if the customer has no events yet.
    pub async fn customer_events(
        &self,
        request: ListCustomerEventsRequest,
    ) -> Result<ListCustomerEventsResponse, Error> {
        let customer = request.customer_id.clone();
        self.read("account", &customer, request, method!(AccountsClient::list_customer_events)).await
    }

    /// Sets a customer's name and contact.
    ///
    /// # Errors
    /// `Refused`: `unknown-user`, `rule-violated`.
    pub async fn set_profile(&self, customer: &str, profile: Profile) -> Result<Profile, Error> {
        let message = pb::SetProfileRequest { customer_id: customer.to_owned(), profile: Some(profile) };
        self.change("account", Some(customer), message, method!(AccountsClient::set_profile)).await
    }

    /// Creates the users 0, 1, 2 and so on, replacing existing ones.
    ///
    /// # Errors
    /// `Refused`: `rule-violated`.
    pub async fn seed_users(&self, request: SeedUsersRequest) -> Result<(), Error> {
        self.change("payment", None, request, method!(PaymentsClient::seed_users)).await.map(drop)
    }
}

/// Items.
impl Shop {
    /// Creates an item without stock.
    ///
    /// # Errors
    /// `Refused`: `rule-violated`.
    pub async fn create_item(&self, price: i64) -> Result<Item, Error> {
        self.change("stock", None, pb::CreateItemRequest { price }, method!(StockClient::create_item)).await
    }

    /// Adds pieces to the stock of an item.
    ///
    /// # Errors
    /// `Refused`: `unknown-item`, `rule-violated`.
    pub async fn add_stock(&self, item: &str, amount: i64) -> Result<Item, Error> {
        let message = pb::AddStockRequest { item_id: item.to_owned(), amount };
        self.change("stock", Some(item), message, method!(StockClient::add_stock)).await
    }

    /// Removes pieces from the stock of an item.
    ///
    /// # Errors
    /// `Refused`: `unknown-item`, `out-of-stock`, `rule-violated`.
    pub async fn subtract_stock(&self, item: &str, amount: i64) -> Result<Item, Error> {
        let message = pb::SubtractStockRequest { item_id: item.to_owned(), amount };
        self.change("stock", Some(item), message, method!(StockClient::subtract_stock)).await
    }

    /// Returns the price and free stock of an item.
    ///
    /// # Errors
    /// `Refused`: `unknown-item`.
    pub async fn item(&self, item: &str) -> Result<Item, Error> {
        let message = pb::GetItemRequest { item_id: item.to_owned() };
        self.read("stock", item, message, method!(StockClient::get_item)).await
    }

    /// Creates the items 0, 1, 2 and so on, replacing existing ones.
    ///
    /// # Errors
    /// `Refused`: `rule-violated`.
    pub async fn seed_items(&self, request: SeedItemsRequest) -> Result<(), Error> {
        self.change("stock", None, request, method!(StockClient::seed_items)).await.map(drop)
    }
}

/// Deliveries, vouchers and activity.
impl Shop {
    /// Returns the delivery of an order.
    ///
    /// # Errors
    /// `Refused`: `unknown-delivery`, if the order is not confirmed or needs no delivery.
    pub async fn delivery(&self, order: &str) -> Result<Delivery, Error> {
        let message = pb::GetDeliveryRequest { order_id: order.to_owned() };
        self.read("delivery", order, message, method!(DeliveriesClient::get_delivery)).await
    }

    /// Returns one page of deliveries, ordered by order id.
    ///
    /// # Errors
    /// As [`Shop::orders`].
    pub async fn deliveries(&self, request: ListDeliveriesRequest) -> Result<ListDeliveriesResponse, Error> {
        self.read("delivery", "", request, method!(DeliveriesClient::list_deliveries)).await
    }

    /// Returns a voucher by its code.
    ///
    /// # Errors
    /// `Refused`: `unknown-voucher`.
    pub async fn voucher(&self, code: &str) -> Result<Voucher, Error> {
        let message = pb::GetVoucherRequest { code: code.to_owned() };
        self.read("voucher", code, message, method!(VouchersClient::get_voucher)).await
    }

    /// Returns one page of vouchers, ordered by the order that earned them.
    ///
    /// # Errors
    /// As [`Shop::orders`].
    pub async fn vouchers(&self, request: ListVouchersRequest) -> Result<ListVouchersResponse, Error> {
        self.read("voucher", "", request, method!(VouchersClient::list_vouchers)).await
    }

    /// Redeems a voucher. Each voucher can be redeemed once.
    ///
    /// # Errors
    /// `Refused`: `unknown-voucher`, `voucher-redeemed`, `voucher-expired`, `voucher-owner`.
    pub async fn redeem_voucher(&self, request: RedeemVoucherRequest) -> Result<Voucher, Error> {
        let code = request.code.clone();
        self.change("voucher", Some(&code), request, method!(VouchersClient::redeem_voucher)).await
    }

    /// Returns the event counts of a day (UTC), such as `2024-07-01`.
    ///
    /// # Errors
    /// `Refused`: `malformed`.
    pub async fn day(&self, date: &str) -> Result<Day, Error> {
        let message = pb::GetDayRequest { date: date.to_owned() };
        self.read("activity", date, message, method!(ActivitiesClient::get_day)).await
    }
}
