//! Authenticates every gRPC call and checks its rights, before its handler runs. A table has one entry for each method, with the
//! rights that the principal (the sender) needs. The audit log gets each refusal with its object, such as the name of the topic.
//!
//! ```text
//!   call ─▶ entry of its method ─▶ authenticate ─▶ rights of the entry ─▶ handler ─▶ Caller::require: right to a topic
//! ```
//!
//! **Invariant**: a method without an entry is refused. [`METHODS`] has the entries for the methods of a node, and the
//! application lists its own.
use self::MethodAccess::{Needs, Public, Unaudited};
use super::{error_codes::Failure, turns::CallTurns};
use crate::{
    api::{
        entrance::{Audited, Entrance},
        shared::Shared,
    },
    security::{
        access::{AccessDenied, Principal, Right},
        audit::{AuditEvent, Outcome},
        authentication::{
            RequestAudit,
            anonymous::{self, AnonymousRequest},
            authenticate_token, bearer_token, check_late_body,
        },
    },
    telemetry::trace::{self, Traced},
};
use axum::{
    body::Body,
    extract::Request,
    http::request::Parts,
    middleware::{self, Next},
    response::Response,
};
use corduroy_log::{Log, world::real::ClientConnection};
use corduroy_tls::Token;
use futures::StreamExt as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use std::{
    collections::HashMap,
    fmt::Display,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tonic::{Code, Status, service::Routes};
use tonic_types::StatusExt as _;

/// Limits for reading the message of a refused call, which is read only to name its object in the audit log.
const OBJECT_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_REFUSED_BODY: usize = 4 << 10;

/// What a gRPC method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodAccess {
    /// Nothing: it is for everybody, signed in or not. Its handler acts as [`Principal::anyone`], which may do everything.
    Public,
    /// All of these rights. Without any: a signed-in principal. If one is [`Right::Operate`] or [`Right::Admin`], the audit
    /// log gets each call.
    Needs(&'static [Right<'static>]),
    /// The same rights, but the audit log gets only refused calls. For methods that only read.
    Unaudited(&'static [Right<'static>]),
}

/// The handler checks the right to the topic that a request names.
const SIGNED_IN: MethodAccess = Needs(&[]);
const STATUS: MethodAccess = Needs(&[Right::Metrics]);
/// The Admin service records its changes itself, with more details.
const ADMIN: MethodAccess = Unaudited(&[Right::Admin]);

/// What the methods of a node need.
const METHODS: &[(&str, MethodAccess)] = &[
    ("corduroy.v1.Log/Append", SIGNED_IN),
    ("corduroy.v1.Log/AppendStream", SIGNED_IN),
    ("corduroy.v1.Log/Read", SIGNED_IN),
    ("corduroy.v1.Log/Subscribe", SIGNED_IN),
    ("corduroy.v1.Log/CommitCursor", SIGNED_IN),
    ("corduroy.v1.Log/AcquireCursor", SIGNED_IN),
    ("corduroy.v1.Log/DeleteCursor", SIGNED_IN),
    ("corduroy.v1.Log/FetchCursor", SIGNED_IN),
    ("corduroy.v1.Log/ListCursors", SIGNED_IN),
    ("corduroy.v1.Log/OffsetForTime", SIGNED_IN),
    ("corduroy.v1.Log/ReadKey", SIGNED_IN),
    ("corduroy.v1.Log/Offsets", SIGNED_IN),
    ("corduroy.v1.Log/Metadata", SIGNED_IN),
    ("corduroy.groups.v1.Groups/Heartbeat", SIGNED_IN),
    ("corduroy.v1.Aggregates/SendCommand", SIGNED_IN),
    ("corduroy.v1.Aggregates/GetState", SIGNED_IN),
    ("corduroy.v1.Admin/NodeStatus", STATUS),
    ("corduroy.v1.Admin/GetDiagnostics", STATUS),
    ("corduroy.v1.Admin/ReportBackup", ADMIN),
    ("corduroy.v1.Admin/ListTopics", STATUS),
    ("corduroy.v1.Admin/DescribeTopic", STATUS),
    ("corduroy.v1.Admin/CreateTopic", ADMIN),
    ("corduroy.v1.Admin/DeleteTopic", ADMIN),
    ("corduroy.v1.Admin/AlterTopic", ADMIN),
    ("corduroy.v1.Admin/RemoveNode", ADMIN),
    ("corduroy.v1.Admin/KeepNode", ADMIN),
    ("corduroy.v1.Admin/ResumeCluster", ADMIN),
    ("corduroy.v1.Admin/FinalizeUpgrade", ADMIN),
    ("corduroy.v1.Admin/ReadReplica", ADMIN),
    ("corduroy.v1.Admin/CreateAccess", ADMIN),
    ("corduroy.v1.Admin/RenewAccess", ADMIN),
    ("corduroy.v1.Admin/ChangeAccess", ADMIN),
    ("corduroy.v1.Admin/ListAccess", ADMIN),
    ("corduroy.v1.Admin/RevokeAccess", ADMIN),
    ("grpc.health.v1.Health/Check", Public),
    ("grpc.health.v1.Health/Watch", Public),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", SIGNED_IN),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", SIGNED_IN),
];

