//! Lists that a client reads one page at a time, with the parameters `limit` and `after` and the header `Link`.
use super::{Json, Problem, Query};
use crate::service::{Page, Row, Storable};
use axum::{
    extract::FromRequestParts,
    http::{Uri, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

const DEFAULT_LIMIT: u32 = 1000;
const MAX_LIMIT: u32 = 10_000;
/// Maximum number of rows to fetch at once.
const CHUNK_ROWS: u32 = 1000;
/// Time limit for filling a page. The next page continues there. Otherwise a filter that matches nothing could read
/// all aggregates.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// Maximum bytes of the stored states of a page, not counting the last one.
const MAX_BYTES: usize = 2 << 20;

/// The page of a list that a request asks for. An axum extractor, which [`Endpoint::query`](super::Endpoint::query) can
/// describe.
///
/// ```
/// # use corduroy_runtime::{axum::response::Response, http::{Caller, Paging, Problem}, service::contract};
/// # struct Counter;
/// # contract!(Counter { name: "counter", command: u64, event: u64, state: u64 });
/// async fn large(counter: Caller<Counter>, paging: Paging) -> Result<Response, Problem> {
///     let page = paging.fill(|after, limit| counter.list("", after, limit), |count| *count > 100).await?;
///     Ok(paging.respond(page.rows, page.next))
/// }
/// ```
#[derive(Clone, Debug, JsonSchema)]
pub struct Paging {
    /// Maximum number of rows, up to 10000. Default: 1000.
    #[schemars(with = "Option<i64>", range(min = 1, max = i64::MAX))]
    limit: u32,
    /// Only rows after this key.
    #[schemars(with = "Option<String>")]
    after: String,
    #[schemars(skip)]
    uri: Uri,
}

/// The parameter `limit`, for lists that have no `after`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Limit {
    /// Maximum number of rows, up to 10000. Default: 1000.
    #[schemars(with = "Option<i64>", range(min = 1, max = i64::MAX))]
    limit: Option<String>,
}

impl Limit {
    pub(crate) fn rows(&self) -> Result<u32, Problem> {
        match self.limit.as_deref().map_or(Ok(DEFAULT_LIMIT.into()), str::parse::<u64>) {
            Ok(0) | Err(_) => Err(Problem::malformed("limit", "expected a number from 1 to 10000")),
            Ok(limit) => Ok(limit.min(MAX_LIMIT.into()) as u32),
        }
    }
}

impl<State: Sync> FromRequestParts<State> for Paging {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct After {
            after: Option<String>,
        }
        let Query(limit) = Query::<Limit>::of(&parts.uri)?;
        let Query(After { after }) = Query::of(&parts.uri)?;
        Ok(Paging { limit: limit.rows()?, after: after.unwrap_or_default(), uri: parts.uri.clone() })
    }
}

impl Paging {
    /// The maximum number of rows, from 1 to 10,000.
    pub fn limit(&self) -> u32 {
        self.limit
    }

    /// The key after which the page begins. Empty for the first page.
    pub fn after(&self) -> &str {
        &self.after
    }

    /// Fills the page with the rows that `keep` accepts. `fetch` reads rows by key: it gets the key to begin after, and a
    /// number of rows. After two seconds or 2 MiB the page ends early, so it can be empty and still have a next one.
    ///
    /// A page that runs out of time links to the last key that was read, even if `keep` has rejected its row. So if keys are
    /// secret, as those of another tenant may be, limit `fetch` to a prefix.
    ///
    /// # Errors
    /// Those of `fetch`.
    pub async fn fill<T: Storable, F>(
        &self,
        fetch: impl Fn(String, u32) -> F,
        keep: impl Fn(&T) -> bool,
    ) -> Result<Page<T>, Problem>
    where
        F: Future<Output = Result<Page<T>, Problem>>,
    {
        let began = Instant::now();
        let mut rows = Vec::<Row<T>>::new();
        let mut bytes = 0;
        let mut after = self.after.clone();

        while began.elapsed() < TIME_LIMIT {
            // One row more shows whether there is a next page.
            let fetched = fetch(after.clone(), (self.limit + 1).min(CHUNK_ROWS)).await?;
            for row in fetched.rows.into_iter().filter(|row| keep(&row.state)) {
                if rows.len() == self.limit as usize || bytes >= MAX_BYTES {
                    return Ok(Page { next: rows.last().map(|last| last.key.clone()), rows });
                }
                bytes += row.state.to_stored().map_or(0, |stored| stored.len());
                rows.push(row);
            }

            let Some(next) = fetched.next else { return Ok(Page { rows, next: None }) };
            after = next;
        }
        Ok(Page { rows, next: Some(after) })
    }

