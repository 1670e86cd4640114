//! Signs browsers in and out.
//!
//! A person signs in with a token, or with the link that `corduroy console` prints. The link has a one-time code in its URL
//! fragment. Browsers do not send fragments, so the code appears in no access log. A script of the sign-in page reads the code
//! and posts it.
use crate::{
    api::{
        console,
        http::{Conventions, Json, Problem, ProblemKind, RawBody, Routes, SIGN_IN, access::ReceivingNode, get, post},
        shared::Shared,
    },
    program,
    security::{
        access::Principal,
        audit::AuditEvent,
        authentication::{RequestAudit, authenticate_token, bearer_token},
    },
};
use axum::{
    Extension,
    extract::{DefaultBodyLimit, RawQuery, State},
    http::{HeaderMap, header},
    response::{IntoResponse as _, Redirect, Response},
};
use blake3::Hash;
use corduroy_tls::Token;
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use uuid::Uuid;

/// Maximum bytes of the form for signing in. It has a token and a path.
const MAX_FORM: usize = 16 << 10;
/// How long a code is valid.
const CODE_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Maximum number of codes of a principal. A further code replaces the oldest.
const CODES: usize = 10;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(SIGN_IN, [get(page).public(), post(sign_in).public().layer(DefaultBodyLimit::max(MAX_FORM))])
        .route("/_corduroy/sign-in/codes", post(create_code).public())
        .route("/_corduroy/sign-out", post(sign_out).public())
        .conventions(Conventions::Hidden)
        .with_state(Codes::default())
}

/// Codes that this node has created. Each signs a browser in once.
#[derive(Clone, Default)]
struct Codes(Arc<Mutex<Vec<Code>>>);

struct Code {
    hash: Hash,
    principal: String,
    /// The code stands for this token, and is valid only while the token is. `None`: the cluster runs without security.
    token: Option<Token>,
    created: Instant,
}

impl Codes {
    fn create(&self, principal: &str, token: Option<Token>, now: Instant) -> String {
        let code = Uuid::new_v4().simple().to_string();
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        codes.retain(|code| now.duration_since(code.created) < CODE_LIFETIME);

        let own: Vec<usize> = (0..codes.len()).filter(|at| codes[*at].principal == principal).collect();
        if own.len() == CODES {
            codes.remove(own[0]);
        }

        let hash = blake3::hash(code.as_bytes());
        codes.push(Code { hash, principal: principal.to_owned(), token, created: now });
        code
    }

    /// Removes a code and returns it, so that it signs in only once.
    fn take(&self, code: &str, now: Instant) -> Option<Code> {
        let hash = blake3::hash(code.as_bytes());
        let mut codes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        codes.retain(|code| now.duration_since(code.created) < CODE_LIFETIME);
        let found = codes.iter().position(|code| code.hash == hash)?;
        Some(codes.remove(found))
    }
}

/// Handles `GET /_corduroy/sign-in`.
async fn page(RawQuery(query): RawQuery) -> Response {
    let next = console::field(query.unwrap_or_default().as_bytes(), "next");
    console::sign_in_page(local_path(&next), None).await
}

/// Handles `POST /_corduroy/sign-in`, a form with a token or a code.
async fn sign_in(
    State(codes): State<Codes>,
    Extension(ReceivingNode(shared)): Extension<ReceivingNode>,
    audit: Option<Extension<RequestAudit>>,
    headers: HeaderMap,
    RawBody(form): RawBody,
) -> Response {
    let next = console::field(&form, "next");
    let next = local_path(&next);

    let principal = match authenticate_form(&shared, &codes, &form).await {
        Ok(principal) => principal.name().to_owned(),
        Err(problem) => {
            let page = console::sign_in_page(next, Some(problem.detail())).await;
            return (problem.status(), Extension(problem), page).into_response();
        }
    };

    let address = audit.and_then(|audit| audit.event().address);
    let cookie = shared.guard().sessions(&headers).and_then(|sessions| sessions.sign_in(&principal));
    shared.guard().audit.record_repeated(AuditEvent { principal, address, action: "sign in".into() });
    (cookie.map(|cookie| [(header::SET_COOKIE, cookie)]), Redirect::to(next)).into_response()
}

