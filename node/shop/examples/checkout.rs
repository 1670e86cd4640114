//! Buys one piece of an item at the demo shop of `cargo run -- up`. Create customers and items first:
//!
//!     curl -X POST localhost:8001/payment/batch_init/10/1000 localhost:8001/stock/batch_init/10/50/250
use corduroy_client::{Client, Error, ServiceClient};
use corduroy_shop_proto::{
    order::{self, Checkout, Line, OrderContract, Place, command::Command},
    payment::PaymentContract,
    stock::{StockContract, state::State},
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = Client::builder().endpoints(["127.0.0.1:7001"]).connect().await?;
    let shop = client.services();

    match buy(&shop, &uuid::Uuid::now_v7().to_string(), "0", "7").await {
        Ok(total) => println!("paid {total} cents"),
        Err(Error::Refused { name, message, .. }) => println!("refused ({name}): {message}"),
        Err(error) => return Err(error),
    }
    println!("{:?}", shop.get::<PaymentContract>("0").await?);
    Ok(())
}

/// Places an order and checks it out. Returns its total in cents. The customer pays once, even if nodes fail meanwhile.
pub(crate) async fn buy(shop: &ServiceClient, order_id: &str, customer: &str, item: &str) -> Result<i64, Error> {
    let Some(State::Item(offer)) = shop.get::<StockContract>(item).await?.and_then(|found| found.state) else {
        return Err(Error::Invalid(format!("item {item} does not exist")));
    };

    let line = Line { item: item.into(), quantity: 1, price: Some(offer.price), quoted: true };
    let place = Command::Place(Place { customer: customer.into(), lines: vec![line], ..Place::default() });
    shop.send::<OrderContract>(order_id, &order::Command { command: Some(place) }).await?;

    // The reply comes when the payment and stock services have both agreed.
    let checkout = Command::Checkout(Checkout::default());
    let reply = shop.send::<OrderContract>(order_id, &order::Command { command: Some(checkout) }).await?;
    Ok(reply.order.unwrap_or_default().gross)
}
