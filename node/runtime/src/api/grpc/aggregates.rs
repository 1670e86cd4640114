//! The gRPC service `Aggregates`: sends a command to an aggregate (the entity with one key in a service), or reads its state.
//! Both travel as encoded bytes, so the client must know the contract of the service: the types of its commands and states.
use super::{
    GrpcCalls, RpcReply,
    calls::{reply, within_share},
};
use crate::{
    api::http::{Call, Command, Problem, ProblemKind, ServicePartition},
    security::access::Right,
};
use corduroy_proto::{
    runtime::{command_call, query_call},
    v1::{self as pb, aggregates_server::Aggregates},
};
use prost::Message as _;
use std::pin::pin;
use tonic::{Request, async_trait};

#[async_trait]
impl Aggregates for GrpcCalls {
    async fn send_command(&self, request: Request<pb::SendCommandRequest>) -> RpcReply<pb::SendCommandResponse> {
        let call = self.begin_change("SendCommand", &request)?;
        let bytes = request.get_ref().encoded_len();
        let change = pin!(send_command(&call, request.into_inner()));
        reply(&call, within_share(&call, bytes, change).await)
    }

    async fn get_state(&self, request: Request<pb::GetStateRequest>) -> RpcReply<pb::GetStateResponse> {
        let call = self.begin_read(&request)?;
        reply(&call, get_state(&call, request.into_inner()).await)
    }
}

async fn send_command(call: &Call, request: pb::SendCommandRequest) -> Result<pb::SendCommandResponse, Problem> {
    let pb::SendCommandRequest { service, key, command } = request;
    call.principal().require(Right::Write(&service))?;

    let at = locate(call, &service, &key)?;
    let what = command_call::What::PublicCommand(command);
    let reply = call.send(Command { id: call.command_id(&service), at, key: &key, what, user: None }).await?;
    Ok(pb::SendCommandResponse { reply })
}

async fn get_state(call: &Call, request: pb::GetStateRequest) -> Result<pb::GetStateResponse, Problem> {
    let pb::GetStateRequest { service, key } = request;
    call.principal().require(Right::Read(&service))?;

    let mut found = call.query(locate(call, &service, &key)?, query_call::What::Get(key)).await?;
    Ok(pb::GetStateResponse { state: found.aggregates.pop().map(|aggregate| aggregate.state) })
}

/// The partition of an aggregate. The client has named the service, which may not exist.
fn locate<'s>(call: &Call, service: &'s str, key: &str) -> Result<ServicePartition<'s>, Problem> {
    if call.services().is_unknown(service) {
        return Err(
            Problem::new(ProblemKind::UNKNOWN_TOPIC, format!("service {service:?} does not exist")).with("id", service)
        );
    }
    call.locate(service, key)
}