/// Finds the principal of the code or the token in a sign-in form.
async fn authenticate_form(shared: &Shared, codes: &Codes, form: &[u8]) -> Result<Principal, Problem> {
    let code = console::field(form, "code");
    let token = if code.is_empty() {
        Some(console::field(form, "token"))
    } else {
        let Some(code) = codes.take(&code, Instant::now()) else {
            let why = format!("This link was used before, or is too old. Run `{} console` again.", program::name());
            return Err(Problem::new(ProblemKind::NOT_SIGNED_IN, why));
        };
        code.token.map(|token| token.as_str().to_owned())
    };

    let principal = authenticate_token(shared.guard(), token.as_deref()).await?;
    // A replaced token can stay valid for a while. But a session is bound to the principal's current token, so it would outlive
    // the old one.
    if shared.opened().is_some_and(|log| principal.is_replaced(log)) {
        return Err(Problem::new(ProblemKind::NOT_SIGNED_IN, "this token was renewed: sign in with the new one"));
    }
    Ok(principal)
}

/// Handles `POST /_corduroy/sign-in/codes`: creates a code for the principal of the token. A session is not enough, because its
/// holder could extend it with a code.
async fn create_code(
    State(codes): State<Codes>,
    Extension(ReceivingNode(shared)): Extension<ReceivingNode>,
    headers: HeaderMap,
) -> Result<Json<Value>, Problem> {
    let token = bearer_token(&headers);
    let principal = authenticate_token(shared.guard(), token).await?;
    Ok(Json(json!({ "code": codes.create(principal.name(), token.and_then(Token::parse), Instant::now()) })))
}

/// Handles `POST /_corduroy/sign-out`.
async fn sign_out(Extension(ReceivingNode(shared)): Extension<ReceivingNode>, headers: HeaderMap) -> Response {
    let cookie = shared.guard().sessions(&headers).map(|sessions| [(header::SET_COOKIE, sessions.sign_out())]);
    (cookie, Redirect::to(SIGN_IN)).into_response()
}

/// The path to go to after signing in. An address of another site is replaced by the first page of the console.
fn local_path(next: &str) -> &str {
    let is_local = next.starts_with('/') && !next[1..].starts_with(['/', '\\']);
    if is_local && next.bytes().all(|byte| byte.is_ascii_graphic()) { next } else { console::HOME }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::{access::CLUSTER_KEY, keys::tests::config};
    use axum::http::StatusCode;
    use corduroy_tls::ClusterKey;
    use std::time::SystemTime;

    #[test]
    fn sign_in_leads_only_to_local_paths() {
        for next in ["/", "/seats?show=7&row=A", "/a//b"] {
            assert_eq!(local_path(next), next);
        }
        let others =
            ["", "console", "//evil.example", "/\\evil.example", "https://evil.example/", "/\t/evil.example", "/ä"];
        for next in others {
            assert_eq!(local_path(next), console::HOME, "{next:?}");
        }
    }

    #[test]
    fn code_is_valid_once_and_for_five_minutes() {
        let codes = Codes::default();
        let now = Instant::now();
        let (ada, bob) = (codes.create("ada", None, now), codes.create("bob", None, now));
        let take = |code: &str, now| codes.take(code, now).map(|code| code.principal);
        assert_eq!(take(&bob, now + CODE_LIFETIME / 2).as_deref(), Some("bob"));
        assert_eq!(take(&bob, now + CODE_LIFETIME / 2), None, "it was used");
        assert_eq!(take("", now), None);
        assert_eq!(take(&ada, now + CODE_LIFETIME), None, "it is too old");
    }

    /// Otherwise a client without any rights could prevent others from signing in.
    #[test]
    fn oldest_code_of_the_same_principal_is_dropped_at_the_limit() {
        let codes = Codes::default();
        let now = Instant::now();
        let bob = codes.create("bob", None, now);
        let all: Vec<String> = (0..=CODES).map(|_| codes.create("ada", None, now)).collect();
        assert!(codes.take(&all[0], now).is_none());
        assert!([&bob, &all[1], &all[CODES]].iter().all(|code| codes.take(code, now).is_some()));
    }

    /// After a theft, people revoke a token and create another one with the same name. Here the cluster key is replaced,
    /// which has the same effect on its token.
    #[tokio::test]
    async fn code_ends_with_its_token() {
        let old = ClusterKey::generate([7; 16]);
        let rotated = old.rotated().expect("it is not rotating");
        let finished = rotated.finished().expect("it is rotating");
        let shared = Shared::for_tests(config(&old));
        let codes = Codes::default();
        // This node has no log, in which it could look for a token that is not its key's.
        for (key, status) in [(rotated, StatusCode::SEE_OTHER), (finished, StatusCode::SERVICE_UNAVAILABLE)] {
            let code = codes.create(CLUSTER_KEY, Some(old.root_token()), Instant::now());
            shared.guard().keys.as_ref().expect("there is a key").update(Ok(key), SystemTime::now());
            let node = Extension(ReceivingNode(shared.clone()));
            let form = RawBody(format!("code={code}").into());
            assert_eq!(sign_in(State(codes.clone()), node, None, HeaderMap::new(), form).await.status(), status);
        }
    }
}
