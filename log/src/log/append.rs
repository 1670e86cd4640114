//! The append methods of `Log`. They work on any node: `cluster::appender` sends the records to the leader of the partition.
use super::{Log, PartitionLocation};
use crate::{
    batch::{Conditions, EncodedRecords},
    cluster::NamedPartition,
    error::LogError,
    id::{Offset, PartitionId},
    partition::{AppendOptions, Expect, check_key_placement},
};
use corduroy_proto::{Ack, NewRecord, partition_for_batch};

impl Log {
    /// Appends records to a topic, as one batch. Works on every node: it finds the leader, and tries again if there is
    /// none, if too much is in flight or an answer is lost, for up to
    /// [`Timing::append_timeout`](crate::timing::Timing::append_timeout). The records are appended once.
    ///
    /// The keys select the partition ([`partition_for_key`](crate::partition_for_key)). Without a key it is partition 0. To
    /// choose it yourself, use [`Log::append_to`].
    ///
    /// Concurrent calls have no order. To append many records per second, pass several to each call: every call writes
    /// an entry of its own.
    ///
    /// # Errors
    /// They are the same on every node. After [`LogError::UnknownOutcome`] the records may have been appended, or may
    /// still be, but only once. After every other error they were not appended:
    /// - [`LogError::UnknownTopic`], [`LogError::RecordTooLarge`], [`LogError::BatchTooLarge`], [`LogError::TooMany`],
    ///   [`LogError::Invalid`]: another attempt would fail, too. `Invalid` means that there are no records, that their
    ///   keys belong to different partitions, or that only a service writes the topic.
    /// - All others: until the timeout there was no leader, or it was busy or full.
    ///
    /// # Example
    /// ```
    /// use corduroy_log::{NewRecord, NewTopic, testing::{SimCluster, Sim}};
    ///
    /// let sim = Sim::seed(7);
    /// sim.run(async {
    ///     let cluster = SimCluster::new(&sim, 3);
    ///     cluster.start().await;
    ///     cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
    ///     for (offset, node) in (0..).zip(cluster.nodes()) {
    ///         let placed = vec![NewRecord::new("placed").with_key("customer-7")];
    ///         let appended = cluster.on(node, async |log| log.append("order", placed).await);
    ///         assert_eq!(appended.await.unwrap().unwrap().first_offset, offset);
    ///     }
    /// });
    /// ```
    pub async fn append(&self, topic: &str, records: Vec<NewRecord>) -> Result<Ack, LogError> {
        self.append_to(topic, self.partition_of(topic, &records)?, records).await
    }

    /// Like [`Log::append`], to a partition that is given by number. In a topic with a key index, the keys must belong to it.
    ///
    /// # Errors
    /// As [`Log::append`]; [`LogError::PartitionOutOfRange`].
    pub async fn append_to(&self, topic: &str, partition: u32, records: Vec<NewRecord>) -> Result<Ack, LogError> {
        self.append_with(topic, partition, &records, &AppendOptions::default()).await
    }

    /// Like [`Log::append_to`], but only if the first record gets the offset `expected`, that is, if the partition ends
    /// there. If several callers expect the same end, on any nodes, one of them succeeds.
    ///
    /// # Errors
    /// As [`Log::append_to`]. If the partition has another end: [`LogError::OffsetMismatch`].
    ///
    /// # Example
    /// ```
    /// # use corduroy_log::{Consistency, LogError, NewRecord, NewTopic, testing::{Sim, SimCluster}};
    /// # let sim = Sim::seed(7);
    /// # sim.run(async {
    /// # let cluster = SimCluster::new(&sim, 1);
    /// # cluster.start().await;
    /// # cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
    /// # cluster.on(1, async |log| {
    /// let end = log.offsets("order", 0, Consistency::Linearizable).await?.end;
    /// log.append_if("order", 0, end, vec![NewRecord::new("placed")]).await?;
    ///
    /// let late = log.append_if("order", 0, end, vec![NewRecord::new("placed, too")]).await;
    /// assert!(matches!(late, Err(LogError::OffsetMismatch { actual: 1, .. })));
    /// # Ok::<(), LogError>(()) }).await.unwrap().unwrap();
    /// # });
    /// ```
    pub async fn append_if(
        &self,
        topic: &str,
        partition: u32,
        expected: Offset,
        records: Vec<NewRecord>,
    ) -> Result<Ack, LogError> {
        let options = AppendOptions { producer: None, expect: Some(Expect::End(expected)) };
        self.append_with(topic, partition, &records, &options).await
    }

    /// Like [`Log::append_to`], with a condition, or with a producer stamp (id, epoch and sequence number). Calls with the same
    /// stamp append once, on whichever nodes they are made.
    ///
    /// # Errors
    /// As [`Log::append_to`] and [`Partition::append_with`](crate::Partition::append_with).
    pub async fn append_with(
        &self,
        topic: &str,
        partition: u32,
        records: &[NewRecord],
        options: &AppendOptions,
    ) -> Result<Ack, LogError> {
        let PartitionLocation { id, replicas } = self.find(topic, partition)?;
        if id == PartitionId::CLUSTER || self.is_service_topic(topic) {
            return Err(LogError::Invalid(format!("{topic} is written only by its service, or by the cluster")));
        }

        let timeout = self.timing().append_timeout;
        self.inner.appender.append(NamedPartition { topic, id }, &replicas, options, records, timeout).await
    }

    /// Checks records as [`Log::append_to`] would, and appends nothing. A caller with batches for several partitions can then refuse all
    /// of them if one is invalid.
    ///
    /// # Errors
    /// Those of [`Log::append_to`] that do not depend on what the partition contains.
    pub fn check_batch(&self, topic: &str, partition: u32, records: &[NewRecord]) -> Result<(), LogError> {
        self.find(topic, partition)?;
        let topic = self.find_topic(topic)?;
        if topic.key_index {
            check_key_placement(&topic.name, records, partition, topic.partitions.len() as u32)?;
        }
        EncodedRecords::encode(records, Conditions::default(), self.limits()).map(drop)
    }

    /// The partition that [`Log::append`] chooses for these records.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`]; [`LogError::Invalid`] if their keys belong to different partitions.
    pub fn partition_of(&self, topic: &str, records: &[NewRecord]) -> Result<u32, LogError> {
        let partitions = self.inner.map.get().topics.get(topic).map(|plan| plan.partitions.len() as u32);
        let partitions = partitions.ok_or_else(|| self.controller().missing_topic(topic))?;
        partition_for_batch(records, partitions).map_err(|misplaced| LogError::Invalid(misplaced.to_string()))
    }
}
