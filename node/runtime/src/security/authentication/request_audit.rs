//! Follows a request, over HTTP or gRPC, and gives the audit log its outcome.
//!
//! **Invariant**: a change that has begun gets a record, also if its handler is dropped.
use crate::security::{
    access::{AccessDenied, Principal, Right, consumer_of},
    audit::{AuditEvent, AuditRecord, Outcome},
    guard::Guard,
};
use axum::{
    extract::ConnectInfo,
    http::{HeaderMap, request::Parts},
};
use corduroy_log::{LogError, world::real::ClientConnection};
use ipnet::IpNet;
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Maximum bytes of a path or of an object. Clients choose them.
const MAX_TEXT: usize = 400;

/// The audit state of one request, stored in the request's extensions.
#[derive(Clone)]
pub(crate) struct RequestAudit(Arc<Mutex<State>>);

struct State {
    guard: Arc<Guard>,
    event: AuditEvent,
    stage: Stage,
}

#[derive(PartialEq)]
enum Stage {
    /// The request has not begun a change. In this stage only a refusal is recorded.
    Checking,
    Changing,
    Recorded,
}

impl RequestAudit {
    pub(crate) fn new(guard: &Arc<Guard>, parts: &Parts, principal: &str, action: &str) -> Self {
        let of_own_listener = || Some(parts.extensions.get::<ConnectInfo<SocketAddr>>()?.ip());
        let peer = parts.extensions.get::<ClientConnection>().map_or_else(of_own_listener, ClientConnection::address);
        let address = peer.map(|peer| client_address(peer, &parts.headers, &guard.life.config.security.proxies));
        RequestAudit::of_event(
            guard,
            AuditEvent { principal: principal.to_owned(), address, action: short(action).to_owned() },
        )
    }

    pub(crate) fn of_event(guard: &Arc<Guard>, event: AuditEvent) -> Self {
        RequestAudit(Arc::new(Mutex::new(State { guard: guard.clone(), event, stage: Stage::Checking })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn event(&self) -> AuditEvent {
        self.state().event.clone()
    }

    pub(crate) fn set_action(&self, action: String) {
        self.state().event.action = action;
    }

    /// Adds the object of the request to the action, unless the path in the action names it already.
    pub(crate) fn add_object(&self, object: &str) {
        let action = &mut self.state().event.action;
        if !action.split('/').any(|segment| segment == object) {
            action.extend([" ", short(object)]);
        }
    }

    /// Must be called before a change by an operator or administrator: see
    /// [`AuditQueue::admit`](crate::security::audit::AuditQueue::admit).
    pub(crate) async fn begin_change(&self, is_urgent: bool) -> Result<(), LogError> {
        let guard = self.state().guard.clone();
        guard.audit.admit(&self.event(), is_urgent).await?;
        self.state().stage = Stage::Changing;
        Ok(())
    }

    /// Records a change of another consumer's cursor by a principal that may change all cursors. Other cursor changes are not
    /// recorded.
    pub(crate) fn record_cursor(
        &self,
        by: &Principal,
        verb: &str,
        (topic, partition): (&str, u32),
        name: &str,
        detail: &str,
    ) {
        if !by.name().is_empty() && consumer_of(name) != by.name() && by.may(Right::Cursor("*")) {
            let event =
                AuditEvent { action: format!("{verb} cursor {} of {topic}", consumer_of(name)), ..self.event() };
            self.state()
                .guard
                .audit
                .record_detailed(event, format!("{verb} cursor {name} of {topic}/{partition}{detail}"));
        }
    }

    /// Records that the sender lacks a right to an object, or has lost it. A stream can go on after that.
    pub(crate) fn refuse(&self, denied: &AccessDenied, object: &str) {
        match &denied.rule {
            Some(_) if denied.is_revoked => self.record_refusal(object, "its access was revoked or has expired", true),
            Some(rule) => self.deny(rule, object),
            None => {}
        }
    }

    fn deny(&self, rule: &str, object: &str) {
        let exists = |(_, name)| self.state().guard.life.opened().is_some_and(|log| log.topic(name).is_some());
        self.record_refusal(object, &format!("needs {rule}"), rule.split_once(':').is_none_or(exists));
    }

    fn record_refusal(&self, object: &str, reason: &str, keeps_reason: bool) {
        let State { guard, event, stage } = &mut *self.state();
        // The path of an HTTP request names its object already.
        let object = if event.action.contains(" /") { "" } else { short(object) };
        let action = format!("{} {object}", event.action).trim_end().to_owned();
        guard.audit.record_refusal(AuditEvent { action, ..event.clone() }, reason, keeps_reason);
        *stage = Stage::Recorded;
    }

    /// Another node gets the request, and records it if it refuses it.
    pub(crate) fn leave_refusal_to_other_node(&self) {
        let stage = &mut self.state().stage;
        if *stage == Stage::Checking {
            *stage = Stage::Recorded;
        }
    }

    /// Records the outcome, if this is a change or a refusal that has no record yet. `rule`: what the sender lacks.
    pub(crate) fn finish(&self, outcome: Outcome, reason: &str, rule: Option<&str>) {
        let is_open = self.state().stage != Stage::Recorded;
        match rule {
            Some(rule) if is_open && outcome == Outcome::Refused => self.deny(short(rule), ""),
            _ => self.state().finish(outcome, reason),
        }
    }
}

impl State {
    fn finish(&mut self, outcome: Outcome, reason: &str) {
        let queue = &self.guard.audit;
        match std::mem::replace(&mut self.stage, Stage::Recorded) {
            Stage::Checking if outcome == Outcome::Refused => {
                // The text after the colon is advice for the client, and is not recorded.
                let reason = reason.split(": ").next().unwrap_or_default();
                queue.record_refusal(self.event.clone(), short(reason), false);
            }
            Stage::Changing => queue.record(AuditRecord::new(self.event.clone(), outcome, reason)),
            Stage::Checking | Stage::Recorded => {}
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.finish(Outcome::Unknown, "the client did not wait for the answer");
    }
}

impl fmt::Debug for RequestAudit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.event().fmt(f)
    }
}

fn short(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT)]
}

