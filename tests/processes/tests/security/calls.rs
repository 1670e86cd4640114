//! Calls of gRPC methods by name, with any token or none.
use crate::harness::TEST_TIMEOUT;
use bytes::Bytes;
use corduroy_client::Credentials;
use corduroy_tls::{ClientTls, Connector, Protocol};
use http_body_util::Full;
use std::future::poll_fn;
use tonic::{
    Code, Status,
    body::Body,
    codegen::Service as _,
    transport::{Channel, Endpoint},
};

/// Opens an encrypted connection to a port of this machine. Of the credentials, only the authorities are used.
pub async fn connect(port: u16, credentials: &Credentials) -> Channel {
    let tls = ClientTls::new(credentials).expect("valid credentials");
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("an address");
    let connector = Connector::new(Some(tls), Protocol::Grpc, TEST_TIMEOUT);
    endpoint.connect_with_connector(connector).await.expect("the node listens")
}

/// Calls a method, such as `corduroy.v1.Log/Append`, with an empty message. Returns the code of the error. `None`: it
/// succeeded.
pub async fn call(channel: &mut Channel, method: &str, token: Option<&str>) -> Option<Code> {
    let mut request = http::Request::post(format!("/{method}")).header("content-type", "application/grpc");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    // Not compressed, and no bytes long.
    let message = Full::new(Bytes::from_static(&[0; 5]));
    let request = request.body(Body::new(message)).expect("a valid request");
    poll_fn(|context| channel.poll_ready(context)).await.expect("the node listens");
    let response = channel.call(request).await.expect("a response");
    Status::from_header_map(response.headers()).map(|status| status.code())
}
