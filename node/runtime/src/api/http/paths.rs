//! Normalizes paths: the first segment becomes lower case, and a slash at the end is removed.
use axum::{
    extract::Request,
    http::{Uri, uri::PathAndQuery},
};

/// Normalizes the path of a request.
pub(crate) fn normalize(mut request: Request) -> Request {
    if let Some(uri) = normalized(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

/// The normalized URI. `None` if it is normalized already.
fn normalized(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let trimmed = path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path);
    let first = trimmed.get(1..)?.split('/').next()?;
    if trimmed.len() == path.len() && !first.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }

    let rest = trimmed.get(1 + first.len()..)?;
    with_path(uri, &format!("/{}{rest}", first.to_ascii_lowercase()))
}

/// The same URI with another path. `None`: the path is invalid.
fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(format!("{path}{query}")).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_segment_is_lowercased_and_last_slash_removed() {
        for (given, expected) in [
            ("/Seats", Some("/seats")),
            ("/SEATS/A-7/", Some("/seats/A-7")),
            ("/seats/?limit=3", Some("/seats?limit=3")),
            ("/Halls/find/A?consistency=stale", Some("/halls/find/A?consistency=stale")),
            ("/seats/holdSeat/a/B", None),
            ("/", None),
            ("//", Some("/")),
            ("/%C3%84/", Some("/%c3%84")),
        ] {
            let uri = given.parse().expect("a URI");
            assert_eq!(normalized(&uri).map(|uri| uri.to_string()).as_deref(), expected, "{given}");
        }
    }
}