    /// A response with the rows as JSON. If there is a `next` page, its header `Link` has the URL.
    pub fn respond(&self, rows: impl Serialize, next: Option<String>) -> Response {
        (next.map(|after| [(header::LINK, self.link(&after))]), Json(rows)).into_response()
    }

    fn link(&self, after: &str) -> String {
        let parameters = form_urlencoded::parse(self.uri.query().unwrap_or_default().as_bytes());
        let others = parameters.filter(|(name, _)| name != "after");
        let others: String = others.map(|(name, value)| format!("{}={}&", escaped(&name), escaped(&value))).collect();
        format!("<{}?{others}after={}>; rel=\"next\"", self.uri.path(), escaped(after))
    }
}

/// Percent-encodes a text for a path or a query.
pub fn escaped(text: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'~').remove(b'-');
    percent_encoding::utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future;
    use std::collections::BTreeSet;

    fn paging(limit: u32, after: &str) -> Paging {
        Paging { limit, after: after.to_owned(), uri: Uri::from_static("/") }
    }

    fn scan(partition: &BTreeSet<u32>, after: &str, limit: u32) -> Page<u32> {
        let all = partition.iter().map(|number| Row { key: format!("{number:04}"), state: *number });
        let mut rest = all.filter(|row| *row.key > *after);
        let rows = Vec::from_iter(rest.by_ref().take(limit as usize));
        Page { next: rest.next().and(rows.last()).map(|last| last.key.clone()), rows }
    }

    #[tokio::test]
    async fn pages_contain_each_row_once_in_order() {
        let partitions: [BTreeSet<u32>; 4] = [(0..300).collect(), (300..2500).collect(), [5000].into(), [].into()];
        let fetch = |after: String, limit| {
            future::ok(Page::merge(partitions.iter().map(|partition| scan(partition, &after, limit))))
        };

        for limit in [1, 7, 999, 3000] {
            let mut seen = Vec::new();
            let mut next = Some(String::new());
            while let Some(after) = next {
                let page = paging(limit, &after).fill(fetch, |row| row % 2 == 0).await.expect("fetch does not fail");
                assert!(page.rows.len() <= limit as usize);
                seen.extend(page.rows.iter().map(|row| row.state));
                next = page.next;
            }

            let expected: Vec<u32> = (0..2500).chain([5000]).filter(|row| row % 2 == 0).collect();
            assert_eq!(seen, expected, "{limit} at a time");
        }
    }

    #[tokio::test]
    async fn link_of_a_full_page_has_no_key_of_a_filtered_row() {
        let partition = (0..100).collect();
        let fetch = |after: String, limit| future::ok(scan(&partition, &after, limit));

        let page = paging(2, "").fill(fetch, |row| row % 10 == 0).await.expect("fetch does not fail");
        assert_eq!(page.next.as_deref(), Some("0010"));
    }

    #[tokio::test]
    async fn page_stops_at_its_size_limit() {
        let large = |row: usize| Row { key: row.to_string(), state: "x".repeat(MAX_BYTES / 2) };
        let fetch = |after: String, _| {
            future::ok(Page { rows: (0..4).map(large).filter(|row| row.key > after).collect(), next: None })
        };

        for (after, rows, next) in [("", 2, Some("1")), ("1", 2, None)] {
            let page = paging(10, after).fill(fetch, |_| true).await.expect("fetch does not fail");
            assert_eq!((page.rows.len(), page.next.as_deref()), (rows, next), "after {after:?}");
        }
    }

    #[test]
    fn special_characters_are_percent_encoded() {
        assert_eq!(escaped("a b&c=\u{e4}~-"), "a%20b%26c%3D%C3%A4~-");
    }
}
