//! Extractors like those of axum, whose errors are [`Problem`]s.
use super::{Problem, origin, problem::ProblemKind};
use crate::security::authentication::late_refusal;
use axum::{
    extract::{
        self, FromRequest, FromRequestParts, OptionalFromRequest, Request, path::ErrorKind, rejection::PathRejection,
    },
    http::{StatusCode, Uri, header, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// Time limit for receiving a body. It frees the connection and the memory of slow clients.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters of the path: one value, a tuple, or a struct. One that does not decode is the problem `malformed`.
#[derive(Clone, Copy, Debug)]
pub struct Path<T>(pub T);

impl<T: DeserializeOwned + Send, State: Send + Sync> FromRequestParts<State> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        let extracted = extract::Path::from_request_parts(parts, &()).await;
        extracted.map(|extract::Path(parameters)| Path(parameters)).map_err(path_problem)
    }
}

fn path_problem(rejection: PathRejection) -> Problem {
    match &rejection {
        PathRejection::FailedToDeserializePathParams(error) if error.status().is_client_error() => {
            let name = match error.kind() {
                ErrorKind::ParseErrorAtKey { key, .. }
                | ErrorKind::DeserializeError { key, .. }
                | ErrorKind::InvalidUtf8InPathParam { key } => key,
                _ => "path",
            };
            Problem::malformed(name, error.kind().to_string())
        }
        _ => Problem::new(
            ProblemKind::FAULT,
            format!("the handler does not fit the path of its route: {}", rejection.body_text()),
        ),
    }
}

/// The parameters of the query, as a struct. Of several with one name, the last one counts. One that does not decode is
/// the problem `malformed`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query<T>(pub T);

impl<T: DeserializeOwned> Query<T> {
    pub(crate) fn of(uri: &Uri) -> Result<Self, Problem> {
        let query = without_repetitions(uri.query().unwrap_or_default())?;
        let parameters = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        serde_path_to_error::deserialize(parameters).map(Query).map_err(malformed)
    }
}

impl<T: DeserializeOwned, State: Send + Sync> FromRequestParts<State> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        Query::of(&parts.uri)
    }
}

fn without_repetitions(query: &str) -> Result<String, Problem> {
    // Invalid UTF-8 would be decoded lossily, so two different values could become the same text.
    if percent_decode_str(query).decode_utf8().is_err() {
        return Err(Problem::malformed("query", "expected percent-encoded UTF-8"));
    }
    let last_values = BTreeMap::from_iter(form_urlencoded::parse(query.as_bytes()));
    Ok(form_urlencoded::Serializer::new(String::new()).extend_pairs(last_values).finish())
}

/// The bytes of the body. It must arrive within 30 s, and have at most 1 MiB. axum's layer `DefaultBodyLimit` sets
/// another size.
#[derive(Clone, Debug)]
pub struct RawBody(pub Bytes);

impl RawBody {
    /// Decodes the body as JSON.
    ///
    /// # Errors
    /// `malformed`, with the field in `errors`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse_json(&self.0)
    }

    pub(crate) async fn read(request: Request, within: Duration) -> Result<Self, Problem> {
        let mut encodings = request.headers().get_all(header::CONTENT_ENCODING).iter();
        if encodings.any(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
            return Err(Problem::new(
                ProblemKind::UNSUPPORTED_ENCODING,
                "the request body has a Content-Encoding: send it without",
            ));
        }

        let late =
            |_| Problem::new(ProblemKind::TOO_SLOW, format!("the request body did not arrive within {within:?}"));
        let body = timeout(within, Bytes::from_request(request, &())).await.map_err(late)?;
        body.map(RawBody).map_err(|rejection| match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Problem::new(
                ProblemKind::TOO_LARGE,
                "the request body is larger than 1 MiB, or than the limit of this route",
            ),
            _ => match late_refusal(&rejection) {
                Some(why) => Problem::new(ProblemKind::NO_QUORUM, why),
                None => Problem::malformed("body", rejection.body_text()),
            },
        })
    }
}

