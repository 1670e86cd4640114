//! The risk check and the bank. Until the setting `outside.url` names real ones, the program answers these calls itself.
use crate::{Payout, Risk};
use corduroy::{axum::http::Request, prelude::*};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};

/// The URL below which both are.
#[derive(Clone)]
pub struct Outside(pub String);

impl Outside {
    pub async fn check_risk(&self, payout: &Payout) -> Result<Risk, EffectError> {
        match self.post(Request::post(format!("{}/risk", self.0)), payout).await? {
            StatusCode::OK => Ok(Risk::Low),
            StatusCode::CONFLICT => Ok(Risk::High),
            status => Err(format!("the risk check answered {status}").into()),
        }
    }

    /// Returns whether the bank has paid. It pays once for each key.
    pub async fn transfer(&self, key: &str, payout: &Payout) -> Result<bool, EffectError> {
        match self.post(Request::post(format!("{}/transfers", self.0)).header("Idempotency-Key", key), payout).await? {
            StatusCode::OK => Ok(true),
            StatusCode::PAYMENT_REQUIRED => Ok(false),
            status => Err(format!("the bank answered {status}").into()),
        }
    }

    async fn post(
        &self,
        request: corduroy::axum::http::request::Builder,
        payout: &Payout,
    ) -> Result<StatusCode, EffectError> {
        let request = request.header("Content-Type", "application/json").body(serde_json::to_string(payout)?)?;
        Ok(Client::builder(TokioExecutor::new()).build_http().request(request).await?.status())
    }
}

/// More than 1000 is a high risk, and the bank declines the amount 13.
pub fn demo_routes() -> Routes {
    let risk =
        async |Json(payout): Json<Payout>| if payout.amount > 1000 { StatusCode::CONFLICT } else { StatusCode::OK };
    let bank = async |Json(payout): Json<Payout>| {
        if payout.amount == 13 { StatusCode::PAYMENT_REQUIRED } else { StatusCode::OK }
    };
    Routes::new().route("/demo/risk", post(risk).public()).route("/demo/transfers", post(bank).public())
}
