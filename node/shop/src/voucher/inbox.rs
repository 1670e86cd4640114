//! The inbox: an HTTP route on which other systems report their orders, so that these earn vouchers too. The signature identifies the
//! sender (the issuer), and is verified before the message is parsed.
use super::rules::{InvalidField, Voucher, facts_of_message, key};
use crate::{config::ShopConfig, dates, ids, money, problems};
use corduroy::{
    ProblemKind,
    axum::{
        http::{HeaderMap, header},
        response::IntoResponse,
    },
    http::RawBody,
    prelude::*,
};
use corduroy_shop_proto::voucher::{self as pb, command::Command};
use corduroy_webhooks::signature;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::sync::Arc;

/// Bytes of an invalid message that its dead letter keeps.
const MAX_KEPT_BODY: usize = 16 << 10;

pub(crate) fn routes(config: &ShopConfig) -> Routes {
    const MESSAGE: &str = r#"{"payload":{"event":"Order.Updated","order":{"id":"7","netTotal":"150.00","vatRate":1900,
        "orderDate":"2024-07-01T12:00:00Z","deliverySent":true}}}"#;
    let order_events = post(order_events)
        .public()
        .summary("Receive a signed message about an order of another system")
        .header("webhook-id", "The id of the message, the same for a repeated one.")
        .header("webhook-timestamp", "Unix time in seconds, at most five minutes old.")
        .header("webhook-signature", "v1, followed by the base64 of HMAC-SHA-256 of id.timestamp.body.")
        .body::<Message>()
        .example(MESSAGE)
        .json::<Accepted>(StatusCode::ACCEPTED, "accepted; the order earns vouchers like any other")
        .refuses(&["not-signed", "refused", "rule-violated"]);
    Routes::new().route("/inbox/order-events", order_events).with_state(Arc::new(config.clone()))
}

/// A message. Missing fields are accepted here: the voucher service refuses them, which leaves a dead letter.
#[derive(Debug, Deserialize, JsonSchema)]
struct Message {
    payload: Option<Payload>,
}

#[derive(Serialize, JsonSchema)]
struct Accepted {
    id: String,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
struct Payload {
    event: Option<String>,
    order: Option<Order>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Order {
    id: Option<String>,
    net_total: Option<Box<RawValue>>,
    vat_rate: Option<u32>,
    order_date: Option<String>,
    delivery_sent: Option<bool>,
}

impl Message {
    /// Converts the message to a command, without `issuer` and `strategy`.
    fn parse(self) -> Result<pb::Receive, Problem> {
        let payload = self.payload.unwrap_or_default();
        let Order { id, net_total, vat_rate, order_date, delivery_sent } = payload.order.unwrap_or_default();
        let net = net_total.map(|raw| money::of_json("payload.order.netTotal", &raw)).transpose()?;
        let date = order_date.map(|text| dates::parse("payload.order.orderDate", &text)).transpose()?;
        let order = id.map(|id| ids::id("payload.order.id", &id).map(str::to_owned)).transpose()?;
        Ok(pb::Receive {
            event: payload.event,
            order,
            net,
            vat_bp: vat_rate,
            order_date: date,
            delivered: delivery_sent,
            ..pb::Receive::default()
        })
    }
}

async fn order_events(
    vouchers: Caller<Voucher>,
    State(config): State<Arc<ShopConfig>>,
    headers: HeaderMap,
    body: RawBody,
) -> Result<impl IntoResponse, Problem> {
    let issuer = config.inbox.issuer(|name| headers.get(name)?.to_str().ok(), &body.0, vouchers.now().0 / 1_000_000);
    let issuer = issuer.map_err(|error| Problem::new(problems::NOT_SIGNED, error.to_string()))?;

    // A signed message has an id. A message that is sent again with the same id takes effect once.
    let id = headers.get(signature::ID).and_then(|id| id.to_str().ok()).unwrap_or_default();
    vouchers.set_default_key(id)?;

    let mut message = pb::Receive { issuer: issuer.to_owned(), ..body.json::<Message>()?.parse()? };
    if facts_of_message(&message).is_err() {
        let body = String::from_utf8_lossy(&body.0);
        message.body = body[..body.floor_char_boundary(MAX_KEPT_BODY)].to_owned();
    }

    let strategies = &config.settings.voucher_strategies;
    if strategies.is_empty() {
        return Err(Problem::new(ProblemKind::REFUSED, "no voucher strategy is enabled: set `voucher.strategies`"));
    }

    // Different issuers may use the same id.
    let id_here = format!("{issuer}/{id}");
    for strategy in strategies {
        receive(&vouchers, &id_here, pb::Receive { strategy: strategy.name.to_owned(), ..message.clone() }).await?;
    }

    let location = [(header::LOCATION, format!("/vouchers?order={}", message.order()))];
    Ok((StatusCode::ACCEPTED, location, Json(Accepted { id: id.to_owned() })))
}

/// Sends a message to the partition that would have the voucher of its order. An invalid message becomes a dead letter
/// there. It blocks no other input, because each message has its own key.
async fn receive(vouchers: &Caller<Voucher>, id: &str, message: pb::Receive) -> Result<(), Problem> {
    let partition = vouchers.in_partition(vouchers.partition_of(&key(message.order(), &message.strategy))?);
    let step = partition.for_step(format!("{}/{id}", message.strategy));
    let invalid = facts_of_message(&message).err();

    let reply = step.send(&format!("inbox/{id}"), &pb::Command { command: Some(Command::Receive(message)) }).await;
    match (reply, invalid) {
        (Err(problem), Some(InvalidField { path, reason })) if problem.is(ProblemKind::FAULT) => {
            Err(Problem::rule(path, reason).with("deadLetterId", problem.extras().get("deadLetterId").cloned()))
        }
        (reply, _) => reply.map(drop),
    }
}
