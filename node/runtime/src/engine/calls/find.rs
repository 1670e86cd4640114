//! Finds aggregates by a secondary index, in one partition or in all. Each replica keeps its index in a *view*, a read model that
//! follows the log and may lag behind it.
use super::{QueryResult, Selection, Services};
use crate::service::{IndexKey, IndexQuery, Page, Service};
use bytes::Bytes;
use corduroy_log::{Consistency, LogError};
use corduroy_proto::runtime::{self as pb, query_call};
use futures::future::try_join_all;

/// A page ends after this many bytes of states.
const PAGE_BYTES: usize = 16 << 20;

impl Services {
    /// Finds aggregates of all partitions by an index. The page is full unless it is the last one, or has 16 MiB. Each
    /// partition is read at its own moment, with the consistency that `consistency` returns for its number.
    ///
    /// # Errors
    /// As [`Services::find_in`]. [`LogError::Invalid`] for a wrong index, limit or cursor.
    pub async fn find<S: Service>(
        &self,
        query: &IndexQuery,
        consistency: impl Fn(u32) -> Consistency,
    ) -> Result<Page<S::State>, LogError> {
        query.check_index::<S>().map_err(LogError::Invalid)?;
        let (page, _) = self.find_encoded(S::NAME, query, consistency).await?;
        page.decode()
    }

    /// As [`Services::find`], with encoded states. Also returns the positions of the reads.
    pub(crate) async fn find_encoded(
        &self,
        service: &str,
        query: &IndexQuery,
        consistency: impl Fn(u32) -> Consistency,
    ) -> Result<(Page<Bytes>, Vec<QueryResult<()>>), LogError> {
        let (after, before) = query.bounds().map_err(|(name, why)| LogError::Invalid(format!("{name}: {why}")))?;
        let partitions = self.partitions(service).ok_or_else(|| LogError::UnknownTopic(service.into()))?;

        let mut call = pb::FindCall { after: after.into(), before: before.into(), limit: query.limit + 1 };
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut reads = Vec::new();

        let next = 'page: loop {
            let ask = |number| self.query(service, number, query_call::What::Find(call.clone()), consistency(number));
            let answers = try_join_all((0..partitions).map(ask).collect::<Vec<_>>()).await?;

            // The horizon is the lowest entry at which an answer was cut off. Beyond it, entries of that partition may be missing,
            // so the next round reads on from there.
            let horizon = answers.iter().filter(|found| found.value.more).map(|found| found.value.behind.clone()).min();
            let mut rows = std::collections::BTreeMap::new();
            for QueryResult { value, position, time } in answers {
                rows.extend(value.entries.into_iter().zip(value.aggregates));
                reads.push(QueryResult { value: (), position, time });
            }
            rows.retain(|entry, _| horizon.as_ref().is_none_or(|horizon| entry <= horizon));

            for (entry, aggregate) in rows {
                if page.len() == query.limit as usize || bytes >= PAGE_BYTES {
                    break 'page Some(IndexQuery::cursor_of(&call.after));
                }
                call.after = entry;
                bytes += aggregate.state.len();
                page.push(aggregate);
            }
            let Some(horizon) = horizon else { break None };
            call.after = horizon;
        };
        Ok((Page::of(page, next), reads))
    }

    /// Finds the aggregates of one partition whose [`Service::index`] contains `by`, ordered by key and after the key
    /// `after`. For lists that merge several of these. Looks at about `limit` aggregates, so a page can have fewer results
    /// and still not be the last one. Any replica whose view is recent enough answers.
    ///
    /// # Errors
    /// As [`Services::get`]. Also [`LogError::Unavailable`], with the reason, if no replica has a recent enough view in
    /// time.
    pub async fn find_in<S: Service>(
        &self,
        partition: u32,
        by: &IndexKey,
        after: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<Page<S::State>>, LogError> {
        self.page(S::NAME, partition, Selection::Entry(by), after, limit, consistency).await?.try_map(Page::decode)
    }
}
