//! The routes of a program on the port of a node: what it may have, and who may use it.
use crate::{
    Builder, Node, StartError,
    api::{
        console::{ConsolePage, PageRequest},
        http::{Caller, Json, LIVENESS, Path, Problem, ProblemKind, Routes, any, any_service, get, options, post, put},
        shared::Shared,
    },
    config::NodeConfig,
    security::{
        access::{CLUSTER_KEY, Principal, Right},
        keys::tests::config,
    },
    service::{At, Decide, Head, Input, Refusal, Service, contract},
    testing::LocalCluster,
};
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use corduroy_tls::ClusterKey;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use tower::ServiceExt as _;

const TOO_MANY: ProblemKind = ProblemKind::new("too-many", StatusCode::GONE, "Too many", "Over 100.", "Add less.");

/// Sums by name, up to 100.
struct Sums;

contract!(Sums { name: "sums", command: u64, event: u64, state: u64 });

impl Service for Sums {
    const PARTITIONS: u32 = 2;
    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let sum = head.get(input.key).unwrap_or_default() + input.command;
        if sum > 100 {
            return Err(Refusal::new("too-many", "over 100"));
        }
        cx.emit(*input.command);
        cx.reply(sum);
        Ok(())
    }

    fn evolve(state: &mut Option<u64>, _: &str, event: &u64, _: At) {
        *state.get_or_insert_default() += event;
    }
}

struct Reply {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).expect(&self.text)
    }
}

