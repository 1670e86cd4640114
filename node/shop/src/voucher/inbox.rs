//! The inbox: messages about orders of other systems. The signature identifies the sender, and is verified before the
//! message is parsed.
use super::rules::{InvalidField, Voucher, facts_of_message, key};
use crate::{config::ShopConfig, dates, ids, money};
use corduroy_node::{
    client::CommandError,
    http::{Answer, Call, HttpCall, Problem, idempotency},
    service::Contract as _,
};
use corduroy_proto::runtime::extra;
use corduroy_shop_proto::voucher::{self as pb, command::Command};
use corduroy_webhooks::signature;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::sync::Arc;

/// Bytes of an invalid message that its dead letter keeps.
const MAX_KEPT_BODY: usize = 16 << 10;

/// A message. Missing fields are accepted here: the voucher service refuses them, which leaves a dead letter.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct Message {
    payload: Option<Payload>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Accepted {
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

pub(crate) async fn order_events(request: Arc<HttpCall>, config: Arc<ShopConfig>) -> Result<Answer, Problem> {
    let issuer = config.inbox.issuer(|name| request.header(name), request.body(), request.call.now() / 1_000_000);
    let issuer = issuer.map_err(|error| Problem::new("not-signed", error.to_string()))?;
    // A signed message has an id. Sent again with the same id, it takes effect once.
    let id = request.header(signature::ID).unwrap_or_default().to_owned();
    request.call.set_default_key(&id)?;
    let mut message = pb::Receive { issuer: issuer.to_owned(), ..request.json::<Message>()?.parse()? };
    if facts_of_message(&message).is_err() {
        let body = String::from_utf8_lossy(request.body());
        message.body = body[..body.floor_char_boundary(MAX_KEPT_BODY)].to_owned();
    }
    // Different issuers may use the same id.
    let id_here = format!("{issuer}/{id}");
    let strategies = &config.settings.voucher_strategies;
    if strategies.is_empty() {
        return Err(Problem::new("refused", "no voucher strategy is enabled: set `voucher.strategies`"));
    }
    let order = message.order.clone().unwrap_or_default();
    for strategy in strategies {
        let message = pb::Receive { strategy: strategy.name.to_owned(), ..message.clone() };
        receive(&request.call, &id_here, message).await?;
    }
    Ok(Answer::json(&Accepted { id: id.to_owned() }).accepted_at(&format!("/vouchers?order={order}")))
}

/// Sends a message to the partition that would have the voucher of its order. An invalid message becomes a dead letter
/// there. It blocks no other input, because each message has its own key.
async fn receive(call: &Call, id: &str, message: pb::Receive) -> Result<(), Problem> {
    let order = message.order.as_deref().unwrap_or_default();
    let partition = call.partition_of::<Voucher>(&key(order, &message.strategy))?;
    let command_id = idempotency::derived(call.command_id(Voucher::NAME), &format!("{}/{id}", message.strategy));
    let invalid = facts_of_message(&message).err();
    let command = pb::Command { command: Some(Command::Receive(message)) };
    match (call.command_as::<Voucher>(command_id, partition, &format!("inbox/{id}"), &command).await, invalid) {
        (Ok(_), _) => Ok(()),
        (Err(CommandError::Refused(refusal)), Some(InvalidField { path, reason }))
            if refusal.value.name() == "fault" =>
        {
            let letter = refusal.value.extras().find_map(|(name, value)| match value {
                extra::Value::Text(letter) if name == "deadLetterId" => Some(letter.as_str()),
                _ => None,
            });
            Err(Problem::rule(path, reason).with("deadLetterId", letter))
        }
        (Err(error), _) => Err(Problem::of_command(&error, &format!("{}/{partition}", Voucher::NAME))),
    }
}
