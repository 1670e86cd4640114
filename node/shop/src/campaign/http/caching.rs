//! HTTP caching: entity tags, conditional requests and `Cache-Control`.
use corduroy::{
    Problem,
    axum::{
        body::Body,
        http::{HeaderMap, HeaderName, StatusCode, header},
        response::{IntoResponse as _, Response},
    },
};
use serde::Serialize;
use std::fmt;
use xxhash_rust::xxh3::xxh3_128;

/// An entity tag: identifies a version of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ETag(String);

impl ETag {
    /// The tag of a resource that has versions.
    pub(crate) fn of_version(version: u64) -> Self {
        ETag(version.to_string())
    }

    /// The tag of a response without versions: a hash of its JSON.
    pub(crate) fn of_content(content: &impl Serialize) -> Self {
        let json = serde_json::to_vec(content).expect("responses have only texts, numbers and lists");
        ETag(format!("{:032x}", xxh3_128(&json)))
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0)
    }
}

/// The value of an `If-Match` or `If-None-Match` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ETags {
    /// `*`: matches any existing resource.
    Any,
    Of(Vec<RequestTag>),
}

/// An entity tag in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestTag {
    is_weak: bool,
    /// The tag without its quotes.
    text: String,
}

impl RequestTag {
    /// The version that the tag names. `None`: [`ETag::of_version`] never creates this tag.
    fn version(&self) -> Option<u64> {
        let version: u64 = self.text.parse().ok()?;
        (ETag::of_version(version).0 == self.text).then_some(version)
    }
}

impl ETags {
    /// Parses a header. `None`: the request does not have it.
    pub(crate) fn of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        let malformed = || Problem::malformed(name.as_str(), "expected * or a list of entity tags such as \"3\"");

        let mut tags = Vec::new();
        let mut is_present = false;
        for value in headers.get_all(name) {
            is_present = true;
            let text = value.to_str().map_err(|_| malformed())?.trim();
            if text == "*" {
                return Ok(Some(ETags::Any));
            }

            let mut rest = Some(text);
            while let Some(text) = rest {
                let (tag, behind) = split_first_tag(text).ok_or_else(malformed)?;
                tags.push(tag);
                rest = behind;
            }
        }

        Ok(is_present.then_some(ETags::Of(tags)))
    }

    /// Whether a tag matches, by the weak comparison, which is the one for reads.
    fn matches(&self, tag: &ETag) -> bool {
        match self {
            ETags::Any => true,
            ETags::Of(tags) => tags.iter().any(|other| other.text == tag.0),
        }
    }

    /// The versions in the strong tags. Conditional changes use the strong comparison, so weak tags match nothing.
    pub(crate) fn versions(&self) -> Vec<u64> {
        match self {
            ETags::Any => Vec::new(),
            ETags::Of(tags) => tags.iter().filter(|tag| !tag.is_weak).filter_map(RequestTag::version).collect(),
        }
    }
}

/// Splits a list into the first tag and the rest after the comma.
fn split_first_tag(list: &str) -> Option<(RequestTag, Option<&str>)> {
    let (is_weak, rest) = list.strip_prefix("W/").map_or((false, list), |rest| (true, rest));
    let (text, behind) = rest.strip_prefix('"')?.split_once('"')?;
    let behind = behind.trim_start();
    let behind = if behind.is_empty() { None } else { Some(behind.strip_prefix(',')?.trim_start()) };
    Some((RequestTag { is_weak, text: text.to_owned() }, behind))
}

/// Makes the response to a read cacheable for `seconds`. `None`: caches must not store it. Returns 304 if the client
/// has the response already. The response to a request with credentials is private, so that proxies do not share it.
///
/// `Vary` names the session header: a client that has seen newer data must not get a response that was cached for
/// others. A private response also varies with the credentials, because one browser can act for several tenants.
pub(crate) fn cacheable(
    mut response: Response,
    tag: &ETag,
    seconds: Option<u64>,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    if ETags::of(headers, &header::IF_NONE_MATCH)?.is_some_and(|known| known.matches(tag)) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.body_mut() = Body::empty();
        response.headers_mut().remove(header::CONTENT_TYPE);
    }

    let has_credentials = [header::AUTHORIZATION, header::COOKIE].iter().any(|name| headers.contains_key(name));
    let (scope, vary) = match has_credentials {
        true => ("private", "corduroy-session, authorization, cookie"),
        false => ("public", "corduroy-session"),
    };
    let control = seconds.map_or_else(|| "no-store".to_owned(), |seconds| format!("{scope}, max-age={seconds}"));
    let caching = [(header::ETAG, tag.to_string()), (header::CACHE_CONTROL, control), (header::VARY, vary.into())];
    Ok((caching, response).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy::axum::http::HeaderValue;

    fn headers(name: &HeaderName, values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        values.iter().for_each(|value| _ = headers.append(name, HeaderValue::from_str(value).expect("a header")));
        headers
    }

    fn tags(values: &[&str]) -> Result<Option<ETags>, String> {
        ETags::of(&headers(&header::IF_MATCH, values), &header::IF_MATCH).map_err(|problem| problem.name().to_owned())
    }

    #[test]
    fn condition_header_is_a_list_of_tags() {
        assert_eq!(tags(&[]), Ok(None));
        assert_eq!(tags(&["*"]), Ok(Some(ETags::Any)));
        let list = tags(&[r#""3" ,W/"4","a,b""#, r#""05", "6""#]);
        let list = list.expect("a valid header").expect("the header is present");
        assert_eq!(list.versions(), [3, 6], "only strong tags that are versions");
        for text in ["3", "4", "a,b", "05", "6"] {
            assert!(list.matches(&ETag(text.into())), "{text}");
        }
        assert!(!list.matches(&ETag("7".into())));
        for wrong in ["", "3", "\"3", "\"3\",", "\"3\" \"4\"", "W/3", "w/\"3\""] {
            assert_eq!(tags(&[wrong]), Err("malformed".into()), "{wrong}");
        }
    }

    #[test]
    fn matching_tag_is_answered_with_304() {
        for (known, status) in [("\"2\"", StatusCode::OK), ("W/\"3\"", StatusCode::NOT_MODIFIED)] {
            let known = headers(&header::IF_NONE_MATCH, &[known]);
            let response =
                cacheable("3".into_response(), &ETag::of_version(3), Some(70), &known).expect("a valid header");
            assert_eq!(response.status(), status);
            assert_eq!(response.headers()["etag"], "\"3\"");
            assert_eq!(response.headers()["cache-control"], "public, max-age=70");
            assert_eq!(response.headers()["vary"], "corduroy-session");
        }
        let fresh = cacheable("3".into_response(), &ETag::of_version(3), None, &HeaderMap::new()).expect("no header");
        assert_eq!(fresh.headers()["cache-control"], "no-store");
    }

    #[test]
    fn response_to_a_client_with_credentials_is_private() {
        for name in [header::AUTHORIZATION, header::COOKIE] {
            let headers = headers(&name, &["a"]);
            let answer =
                cacheable("3".into_response(), &ETag::of_version(3), Some(70), &headers).expect("a valid header");
            assert_eq!(answer.headers()["cache-control"], "private, max-age=70", "{name}");
            assert_eq!(answer.headers()["vary"], "corduroy-session, authorization, cookie");
        }
    }

    #[test]
    fn content_tag_depends_on_the_body() {
        let tag = |numbers: &[u8]| ETag::of_content(&numbers);
        assert_eq!(tag(&[1, 2]), tag(&[1, 2]));
        assert_ne!(tag(&[1, 2]), tag(&[2, 1]));
    }
}
