//! The gRPC service `Vouchers`.
use super::http::{self as vouchers, VoucherFilter};
use crate::{
    grpc::{RpcReply, ShopApi, instant, non_empty, reply},
    ids,
};
use corduroy_node::http::Page;
use corduroy_shop_proto::{
    shop::{self as pb, voucher::Worth, vouchers_server::Vouchers},
    voucher::{Kind, Redeem, Voucher},
};
use tonic::{Request, async_trait};

#[async_trait]
impl Vouchers for ShopApi {
    async fn get_voucher(&self, request: Request<pb::GetVoucherRequest>) -> RpcReply<pb::Voucher> {
        let (call, request) = self.read(request)?;
        let get = async { Ok(to_proto(vouchers::get_by_code(&call, ids::id("code", &request.code)?).await?)) };
        reply(&call, get).await
    }

    async fn redeem_voucher(&self, request: Request<pb::RedeemVoucherRequest>) -> RpcReply<pb::Voucher> {
        let (call, request) = self.change("RedeemVoucher", request)?;
        let redeem = async {
            let customer = ids::id_or_none("customer_id", &request.customer_id)?.to_owned();
            let order = ids::id_or_none("order_id", &request.order_id)?.to_owned();
            Ok(to_proto(
                vouchers::redeem_by_code(&call, ids::id("code", &request.code)?, Redeem { customer, order }).await?,
            ))
        };
        reply(&call, redeem).await
    }

    async fn list_vouchers(&self, request: Request<pb::ListVouchersRequest>) -> RpcReply<pb::ListVouchersResponse> {
        let (call, request) = self.read(request)?;
        let list = async {
            let (customer, order) = (non_empty(request.customer_id), non_empty(request.order_id));
            let filter =
                VoucherFilter { customer: customer.as_deref(), order: order.as_deref(), redeemed: request.redeemed };
            let page = Page::new(request.after, request.limit)?;
            let (vouchers, next) = vouchers::page_of(&call, &filter, &page).await?;
            let vouchers = vouchers.into_iter().map(to_proto).collect();
            Ok(pb::ListVouchersResponse { vouchers, next: next.unwrap_or_default() })
        };
        reply(&call, list).await
    }
}

fn to_proto(voucher: Voucher) -> pb::Voucher {
    let is_share = voucher.kind() == Kind::Relative;
    pb::Voucher {
        worth: Some(if is_share { Worth::Share(voucher.value) } else { Worth::Amount(voucher.value) }),
        code: voucher.code,
        order_id: voucher.order,
        strategy: voucher.strategy,
        customer_id: voucher.customer,
        created_at: instant(voucher.created_at),
        expires_at: instant(voucher.expires_at),
        redeemed_at: instant(voucher.redeemed_at),
    }
}
