//! One `AppendStream` call to one node.
//!
//! The queue keeps requests until they are answered, to send them again if needed. [`Codec`] encodes shared requests,
//! so keeping one needs no copy.
use crate::{Client, Error, error::Hint, routes::Leader};
use corduroy_proto::v1;
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    Request, Status, Streaming,
    client::Grpc,
    codec::{self, EncodeBuf, Encoder},
    codegen::http::uri::PathAndQuery,
};
use tonic_prost::ProstDecoder;

const METHOD: &str = "/corduroy.v1.Log/AppendStream";
/// Timeout for opening a stream. A live node answers immediately.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct AppendStream {
    /// Unbounded, but the queue limits the requests in flight.
    requests: mpsc::UnboundedSender<Arc<v1::AppendStreamRequest>>,
    answers: Streaming<v1::AppendStreamResponse>,
}

impl AppendStream {
    /// Opens a stream. No request is sent before it is open, so after an error nothing was appended.
    pub(super) async fn open(client: &Client, leader: &Leader) -> Result<Self, Error> {
        let address = &leader.address;
        let mut grpc = Grpc::new(client.pool().channel(address)?);
        let (requests, outgoing) = mpsc::unbounded_channel();

        let opening = async {
            let not_ready = |error: tonic::transport::Error| Status::from_error(error.into());
            grpc.ready().await.map_err(not_ready)?;
            let request = Request::new(UnboundedReceiverStream::new(outgoing));
            grpc.streaming(request, PathAndQuery::from_static(METHOD), Codec).await
        };

        match timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(answers)) => Ok(AppendStream { requests, answers: answers.into_inner() }),
            Ok(Err(status)) => Err(match Error::from_status(&status, address) {
                Error::Lost(text) | Error::Timeout(text) => Error::Unreachable(text),
                other => other,
            }),
            Err(_) => Err(Error::Unreachable(format!("{address} did not answer within {OPEN_TIMEOUT:?}"))),
        }
    }

    /// Sends a request. Returns `false` if the stream is closed.
    pub(super) fn send(&self, request: Arc<v1::AppendStreamRequest>) -> bool {
        self.requests.send(request).is_ok()
    }

    /// Returns the next response. An error ends the stream.
    pub(super) async fn answer(&mut self, address: &str) -> Result<v1::AppendStreamResponse, Error> {
        match self.answers.message().await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(Error::Lost(format!("{address} ended the stream"))),
            Err(status) => Err(Error::from_status(&status, address)),
        }
    }
}

/// Converts a failure that a node sent on the stream.
pub(super) fn failure(failed: v1::AppendFailure) -> Error {
    let leader_grpc = Some(failed.leader_grpc).filter(|address| !address.is_empty());
    let hint = Hint { leader: failed.leader, leader_grpc, found: failed.found, ..Hint::default() };
    let retry_after = failed.retry_after_ms.map(Duration::from_millis);
    Error::from_reason(&failed.reason, failed.message, hint, retry_after)
}

/// The protobuf codec of the method, for requests in an [`Arc`].
struct Codec;

impl codec::Codec for Codec {
    type Encode = Arc<v1::AppendStreamRequest>;
    type Decode = v1::AppendStreamResponse;
    type Encoder = SharedEncoder;
    type Decoder = ProstDecoder<v1::AppendStreamResponse>;

    fn encoder(&mut self) -> SharedEncoder {
        SharedEncoder
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

struct SharedEncoder;

impl Encoder for SharedEncoder {
    type Item = Arc<v1::AppendStreamRequest>;
    type Error = Status;

    fn encode(&mut self, request: Self::Item, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.reserve(request.encoded_len());
        request.encode_raw(into);
        Ok(())
    }
}