/// What each method needs. The methods of a node are listed with their packages; an application may omit the package.
struct MethodTable(HashMap<&'static str, MethodAccess>);

impl MethodTable {
    fn new(others: Vec<(&'static str, MethodAccess)>) -> Self {
        // Of two entries for a method the last one counts, so an application cannot replace the entries of the node.
        MethodTable(others.into_iter().chain(METHODS.iter().copied()).collect())
    }

    /// `method`: such as `tickets.v1.Seats/Hold`.
    fn get(&self, method: &str) -> Option<MethodAccess> {
        self.find(method).map(|(_, access)| access)
    }

    /// As [`MethodTable::get`], with the name under which the method is listed.
    fn find(&self, method: &str) -> Option<(&'static str, MethodAccess)> {
        let service = method.split('/').next().unwrap_or_default();
        let without_package = &method[service.rfind('.').map_or(0, |dot| dot + 1)..];
        let found = self.0.get_key_value(method).or_else(|| self.0.get_key_value(without_package));
        found.map(|(name, access)| (*name, *access))
    }
}

/// Refuses calls whose senders lack a right. Other calls get their [`Principal`] in their extensions. `others`: what
/// the methods of the application need, such as `Seats/Hold`.
pub(super) fn check(routes: Routes, shared: &Shared, others: Vec<(&'static str, MethodAccess)>) -> Routes {
    let shared = shared.clone();
    let methods = Arc::new(MethodTable::new(others));
    let check = move |request: Request, next: Next| serve_and_measure(shared.clone(), methods.clone(), request, next);
    routes.into_axum_router().layer(middleware::from_fn(check)).into()
}

/// Serves a call in its trace, and counts it in the metrics.
async fn serve_and_measure(shared: Shared, methods: Arc<MethodTable>, request: Request, next: Next) -> Response {
    let began = Instant::now();
    let method = methods.find(request.uri().path().trim_start_matches('/')).map_or("other", |(name, _)| name);
    let may_begin_trace = !["corduroy.v1.Log/", "corduroy.v1.Admin/", "corduroy.groups.", "grpc.", "other"]
        .iter()
        .any(|own| method.starts_with(own));

    let traced = Traced::request(format_args!("{method}"), request.headers(), may_begin_trace);
    let response = trace::within(traced.as_ref(), serve(&shared, &methods, request, next)).await;
    let response = response.unwrap_or_else(Status::into_http);

    let code = response.headers().get(Status::GRPC_STATUS).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
    let is_error = matches!(code, Code::Unknown | Code::Internal | Code::Unavailable | Code::DeadlineExceeded);
    traced.inspect(|traced| traced.set_outcome(&format!("{code:?}"), is_error));
    shared.metrics().answered_grpc(method, code, began);
    response
}

/// Checks the sender and the rights of a call, and runs its handler.
async fn serve(shared: &Shared, methods: &MethodTable, request: Request, next: Next) -> Result<Response, Status> {
    let (mut call, mut body) = request.into_parts();
    let connection = call.extensions.get::<ClientConnection>().cloned().unwrap_or_default();
    let count = |call: &Parts| AnonymousRequest::begin(&connection, call).ok_or_else(anonymous::no_memory);

    // The check may wait for the cluster map. Meanwhile the body is not read, except for the object of a refusal.
    let waiting = if connection.is_signed_in() { None } else { Some((count(&call)?, connection.charge_input())) };
    let (caller, access) = identify(shared, methods, &call, &mut body).await?;
    drop(waiting);

    let mut body = authorize(&caller, access, call.uri.path().trim_start_matches('/'), body).await?;
    let Caller { principal, audit, .. } = caller;
    call.extensions.insert(principal.clone());

    if shared.guard().is_on() && principal.name().is_empty() {
        shared.shares().note_visitor();
        let anonymous = count(&call)?;
        call.extensions.insert(anonymous.clone());
        let response = next.run(Request::from_parts(call, anonymous.count_request(body))).await;
        return Ok(response.map(|body| anonymous.count_response(body)));
    }

    // Before `check_late_body`, so that rights are checked after the wait for a turn.
    if !principal.name().is_empty() {
        call.extensions.insert(CallTurns::begin(shared.shares().of(principal.name()), &mut body));
    }

    // The Log service checks the right for each message itself. `check_late_body` would end its streams at any change of rights.
    let is_log = call.uri.path().starts_with("/corduroy.v1.Log/");
    let body = if is_log { body } else { check_late_body(shared.guard(), &principal, body) };
    call.extensions.insert(audit.clone());

    let response = next.run(Request::from_parts(call, body)).await;
    // An error before the first message is in the headers.
    record_outcome(&audit, &Status::from_header_map(response.headers()).unwrap_or_else(|| Status::ok("")));
    Ok(response)
}

fn record_outcome(audit: &RequestAudit, status: &Status) {
    let outcome = match status.code() {
        Code::Ok => Outcome::Succeeded,
        Code::Unauthenticated | Code::PermissionDenied => Outcome::Refused,
        Code::Unknown | Code::DeadlineExceeded => Outcome::Unknown,
        _ => Outcome::Failed,
    };
    let rule = status.get_details_error_info().and_then(|mut info| info.metadata.remove("rule"));
    audit.finish(outcome, status.message(), rule.as_deref());
}

/// Returns the sender of a call, and what its method needs.
async fn identify(
    shared: &Shared,
    methods: &MethodTable,
    call: &Parts,
    body: &mut Body,
) -> Result<(Caller, MethodAccess), Status> {
    let method = call.uri.path().trim_start_matches('/');
    let Some(access) = methods.get(method) else {
        tracing::debug!(method, "refused: `Builder::grpc_access` has no entry for this method");
        // The same answer as for a method that does not exist.
        return Err(Status::unimplemented(""));
    };
    if access == Public {
        return Ok((Caller::new(shared, call, method, Principal::anyone()), access));
    }

    let token = bearer_token(&call.headers);
    let principal = authenticate_token(shared.guard(), token).await;
    let connection = call.extensions.get::<ClientConnection>().cloned().unwrap_or_default();
    let sign_in = |principal: Principal| shared.shares().of(principal.name()).sign_in(&connection).map(|()| principal);
    let status = match principal.and_then(sign_in) {
        Ok(principal) => return Ok((Caller::new(shared, call, method, principal), access)),
        Err(error) => Failure::not_signed_in(error).into_status(),
    };

    let audit = Caller::new(shared, call, method, Principal::anyone()).audit;
    if status.code() == Code::Unauthenticated
        && token.and_then(Token::parse).is_some()
        && method.starts_with("corduroy.")
    {
        object_of(method, mem::take(body)).await.inspect(|object| audit.add_object(object));
    }
    record_outcome(&audit, &status);
    Err(status)
}

/// Checks the rights that a method needs. Gives the body back unless the call is refused.
async fn authorize(caller: &Caller, access: MethodAccess, method: &str, body: Body) -> Result<Body, Status> {
    let (Needs(rights) | Unaudited(rights)) = access else { return Ok(body) };
    for &right in rights {
        if !caller.may(right) && method.starts_with("corduroy.") {
            object_of(method, body).await.inspect(|object| caller.audit.add_object(object));
            // The body is consumed, so the call must fail even if the right was granted in the meantime.
            return Err(caller.require(right).map_or_else(Status::from, |()| Status::unavailable("try again")));
        }
        caller.require(right)?;
    }

    if matches!(access, Needs(_)) && rights.iter().any(Right::is_of_operators) {
        caller.record(method.to_owned()).await?;
    }
    Ok(body)
}

/// Reads the object of a refused call, such as a topic name or a node id, from the first field of its message. Texts with a
/// slash are left out, because a URL may contain a secret.
async fn object_of(method: &str, body: Body) -> Option<String> {
    let path: &[u32] = match method {
        "corduroy.v1.Log/AppendStream" => &[2, 1],
        "corduroy.v1.Log/Subscribe" => &[1, 1],
        _ => &[1],
    };

    let read = async {
        let mut chunks = body.into_data_stream();
        let mut start = Vec::new();
        while start.len() < MAX_REFUSED_BODY {
            start.extend(chunks.next().await?.ok()?.into_iter().take(MAX_REFUSED_BODY - start.len()));
            // The message begins after five bytes: the flag for compression, and the length.
            if let Some(object) = start.get(5..).and_then(|message| field_at(message, path)) {
                return Some(object);
            }
        }
        None
    };

    let object = timeout(OBJECT_TIMEOUT, read).await.ok()??;
    let is_name = !object.is_empty() && !object.contains(|c: char| c.is_control() || c == '/');
    is_name.then_some(object)
}

/// A string or number at the start of a message whose end may be missing. `path`: field numbers, from the outermost.
fn field_at(mut message: &[u8], mut path: &[u32]) -> Option<String> {
    loop {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        let number = decode_varint(&mut message).ok()?;
        match (wire_type, path.strip_prefix(&[field])) {
            (WireType::Varint, None) => {}
            (WireType::Varint, Some([])) => return Some(number.to_string()),
            (WireType::LengthDelimited, Some([])) => {
                return String::from_utf8(message.get(..number as usize)?.into()).ok();
            }
            (WireType::LengthDelimited, Some(inner)) => path = inner,
            _ => return None,
        }
    }
}

/// The sender of a call, for handlers that check more than the table does.
#[derive(Clone)]
pub(super) struct Caller {
    shared: Shared,
    pub(super) principal: Principal,
    audit: RequestAudit,
}

impl Audited for Caller {
    fn request_audit(&self) -> Option<RequestAudit> {
        Some(self.audit.clone())
    }
}

impl Caller {
    fn new(shared: &Shared, call: &Parts, method: &str, principal: Principal) -> Self {
        let audit = RequestAudit::new(shared.guard(), call, principal.name(), method);
        Caller { shared: shared.clone(), principal, audit }
    }

    /// Splits a request that has passed [`check`] into its sender and its message.
    pub(super) fn split<T>(shared: &Shared, request: tonic::Request<T>) -> Result<(Self, T), Status> {
        let (Some(principal), Some(audit)) = (request.extensions().get().cloned(), request.extensions().get().cloned())
        else {
            return Err(Status::internal("defect: a call without a principal has reached its handler"));
        };

        let mut caller = Caller { shared: shared.clone(), principal, audit };
        // A client may send its message long after the headers.
        caller.renew()?;
        Ok((caller, request.into_inner()))
    }

    pub(super) fn entrance(&self) -> Entrance<'_> {
        Entrance { shared: &self.shared, principal: &self.principal, request: self, began: Instant::now() }
    }

    pub(super) fn name(&self) -> &str {
        self.principal.name()
    }

    /// The IP address of the sender. Empty if it is unknown.
    pub(super) fn host(&self) -> String {
        self.audit.event().address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
    }

    /// Whether the sender has a right.
    fn may(&self, right: Right<'_>) -> bool {
        self.principal.may(right)
    }

    /// Refuses a call whose sender lacks a right.
    pub(super) fn require(&self, right: Right<'_>) -> Result<(), Box<Failure>> {
        self.require_for(right, "")
    }

    /// As [`Caller::require`]. The audit log gets the object of a refusal.
    pub(super) fn require_for(&self, right: Right<'_>, object: impl Display) -> Result<(), Box<Failure>> {
        self.principal.require(right).map_err(|denied| self.refuse(&denied, &object.to_string()))
    }

    /// Fails unless the sender may read or write a topic.
    pub(super) fn require_read_or_write(&self, topic: &str) -> Result<(), Box<Failure>> {
        self.principal.require_read_or_write(topic).map_err(|denied| self.refuse(&denied, topic))
    }

    fn refuse(&self, denied: &AccessDenied, object: &str) -> Box<Failure> {
        self.audit.refuse(denied, object);
        Box::new(Failure::not_allowed(denied))
    }

    /// Updates the rights of the sender, which may have changed since its stream began.
    pub(super) fn renew(&mut self) -> Result<(), Box<Failure>> {
        if let Some(log) = self.shared.opened() {
            self.principal.renew(log);
        }
        self.principal.check_lease().map_err(|denied| Box::new(Failure::not_allowed(&denied)))
    }

    /// Refuses a sender that has lost all of its rights.
    pub(super) fn require_any_right(&mut self) -> Result<(), Box<Failure>> {
        self.renew()?;
        if self.principal.has_no_rights() { self.require(Right::Write("*")) } else { Ok(()) }
    }

    /// Resolves when the sender may not read a topic any more, with the status that ends its stream.
    pub(super) async fn access_lost(&self, log: &Log, topic: &str) -> Status {
        let denied = self.principal.access_lost(log, Right::Read(topic)).await;
        self.audit.refuse(&denied, topic);
        Failure::not_allowed(&denied).into_status()
    }

    /// Names what an administrator is about to do. The audit log gets the action with its outcome.
    /// If this fails, the action must not be done.
    pub(super) async fn record(&self, action: String) -> Result<(), Status> {
        self.begin_change(action, false).await
    }

    /// As [`Caller::record`], but also works while the audit queue is full. For actions that may be needed to free a full disk,
    /// or to revoke stolen credentials.
    pub(super) async fn record_urgent(&self, action: String) -> Result<(), Status> {
        self.begin_change(action, true).await
    }

    async fn begin_change(&self, action: String, is_urgent: bool) -> Result<(), Status> {
        self.audit.set_action(action);
        let begun = self.audit.begin_change(is_urgent).await;
        begun.map_err(|error| Failure::new(&error, self.shared.opened()).into_status())
    }

    /// Records that the action has failed, although its call succeeds.
    pub(super) fn record_failure(&self, reason: &str) {
        self.audit.finish(Outcome::Failed, reason, None);
    }

    /// Records something that has succeeded, and may be repeated often.
    pub(super) fn record_repeated(&self, action: String) {
        self.shared.guard().audit.record_repeated(AuditEvent { action, ..self.audit.event() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1;
    use futures::stream;
    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use std::collections::BTreeSet;

    /// All methods of an encoded set of descriptors.
    fn methods_of(set: &[u8]) -> Vec<String> {
        let set = FileDescriptorSet::decode(set).expect("a valid set");
        let services =
            set.file.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
        let methods = services.flat_map(|(package, service)| {
            service.method.iter().map(move |method| format!("{package}.{}/{}", service.name(), method.name()))
        });
        methods.collect()
    }

    #[test]
    fn each_method_of_a_node_has_one_entry() {
        let sets = [
            corduroy_proto::FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let methods: BTreeSet<String> = sets.into_iter().flat_map(methods_of).collect();
        let listed: BTreeSet<String> = METHODS.iter().map(|(method, _)| String::from(*method)).collect();
        assert_eq!(methods, listed);
        assert_eq!(listed.len(), METHODS.len(), "a method is listed twice");
    }

    #[tokio::test]
    async fn object_is_found_in_large_messages_and_open_streams() {
        let append = v1::AppendRequest {
            topic: "loot".into(),
            records: vec![v1::Record::default(); 9000],
            ..Default::default()
        };
        let start =
            v1::subscribe_request::Message::Start(v1::SubscribeStart { topic: "loot".into(), ..Default::default() });
        for (method, message) in [
            ("Append", append.encode_to_vec()),
            ("AppendStream", v1::AppendStreamRequest { correlation_id: 7, append: Some(append) }.encode_to_vec()),
            ("Subscribe", v1::SubscribeRequest { message: Some(start) }.encode_to_vec()),
        ] {
            let chunks = [&[0; 5], &message[..3], &message[3..]].map(|chunk| std::io::Result::Ok(chunk.to_vec()));
            let body = Body::from_stream(stream::iter(chunks).chain(stream::pending()));
            assert_eq!(
                object_of(&format!("corduroy.v1.Log/{method}"), body).await.as_deref(),
                Some("loot"),
                "{method}"
            );
        }
    }

    #[test]
    fn unlisted_method_has_no_access_and_application_cannot_change_the_node() {
        let methods = MethodTable::new(vec![("Seats/Hold", SIGNED_IN), ("corduroy.v1.Admin/CreateAccess", Public)]);
        for (method, access) in [
            ("tickets.v1.Seats/Hold", Some(SIGNED_IN)),
            ("Seats/Hold", Some(SIGNED_IN)),
            ("tickets.v1.Seats/Cancel", None),
            ("tickets.v1.MySeats/Hold", None),
            ("corduroy.v1.Admin/CreateAccess", Some(ADMIN)),
            ("other.v1.Admin/CreateAccess", None),
            ("grpc.health.v1.Health/Check", Some(Public)),
            ("", None),
            ("a.b", None),
        ] {
            assert_eq!(methods.get(method), access, "{method}");
        }
    }
}
