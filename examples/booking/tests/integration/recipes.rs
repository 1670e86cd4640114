//! Code of the book that the booking itself does not need.
use corduroy::{
    cli::{HttpClient, HttpRequest},
    prelude::*,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    SetPrice { cents: u32 },
    Report,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PriceChange {
    cents: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Show {
    price: u32,
    history: Vec<u32>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Price(u32);

impl From<Show> for Price {
    fn from(show: Show) -> Self {
        Price(show.price)
    }
}

struct ShowsContract;
contract!(ShowsContract { name: "shows", command: Command, event: PriceChange, state: Show, reply: Price });

struct Shows;
contract!(Shows = ShowsContract);

impl Aggregate for Shows {
    const INDEXES: &[&str] = &["price"];

    fn index(show: &Show) -> Vec<IndexKey> {
        vec![IndexKey::new("price", show.price)]
    }

    fn decide(&self, _: &Show, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        if let Command::SetPrice { cents } = command {
            cx.emit(PriceChange { cents });
        }
        Ok(())
    }

    fn evolve(show: &mut Show, change: &PriceChange) {
        show.history.push(std::mem::replace(&mut show.price, change.cents));
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.topic::<PriceChange>("prices", Start::Earliest, |record, to| match record.header("currency") {
            None | Some("EUR") => to.send(record.key, Command::SetPrice { cents: record.data.cents }),
            Some(other) => to.invalid(format!("unknown currency {other}")),
        });
        on.schedule("30 2 * * MON-FRI Europe/Berlin", "reports", Command::Report);
    }
}

#[derive(Deserialize)]
struct Search {
    max: u32,
    after: Option<String>,
}

async fn cheapest(shows: Caller<Shows>, Query(search): Query<Search>) -> Result<Json<Page<Show>>, Problem> {
    shows.find(IndexQuery::range("price", ..=search.max).limit(50).after(search.after)).await.map(Json)
}

fn app() -> App {
    let set = async |shows: Caller<Shows>, Path(name): Path<String>, Json(command)| {
        shows.send(&name, &command).await.map(Json)
    };
    App::new("shows")
        .service(Shows)
        .http(Routes::new().route("/shows", get(cheapest)).route("/shows/{name}", post(set)))
}

#[tokio::test]
async fn single_node_serves_routes() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let node = app().start_single(dir.path()).await?;
    let address = format!("127.0.0.1:{}", node.handle().http_port());
    let http = HttpClient::new(vec![address]);
    let ask = async |method, path, cents: serde_json::Value| {
        let body = (method == "POST").then(|| json!({ "SetPrice": { "cents": cents } }).to_string().into());
        let request = HttpRequest { method, path, body, ..HttpRequest::default() };
        http.send(0, &request, Duration::from_mins(1)).await.unwrap()
    };
    assert_eq!(ask("POST", "/shows/opera", json!(90)).await.body, 90);
    assert_eq!(ask("POST", "/shows/film", json!(9)).await.body, 9);
    let wrong = ask("POST", "/shows/film", json!("nine")).await;
    assert_eq!((wrong.status, &wrong.body["errors"][0]["path"]), (400, &json!("SetPrice.cents")));
    let found = ask("GET", "/shows?max=10", json!(null)).await.body;
    assert_eq!(found, json!({ "rows": [{ "key": "film", "state": { "price": 9, "history": [0] } }], "next": null }));
    assert_eq!(ask("GET", "/shows?max=10&after=x", json!(null)).await.status, 400);
    node.shutdown().await;
    Ok(())
}
