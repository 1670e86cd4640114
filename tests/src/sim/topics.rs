//! Clients that create and delete topics during the run.
use super::{
    clients::{Client, PAUSE},
    run::CallOutcome,
    violation::Invariant,
};
use corduroy_log::{Log, LogError, NewRecord, NewTopic};

impl Client {
    /// Creates a topic, retrying until it exists, and appends a few records to each of its partitions.
    pub(super) async fn create_topic(&mut self, number: u64, partitions: u32) -> bool {
        let name = format!("extra-{number}");
        if !self.make_topic(&name, partitions).await {
            return false;
        }
        self.run.state().topics.insert(name.clone(), (number + 1, partitions));
        let mut all = true;
        for partition in 0..partitions {
            for _ in 0..3 {
                all &= self.append(&name, number + 1, partition, 1, 50).await;
            }
        }
        all
    }

    async fn make_topic(&mut self, name: &str, partitions: u32) -> bool {
        let nodes = self.run.machines();
        let mut turn = self.session.0 as usize;
        while !self.run.is_over() {
            let node = nodes[turn % nodes.len()];
            turn += 1;
            let replication = Some(self.run.settings.replication);
            let new = NewTopic { replication, ..NewTopic::new(name, partitions) };
            match self.run.call(node, async move |log: Log| log.create_topic(new).await).await {
                // The topic may exist because of an earlier attempt with an unknown outcome.
                CallOutcome::Answered(Ok(_) | Err(LogError::TopicExists(_))) => return true,
                _ => self.run.sim().sleep(PAUSE).await,
            }
        }
        false
    }

    /// Creates a topic, appends to it, deletes it, and checks that it is gone.
    pub(super) async fn delete_topic(&mut self, number: u64) -> bool {
        let name = format!("brief-{number}");
        if !self.make_topic(&name, 1).await {
            return false;
        }
        let nodes = self.run.machines();
        for node in nodes.iter().cycle().take(3 * nodes.len()) {
            let topic = name.clone();
            let appended = self
                .run
                .call(*node, async move |log: Log| {
                    log.partition(&topic, 0)?.append(vec![NewRecord::new("brief")]).await
                })
                .await;
            if matches!(appended, CallOutcome::Answered(Ok(_))) {
                break;
            }
            self.run.sim().sleep(PAUSE).await;
        }
        let mut turn = 0;
        while !self.run.is_over() {
            let node = nodes[turn % nodes.len()];
            turn += 1;
            let topic = name.clone();
            match self.run.call(node, async move |log: Log| log.delete_topic(&topic).await).await {
                CallOutcome::Answered(Ok(())) => {
                    if self.run.cluster.log(node).is_some_and(|log| log.topic(&name).is_some()) {
                        let what = format_args!("node {node} still lists topic {name} after deleting it");
                        self.run.fail(Invariant::Answers, what);
                    }
                    return true;
                }
                // An earlier attempt with an unknown outcome deleted it, or this node does not know the topic yet.
                CallOutcome::Answered(Err(LogError::UnknownTopic(_))) => return true,
                _ => self.run.sim().sleep(PAUSE).await,
            }
        }
        false
    }
}
