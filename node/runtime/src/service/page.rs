//! A part of a long list of aggregates.
use super::Storable;
use bytes::Bytes;
use corduroy_log::LogError;
use corduroy_proto::runtime::StoredAggregate;
use schemars::JsonSchema;
use serde::Serialize;

/// A page of aggregates with states of the type `T`.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Page<T> {
    /// The aggregates, in the order of the list.
    pub rows: Vec<Row<T>>,
    /// The `after` for the next page, which may be empty. `None`: there are no more aggregates.
    pub next: Option<String>,
}

/// An aggregate in a list, such as a [`Page`].
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Row<T> {
    /// The key of the aggregate.
    pub key: String,
    /// The state of the aggregate.
    pub state: T,
}

impl<T> Page<T> {
    /// Merges pages that are ordered by key, and begin after the same one. The result ends at the lowest `next`, because
    /// rows after that may be missing.
    pub fn merge(pages: impl IntoIterator<Item = Page<T>>) -> Self {
        let pages = Vec::from_iter(pages);
        let next = pages.iter().filter_map(|page| page.next.clone()).min();

        let rows = pages.into_iter().flat_map(|page| page.rows);
        let mut rows = Vec::from_iter(rows.filter(|row| next.as_ref().is_none_or(|next| row.key <= *next)));
        rows.sort_by(|row, other| row.key.cmp(&other.key));
        Page { rows, next }
    }

    /// Shortens a page that is ordered by key.
    pub(crate) fn truncate(&mut self, limit: usize) {
        if self.rows.len() > limit {
            self.rows.truncate(limit);
            self.next = self.rows.last().map(|last| last.key.clone());
        }
    }
}

impl Page<Bytes> {
    pub(crate) fn of(aggregates: Vec<StoredAggregate>, next: Option<String>) -> Self {
        let rows = aggregates.into_iter().map(|StoredAggregate { key, state, .. }| Row { key, state });
        Page { rows: rows.collect(), next }
    }

    pub(crate) fn decode<T: Storable + Default>(self) -> Result<Page<T>, LogError> {
        let decode = |Row { key, state }: Row<Bytes>| Ok(Row { key, state: decode_answer(&state)? });
        Ok(Page { rows: self.rows.into_iter().map(decode).collect::<Result<_, LogError>>()?, next: self.next })
    }
}

/// Decodes a value in the answer to a query.
pub(crate) fn decode_answer<T: Storable + Default>(value: &[u8]) -> Result<T, LogError> {
    T::from_answer(value).map_err(decode_error)
}

pub(crate) fn decode_error(error: impl std::fmt::Display) -> LogError {
    LogError::Unavailable(format!("invalid data from a service: {error}"))
}
