//! Seat booking: two services, a timer, a saga, a card processor and a read model.
//!
//! ```text
//! cargo run --bin booking -- up
//! curl localhost:8001/seats/A1 --json '"ada"'
//! curl localhost:8002/customers/ada
//! ```
pub mod billing;
mod sales;
pub mod seats;

use corduroy::prelude::*;
use seats::{Command, Order, Seat, Seats};

async fn hold(seats: Caller<Seats>, Path(seat): Path<String>, customer: Json<String>) -> Result<Json<Seat>, Problem> {
    let order = Order { id: seats.new_key(), seat: seat.clone(), customer: customer.0 };
    seats.send(&seat, &Command::Hold(order)).await.map(Json)
}

async fn show(seats: Caller<Seats>, Path(seat): Path<String>) -> Result<Json<Seat>, Problem> {
    Ok(Json(seats.get(&seat).await?.unwrap_or_default()))
}

pub fn app(seats: Seats) -> App {
    let routes = Routes::new()
        .route("/seats/{seat}", [get(show), post(hold)])
        .route("/customers/{customer}", get(sales::seats_of))
        .needs(Right::Read("seats"))
        // Accepts all cards, until the setting `cards.url` names a real processor.
        .route("/demo-cards", post(StatusCode::OK).public());

    let app = App::new("booking").service(seats).service(billing::Billing).projection(sales::open).http(routes);
    app.node(|node, settings| {
        let url = settings.get("cards.url").unwrap_or("http://127.0.0.1:8001/demo-cards".to_owned());
        node.effect(move |job| billing::call_processor(url, job))
    })
}
