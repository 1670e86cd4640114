//! One connection per node, opened at the first use.
//!
//! If the client reaches the cluster only through a load balancer or a forwarded port (the *gateway*), all calls use that one
//! connection. A header then names the node to which the call must be forwarded.
use crate::Error;
use corduroy_proto::v1::{admin_client::AdminClient, log_client::LogClient};
use corduroy_tls::{ClientTls, Connector, Credentials, Protocol};
use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{self, HeaderValue, header::AUTHORIZATION},
    },
    transport::{self, Endpoint},
};

/// Maximum bytes of a response: a page with a batch of the maximum size, and some reserve.
pub(crate) const MAX_ANSWER: usize = 32 << 20;
/// HTTP/2 flow-control window of a stream, in bytes: large enough that a reader on a fast link does not wait for window
/// updates.
const STREAM_WINDOW: u32 = 4 << 20;
/// Flow-control window of a connection: the maximum of HTTP/2, so that only the windows of streams matter. Subscriptions that are not
/// read would use up a smaller one, and block all other calls.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// Maximum HTTP/2 frame in bytes. A subscription response takes two of them; with the default size it takes 32.
const FRAME: u32 = 256 << 10;
/// Interval of HTTP/2 pings, and the time to wait for the reply before the connection counts as broken.
const KEEPALIVE: Duration = Duration::from_secs(3);

/// Key of the gRPC metadata that asks a node to forward a call. Its value is the gRPC address of the target node.
pub const FORWARD_TO: &str = "corduroy-forward-to";

/// A connection to a node. Sends the token of the client, if it has one, with each request.
#[derive(Clone, Debug)]
pub struct Channel {
    connection: transport::Channel,
    authorization: Option<HeaderValue>,
    /// The node that the calls are for, if the connection leads to another one.
    forward_to: Option<HeaderValue>,
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = transport::Error;
    type Future = <transport::Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.connection.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(address) = &self.forward_to {
            request.headers_mut().insert(FORWARD_TO, address.clone());
        }
        self.connection.call(request)
    }
}

/// Creates a client of the log API.
pub(crate) fn log(channel: Channel) -> LogClient<Channel> {
    LogClient::new(channel).max_decoding_message_size(MAX_ANSWER)
}

/// Connections by address. They are lazy: if connecting fails, the current calls fail and the next call tries again.
#[derive(Debug)]
pub(crate) struct Pool {
    connect_timeout: Duration,
    user_agent: Option<HeaderValue>,
    sign_in: Option<SignIn>,
    channels: Mutex<HashMap<String, Channel>>,
    /// The address through which all others are reached. `None`: directly.
    gateway: Mutex<Option<String>>,
}

/// What a client with credentials needs for its connections. Tokens are only sent over TLS.
#[derive(Debug)]
struct SignIn {
    connector: Connector,
    authorization: HeaderValue,
}

impl SignIn {
    fn new(credentials: &Credentials, connect_timeout: Duration) -> Result<Self, Error> {
        let tls = ClientTls::new(credentials).map_err(|error| Error::Invalid(error.to_string()))?;
        let authorization = HeaderValue::from_str(&format!("Bearer {}", credentials.token.as_str()));
        let mut authorization = authorization.expect("a token is ASCII");
        authorization.set_sensitive(true);
        Ok(SignIn { connector: Connector::new(Some(tls), Protocol::Grpc, connect_timeout), authorization })
    }
}

impl Pool {
    /// # Errors
    /// `Invalid` if the name cannot be part of a header, or the credentials have no valid authority.
    pub(crate) fn new(
        connect_timeout: Duration,
        name: Option<&str>,
        credentials: Option<&Credentials>,
    ) -> Result<Self, Error> {
        let invalid = |_| Error::Invalid(format!("invalid client name {name:?}: use only visible ASCII characters"));
        let user_agent = name.map(|name| HeaderValue::from_str(name).map_err(invalid)).transpose()?;
        let sign_in = credentials.map(|credentials| SignIn::new(credentials, connect_timeout)).transpose()?;
        Ok(Pool { connect_timeout, user_agent, sign_in, channels: Mutex::default(), gateway: Mutex::default() })
    }

    pub(crate) fn log(&self, address: &str) -> Result<LogClient<Channel>, Error> {
        Ok(log(self.channel(address)?))
    }

    pub(crate) fn admin(&self, address: &str) -> Result<AdminClient<Channel>, Error> {
        Ok(AdminClient::new(self.channel(address)?).max_decoding_message_size(MAX_ANSWER))
    }

    pub(crate) fn gateway(&self) -> MutexGuard<'_, Option<String>> {
        self.gateway.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Error> {
        let gateway = self.gateway().clone();
        match gateway.filter(|gateway| gateway != address) {
            Some(gateway) => Ok(Channel { forward_to: HeaderValue::from_str(address).ok(), ..self.direct(&gateway)? }),
            None => self.direct(address),
        }
    }

    /// The connection to this address itself.
    pub(crate) fn direct(&self, address: &str) -> Result<Channel, Error> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }

        let endpoint = self.endpoint(address)?;
        let connection = match &self.sign_in {
            Some(sign_in) => endpoint.connect_with_connector_lazy(sign_in.connector.clone()),
            None => endpoint.connect_lazy(),
        };
        let authorization = self.sign_in.as_ref().map(|sign_in| sign_in.authorization.clone());
        let channel = Channel { connection, authorization, forward_to: None };

        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Returns the connection settings for an address. Unlike connecting, this needs no Tokio runtime.
    pub(crate) fn endpoint(&self, address: &str) -> Result<Endpoint, Error> {
        let uri = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
        let endpoint = Endpoint::from_shared(uri)
            .map_err(|error| Error::Invalid(format!("invalid address {address:?}: expected host:port ({error})")))?;

        let endpoint = match &self.user_agent {
            Some(name) => endpoint.user_agent(name.clone()).map_err(|error| Error::Invalid(error.to_string()))?,
            None => endpoint,
        };
        let endpoint = match &self.sign_in {
            // The connector applies the timeout itself. Its error shows that nothing was sent; the endpoint's error would not.
            Some(_) => endpoint,
            None => endpoint.connect_timeout(self.connect_timeout),
        };

        Ok(endpoint
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(true))
    }
}