/// Sends a request such as `POST /sums/a 7`.
async fn ask(router: &Router, request: &str, headers: &[(&str, &str)]) -> Reply {
    let mut words = request.splitn(3, ' ');
    let request = Request::builder().method(words.next().expect("a method")).uri(words.next().expect("a path"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    // Of two headers with one name, the first counts.
    let request = request.header("content-type", "application/json").body(Body::from(words.collect::<String>()));
    let Ok(response) = router.clone().oneshot(request.expect("a request")).await;
    let (parts, body) = response.into_parts();
    let text = String::from_utf8(to_bytes(body, usize::MAX).await.expect("a body").into()).expect("a text");
    Reply { status: parts.status.as_u16(), headers: parts.headers, text }
}

/// Answers preflights, and lets every page read responses.
async fn cors(request: Request, next: Next) -> Response {
    let mut response = if request.method() == Method::OPTIONS { ().into_response() } else { next.run(request).await };
    response.headers_mut().insert("access-control-allow-origin", HeaderValue::from_static("*"));
    response
}

fn website() -> Routes {
    let files = Router::new().fallback(async |uri: Uri| format!("file {uri}"));
    Routes::new()
        .route("/", get("home").public())
        .route("/Seats/", [get("seats").public(), post("held").needs(Right::Write("seats"))])
        .route("/forgotten", get("forgotten"))
        .route("/any", any("any"))
        .route("/monitors", any("any").needs(Right::Metrics))
        .mount("/static", any_service(files).public())
        .fallback(any("app"))
        .layer(middleware::from_fn(cors))
        .allow_other_origins()
}

fn router(key: Option<&ClusterKey>, add: impl FnOnce(Builder) -> Builder) -> Result<Router, StartError> {
    let config = key.map_or_else(|| NodeConfig { cluster_key: None, ..config(&ClusterKey::generate([7; 16])) }, config);
    add(Node::builder().config(config)).router_without_log()
}

#[tokio::test]
async fn program_owns_all_paths_but_those_of_the_node() {
    let node = router(None, |node| node.http(website())).expect("valid");
    let foreign = [("origin", "https://app.example"), ("content-encoding", "gzip")];
    for (request, text) in [
        ("GET /", "home"),
        ("POST /Seats/", "held"),
        ("GET /seats", "app"),
        ("GET /console", "app"),
        ("GET /forgotten", "forgotten"),
        ("GET /Console/", "app"),
        ("GET /static/a/b.css", "file /a/b.css"),
    ] {
        let reply = ask(&node, request, &foreign).await;
        assert_eq!((reply.status, reply.text.as_str()), (200, text), "{request}");
        assert!(!reply.headers.contains_key("content-security-policy"));
    }
    for (request, status) in
        [("GET /livez", 200), ("GET /readyz", 503), ("GET /_corduroy/docs", 200), ("GET /_corduroy/none", 404)]
    {
        assert_eq!(ask(&node, request, &[]).await.status, status, "{request}");
    }
    assert_eq!(ask(&node, "POST /_corduroy/dead-letters/redrive", &foreign[..1]).await.status, 403);
    assert_eq!(ask(&node, "GET /", &[("host", "evil.example")]).await.status, 421, "DNS rebinding");
}

#[tokio::test]
async fn route_without_a_rule_is_refused_if_there_is_a_cluster_key() {
    let key = ClusterKey::generate([7; 16]);
    let node = router(Some(&key), |node| node.http(website())).expect("valid");
    let token = format!("Bearer {}", key.root_token().as_str());
    for (request, anonymous, administrator) in [
        ("GET /", 200, 200),
        ("HEAD /", 200, 200),
        ("PUT /", 405, 405),
        ("GET /static/a/b.css", 200, 200),
        ("POST /Seats/", 401, 200),
        ("OPTIONS /Seats/", 200, 200),
        ("GET /forgotten", 401, 403),
        ("GET /any", 401, 403),
        ("OPTIONS /any", 401, 403),
        ("GET /other", 401, 403),
    ] {
        assert_eq!(ask(&node, request, &[("host", "tickets.example")]).await.status, anonymous, "{request}");
        assert_eq!(ask(&node, request, &[("authorization", &token)]).await.status, administrator, "{request}");
    }
    let refused = ask(&node, "GET /forgotten", &[("authorization", &token)]).await;
    assert!(refused.json()["detail"].as_str().expect("a text").contains("GET /forgotten has no rule"));
    let refused = ask(&node, "POST /Seats/", &[("origin", "https://app.example")]).await;
    assert_eq!((refused.status, refused.headers["access-control-allow-origin"].as_bytes()), (401, &b"*"[..]));
}

#[tokio::test]
async fn rule_of_a_list_applies_to_earlier_routes_without_one() {
    let key = ClusterKey::generate([7; 16]);
    let routes = Routes::new().route("/own", get("").public()).mount("/admin", any("")).needs(Right::Admin);
    let node = router(Some(&key), |node| node.http(routes.fallback(any("").public()))).expect("valid");

    for (path, status) in [("/own", 200), ("/admin", 401), ("/admin/", 401), ("/admin/x/y", 401), ("/other", 200)] {
        assert_eq!(ask(&node, &format!("GET {path}"), &[]).await.status, status, "{path}");
    }
    assert_eq!(ask(&node, "GET /admin/x/y", &[]).await.json()["instance"], "/admin/x/y");
}

#[tokio::test]
async fn change_from_another_origin_needs_a_route_that_allows_it() {
    let echo = || post(async |Json(number): Json<u8>| Json(number));
    let routes = Routes::new().route("/open", echo()).allow_other_origins().route("/closed", echo());
    let node = router(None, |node| node.http(routes)).expect("valid");

    let foreign = ("origin", "https://app.example");
    let form = ("content-type", "text/plain");
    for (path, headers, status) in [
        ("/closed", &[foreign][..], 403),
        ("/closed", &[form], 200),
        ("/open", &[foreign], 200),
        // A browser sends this without a preflight.
        ("/open", &[foreign, form], 400),
    ] {
        assert_eq!(ask(&node, &format!("POST {path} 7"), headers).await.status, status, "{path} {headers:?}");
    }
}

#[tokio::test]
async fn wildcard_of_a_program_gets_no_path_of_the_node() {
    let routes = Routes::new().route("/{*path}", any("mine")).route("/{first}/none", get("mine")).lenient_paths();
    let wildcard = router(None, |node| node.http(Routes::new().route("/{*path}", any("mine")))).expect("valid");
    assert!(router(None, |node| node.http(routes)).is_err(), "axum would panic");

    for (path, status) in [("/a/b", 200), ("/_corduroy", 404), ("/_corduroy/none", 404), ("/readyz", 503)] {
        assert_eq!(ask(&wildcard, &format!("GET {path}"), &[]).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn preflight_reaches_no_handler_without_a_rule_for_it() {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    async fn secret() {
        CALLS.fetch_add(1, Ordering::Relaxed);
    }
    let key = ClusterKey::generate([7; 16]);
    let service = || any_service(axum::routing::get("").fallback(secret));
    for (kind, routes) in [
        ("options", Routes::new().route("/a", [get(""), options(secret)])),
        ("any", Routes::new().route("/a", any(secret))),
        ("any and get", Routes::new().route("/a", [get(""), any(secret)])),
        ("service", Routes::new().route("/a", service())),
        ("mount", Routes::new().mount("/a", service())),
        ("fallback", Routes::new().fallback(any(secret))),
    ] {
        let layer = middleware::from_fn(async |request: Request, next: Next| next.run(request).await);
        for routes in [routes.clone(), routes.layer(layer)] {
            let node = router(Some(&key), |node| node.http(routes.needs(Right::Admin))).expect("valid");
            for request in ["OPTIONS /a", "GET /a"] {
                let reply = ask(&node, request, &[("origin", "https://app.example")]).await;
                assert_eq!((reply.status, CALLS.load(Ordering::Relaxed)), (401, 0), "{kind}: {request}");
            }
        }
    }

    let routes = Routes::new().route("/a", [any(secret).needs(Right::Admin), options(secret).public()]);
    let node = router(Some(&key), |node| node.http(routes.route("/b", post(secret)))).expect("valid");
    assert_eq!((ask(&node, "OPTIONS /b", &[]).await.status, CALLS.load(Ordering::Relaxed)), (405, 0));
    assert_eq!((ask(&node, "OPTIONS /a", &[]).await.status, CALLS.load(Ordering::Relaxed)), (200, 1));
}

#[tokio::test]
async fn session_never_authorizes_a_request_of_another_origin() {
    let key = ClusterKey::generate([7; 16]);
    let cookie = Shared::for_tests(config(&key))
        .guard()
        .sessions(&Default::default())
        .and_then(|sessions| sessions.sign_in(CLUSTER_KEY))
        .expect("a key");
    let node = router(Some(&key), |node| node.http(website())).expect("valid");
    for request in ["POST /Seats/", "GET /monitors", "GET /metrics"] {
        for (name, value, status) in [
            ("sec-fetch-site", "same-origin", 200),
            ("origin", "http://localhost:8001", 200),
            ("sec-fetch-site", "same-site", 401),
            ("origin", "http://localhost:3000", 401),
            ("origin", "null", 401),
        ] {
            let headers = [("host", "localhost:8001"), ("cookie", &cookie), (name, value)];
            assert_eq!(ask(&node, request, &headers).await.status, status, "{request} {name}: {value}");
        }
    }
}

#[test]
fn collision_or_mistake_is_an_error_that_names_the_path() {
    fn at(path: &str) -> Routes {
        Routes::new().route(path, get(""))
    }
    type Mistake = (fn(Builder) -> Builder, &'static str);
    let mistakes: &[Mistake] = &[
        (|node| node.http(at("/livez")), "/livez is taken"),
        (|node| node.http(Routes::new().route("/readyz", post(""))), "/readyz is taken"),
        (|node| node.http(at("/metrics")), "/metrics is taken"),
        (|node| node.http(at("/openapi.json")), "/openapi.json is taken"),
        (|node| node.http(at("/_corduroy/mine")), "/_corduroy/mine is taken"),
        (|node| node.http(at("/seats/{id}")).http(at("/seats/{row}")), "/seats/{row} and /seats/{id} match the same"),
        (|node| node.http(at("/a").mount("/a", any(""))), "/a and /a match the same"),
        (|node| node.http(at("/up").alias("/up", LIVENESS)), "/up is taken"),
        (|node| node.http(at("/a").alias("/up", "/down")), "/up cannot be an alias of /down"),
        (|node| node.http(at("/a")).http(at("/a")), "two routes for GET /a"),
        (|node| node.http(at("/a").fallback([any(""), any("")])), "two routes for the fallback"),
        (|node| node.http(at("/seats/:id")), "invalid HTTP path /seats/:id"),
        (|node| node.http(at("seats")), "invalid HTTP path seats"),
        (|node| node.http(Routes::new().mount("/", any(""))), "invalid HTTP path /"),
        (
            |node| node.http(Routes::new().mount("/{*a}", any(""))),
            "invalid HTTP path /{*a}: that of `mount` cannot have a wildcard",
        ),
        (
            |node| node.http(Routes::new().route("/a", get("").public().needs(Right::Admin))),
            "GET /a is public and needs",
        ),
        (
            |node| node.http(Routes::new().route("/a", get("").refuses(&["sold-out"]))),
            r#""sold-out", which has no kind"#,
        ),
        (|node| node.http(Routes::new().route("/a", post("").example("{"))), "the example of POST /a is not JSON"),
        (|node| node.http(Routes::new().route("/a", [get("").id("a"), put("").id("a")])), r#"the operation id "a""#),
        (|node| node.pages([ConsolePage::new("topics", get(""))]), "two routes for GET /_corduroy/console/topics"),
        (|node| node.pages([ConsolePage::new("a", get("").public())]), "console/a is public and needs"),
        (|node| node.pages([ConsolePage::new("a/{", get(""))]), "invalid HTTP path /_corduroy/console/a/{"),
    ];
    for (mistake, why) in mistakes {
        let error = router(None, *mistake).expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn route_without_a_rule_and_right_for_an_unknown_name_are_warnings() {
    let http = sums().route("/typo", get("").needs(Right::Read("sums")).needs(Right::Read("summs")));
    let warnings = Node::builder().service(Sums).http(http).check().expect("no error");
    let [without_rule, unknown] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(without_rule.contains("POST /sums/{name} has no rule") && unknown.contains("read summs"), "{warnings:?}");
}

#[tokio::test]
async fn openapi_document_has_the_routes_of_the_program() {
    #[derive(schemars::JsonSchema)]
    #[expect(dead_code, reason = "only its schema is used")]
    struct Seat {
        row: u32,
        neighbour: Option<Box<Seat>>,
    }
    let hold = post("").needs(Right::Write("seats")).id("hold").body::<Seat>().query::<Seat>();
    let http = Routes::new()
        .route("/", get("").summary("Home"))
        .route("/Seats/", [get("").public(), hold.json::<Seat>(StatusCode::CREATED, "held")])
        .route("/forgotten", get(""))
        .route("/any", any(""))
        .mount("/static", any(""));
    let node = router(None, |node| node.http(http).version("7.1")).expect("valid");
    let document = ask(&node, "GET /openapi.json", &[]).await.json();
    let paths = &document["paths"];
    assert_eq!((&document["info"]["version"], &paths["/"]["get"]["summary"]), (&json!("7.1"), &json!("Home")));
    assert_eq!(paths["/Seats/"]["post"]["operationId"], "hold");
    let any_json = &paths["/_corduroy/errors"]["get"]["responses"]["200"]["content"]["application/json"]["schema"];
    assert_eq!(any_json, &json!({}), "generators of clients cannot read the schema `true`");
    assert_eq!(paths["/Seats/"]["post"]["responses"]["201"]["description"], "held");
    assert!(
        paths["/Seats/"]["post"]["responses"]["401"].is_object()
            && paths["/Seats/"]["get"]["responses"]["401"].is_null()
    );
    let (hold, list) = (&paths["/Seats/"]["post"], &paths["/Seats/"]["get"]);
    assert_eq!((&list["operationId"], &list["security"]), (&json!("getSeats"), &Value::Null));
    assert_eq!(
        (&hold["security"], &hold["parameters"][1]["name"]),
        (&json!([{ "token": ["write:seats"] }]), &json!("row"))
    );
    for (part, name, required) in [(&hold["requestBody"], "SeatInput", 1), (&hold["responses"]["201"], "Seat", 2)] {
        let (reference, schema) = (format!("#/components/schemas/{name}"), &document["components"]["schemas"][name]);
        assert_eq!(part["content"]["application/json"]["schema"]["$ref"], reference);
        assert_eq!(schema["properties"]["neighbour"]["anyOf"][0]["$ref"], reference);
        assert_eq!(schema["required"].as_array().map(Vec::len), Some(required));
    }
    assert_eq!(ask(&node, "GET /_corduroy/docs", &[]).await.status, 200);
    assert!(paths["/forgotten"]["get"].is_object() && paths["/_corduroy/timers"]["get"].is_object());
    assert!(paths["/any"]["put"].is_object() && paths["/static"]["get"].is_object());
    assert!(!document.to_string().contains("`corduroy "), "it would name another program");
}

fn sums() -> Routes {
    async fn add_twice(
        sums: Caller<Sums>,
        Path(name): Path<String>,
        Json(amount): Json<u64>,
    ) -> Result<Json<u64>, Problem> {
        sums.send(&name, &amount).await?;
        Ok(Json(sums.send(&name, &amount).await?))
    }
    async fn list(sums: Caller<Sums>) -> Result<Json<Value>, Problem> {
        Ok(Json(json!(sums.list("", "", 2).await?)))
    }
    let own_refusal = async || Problem::new(TOO_MANY, "said the handler");
    Routes::new()
        .route("/sums", [get(list), put(own_refusal)])
        .needs(Right::Metrics)
        .route("/sums/{name}", post(add_twice))
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_handles_keys_sessions_rights_and_problems_on_any_listener() {
    let page = async |request: PageRequest, sums: Caller<Sums>| {
        let through_route: Result<Value, _> = request.get("/sums").await;
        request.html("Sums", &format!("{:?} {}", sums.get("a").await.ok(), through_route.is_ok()))
    };
    let program = move |node: Builder| {
        node.service(Sums).http(sums()).problems(&[TOO_MANY]).pages([ConsolePage::new("sums", get(page))])
    };
    let cluster = LocalCluster::with(1, program).await.expect("it starts");
    let node = cluster.node(1).expect("it runs");
    let own_listener = node.handle().router(sums()).expect("valid");
    for (router, name) in [(node.http(), "a"), (own_listener, "b")] {
        let request = format!("POST /sums/{name} 7");
        let key = [("idempotency-key", name)];
        let first = ask(&router, &request, &key).await;
        assert_eq!((first.text.as_str(), first.headers.contains_key("idempotent-replay")), ("14", false));
        let again = ask(&router, &request, &key).await;
        assert_eq!((again.text.as_str(), again.headers.contains_key("idempotent-replay")), ("14", true));
        assert_eq!(ask(&router, &format!("POST /sums/{name} 8"), &key).await.status, 422, "another body");

        let without_key = ask(&router, &request, &[]).await;
        let generated = without_key.headers["idempotency-key"].to_str().expect("a text");
        assert_eq!(ask(&router, &request, &[("idempotency-key", generated)]).await.text, "28");
        assert!(without_key.headers.contains_key("corduroy-session"));

        for request in [&format!("POST /sums/{name} 99"), "PUT /sums"] {
            let refused = ask(&router, request, &[]).await;
            assert_eq!((refused.status, &refused.json()["type"]), (410, &json!("/_corduroy/problems/too-many")));
        }
        assert_eq!(ask(&router, "GET /sums", &[("host", "evil.example")]).await.status, 421);
        let monitor = router.layer(axum::Extension(Principal::for_tests(&["metrics"])));
        assert_eq!(ask(&monitor, "GET /sums", &[]).await.status, 403, "the route admits it, but it may not read");
    }
    ask(&node.http(), "POST /sums/c 1", &[]).await;
    assert_eq!(
        ask(&node.http(), "GET /sums", &[]).await.json(),
        json!({ "rows": [{ "key": "a", "state": 28 }, { "key": "b", "state": 28 }], "next": "b" })
    );
    let states = ask(&node.http(), "GET /_corduroy/states/sums?after=b", &[]).await;
    assert_eq!(states.json(), json!([{ "key": "c", "state": 2 }]));
    assert!(ask(&node.http(), "GET /_corduroy/console/sums", &[]).await.text.contains("Some(Some(28)) true"));
}

#[tokio::test]
async fn page_needs_the_right_of_its_link() {
    let pages = [
        ConsolePage::new("linked", get("secret")).link("Tickets", "Linked", Right::Operate),
        ConsolePage::new("other", get("secret").needs(Right::Operate)),
    ];
    let node = router(None, |node| node.pages(pages)).expect("valid");
    for (rule, status) in [("operate", 200), ("metrics", 403)] {
        let node = node.clone().layer(axum::Extension(Principal::for_tests(&[rule])));
        for request in ["GET /_corduroy/console/linked", "GET /_corduroy/console/other"] {
            let reply = ask(&node, request, &[]).await;
            assert_eq!((reply.status, reply.text == "secret"), (status, status == 200), "{rule}: {request}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_never_gets_the_reply_to_another_command() {
    /// Adds the shared amount to the first of two sums that does not exist.
    async fn first_free(sums: Caller<Sums>, amount: axum::Extension<u64>) -> Result<Json<u64>, Problem> {
        let name = if sums.get("a").await?.is_none() { "a" } else { "b" };
        Ok(Json(sums.send(name, &amount.0).await?))
    }
    async fn create_two(sums: Caller<Sums>) -> Result<Json<[String; 2]>, Problem> {
        let keys = [sums.new_key(), sums.new_key()];
        sums.send(&keys[0], &1).await?;
        Ok(Json(keys))
    }
    async fn of_user(sums: Caller<Sums>, headers: HeaderMap) -> Result<Json<u64>, Problem> {
        assert!(sums.principal().is_none(), "nobody has signed in");
        Ok(Json(sums.for_user(format!("{:?}", headers["cookie"])).send("users", &1).await?))
    }
    let routes =
        Routes::new().route("/user", post(of_user)).route("/first", post(first_free)).route("/two", post(create_two));
    let program = move |node: Builder| node.service(Sums).share(5u64).http(routes.clone());
    let cluster = LocalCluster::with(1, program).await.expect("it starts");
    let node = cluster.node(1).expect("it runs").http();
    assert_eq!(ask(&node, "POST /first", &[("idempotency-key", "1")]).await.text, "5");
    assert_eq!(ask(&node, "POST /first", &[("idempotency-key", "1")]).await.status, 422, "another aggregate");

    let of = |client| [("idempotency-key", "2"), ("authorization", client)];
    let keys = ask(&node, "POST /two", &of("ada")).await.json();
    assert_ne!(keys[0], keys[1]);
    assert_eq!(ask(&node, "POST /two", &of("ada")).await.json(), keys);
    assert_eq!(ask(&node, "POST /two", &of("bob")).await.status, 422, "another client");

    for (user, sum) in [("ada", "1"), ("bob", "2"), ("ada", "1")] {
        assert_eq!(
            ask(&node, "POST /user", &[("idempotency-key", "sums/3"), ("cookie", user)]).await.text,
            sum,
            "{user}"
        );
    }
    let story = ask(&node, "GET /_corduroy/why/sums%2F3", &[]).await.json();
    let keys = Vec::from_iter(story["steps"].as_array().expect("a story").iter().map(|step| &step["key"]));
    assert_eq!(keys, ["users", "users"], "the key finds the request of each user");
    assert_eq!([&story["request"]["input"], &story["request"]["result"]], [1, 2]);

    for page in ["why?key=users", "requests?service=sums&outcome=succeeded"] {
        let html = ask(&node, &format!("GET /_corduroy/console/{page}"), &[]).await.text;
        assert!(html.contains(r#"class="outcome succeeded""#), "{html}");
    }
    for query in ["outcome=good", "limit=0", "since=soon", "service=sum"] {
        assert_eq!(ask(&node, &format!("GET /_corduroy/requests?{query}"), &[]).await.status, 400, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn named_steps_take_effect_once_in_any_order() {
    /// Adds 1 to two sums, in the order of a header.
    async fn add(sums: Caller<Sums>, headers: HeaderMap) -> Result<Json<u64>, Problem> {
        for name in headers["order"].to_str().expect("a text").split(',') {
            sums.for_step(name).send(name, &1).await?;
        }
        let page = sums.unrestricted().list("", "", 10).await?;
        Ok(Json(page.rows.iter().map(|row| row.state).sum()))
    }
    let program = |node: Builder| node.service(Sums).http(Routes::new().route("/", post(add)));
    let cluster = LocalCluster::with(1, program).await.expect("it starts");
    let node = cluster.node(1).expect("it runs").http();

    for order in ["a,b", "b,a"] {
        assert_eq!(ask(&node, "POST /", &[("idempotency-key", "1"), ("order", order)]).await.text, "2", "{order}");
    }
}

#[tokio::test]
async fn examples_of_the_docs_page_have_the_scheme_of_the_connection() {
    let key = ClusterKey::generate([7; 16]);
    for (address, url) in
        [("0.0.0.0:8000", "https://localhost:8000/livez"), ("127.0.0.1:8000", "http://localhost:8000/livez")]
    {
        let mut config = config(&key);
        config.listen.http = address.parse().expect("an address");
        let node = Node::builder().config(config).router_without_log().expect("valid");
        assert!(ask(&node, "GET /_corduroy/docs", &[("host", "localhost:8000")]).await.text.contains(url), "{url}");
    }
}
