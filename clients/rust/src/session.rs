//! Sessions: read your own writes from any replica.
use crate::{Ack, Client, Consistency, Error, NewRecord, Offsets, ReadOptions, RecordPage};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A session reads its own writes, and never goes back in time, on any replica and without a majority. Created by
/// [`Client::session`]. Clones share the session.
///
/// Records of other clients appear when the replica that answers has them, so a read may miss the newest ones.
#[derive(Clone, Debug)]
pub struct Session {
    client: Client,
    seen: Arc<Mutex<HashMap<(String, u32), u64>>>,
}

impl Client {
    /// Creates a new session.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// let session = client.session();
    /// session.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// // Any replica returns the record.
    /// let page = session.read("orders", 0, 0, &ReadOptions::default()).await?;
    /// assert_eq!(page.records.len(), 1);
    /// # Ok(()) }) }
    /// ```
    pub fn session(&self) -> Session {
        Session { client: self.clone(), seen: Arc::default() }
    }
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, HashMap<(String, u32), u64>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the offset up to which the session has seen a partition: everything below it is visible to its reads.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let session = client.session();
    /// assert_eq!(session.seen("orders", 0), 0);
    /// session.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// assert_eq!(session.seen("orders", 0), 1);
    /// # Ok(()) }) }
    /// ```
    pub fn seen(&self, topic: &str, partition: u32) -> u64 {
        self.lock().get(&(topic.to_owned(), partition)).copied().unwrap_or_default()
    }

    /// Makes later reads see everything below `offset`. For offsets from elsewhere, such as a producer or another
    /// process.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let appended = client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let session = client.session();
    /// session.observe("orders", 0, appended.end());
    /// assert_eq!(session.seen("orders", 0), 1);
    /// # Ok(()) }) }
    /// ```
    pub fn observe(&self, topic: &str, partition: u32, offset: u64) {
        let mut seen = self.lock();
        let known = seen.entry((topic.to_owned(), partition)).or_default();
        *known = offset.max(*known);
    }

    /// As [`Client::append`]. Later reads of this session see the records.
    ///
    /// # Errors
    /// As [`Client::append`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let session = client.session();
    /// session.append("orders", Some(1), vec![NewRecord::new("placed")]).await?;
    /// # Ok(()) }) }
    /// ```
    pub async fn append(&self, topic: &str, partition: Option<u32>, records: Vec<NewRecord>) -> Result<Ack, Error> {
        let appended = self.client.append(topic, partition, records).await?;
        self.observe(topic, appended.partition, appended.end());
        Ok(appended)
    }

    /// As [`Client::read`], with the consistency of this session. Ignores `consistency` of the options.
    ///
    /// # Errors
    /// As [`Client::read`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// let session = client.session();
    /// session.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// assert_eq!(session.read("orders", 0, 0, &ReadOptions::default()).await?.records.len(), 1);
    /// # Ok(()) }) }
    /// ```
    pub async fn read(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        options: &ReadOptions,
    ) -> Result<RecordPage, Error> {
        let page = self.client.read(topic, partition, offset, &self.options(topic, partition, options)).await?;
        self.observe(topic, partition, page.records.last().map_or(0, |last| last.offset + 1));
        Ok(page)
    }

    /// As [`Client::offsets`], with the consistency of this session.
    ///
    /// # Errors
    /// As [`Client::read`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// let session = client.session();
    /// session.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// assert_eq!(session.offsets("orders", 0, &ReadOptions::default()).await?.end, 1);
    /// # Ok(()) }) }
    /// ```
    pub async fn offsets(&self, topic: &str, partition: u32, options: &ReadOptions) -> Result<Offsets, Error> {
        let offsets = self.client.offsets(topic, partition, &self.options(topic, partition, options)).await?;
        self.observe(topic, partition, offsets.end);
        Ok(offsets)
    }

    fn options(&self, topic: &str, partition: u32, options: &ReadOptions) -> ReadOptions {
        ReadOptions { consistency: Consistency::Session(self.seen(topic, partition)), ..options.clone() }
    }
}
