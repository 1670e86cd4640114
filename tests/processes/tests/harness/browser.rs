//! Drives a headless Chromium over WebDriver (JSON over HTTP).
//!
//! Needs `chromedriver` on the `PATH`, or its path in `CHROMEDRIVER`. It finds the matching browser by itself.
use super::{HttpClient, TEST_TIMEOUT};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Flags for a headless browser that contacts no other server than the nodes.
const CHROMIUM_FLAGS: [&str; 9] = [
    "--headless=new",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-gpu",
    "--no-first-run",
    "--hide-scrollbars",
    // Some requests of its own remain. Without a proxy and without names, they cannot leave this machine.
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
];

/// Key of an element's id in WebDriver responses, from the W3C specification.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A running headless browser. Closed when dropped.
pub struct Browser {
    driver: Child,
    port: u16,
    http: HttpClient,
    /// URL path of the WebDriver session.
    session: String,
}

impl Browser {
    /// Starts a browser with one window.
    pub async fn start() -> Self {
        let program = std::env::var("CHROMEDRIVER").unwrap_or_else(|_| "chromedriver".into());
        let driver = Command::new(&program).arg("--port=0").stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut driver = driver.unwrap_or_else(|error| panic!("{program}: {error}; install chromium-driver"));
        let lines = BufReader::new(driver.stdout.as_mut().expect("it is piped")).lines().map_while(Result::ok);
        let port = |line: String| line.split("successfully on port ").nth(1)?.trim_end_matches('.').parse().ok();
        let port = lines.filter_map(port).next().expect("chromedriver prints its port");
        let mut arguments = CHROMIUM_FLAGS.to_vec();
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox");
        }
        let wanted = json!({
            "browserName": "chrome",
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let mut browser = Browser { driver, port, http: HttpClient::at(port), session: "/session".into() };
        let created = browser.command("", json!({ "capabilities": { "alwaysMatch": wanted } })).await;
        browser.session = format!("/session/{}", created["sessionId"].as_str().expect("an id"));
        browser
    }

    /// Sends a WebDriver command, and returns its result.
    async fn command(&self, path: &str, body: Value) -> Value {
        let path = format!("{}{path}", self.session);
        let answer = self.http.ask(0, "POST", &path, &[], Some(&body)).await.expect("chromedriver responds");
        assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
        answer.body["value"].clone()
    }

    /// Opens a page, and waits until it has loaded.
    pub async fn open(&self, url: &str) {
        self.command("/url", json!({ "url": url })).await;
    }

    /// Opens another window and switches to it. Returns the handle of the previous one.
    pub async fn open_window(&self) -> String {
        let path = format!("{}/window", self.session);
        let before = self.http.get(0, &path).await.body["value"].as_str().expect("a window").to_owned();
        let new = self.command("/window/new", json!({ "type": "window" })).await;
        self.switch_to_window(new["handle"].as_str().expect("a window")).await;
        before
    }

    /// Switches to the window with this handle.
    pub async fn switch_to_window(&self, handle: &str) {
        self.command("/window", json!({ "handle": handle })).await;
    }

    /// Runs a JavaScript function with this body in the page, and returns its result.
    pub async fn run(&self, body: &str) -> Value {
        self.command("/execute/sync", json!({ "script": body, "args": [] })).await
    }

    /// Waits until a JavaScript expression is true in the page.
    pub async fn wait_for(&self, expression: &str) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while self.run(&format!("return Boolean({expression})")).await != true {
            let page = self.run("return location.href + '\\n' + document.body.innerText").await;
            assert!(Instant::now() < deadline, "waited for {expression}\n{}", page.as_str().unwrap_or_default());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Clicks on the first element that matches a CSS selector. Panics if it is not clickable.
    pub async fn click(&self, selector: &str) {
        let path = self.element(selector).await;
        self.command(&format!("{path}/click"), json!({})).await;
    }

    /// Replaces the content of a field.
    pub async fn fill(&self, selector: &str, text: &str) {
        let path = self.element(selector).await;
        self.command(&format!("{path}/clear"), json!({})).await;
        if !text.is_empty() {
            self.command(&format!("{path}/value"), json!({ "text": text })).await;
        }
    }

    /// URL path of the first element that matches a CSS selector.
    async fn element(&self, selector: &str) -> String {
        let found = self.command("/element", json!({ "using": "css selector", "value": selector })).await;
        format!("/element/{}", found[ELEMENT].as_str().expect("an element"))
    }

    /// Returns the warnings and errors of the browser's console since the last call: script errors, failed requests and
    /// violations of the content security policy.
    pub async fn take_console_errors(&self) -> Vec<String> {
        let log = self.command("/se/log", json!({ "type": "browser" })).await;
        let errors = log.as_array().expect("a list").iter().filter(|entry| entry["level"] != "INFO");
        errors.map(|entry| entry["message"].to_string()).collect()
    }

    /// Sets the size of the page in pixels, and whether it prefers a dark colour scheme.
    pub async fn set_screen(&self, width: u32, height: u32, dark: bool) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
        let scheme = if dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", features).await;
    }

    async fn devtools(&self, command: &str, params: Value) {
        self.command("/goog/cdp/execute", json!({ "cmd": command, "params": params })).await;
    }

    /// Writes a screenshot of the window to a PNG file.
    pub async fn save_screenshot(&self, file: &Path) {
        std::fs::create_dir_all(file.parent().expect("a folder")).unwrap();
        let path = format!("{}/screenshot", self.session);
        let image = self.http.get(0, &path).await.body["value"].as_str().map(|text| STANDARD.decode(text));
        std::fs::write(file, image.expect("an image").expect("in base64")).expect("a writable file");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // This closes the browser. After a signal alone it would keep running.
        let _ = super::http_get(self.port, "/shutdown");
        let pid = i32::try_from(self.driver.id()).ok().and_then(rustix::process::Pid::from_raw);
        let signalled = pid.map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::TERM));
        if !matches!(signalled, Some(Ok(()))) {
            let _ = self.driver.kill();
        }
        let _ = self.driver.wait();
    }
}
