//! `/notifications`: notifications about orders over a WebSocket.
//!
//! Each notification has a position: how far the client has read in each partition. A client that reconnects sends it as `after`.
use super::{
    notification::{Filter, Notification},
    refused_orders::{RefusedOrder, RefusedOrders},
};
use crate::order::rules::{Order, subjects};
use corduroy::{
    ProblemKind,
    axum::{
        extract::ws::{
            CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code,
            rejection::WebSocketUpgradeRejection,
        },
        response::{IntoResponse as _, Response},
    },
    log::{Consistency, Log, LogError},
    prelude::*,
    service::partition_of,
    streams::{
        self, Position, check_not_lost, check_not_past_end, ends, node_stopping, split_restore_id, with_restore_id,
    },
};
use futures::StreamExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use std::{collections::VecDeque, ops::Range, pin::pin};
use tokio::{
    sync::broadcast::Receiver,
    time::{interval, timeout},
};

/// A client that does not accept a message within this time is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of pings, which detect lost clients.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum size of a message from the client, in bytes. Its messages are ignored.
const MAX_MESSAGE: usize = 4 << 10;

/// A record of which the client has received only some notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartialRecord {
    partition: u32,
    offset: u64,
    /// Number of the last notification that the client has received.
    received: usize,
}

impl PartialRecord {
    fn parse(partition: &str, offset: &str, received: &str) -> Option<Self> {
        Some(PartialRecord {
            partition: partition.parse().ok()?,
            offset: offset.parse().ok()?,
            received: received.parse().ok()?,
        })
    }
}

/// The notifications of one client.
struct NotificationStream {
    topic: &'static str,
    records: streams::RecordStream,
    filter: Filter,
    position: Position,
    partial: Option<PartialRecord>,
    /// Identifies the last restore of the cluster from a backup. Positions include it, because a restore can reuse offsets.
    restore_id: u64,
    /// Notifications about records that were read, but not sent yet.
    waiting: VecDeque<Notification>,
}

pub(crate) fn routes(refused: RefusedOrders) -> Routes {
    // The handler checks the right to the topic that it reads.
    let notifications = get(notifications)
        .signed_in()
        .summary("Stream notifications about orders over a WebSocket")
        .query::<NotificationQuery>()
        .media("application/json")
        .response(StatusCode::SWITCHING_PROTOCOLS, "messages; `after` resumes the stream")
        .refuses(&["no-longer-kept", "rule-violated"]);
    Routes::new().route("/notifications", notifications).alias("/ws", "/notifications").with_state(refused)
}

#[derive(Deserialize, JsonSchema)]
struct NotificationQuery {
    /// Only messages for this customer, numbered without gaps by `seq`.
    customer: Option<String>,
    /// Only messages about this order.
    order: Option<String>,
    /// Only these subjects, by name or alias, such as ORDER_FINALISED_SUCCESS,PAYMENT_PROCESSED_ERROR.
    subjects: Option<String>,
    /// Only messages after this id or position.
    after: Option<String>,
    /// `reservation`: only the four messages of a reservation.
    profile: Option<String>,
}

impl NotificationQuery {
    fn filter(&self) -> Result<Filter, Problem> {
        let mut filter = Filter { customer: self.customer.clone(), order: self.order.clone(), ..Filter::default() };
        for name in self.subjects.iter().flat_map(|names| names.split(',')) {
            let unknown = || Problem::rule("subjects", format!("unknown subject {name}"));
            filter.subjects.push(subjects::find(name.trim()).ok_or_else(unknown)?.name);
        }

        match self.profile.as_deref() {
            None => {}
            Some("reservation") => filter.reservation = true,
            Some(_) => return Err(Problem::rule("profile", "unknown profile: expected reservation")),
        }
        Ok(filter)
    }
}

