//! Many users with a credit of 1 each check out at the same time. The item costs 1, and there is one piece for ten of
//! them.
use super::{all, create_orders};
use crate::harness::{AssertNode as _, Cluster, HttpClient, HttpResponse};
use corduroy_log::testing::rounds;
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

/// Number of concurrent requests, except for the checkouts without a fault.
const CONCURRENCY: usize = 64;

fn number_of_users() -> usize {
    rounds(200, 1000) as usize
}

/// A21: all users check out at the same time.
pub async fn concurrent_checkouts_sell_exactly_the_stock(callers: &HttpClient) {
    let buyers = Buyers::create(callers).await;
    // Leadership may change on a busy machine, so clients retry 503 and 504 with the same idempotency key.
    let requests = buyers.orders.iter().enumerate().map(|(turn, order)| async move {
        callers.retry(turn, "POST", &format!("/orders/checkout/{order}"), &format!("at-once-{order}"), None).await
    });
    let answers = all(buyers.users.len(), requests).await;
    buyers.check(callers, &answers).await;
}

/// A21: the same while a leader of the order service is killed. Clients retry after 503, 504 or a broken connection.
pub async fn killed_leader_causes_no_overselling(cluster: &mut Cluster, callers: &HttpClient) {
    let buyers = Buyers::create(callers).await;
    let leader = cluster.leaders_of("order").await.into_iter().flatten().next().expect("a partition has a leader");
    let users = buyers.users.len();
    let answered = AtomicUsize::new(0);
    let failed = AtomicUsize::new(0);
    let requests = buyers.orders.iter().enumerate().map(|(turn, order)| {
        let answered = &answered;
        let failed = &failed;
        async move {
            let path = format!("/orders/checkout/{order}");
            let key = format!("crowd-{order}");
            let header = [("idempotency-key", &*key)];
            let first = callers.ask(turn, "POST", &path, &header, None).await;
            let answer = match first {
                Ok(answer) if answer.status < 500 => answer,
                _ => {
                    failed.fetch_add(1, Relaxed);
                    callers.retry(turn + 1, "POST", &path, &key, None).await
                }
            };
            answered.fetch_add(1, Relaxed);
            answer
        }
    });
    let kill = async {
        while answered.load(Relaxed) < users / 10 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.node(leader).kill();
        answered.load(Relaxed)
    };
    // Fewer at a time, so that when the leader is killed some checkouts are running and some have not started.
    let (answers, before) = tokio::join!(all(CONCURRENCY, requests), kill);
    assert!(before < users, "the leader was killed after the last checkout");
    assert!(failed.load(Relaxed) > 0, "no checkout failed when node {leader} was killed");
    cluster.node(leader).start();
    cluster.node(leader).wait_ready();
    buyers.check(callers, &answers).await;
}

/// Users with one order each for the same item.
struct Buyers {
    item: String,
    pieces: usize,
    users: Vec<String>,
    orders: Vec<String>,
}

impl Buyers {
    async fn create(callers: &HttpClient) -> Self {
        let pieces = number_of_users() / 10;
        let item = callers.item(1, i64::try_from(pieces).unwrap()).await;
        let users = all(CONCURRENCY, (0..number_of_users()).map(|_| callers.user(1))).await;
        let orders = create_orders(callers, CONCURRENCY, &users, &item).await;
        assert_eq!(orders.iter().collect::<BTreeSet<_>>().len(), users.len());
        Buyers { item, pieces, users, orders }
    }

    /// Asserts that exactly as many checkouts succeeded as there were pieces, and that only those users paid.
    async fn check(&self, callers: &HttpClient, answers: &[HttpResponse]) {
        assert_eq!(answers.len(), self.users.len());
        let paid = |answer: &HttpResponse| match (answer.status, answer.problem()) {
            (200, _) => true,
            (409, "out-of-stock") => false,
            _ => panic!("{answer:?}"),
        };
        let paid: Vec<bool> = answers.iter().map(paid).collect();
        assert_eq!(paid.iter().filter(|paid| **paid).count(), self.pieces);
        for node in 0..callers.nodes() {
            assert_eq!(callers.stock(node, &self.item).await, 0);
        }
        let reads = self.users.iter().enumerate().map(|(turn, user)| callers.credit(turn, user));
        let credits = all(CONCURRENCY, reads).await;
        assert_eq!(credits.iter().sum::<i64>(), i64::try_from(self.users.len() - self.pieces).unwrap());
        for ((user, credit), paid) in self.users.iter().zip(credits).zip(paid) {
            assert_eq!(credit, i64::from(!paid), "user {user}, paid: {paid}");
        }
    }
}
