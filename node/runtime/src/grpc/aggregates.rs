//! The gRPC service `Aggregates`: commands and states, for clients that have the contract of a service.
use super::{GrpcCalls, RpcReply, reply};
use crate::{
    access::Right,
    http::{Call, Problem, ServicePartition},
    service::partition_of,
};
use corduroy_proto::{
    runtime::query_call,
    v1::{self as pb, aggregates_server::Aggregates},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Aggregates for GrpcCalls {
    async fn send_command(&self, request: Request<pb::SendCommandRequest>) -> RpcReply<pb::SendCommandResponse> {
        let (call, pb::SendCommandRequest { service, key, command }) = self.change("SendCommand", request)?;
        let send = async {
            call.principal().require(Right::Write(&service))?;
            let reply = call.public_command(&locate(&call, &service, &key)?, &key, command).await?;
            Ok(pb::SendCommandResponse { reply })
        };
        reply(&call, send).await
    }

    async fn get_state(&self, request: Request<pb::GetStateRequest>) -> RpcReply<pb::GetStateResponse> {
        let (call, pb::GetStateRequest { service, key }) = self.read(request)?;
        let get = async {
            call.principal().require(Right::Read(&service))?;
            let mut found = call.query_partition(&locate(&call, &service, &key)?, query_call::What::Get(key)).await?;
            Ok(pb::GetStateResponse { state: found.aggregates.pop().map(|aggregate| aggregate.state) })
        };
        reply(&call, get).await
    }
}

/// The partition of an aggregate.
fn locate<'s>(call: &Call, service: &'s str, key: &str) -> Result<ServicePartition<'s>, Problem> {
    if call.services().is_unknown(service) {
        return Err(Problem::new("unknown-topic", format!("service {service:?} does not exist")).with("id", service));
    }
    Ok(ServicePartition { service, partition: partition_of(key, call.partitions_of(service)?) })
}
