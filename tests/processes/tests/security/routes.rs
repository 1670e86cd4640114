//! Requests without credentials, to each HTTP route and each gRPC method of a node.
use super::calls::{call, connect};
use crate::harness::{HttpClient, NodeProcess};
use corduroy_client::Credentials;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::Code;

/// The only routes for everybody. The sender of the message to the inbox signs it.
const PUBLIC_ROUTES: [&str; 11] = [
    "GET /",
    "GET /_corduroy/docs",
    "GET /_corduroy/liveness",
    "GET /_corduroy/problems/{name}",
    "GET /_corduroy/readiness",
    "GET /liveness",
    "GET /livez",
    "GET /openapi.json",
    "GET /readiness",
    "GET /readyz",
    "POST /inbox/order-events",
];

/// The only method for everybody that a load balancer needs.
const PUBLIC_METHOD: &str = "grpc.health.v1.Health/Check";

/// Asserts that all routes in the OpenAPI document but the public ones refuse a request without credentials.
pub async fn assert_routes_refuse_anyone(node: &NodeProcess) {
    let http = HttpClient::at(node.ports.http);
    let document = http.get(0, "/openapi.json").await.body;
    let mut public = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("an OpenAPI document") {
        let segments = path.split('/').map(|segment| if segment.starts_with('{') { "1" } else { segment });
        let example = segments.collect::<Vec<_>>().join("/");
        for method in methods.as_object().expect("an object").keys() {
            let method = method.to_uppercase();
            let response = http.ask(0, &method, &example, &[], None).await.expect("a response");
            if (response.status, response.problem()) != (401, "not-signed-in") {
                public.push(format!("{method} {path}"));
            }
        }
    }
    public.sort();
    assert_eq!(public, PUBLIC_ROUTES);
}

/// Asserts that all gRPC methods but the public one refuse a call without a token. `credentials`: to verify the node.
pub async fn assert_methods_refuse_anyone(node: &NodeProcess, credentials: &Credentials) {
    let mut grpc = connect(node.ports.grpc, credentials).await;
    let mut admin = connect(node.ports.admin, credentials).await;
    let descriptors = FileDescriptorSet::decode(corduroy_proto::FILE_DESCRIPTOR_SET).expect("valid descriptors");
    let mut refused = 0;
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                let method = format!("{}.{}/{}", file.package(), service.name(), method.name());
                let channel = if method.starts_with("corduroy.v1.Admin/") { &mut admin } else { &mut grpc };
                assert_eq!(call(channel, &method, None).await, Some(Code::Unauthenticated), "{method}");
                refused += 1;
            }
        }
    }
    assert!(refused > 30, "only {refused} methods were found");
    for channel in [&mut grpc, &mut admin] {
        let reflection = call(channel, "grpc.reflection.v1.ServerReflection/ServerReflectionInfo", None).await;
        assert_eq!(reflection, Some(Code::Unauthenticated), "reflection");
    }
    assert_eq!(call(&mut grpc, PUBLIC_METHOD, None).await, None);
}
