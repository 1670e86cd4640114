//! gRPC methods of activity.
use super::http as activity;
use crate::grpc::{RpcReply, ShopApi, reply};
use corduroy_shop_proto::{
    activity::Counter,
    shop::{self as pb, activities_server::Activities},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Activities for ShopApi {
    async fn get_day(&self, request: Request<pb::GetDayRequest>) -> RpcReply<pb::Day> {
        let (call, asked) = self.read(request)?;
        let get = async {
            let (counters, lag) = activity::counters_of(&call, "date", &asked.date).await?;
            Ok(pb::Day { counters: counters.iter().map(to_proto).collect(), lag })
        };
        reply(&call, get).await
    }
}

fn to_proto(counter: &Counter) -> pb::Counter {
    let (code, name) = activity::type_of(counter);
    pb::Counter { code, name, quantity: counter.quantity }
}
