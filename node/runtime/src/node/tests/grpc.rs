//! A gRPC service of the program.
use super::*;
use crate::{api::grpc::RpcReply, security::access::Right};
use futures::future::BoxFuture;
use std::{
    convert::Infallible,
    task::{Context, Poll},
};
use tonic::{Code, Request, Status, body::Body, codegen::http, server::NamedService, transport::Endpoint};
use tonic_prost::ProstCodec;
use tower::{Service as TowerService, service_fn};

/// What tonic would generate for a service whose methods all add a note.
#[derive(Clone)]
struct NotesServer(GrpcCalls);

impl NamedService for NotesServer {
    const NAME: &str = "test.v1.Notes";
}

impl TowerService<http::Request<Body>> for NotesServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let calls = self.0.clone();
        let method = service_fn(move |request| add(calls.clone(), request));
        Box::pin(async move { Ok(tonic::server::Grpc::new(ProstCodec::default()).unary(method, request).await) })
    }
}

async fn add(calls: GrpcCalls, request: Request<String>) -> RpcReply<()> {
    calls.change("Add", request, async |notes: Caller<Notes>, note| notes.send("a", &note).await.map(drop)).await
}

/// Calls a method, always with the same idempotency key.
async fn call(running: &Running, method: &str, note: &str) -> Result<(), Code> {
    let address = format!("http://{}", running.node.shared.config().listen.grpc);
    let channel = Endpoint::from_shared(address).expect("an address").connect().await.expect("the port is open");
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.expect("connected");

    let mut request = Request::new(note.to_owned());
    request.metadata_mut().insert("idempotency-key", "same".parse().expect("ASCII"));
    let path = format!("/test.v1.Notes/{method}").parse().expect("a path");
    let answer: Result<tonic::Response<()>, Status> = client.unary(request, path, ProstCodec::default()).await;
    answer.map(drop).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_listed_methods_of_a_program_are_served() {
    let with_grpc = |config| {
        program(config)
            .grpc(&[], |calls, routes| _ = routes.add_service(NotesServer(calls)))
            .grpc_access("Notes/Add", MethodAccess::Needs(&[Right::Write("notes")]))
    };
    let running = Settings::new().start_with(with_grpc).await;

    assert_eq!(call(&running, "Add", "first").await, Ok(()));
    assert_eq!(call(&running, "Add", "second").await, Err(Code::InvalidArgument), "the key has been used");
    assert_eq!(call(&running, "Unlisted", "first").await, Err(Code::Unimplemented));
    running.stop().await;
}
