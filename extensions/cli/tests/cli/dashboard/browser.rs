//! Headless Chromium, driven over WebDriver.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::require;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// WebDriver key codes.
pub(crate) const TAB: &str = "\u{e004}";
pub(crate) const ENTER: &str = "\u{e007}";
pub(crate) const ESCAPE: &str = "\u{e00c}";
pub(crate) const LEFT: &str = "\u{e012}";

/// A child process that is stopped when the test ends.
pub(crate) struct Server(Child);

impl Server {
    /// Spawns the process, and returns what follows `mark` in its output.
    pub(crate) fn start(command: &mut Command, mark: &str) -> (Self, String) {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let output: [Box<dyn Read + Send>; 2] =
            [Box::new(child.stdout.take().unwrap()), Box::new(child.stderr.take().unwrap())];
        let (sender, lines) = std::sync::mpsc::channel();
        for stream in output {
            let sender = sender.clone();
            // Drain the pipes so that the process never blocks on them.
            std::thread::spawn(move || {
                BufReader::new(stream).lines().map_while(Result::ok).for_each(|line| {
                    let _ = sender.send(line);
                });
            });
        }
        let server = Self(child);
        loop {
            let line =
                lines.recv_timeout(WAIT_TIMEOUT).expect("the program should print its address");
            if let Some((_, rest)) = line.split_once(mark) {
                return (server, rest.to_owned());
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A browser with one page.
pub(crate) struct Browser {
    session: String,
    /// Dropped after the session ends.
    _driver: Server,
    /// Chromium writes to its home directory even with a temporary profile.
    _home: tempfile::TempDir,
}

impl Browser {
    pub(crate) fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let (driver, port) = Server::start(
            Command::new(require("chromedriver")).arg("--port=0").envs(
                ["HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"].map(|name| (name, home.path())),
            ),
            "successfully on port ",
        );
        let base = format!("http://127.0.0.1:{}/session", port.trim_end_matches('.'));
        let profile = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"];
        // The browser contacts only the dashboard.
        let quiet =
            ["--disable-background-networking", "--disable-component-update", "--disable-sync"];
        let args = [&profile[..], &quiet[..]].concat();
        let options = json!({ "args": args });
        let wanted =
            json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": options } } });
        let session = send(&base, &wanted);
        let id = session["sessionId"].as_str().expect("a session").to_owned();
        Self { session: format!("{base}/{id}"), _driver: driver, _home: home }
    }

    pub(crate) fn open(&self, url: &str) {
        send(&format!("{}/url", self.session), &json!({ "url": url }));
    }

    /// Evaluates a JavaScript expression.
    pub(crate) fn get(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        send(&format!("{}/execute/sync", self.session), &script)
    }

    /// Waits until an expression is true.
    pub(crate) fn wait_for(&self, expression: &str) {
        let began = Instant::now();
        while self.get(expression) != true {
            let page = self.get("document.body.innerText");
            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "timed out waiting for: {expression}\n{}",
                page.as_str().unwrap_or("")
            );
            sleep(Duration::from_millis(50));
        }
    }

    pub(crate) fn press(&self, keys: &str) {
        let steps = keys.chars().flat_map(|key| {
            ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
        });
        let keyboard =
            json!({ "type": "key", "id": "keyboard", "actions": steps.collect::<Vec<_>>() });
        send(&format!("{}/actions", self.session), &json!({ "actions": [keyboard] }));
    }

    /// Waits until the element matching `selector` shows `text`.
    pub(crate) fn wait_for_text(&self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_for(&format!("document.querySelector({selector})?.innerText.includes({text})"));
    }

    /// Waits until `selector` matches `count` elements.
    pub(crate) fn wait_for_count(&self, selector: &str, count: usize) {
        let selector = json!(selector);
        self.wait_for(&format!("document.querySelectorAll({selector}).length === {count}"));
    }

    /// Clicks the first element that matches `selector` and shows `text`, as soon as one exists.
    pub(crate) fn click(&self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_for(&format!(
            "[...document.querySelectorAll({selector})]
                .some((one) => one.innerText.includes({text}) && (one.click(), true))"
        ));
    }

    pub(crate) fn go_back(&self) {
        send(&format!("{}/back", self.session), &json!({}));
    }

    pub(crate) fn reload(&self) {
        send(&format!("{}/refresh", self.session), &json!({}));
    }

    pub(crate) fn set_width(&self, width: u32) {
        // A window cannot be resized down to phone width.
        let size =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.send_devtools_command("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Injects a script into every page opened from now on. It runs before the page's own scripts.
    pub(crate) fn run_first(&self, script: &str) {
        self.send_devtools_command(
            "Page.addScriptToEvaluateOnNewDocument",
            &json!({ "source": script }),
        );
    }

    /// Sends a command of the DevTools protocol.
    fn send_devtools_command(&self, command: &str, parameters: &Value) {
        let body = json!({ "cmd": command, "params": parameters });
        send(&format!("{}/goog/cdp/execute", self.session), &body);
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = ureq::delete(&self.session).call();
    }
}

/// Sends a command to the driver.
fn send(url: &str, body: &Value) -> Value {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    let mut response = agent.post(url).send_json(body).expect("the driver should respond");
    let mut answer: Value = response.body_mut().read_json().expect("the response should be JSON");
    assert!(response.status().is_success(), "{url}: {answer}");
    answer["value"].take()
}