/// The address of the client: the last address on the request's path that is not a trusted proxy. Each proxy appends the address
/// of its own client to `X-Forwarded-For`. Entries before the one returned may be forged.
fn client_address(peer: IpAddr, headers: &HeaderMap, proxies: &[IpNet]) -> IpAddr {
    let values = headers.get_all("x-forwarded-for").iter().rev();
    let mut earlier = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));

    let mut address = peer;
    while proxies.iter().any(|proxy| proxy.contains(&address.to_canonical()))
        && let Some(client) = earlier.next().and_then(|text| str::from_utf8(text).ok()?.trim().parse().ok())
    {
        address = client;
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        lifecycle::Lifecycle,
        security::{audit::AuditQueue, keys::tests::config},
    };
    use axum::http::Request;
    use corduroy_tls::ClusterKey;

    #[tokio::test]
    async fn dropped_change_is_recorded_with_the_address_of_its_client() {
        let mut config = config(&ClusterKey::generate([7; 16]));
        config.security.proxies = vec!["10.0.0.0/8".parse().expect("a network")];
        let (queue, mut written) = AuditQueue::new(true);
        let guard = Arc::new(Guard::new(Arc::new(Lifecycle::new(config)), None, queue));
        for (peer, forwarded, expected) in [
            ([10, 0, 0, 7], "1.1.1.1, 2.2.2.2, 10.0.0.8", [2, 2, 2, 2]),
            ([10, 0, 0, 7], "1.1.1.1, unknown", [10, 0, 0, 7]),
            ([3, 3, 3, 3], "1.1.1.1", [3, 3, 3, 3]),
        ] {
            let request = Request::builder().extension(ConnectInfo(SocketAddr::from((peer, 1))));
            let (parts, ()) = request.header("x-forwarded-for", forwarded).body(()).expect("a request").into_parts();
            RequestAudit::new(&guard, &parts, "ada", "POST /").begin_change(false).await.expect("there is room");
            let record = written.try_recv().expect("a record");
            assert_eq!((record.address, record.outcome), (Some(expected.into()), Outcome::Unknown));
        }
    }
}
