//! All HTTP routes of the shop. Each is declared beside its handler.
//!
//! Every node serves every route, and sends commands to the leader of their partition.
use crate::{
    ShopConfig, account, activity, automation, campaign, delivery,
    notifications::{self, RefusedOrders},
    order, payment, sagas, seeds, stock, voucher,
};
use corduroy::{
    Routes,
    http::{LIVENESS, READINESS},
};
use serde_json::{Value, json};

pub(crate) fn routes(config: &ShopConfig) -> Routes {
    let refused_orders = RefusedOrders::default();
    let routes = Routes::new()
        .merge(order::http::routes())
        .merge(order::listing::routes())
        .merge(order::placing::routes(refused_orders.clone()))
        .merge(order::delivering::routes())
        .merge(sagas::http::routes())
        .merge(payment::http::routes())
        .merge(stock::http::routes())
        .merge(delivery::http::routes())
        .merge(account::http::routes())
        .merge(activity::http::routes())
        .merge(voucher::http::routes())
        .merge(voucher::inbox::routes(config))
        .merge(campaign::http::routes(config.campaign_max_age))
        .merge(seeds::routes())
        .merge(notifications::routes(refused_orders))
        .merge(if config.automation { automation::routes() } else { Routes::new() })
        .alias("/liveness", LIVENESS)
        .alias("/readiness", READINESS);

    // Clients of the reference systems, whose APIs the shop reimplements (`tests/shop/coverage.md`), send `/Orders/` for `/orders`.
    describe_path_parameters(routes).lenient_paths()
}

fn describe_path_parameters(mut routes: Routes) -> Routes {
    let schemas: [(&[&str], Value); 9] = [
        (&["user_id", "customer", "customer_ref"], id("1")),
        (&["item_id"], id("3")),
        (&["id", "order_id", "order", "order_ref"], id("7")),
        (&["code"], id("0001V4Q8X2ZJ7C5D9N3M")),
        (&["quantity"], number(1, 1_000_000)),
        (&["amount", "price", "item_price", "starting_money", "starting_stock"], number(0, i64::MAX)),
        (&["n"], number(0, 1_000_000_000)),
        (&["n_items", "n_users"], number(1, 1_000_000_000)),
        (&["date"], json!({ "type": "string", "format": "date", "examples": ["2024-07-01"] })),
    ];

    for (names, schema) in schemas {
        routes = names.iter().fold(routes, |routes, name| routes.path_parameter(name, &schema));
    }
    routes
}

fn id(example: &str) -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9._~-]{1,64}$", "examples": [example] })
}

fn number(minimum: i64, maximum: i64) -> Value {
    json!({ "type": "integer", "minimum": minimum, "maximum": maximum, "examples": [10] })
}
