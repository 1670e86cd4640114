//! The demo shop with one more service, and its routes, command and page: `cargo run --bin loyalty -- up`.
use corduroy::{
    ProblemKind,
    axum::response::Response,
    cli::{Failure, Format, HttpArgs, Request},
    console::{ConsolePage, PageRequest},
    prelude::*,
};
use corduroy_shop::Shop;
use loyalty::{Change, Loyalty, Points};

fn main() -> ExitCode {
    App::new("loyalty")
        .plugin(Shop::default())
        .service(Loyalty)
        .http(routes())
        .problems(&[TOO_FEW_POINTS])
        .command("Loyalty", "points", points)
        .page(ConsolePage::new("points", get(points_page)).link("Shop", "Points", Right::Read("loyalty")))
        .main()
}

const TOO_FEW_POINTS: ProblemKind = ProblemKind::new(
    "too-few-points",
    StatusCode::PAYMENT_REQUIRED,
    "Too few points",
    "The customer has fewer points than the request would spend.",
    "Spend at most `balance`.",
);

fn routes() -> Routes {
    Routes::new()
        .route("/loyalty/{customer}", get(balance).needs(Right::Read("loyalty")))
        .route("/loyalty/{customer}/spend/{points}", post(spend).needs(Right::Write("loyalty")))
}

async fn balance(loyalty: Caller<Loyalty>, Path(customer): Path<String>) -> Result<Json<Points>, Problem> {
    Ok(Json(loyalty.get(&customer).await?.unwrap_or_default()))
}

async fn spend(
    loyalty: Caller<Loyalty>,
    Path((customer, points)): Path<(String, u64)>,
) -> Result<Json<Points>, Problem> {
    Ok(Json(loyalty.send(&customer, &Change::Spend(points)).await?))
}

/// Show the points of a customer
#[derive(clap::Args)]
struct PointsArgs {
    /// Id of the customer.
    customer: String,
    #[command(flatten)]
    http: HttpArgs,
}

fn points(args: PointsArgs, format: Option<Format>) -> Result<(), Failure> {
    args.http.send(&Request::get("/loyalty").at(args.customer), format)
}

async fn points_page(request: PageRequest, loyalty: Caller<Loyalty>) -> Result<Response, Problem> {
    let customers = loyalty.list("", "", 1000).await?.rows;
    let total: u128 = customers.iter().map(|customer| u128::from(customer.state.balance)).sum();
    Ok(request.html("Points", &format!("<p>The first {} customers have {total} points.</p>", customers.len())))
}
