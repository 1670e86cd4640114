//! The gRPC service `Operators`: dead letters, timers and the states of aggregates.
use super::{
    dead_letters::{self as letters, DeadLetter, Filter, RedriveResult},
    inspect::{self, Moment, PastAggregate},
    timers,
};
use crate::{
    client::HistoryEvent,
    grpc::{GrpcCalls, RpcReply, instant, micros, non_empty, reply},
    http::{Page, ServicePartition},
    service::{Content, Decoder},
};
use bytes::Bytes;
use corduroy_proto::operators::{self as pb, inspect_request::At, operators_server::Operators};
use tonic::{Request, async_trait};

#[async_trait]
impl Operators for GrpcCalls {
    async fn list_dead_letters(
        &self,
        request: Request<pb::ListDeadLettersRequest>,
    ) -> RpcReply<pb::ListDeadLettersResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let page = Page::new(asked.after, asked.limit)?;
            let found = letters::page_of(&call, &filter(asked.filter), &page).await?;
            Ok(pb::ListDeadLettersResponse {
                letters: found.letters.into_iter().map(letter).collect(),
                next: found.more.unwrap_or_default(),
                count: found.count as u64,
            })
        };
        reply(&call, list).await
    }

    async fn get_dead_letter(&self, request: Request<pb::GetDeadLetterRequest>) -> RpcReply<pb::DeadLetter> {
        let (call, asked) = self.read(request)?;
        let get = async {
            let (found, input) = letters::find(&call, &asked.letter_id).await?;
            let record = input.event.clone();
            let input = content(found.decode(&call, &input), input.event.map_or(input.command, |event| event.value));
            Ok(pb::DeadLetter { input: Some(input), record, ..letter(found) })
        };
        reply(&call, get).await
    }

    async fn redrive_dead_letter(
        &self,
        request: Request<pb::RedriveDeadLetterRequest>,
    ) -> RpcReply<pb::RedriveDeadLettersResponse> {
        let (call, asked) = self.change("RedriveDeadLetter", request)?;
        let redrive = async { letters::retry(&call, &asked.letter_id).await.map(counts) };
        reply(&call, redrive).await
    }

    async fn redrive_dead_letters(
        &self,
        request: Request<pb::RedriveDeadLettersRequest>,
    ) -> RpcReply<pb::RedriveDeadLettersResponse> {
        let (call, asked) = self.change("RedriveDeadLetters", request)?;
        let redrive = async { letters::retry_all(&call, &filter(asked.filter)).await.map(counts) };
        reply(&call, redrive).await
    }

    async fn discard_dead_letter(
        &self,
        request: Request<pb::DiscardDeadLetterRequest>,
    ) -> RpcReply<pb::DiscardDeadLetterResponse> {
        let (call, asked) = self.change("DiscardDeadLetter", request)?;
        let discard = async {
            letters::discard_letter(&call, &asked.letter_id, &asked.reason).await?;
            Ok(pb::DiscardDeadLetterResponse {})
        };
        reply(&call, discard).await
    }

    async fn list_timers(&self, request: Request<pb::ListTimersRequest>) -> RpcReply<pb::ListTimersResponse> {
        let (call, asked) = self.read(request)?;
        let list = async {
            let (service, key) = (non_empty(asked.service), non_empty(asked.key));
            let limit = Page::new(String::new(), asked.limit)?.limit();
            let found = timers::earliest(&call, service.as_deref(), key.as_deref(), limit).await?;
            let timer = |found: timers::Timer| pb::Timer {
                timer_id: found.id,
                name: found.name,
                error: found.error.unwrap_or_default(),
                service: found.service,
                key: found.key,
                due: instant(found.due),
                command: Some(content(Content { name: found.command, data: found.data }, found.encoded)),
            };
            Ok(pb::ListTimersResponse { timers: found.into_iter().map(timer).collect() })
        };
        reply(&call, list).await
    }

    async fn inspect(&self, request: Request<pb::InspectRequest>) -> RpcReply<pb::Inspected> {
        let (call, asked) = self.read(request)?;
        let inspect = async {
            let moment = match asked.at {
                None => Moment::Now,
                Some(At::Offset(offset)) => Moment::Offset(offset),
                Some(At::Time(time)) => Moment::Time(micros("time", Some(time))?.unwrap_or_default()),
            };
            let PastAggregate { at, key, replayed } =
                inspect::aggregate_at(&call, &asked.service, &asked.key, moment).await?;
            let decoder = call.services().decoder(at.service);
            Ok(pb::Inspected {
                service: at.service.to_owned(),
                partition: at.partition,
                key,
                offset: replayed.last.map(|(offset, _)| offset),
                at: replayed.last.and_then(|(_, time)| instant(time.0)),
                state: replayed.state.map(|state| content(decoder.state(&state), state)),
                events: replayed.events.iter().map(|made| event(&at, &decoder, made)).collect(),
                earlier: replayed.earlier,
            })
        };
        reply(&call, inspect).await
    }
}

fn counts(RedriveResult { redriven, queued, failed }: RedriveResult) -> pb::RedriveDeadLettersResponse {
    pb::RedriveDeadLettersResponse { redriven: redriven + queued, failed }
}

fn filter(asked: Option<pb::DeadLetterFilter>) -> Filter {
    let pb::DeadLetterFilter { service, reason, key } = asked.unwrap_or_default();
    Filter { service: non_empty(service), reason: non_empty(reason), key: non_empty(key) }
}

fn letter(found: DeadLetter) -> pb::DeadLetter {
    pb::DeadLetter {
        letter_id: found.id,
        service: found.service,
        partition: found.partition,
        key: found.key,
        reason: found.reason,
        error: found.error,
        source: found.source.map(|from| pb::Source {
            topic: from.topic,
            partition: from.partition,
            offset: from.offset,
        }),
        tries: found.tries,
        redriven: found.redriven,
        blocked: found.blocked,
        first_at: instant(found.first_at),
        last_at: instant(found.last_at),
        again_at: instant(found.again_at),
        input: None,
        record: None,
    }
}

fn content(decoded: Content, encoded: Bytes) -> pb::Content {
    pb::Content { name: decoded.name, json: decoded.data.to_string(), encoded }
}

fn event(at: &ServicePartition<'_>, decoder: &Decoder, made: &HistoryEvent) -> pb::InspectedEvent {
    pb::InspectedEvent {
        offset: made.offset,
        at: instant(made.time.0),
        term: made.term,
        event: Some(content(decoder.event(&made.event), made.event.clone())),
        cause: made.cause.as_ref().map_or_else(String::new, |cause| inspect::cause_text(at, cause)),
    }
}