impl<State: Send + Sync> FromRequest<State> for RawBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &State) -> Result<Self, Problem> {
        RawBody::read(request, BODY_TIMEOUT).await
    }
}

/// A JSON body, of a request or of a response. In a request it has the limits of [`RawBody`], and `Option<Json<T>>`
/// accepts an empty one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned, State: Send + Sync> FromRequest<State> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &State) -> Result<Self, Problem> {
        read_json_body(request).await?.json().map(Json)
    }
}

impl<T: DeserializeOwned, State: Send + Sync> OptionalFromRequest<State> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &State) -> Result<Option<Self>, Problem> {
        let body = read_json_body(request).await?;
        (!body.0.is_empty()).then(|| body.json().map(Json)).transpose()
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        axum::Json(self.0).into_response()
    }
}

/// Accepts any `Content-Type`, so that `curl -d` works. A request from a page of another origin must declare JSON, because
/// browsers send some other types without a CORS preflight.
async fn read_json_body(request: Request) -> Result<RawBody, Problem> {
    if origin::is_cross_origin(&request, false) {
        let media = request.headers().get(header::CONTENT_TYPE).and_then(|media| media.to_str().ok());
        let media = media.and_then(|media| media.split(';').next()).unwrap_or_default().trim().to_ascii_lowercase();
        if media != "application/json" && !media.ends_with("+json") {
            return Err(Problem::malformed("Content-Type", "expected application/json"));
        }
    }
    RawBody::read(request, BODY_TIMEOUT).await
}

pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut json).map_err(malformed)?;
    json.end().map_err(|error| Problem::malformed("", error.to_string()))?;
    Ok(value)
}

fn malformed<E: ToString>(error: serde_path_to_error::Error<E>) -> Problem {
    let path = error.path().to_string();
    let path = if matches!(path.as_str(), "." | "?") { "" } else { &path };
    Problem::malformed(path, error.inner().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::authentication::rights_changed;
    use axum::body::Body;
    use futures::{StreamExt as _, stream};
    use std::convert::Infallible;

    #[tokio::test]
    async fn unfinished_body_times_out() {
        let first = stream::iter([Ok::<_, Infallible>(Bytes::from_static(b"{"))]);
        let request = Request::new(Body::from_stream(first.chain(stream::pending())));
        let problem = RawBody::read(request, Duration::from_millis(20)).await.expect_err("the body does not end");
        assert_eq!(problem.name(), "too-slow");

        let complete = RawBody::read(Request::new(Body::from("{}")), BODY_TIMEOUT).await;
        assert_eq!(complete.expect("the body is complete").0, "{}");
    }

    #[tokio::test]
    async fn change_of_rights_during_an_upload_is_answered_with_503() {
        let body = Body::from_stream(stream::iter([Ok(Bytes::from_static(b"{")), Err(rights_changed())]));
        let problem = RawBody::read(Request::new(body), BODY_TIMEOUT).await.expect_err("the body has failed");

        assert_eq!(problem.detail(), "the rights of the sender may have changed: send the request again");
        assert_eq!(problem.into_response().status(), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn query_takes_the_last_value_and_names_an_invalid_one() {
        #[derive(Debug, serde::Deserialize)]
        struct Search {
            max: u32,
        }
        let max =
            |uri| Query::<Search>::of(&Uri::from_static(uri)).map(|query| query.0.max).map_err(|it| it.to_string());

        assert_eq!(max("/?max=x&other=1&max=2"), Ok(2));
        assert_eq!(max("/?max=x"), Err("malformed: max: invalid digit found in string".into()));
        assert_eq!(max("/"), Err("malformed: missing field `max`".into()));
        assert_eq!(max("/?max=1&other=%ff"), Err("malformed: query: expected percent-encoded UTF-8".into()));
    }
}
