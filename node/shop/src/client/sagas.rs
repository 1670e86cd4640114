//! Running checkouts.
use super::{ListSagasRequest, ListSagasResponse, Saga, Shop};
use corduroy_client::Error;
use corduroy_shop_proto::shop::{self as pb, sagas_client::SagasClient};

/// Sagas.
impl Shop {
    /// Returns one page of running checkouts, ordered by order id.
    ///
    /// # Errors
    /// As [`Shop::orders`].
    pub async fn sagas(&self, request: ListSagasRequest) -> Result<ListSagasResponse, Error> {
        self.read("order", "", request, method!(SagasClient::list_sagas)).await
    }

    /// Returns the steps of an order in all services.
    ///
    /// # Errors
    /// `Refused`: `unknown-order`.
    pub async fn saga(&self, order: &str) -> Result<Saga, Error> {
        let message = pb::GetSagaRequest { order_id: order.to_owned() };
        self.read("order", order, message, method!(SagasClient::get_saga)).await
    }
}
