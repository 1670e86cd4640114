//! Pagination: lists over all partitions of a service, ordered by key.
use super::{answer::Answer, call::Call, http_call::HttpCall, problem::Problem};
use crate::service::{IndexKey, Service};
use axum::http::header;
use futures::future;
use prost::Message;
use serde::Serialize;
use std::time::{Duration, Instant};

const DEFAULT_LIMIT: usize = 1000;
const MAX_LIMIT: usize = 10_000;
/// Maximum number of rows to read from a partition at once.
const CHUNK_ROWS: usize = 1000;
/// Time limit for collecting a page. The next page continues there. Otherwise a filter that matches nothing could read
/// all aggregates.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// Maximum bytes of the rows of a page, not counting the last row. By default, gRPC
/// clients refuse messages above 4 MiB, and a row can be larger in a response than here.
const MAX_BYTES: usize = 2 << 20;

/// The query parameters of a list, for [`Route::query`](super::Route::query).
pub const QUERY: [(&str, &str); 2] =
    [("limit", "maximum number of rows, up to 10000. Default: 1000"), ("after", "only rows after this key")];

/// The requested page: its size, and the key that it starts after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    limit: usize,
    after: String,
}

/// Rows of one partition, ordered by key.
#[derive(Debug)]
pub struct Chunk<T> {
    /// Each row with its key.
    pub rows: Vec<(String, T)>,
    /// The partition may have more rows after this key. `None`: it has no more.
    pub horizon: Option<String>,
}

/// Reads the query parameter `limit`.
pub fn limit(request: &HttpCall) -> Result<usize, Problem> {
    bounded(request.query("limit").map(|text| text.parse().unwrap_or_default()))
}

fn bounded(limit: Option<usize>) -> Result<usize, Problem> {
    match limit.unwrap_or(DEFAULT_LIMIT) {
        0 => Err(Problem::malformed("limit", "expected a number from 1 to 10000")),
        limit => Ok(limit.min(MAX_LIMIT)),
    }
}

impl Page {
    /// Reads the query parameters `limit` and `after`.
    pub fn of(request: &HttpCall) -> Result<Self, Problem> {
        Ok(Page { limit: limit(request)?, after: request.query("after").unwrap_or_default().to_owned() })
    }

    /// Creates a page that starts after the key `after`. `None`: the default number of rows.
    pub fn new(after: String, limit: Option<u32>) -> Result<Self, Problem> {
        Ok(Page { limit: bounded(limit.map(|limit| usize::try_from(limit).unwrap_or(MAX_LIMIT)))?, after })
    }

    /// Maximum number of rows.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The page starts after this key.
    pub fn after(&self) -> &str {
        &self.after
    }

    /// Collects the rows that `keep` accepts from all partitions. Also returns the key that the next page starts after,
    /// if there may be one. `fetch` gets a partition, a key to start after and a number of rows.
    pub async fn collect<T: Message, F>(
        &self,
        partitions: u32,
        fetch: impl Fn(u32, String, usize) -> F,
        keep: impl Fn(&T) -> bool,
    ) -> Result<(Vec<T>, Option<String>), Problem>
    where
        F: Future<Output = Result<Chunk<T>, Problem>>,
    {
        let (rows, more) = self.collect_with_keys(partitions, fetch, keep).await?;
        Ok((rows.into_iter().map(|(_, row)| row).collect(), more))
    }

    /// Like [`Page::collect`], but returns the keys as well, for rows that do not contain theirs.
    pub async fn collect_with_keys<T: Message, F>(
        &self,
        partitions: u32,
        fetch: impl Fn(u32, String, usize) -> F,
        keep: impl Fn(&T) -> bool,
    ) -> Result<(Vec<(String, T)>, Option<String>), Problem>
    where
        F: Future<Output = Result<Chunk<T>, Problem>>,
    {
        let mut collected = Vec::new();
        let mut bytes = 0;
        let mut after = self.after.clone();
        let began = Instant::now();
        while began.elapsed() < TIME_LIMIT {
            let size = (self.limit + 1).min(CHUNK_ROWS);
            let chunks = (0..partitions).map(|partition| fetch(partition, after.clone(), size));
            let (rows, horizon) = merged(future::try_join_all(chunks).await?);
            for (key, row) in rows.into_iter().filter(|(_, row)| keep(row)) {
                if collected.len() == self.limit || bytes >= MAX_BYTES {
                    return Ok((collected, Some(after)));
                }
                bytes += row.encoded_len();
                after.clone_from(&key);
                collected.push((key, row));
            }
            match horizon {
                Some(horizon) => after = horizon,
                None => return Ok((collected, None)),
            }
        }
        Ok((collected, Some(after)))
    }
}

