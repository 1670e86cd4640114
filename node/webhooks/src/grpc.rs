//! gRPC methods of webhooks.
use super::http::{self as webhooks, PendingCall};
use crate::{
    api::{
        self as pb,
        webhooks_server::{Webhooks, WebhooksServer},
    },
    proto::{Attempt, Change, Secrets, Status, Subscription},
};
use corduroy_node::{
    grpc::{GrpcCalls, MAX_REQUEST, RpcReply, duration, instant, reply},
    http::{Page, names},
};
use std::time::Duration;
use tonic::{Request, async_trait, service::RoutesBuilder};

struct Api(GrpcCalls);

pub(crate) fn add(calls: GrpcCalls, to: &mut RoutesBuilder) {
    to.add_service(WebhooksServer::new(Api(calls)).max_decoding_message_size(MAX_REQUEST));
}

#[async_trait]
impl Webhooks for Api {
    async fn create_subscription(&self, request: Request<pb::CreateSubscriptionRequest>) -> RpcReply<pb::Subscription> {
        let (call, asked) = self.0.change("CreateSubscription", request)?;
        let create = async {
            let wanted = Subscription {
                url: asked.url,
                topics: asked.topics,
                secrets: asked.secrets,
                types: asked.types,
                key: asked.key,
                ordered: asked.ordered,
                max_age: webhooks::max_age_micros("max_age", duration("max_age", asked.max_age)?)?,
                format: asked.format,
                ..Subscription::default()
            };
            Ok(to_proto(webhooks::subscribe(&call, wanted, asked.from_earliest).await?))
        };
        reply(&call, create).await
    }

    async fn list_subscriptions(
        &self,
        request: Request<pb::ListSubscriptionsRequest>,
    ) -> RpcReply<pb::ListSubscriptionsResponse> {
        let (call, asked) = self.0.read(request)?;
        let list = async {
            let (found, next) = webhooks::page_of(&call, &Page::new(asked.after, asked.limit)?).await?;
            let subscriptions = found.into_iter().map(to_proto).collect();
            Ok(pb::ListSubscriptionsResponse { subscriptions, next: next.unwrap_or_default() })
        };
        reply(&call, list).await
    }

    async fn get_subscription(&self, request: Request<pb::GetSubscriptionRequest>) -> RpcReply<pb::Subscription> {
        let (call, asked) = self.0.read(request)?;
        let get = async {
            let id = names::id("subscription_id", &asked.subscription_id)?;
            let (found, waiting) = webhooks::find(&call, id).await?;
            Ok(pb::Subscription { pending: waiting.into_iter().map(pending_to_proto).collect(), ..to_proto(found) })
        };
        reply(&call, get).await
    }

    async fn update_subscription(&self, request: Request<pb::UpdateSubscriptionRequest>) -> RpcReply<pb::Subscription> {
        let (call, asked) = self.0.change("UpdateSubscription", request)?;
        let update = async {
            let id = names::id("subscription_id", &asked.subscription_id)?;
            let status = asked.paused.map(|paused| if paused { Status::Paused } else { Status::Active }.into());
            let secrets = asked.secrets.map(|secrets| Secrets { names: secrets.names });
            let change = Change { status, url: asked.url, secrets };
            Ok(to_proto(webhooks::update(&call, id, change).await?))
        };
        reply(&call, update).await
    }

    async fn delete_subscription(
        &self,
        request: Request<pb::DeleteSubscriptionRequest>,
    ) -> RpcReply<pb::DeleteSubscriptionResponse> {
        let (call, asked) = self.0.change("DeleteSubscription", request)?;
        let delete = async {
            webhooks::delete(&call, names::id("subscription_id", &asked.subscription_id)?).await?;
            Ok(pb::DeleteSubscriptionResponse {})
        };
        reply(&call, delete).await
    }

    async fn test_subscription(
        &self,
        request: Request<pb::TestSubscriptionRequest>,
    ) -> RpcReply<pb::TestSubscriptionResponse> {
        let (call, asked) = self.0.change("TestSubscription", request)?;
        let test = async {
            webhooks::send_test(&call, names::id("subscription_id", &asked.subscription_id)?).await?;
            Ok(pb::TestSubscriptionResponse {})
        };
        reply(&call, test).await
    }
}

fn to_proto(found: Subscription) -> pb::Subscription {
    let result = |Attempt { id, at, result }| pb::WebhookResult { event_id: id, at: instant(at), result };
    let max_age = (found.max_age > 0).then(|| Duration::from_micros(found.max_age));
    pb::Subscription {
        format: webhooks::format_name(&found.format).to_owned(),
        paused: found.status() == Status::Paused,
        // Always fits: a duration of 64-bit microseconds has fewer seconds than an `i64` can hold.
        max_age: max_age.and_then(|age| age.try_into().ok()),
        subscription_id: found.id,
        url: found.url,
        topics: found.topics,
        secrets: found.secrets,
        types: found.types,
        key: found.key,
        ordered: found.ordered,
        reason: found.reason,
        created_at: instant(found.created_at),
        created_by: found.created_by,
        delivered: found.delivered,
        results: found.attempts.into_iter().map(result).collect(),
        pending: Vec::new(),
    }
}

fn pending_to_proto(PendingCall { id, failed, due, result }: PendingCall) -> pb::PendingCall {
    pb::PendingCall { event_id: id, failed, due: instant(due), result: result.unwrap_or_default() }
}