async fn notifications(
    orders: Caller<Order>,
    State(refused): State<RefusedOrders>,
    Query(query): Query<NotificationQuery>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, Problem> {
    let log = orders.services().log()?.clone();
    let stream = open_stream(&orders, query, &log).await?;
    let upgrade = upgrade.map_err(|_| Problem::malformed("Upgrade", "expected a WebSocket request"))?;

    // A client that disconnects before the first notification can resume here, too.
    let begin = [("corduroy-position", stream.show_position())];
    let refused = refused.subscribe();
    let upgrade = upgrade.max_message_size(MAX_MESSAGE).max_frame_size(MAX_MESSAGE);
    let response = upgrade.on_upgrade(async move |socket| {
        let access_lost = orders.access_lost(Right::Read(stream.topic));
        serve(socket, stream, refused, log, access_lost).await;
    });
    Ok((begin, response).into_response())
}

async fn open_stream(
    orders: &Caller<Order>,
    query: NotificationQuery,
    log: &Log,
) -> Result<NotificationStream, Problem> {
    let filter = query.filter()?;

    let topic = if filter.customer.is_some() { "account" } else { "order" };
    orders.require(Right::Read(topic))?;
    let count = log.partition_count(topic).unwrap_or(0);
    if count == 0 {
        return Err(
            Problem::new(ProblemKind::NO_QUORUM, format!("topic {topic} does not exist")).with("partition", topic)
        );
    }

    // All events of a customer are in one partition.
    let partitions = match &filter.customer {
        Some(customer) => vec![partition_of(customer, count)],
        None => (0..count).collect(),
    };

    let (position, partial) = match query.after.as_deref() {
        None => (ends(log, topic, &partitions).await?, None),
        Some(text) => resume(log, topic, &partitions, text).await?,
    };

    let records = orders.follow(topic, &partitions, &position, streams::OnTrim::Fail)?;
    let restore_id = log.restore_id().map_err(|error| Problem::of_read(&error, topic))?;
    Ok(NotificationStream { topic, records, filter, position, partial, restore_id, waiting: VecDeque::new() })
}

/// Parses `after`, and checks that the log can continue there.
async fn resume(
    log: &Log,
    topic: &str,
    partitions: &[u32],
    text: &str,
) -> Result<(Position, Option<PartialRecord>), Problem> {
    let streams::PositionText { position: text, restore_id } = split_restore_id(text);
    let (position, partial) = after(text, partitions)
        .ok_or_else(|| Problem::malformed("after", "expected a position, or an id if `customer` is given"))?;

    // The id of a notification has no colon, and does not say which restore it belongs to.
    if text.contains(':') {
        let mut received = position.clone();
        if let Some(partial) = partial {
            received.advance(partial.partition, partial.offset);
        }
        check_not_lost(log, topic, partitions, &received, restore_id, "after")?;
    }
    check_not_past_end(log, topic, partitions, &position, "after").await?;
    check_kept(log, topic, partitions, &position).await?;

    Ok((position, partial))
}

/// Refuses a position before the start of a partition, because the client would miss notifications.
async fn check_kept(log: &Log, topic: &str, partitions: &[u32], position: &Position) -> Result<(), Problem> {
    for number in partitions {
        if position.since(*number).is_none()
            && let Ok(Range { start, .. }) = log.offsets(topic, *number, Consistency::Stale).await
            && position.next(*number) < start
        {
            let partition = format!("{topic}/{number}");
            return Err(Problem::of_read(&LogError::Trimmed { partition: partition.clone(), start }, &partition));
        }
    }
    Ok(())
}

/// Parses `after`: what the client has received. It is the position of a notification, which may be between two
/// notifications about the same record (`0:17,1:20-0`). If a single partition is read, it can also be the id of a
/// notification.
fn after(text: &str, partitions: &[u32]) -> Option<(Position, Option<PartialRecord>)> {
    let parts: Vec<&str> = text.split('-').collect();
    let (whole, partial) = match parts[..] {
        [partition, offset, number] if partitions.len() == 1 => {
            (String::new(), Some(PartialRecord::parse(partition, offset, number)?))
        }
        [received, number] if !received.is_empty() => {
            let (before, last) = received.rsplit_once(',').unwrap_or(("", received));
            let (partition, offset) = last.split_once(':')?;
            (before.to_owned(), Some(PartialRecord::parse(partition, offset, number)?))
        }
        _ if text.is_empty() => return None,
        _ => (text.to_owned(), None),
    };

    let mut position = Position::parse(&whole, None)?;
    if let Some(partial) = partial {
        position.start_at(partial.partition, partial.offset);
    }

    let is_here = partial.is_none_or(|partial| partitions.contains(&partial.partition));
    (is_here && position.is_within(partitions)).then_some((position, partial))
}

impl NotificationStream {
    /// The position after the records that were read, as a client gets it.
    fn show_position(&self) -> String {
        with_restore_id(self.position.show(None), self.restore_id)
    }

    /// The next notification. Waits for new events. `None`: the log cannot be read any more.
    async fn next(&mut self) -> Option<Notification> {
        while self.waiting.is_empty() {
            let streams::PartitionRecord { partition, record } = self.records.next().await?.ok()?;
            let mut notifications = self.filter.for_record(self.topic, partition, &record);
            if let Some(partial) =
                self.partial.take_if(|partial| partial.partition == partition && partial.offset == record.offset)
            {
                notifications.retain(|notification| is_after(notification, partial.received));
            }

            // A client that disconnects between two notifications about one record resumes between them.
            let last = notifications.len().saturating_sub(1);
            let before = self.position.without(partition);
            for (index, mut notification) in notifications.into_iter().enumerate() {
                notification.position = if index == last {
                    self.position.advance(partition, record.offset);
                    self.show_position()
                } else {
                    let number = notification.id.rsplit('-').next().unwrap_or_default();
                    let here = format!("{partition}:{}-{number}", record.offset);
                    with_restore_id(if before.is_empty() { here } else { format!("{before},{here}") }, self.restore_id)
                };
                self.waiting.push_back(notification);
            }
            self.position.advance(partition, record.offset);
        }
        self.waiting.pop_front()
    }
}

/// Whether a notification follows the one with this number, among the notifications about its record.
fn is_after(notification: &Notification, number: usize) -> bool {
    let own = notification.id.rsplit('-').next().and_then(|own| own.parse::<usize>().ok());
    own.is_none_or(|own| own > number)
}

async fn serve(
    mut socket: WebSocket,
    mut stream: NotificationStream,
    mut refused: Receiver<RefusedOrder>,
    log: Log,
    access_lost: impl Future<Output = ()>,
) {
    // What the client has received. The stream may have read further.
    let mut position = stream.show_position();
    let welcome = json!({ "message": "connected to notification service" });
    if !send(&mut socket, Message::text(welcome.to_string())).await {
        return;
    }

    let mut stopping = pin!(node_stopping(log));
    let mut access_lost = pin!(access_lost);
    let mut ping = interval(PING_INTERVAL);
    let (code, reason) = loop {
        tokio::select! {
            notification = stream.next() => match notification {
                Some(notification) => {
                    let text = serde_json::to_string(&notification).unwrap_or_default();
                    if !send(&mut socket, Message::text(text)).await {
                        break (close_code::AGAIN, "client too slow: reconnect with after=");
                    }
                    position = notification.position;
                }
                None => break (close_code::AWAY, "the stream ended: reconnect with after="),
            },
            // A client that is too slow misses some refused orders.
            Ok(order) = refused.recv() => {
                let notification = stream.filter.for_refused(order, &position);
                let text = notification.and_then(|notification| serde_json::to_string(&notification).ok());
                if let Some(text) = text && !send(&mut socket, Message::text(text)).await {
                    break (close_code::AGAIN, "client too slow: reconnect with after=");
                }
            }
            message = socket.recv() => match message {
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                // Messages from the client are ignored.
                Some(Ok(_)) => {}
            },
            () = &mut stopping => break (close_code::AWAY, "the node is stopping: reconnect with after="),
            () = &mut access_lost => break (close_code::POLICY, "the access was revoked or has expired"),
            _ = ping.tick() => if !send(&mut socket, Message::Ping(Default::default())).await {
                return;
            },
        }
    };

    let frame = CloseFrame { code, reason: Utf8Bytes::from_static(reason) };
    let _ = timeout(SEND_TIMEOUT, socket.send(Message::Close(Some(frame)))).await;
}

/// Sends a message. Returns whether the client accepted it within [`SEND_TIMEOUT`].
async fn send(socket: &mut WebSocket, message: Message) -> bool {
    matches!(timeout(SEND_TIMEOUT, socket.send(message)).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_resumes_after_an_id_or_a_position() {
        let (position, partial) = after("2-17-1", &[2]).expect("an id");
        assert_eq!(
            (position.next(2), partial),
            (17, Some(PartialRecord { partition: 2, offset: 17, received: 1 })),
            "offset 17 may have more notifications"
        );
        let (position, partial) = after("2:17,0:3", &[0, 1, 2]).expect("a position");
        assert_eq!((position.next(2), position.next(0), position.next(1), partial), (18, 4, 0, None));
        let (position, partial) = after("0:3,2:17-0", &[0, 1, 2]).expect("a position within a record");
        assert_eq!(
            (position.next(2), position.next(0), partial),
            (17, 4, Some(PartialRecord { partition: 2, offset: 17, received: 0 }))
        );
        let (position, partial) = after("-", &[0, 1, 2]).expect("the beginning");
        assert_eq!((position.next(2), partial), (0, None));
        for none in ["", "17", "2-17", "2-x-1", "a", "2-17-1", "9:17", "0:3,9:17-0", "0:3-x"] {
            assert!(after(none, &[0, 1, 2]).is_none(), "{none}");
        }
    }
}