/// Reads aggregates of a partition after a key: those with an index entry, or all. Also returns the key after which
/// there may be more.
pub async fn fetch_aggregates<S: Service>(
    call: &Call,
    by: Option<&IndexKey>,
    partition: u32,
    after: &str,
    size: usize,
) -> Result<(Vec<(String, S::State)>, Option<String>), Problem> {
    let limit = u32::try_from(size).unwrap_or(u32::MAX);
    match by {
        Some(by) => {
            let found = call.find_in::<S>(partition, by, after, limit).await?;
            Ok((found.aggregates, found.next))
        }
        None => {
            let (stored, more) = call.scan::<S>(partition, "", after, limit).await?;
            let last = stored.last().map(|(key, _)| key.clone()).filter(|_| more);
            Ok((stored, last))
        }
    }
}

/// The response for a page. It has a `Link` header if there may be a next page.
pub fn answer<T: Serialize>(request: &HttpCall, (rows, more): &(Vec<T>, Option<String>)) -> Answer {
    let answer = Answer::json(rows);
    match more {
        Some(after) => answer.header(header::LINK, &next(request, after)),
        None => answer,
    }
}

/// Merges the chunks of all partitions, up to the lowest `horizon`: after it, rows of some partition may be missing.
fn merged<T>(chunks: Vec<Chunk<T>>) -> (Vec<(String, T)>, Option<String>) {
    let horizon = chunks.iter().filter_map(|chunk| chunk.horizon.clone()).min();
    let rows = chunks.into_iter().flat_map(|chunk| chunk.rows);
    let mut rows: Vec<_> = rows.filter(|(key, _)| horizon.as_ref().is_none_or(|horizon| key <= horizon)).collect();
    rows.sort_by(|(key, _), (other, _)| key.cmp(other));
    (rows, horizon)
}

/// The `Link` header for the page after a key.
pub fn next(request: &HttpCall, after: &str) -> String {
    let others = request.queries().iter().filter(|(name, _)| name != "after");
    let others = others.map(|(name, value)| format!("{}={}&", escaped(name), escaped(value)));
    format!("<{}?{}after={}>; rel=\"next\"", request.path(), others.collect::<String>(), escaped(after))
}

/// Percent-encodes a text for a path or a query.
pub fn escaped(text: &str) -> String {
    let escaped = |byte: u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'~' | b'-' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Reads a page of some partitions with these rows.
    async fn page(partitions: &[BTreeSet<u32>], page: &Page, keep: impl Fn(u32) -> bool) -> (Vec<u32>, Option<String>) {
        let fetch = |partition: u32, after: String, size: usize| {
            let behind = partitions[partition as usize].iter().filter(|row| format!("{row:04}") > after);
            let behind: Vec<_> = behind.map(|row| (format!("{row:04}"), *row)).collect();
            let rows: Vec<_> = behind.iter().take(size).cloned().collect();
            let horizon = (rows.len() < behind.len()).then(|| rows[rows.len() - 1].0.clone());
            future::ready(Ok(Chunk { rows, horizon }))
        };
        let count = u32::try_from(partitions.len()).expect("a few");
        page.collect(count, fetch, |row| keep(*row)).await.expect("fetch does not fail")
    }

    #[tokio::test]
    async fn pages_contain_each_row_once_in_order() {
        let partitions: Vec<BTreeSet<u32>> = vec![(0..300).collect(), (300..2500).collect(), [5000].into(), [].into()];
        for limit in [1, 7, 999, 3000] {
            let mut seen = Vec::new();
            let mut after = String::new();
            loop {
                let (rows, next) = page(&partitions, &Page { limit, after }, |row| row % 2 == 0).await;
                assert!(rows.len() <= limit);
                seen.extend(rows);
                match next {
                    Some(next) => after = next,
                    None => break,
                }
            }
            let expected: Vec<u32> = (0..2500).chain([5000]).filter(|row| row % 2 == 0).collect();
            assert_eq!(seen, expected, "{limit} at a time");
        }
    }

    #[tokio::test]
    async fn page_stops_at_its_size_limit() {
        let large = |row: usize| (format!("{row}"), "x".repeat(MAX_BYTES / 2));
        let fetch = |_, after: String, _| {
            let rows = (0..4).map(large).filter(|(key, _)| *key > after).collect();
            future::ready(Ok(Chunk { rows, horizon: None }))
        };
        let of = |after: &str| Page { limit: 10, after: after.to_owned() };
        for (after, rows, more) in [("", 2, Some("1")), ("1", 2, None)] {
            let (found, next) = of(after).collect(1, fetch, |_: &String| true).await.expect("fetch does not fail");
            assert_eq!((found.len(), next.as_deref()), (rows, more), "behind {after:?}");
        }
    }

    #[test]
    fn special_characters_are_percent_encoded() {
        assert_eq!(escaped("a b&c=\u{e4}~-"), "a%20b%26c%3D%C3%A4~-");
    }
}
