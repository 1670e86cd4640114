//! End-to-end latency: from an append to a subscriber at another node.
use super::{Args, EMBEDDED};
use crate::suite::{
    cluster::Cluster,
    latencies::Latencies,
    leaders::Leaders,
    pace::{Pace, ScheduledRequest},
    targets::Target,
    values::{number_of, value_of},
};
use corduroy::cli::Failure;
use corduroy_client::{Client, NewRecord, Subscription};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc,
    task::{JoinError, JoinSet},
    time::timeout,
};

/// Load before the measurement.
const WARM_UP: Duration = Duration::from_secs(1);
/// Maximum time that the subscriber waits for the next records.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns two latencies, each from the scheduled time of an append: until the subscriber receives the record, and
/// until the append is acknowledged.
pub(super) async fn measure(
    args: &Args,
    cluster: &mut Cluster,
    topic: String,
) -> Result<(Latencies, Latencies), Failure> {
    let target = Target { number: 0, topic, partition: 0 };
    let leaders = Leaders::find(&cluster.admin()?, std::slice::from_ref(&target)).await?;
    let elsewhere = cluster.ids().into_iter().find(|id| *id != EMBEDDED && leaders.led_by(*id).is_empty());
    let elsewhere = elsewhere.ok_or_else(|| Failure::refused("no node process is a follower"))?;
    let reader = cluster.client(8 << 20).await?;
    let writer = cluster.client(8 << 20).await?;
    let subscription = reader.subscribe(&target.topic, 0, 0).at_node(cluster.node(elsewhere).grpc());
    let pace = Pace { begin: Instant::now() + Duration::from_millis(50), per_second: args.rate.into() };
    let count = (args.seconds + WARM_UP.as_secs()) * u64::from(args.rate);
    let counted = WARM_UP.as_secs() * u64::from(args.rate);
    let requests = pace.start(move |request| request.number < count);
    let mut tasks = JoinSet::new();
    tasks.spawn(measure_arrivals(subscription, pace, counted..count));
    tasks.spawn(measure_appends(requests, Arc::new((writer, target.topic, args.record_bytes)), counted));
    let both = async {
        let mut results = [Latencies::new(), Latencies::new()];
        while let Some(done) = tasks.join_next().await {
            let (which, times) =
                done.map_err(|error| Failure::refused(format!("a measuring task failed: {error}")))??;
            results[which] = times;
        }
        Ok(results)
    };
    let [arrival, ack] = cluster.while_healthy(both).await?;
    Ok((arrival, ack))
}

/// Receives all records, in any order, and measures those whose numbers are in `counted`. Returns 0 to identify the
/// result.
async fn measure_arrivals(
    mut subscription: Subscription,
    pace: Pace,
    counted: std::ops::Range<u64>,
) -> Result<(usize, Latencies), Failure> {
    let mut times = Latencies::new();
    let mut left = counted.end;
    while left > 0 {
        let records = timeout(ARRIVAL_TIMEOUT, subscription.next()).await;
        let records = records
            .map_err(|_| Failure::refused(format!("{left} records did not arrive within {ARRIVAL_TIMEOUT:?}")))??;
        let now = Instant::now();
        for record in records {
            left -= 1;
            let number =
                number_of(0, &record.value).ok_or_else(|| Failure::refused("received a record that was not sent"))?;
            if counted.contains(&number) {
                times.record(now - pace.request(number).at);
            }
        }
    }
    Ok((0, times))
}

/// Appends each record at its scheduled time, without waiting for responses. Measures records from number `counted` on.
/// `to` has the topic and the size of the values. Returns 1 to identify the result.
async fn measure_appends(
    mut requests: mpsc::Receiver<ScheduledRequest>,
    to: Arc<(Client, String, u32)>,
    counted: u64,
) -> Result<(usize, Latencies), Failure> {
    let mut pending: JoinSet<Result<(ScheduledRequest, Instant), Failure>> = JoinSet::new();
    let mut times = Latencies::new();
    let mut answered = |done: Result<Result<(ScheduledRequest, Instant), Failure>, JoinError>| {
        let (request, now) = done.map_err(|error| Failure::refused(format!("an append failed: {error}")))??;
        if request.number >= counted {
            times.record(now - request.at);
        }
        Ok::<(), Failure>(())
    };
    while let Some(next) = requests.recv().await {
        let to = to.clone();
        pending.spawn(async move {
            let (client, topic, record_bytes) = &*to;
            client.append(topic, Some(0), vec![NewRecord::new(value_of(0, next.number, *record_bytes))]).await?;
            Ok((next, Instant::now()))
        });
        while let Some(done) = pending.try_join_next() {
            answered(done)?;
        }
    }
    while let Some(done) = pending.join_next().await {
        answered(done)?;
    }
    Ok((1, times))
}
