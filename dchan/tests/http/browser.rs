//! Chromium, driven by WebDriver.

use std::{
    env,
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
};

use dchan_test_support::{Process, missing_program, until_blocking};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::client::ask;

pub(crate) const DOWN: &str = "\u{e015}";
pub(crate) const TAB: &str = "\u{e004}";
pub(crate) const ENTER: &str = "\u{e007}";
pub(crate) const ESCAPE: &str = "\u{e00c}";

const MAX_DRIVER_STARTS: usize = 5;

/// It starts nothing that would look for a network.
const FLAGS: [&str; 7] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A place in the window, in CSS pixels.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    x: f64,
    y: f64,
}

/// A browser with one page. Dropped, it ends.
pub(crate) struct Browser {
    _driver: Process,
    at: SocketAddr,
    /// The path of the session. Empty until there is one.
    session: String,
    _profile: TempDir,
}

impl Browser {
    /// Starts Chromium. If `chromedriver` is not on the path, says so and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        let path = env::var_os("PATH").unwrap_or_default();
        let program = format!("chromedriver{}", env::consts::EXE_SUFFIX);
        if !env::split_paths(&path).any(|dir| dir.join(&program).is_file()) {
            missing_program(&program);
            return None;
        }
        let profile = tempfile::tempdir().unwrap();
        let started = (0..MAX_DRIVER_STARTS).find_map(|_| start_driver(profile.path()));
        let (driver, at) = started.expect("chromedriver finds no free port");
        let mut browser = Self { _driver: driver, at, session: String::new(), _profile: profile };
        let options = json!({ "args": browser.flags() });
        let wanted =
            json!({ "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "ALL" } });
        let wanted = json!({ "capabilities": { "alwaysMatch": wanted } });
        let started = browser.command("POST /session", &wanted);
        browser.session = format!("/session/{}", started["sessionId"].as_str().unwrap());
        Some(browser)
    }

    fn flags(&self) -> Vec<String> {
        let profile = format!("--user-data-dir={}", self._profile.path().join("profile").display());
        // Chromium does not start as root without this.
        let is_root = Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout == b"0\n");
        let sandbox = is_root.then(|| "--no-sandbox".to_owned());
        FLAGS.map(str::to_owned).into_iter().chain([profile]).chain(sandbox).collect()
    }

    /// Opens a page.
    pub(crate) fn open(&self, url: &str) {
        self.post("url", &json!({ "url": url }));
    }

    /// Runs JavaScript in the page, and returns what it returns.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.post("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// The value of an expression in the page.
    pub(crate) fn value(&self, expression: &str) -> Value {
        self.run(&format!("return {expression}"))
    }

    /// Waits until an expression in the page is true.
    #[track_caller]
    pub(crate) fn until(&self, expression: &str) {
        until_blocking(expression, || match self.value(&format!("Boolean({expression})")) {
            Value::Bool(true) => Ok(()),
            _ => Err(self.value("document.body.innerText")),
        });
    }

    /// Waits until the page shows a text.
    #[track_caller]
    pub(crate) fn shows(&self, text: &str) {
        self.until(&format!("document.body.innerText.includes({})", json!(text)));
    }

    /// Checks that the view fits all screens, and has no markup of a user, no control character and no error.
    #[track_caller]
    pub(crate) fn assert_sound(&self) {
        let too_wide = "[...document.querySelectorAll('html, .card, .scroller')]\
            .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.innerText)";
        for width in [390, 800, 1360] {
            self.look((width, 800), false);
            assert_eq!(self.value(too_wide), json!([]), "{width}");
        }

        assert_eq!(self.value("document.images.length"), 1, "only the logo");
        assert_eq!(
            self.value(r"/[\u202e\x07]/.test(document.body.textContent + document.title)"),
            false
        );
        assert_eq!(self.console(), json!([]));
    }

    /// Presses the back button.
    pub(crate) fn back(&self) {
        self.post("back", &json!({}));
    }

    /// Presses keys, one after the other. Those without a character have one of WebDriver.
    pub(crate) fn press(&self, keys: &str) {
        let key = |kind: &str, key: char| json!({ "type": kind, "value": key });
        let keys: Vec<Value> =
            keys.chars().flat_map(|one| [key("keyDown", one), key("keyUp", one)]).collect();
        self.post(
            "actions",
            &json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": keys }] }),
        );
    }

    /// Moves the mouse to the middle of an element, which is given as an expression. Returns that place.
    pub(crate) fn point_at(&self, element: &str) -> Place {
        let middle = self.run(&format!(
            "const box = {element}.getBoundingClientRect(); return [box.x + box.width / 2, box.y + box.height / 2]"
        ));
        let place = Place { x: middle[0].as_f64().unwrap(), y: middle[1].as_f64().unwrap() };

        let event = json!({ "type": "mouseMoved", "x": place.x, "y": place.y });
        self.devtools("Input.dispatchMouseEvent", &event);
        place
    }

    /// Clicks without moving the mouse. `count` is 2 for the second click of a double click, however long that has taken.
    pub(crate) fn click(&self, Place { x, y }: Place, count: u32) {
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": count });
            self.devtools("Input.dispatchMouseEvent", &event);
        }
    }

    /// Lets the time pass within which the page takes a further click for a part of the last one.
    pub(crate) fn outwait_double_click(&self) {
        self.value("new Promise((done) => setTimeout(done, DOUBLE_CLICK_MILLIS + 1))");
    }

    /// Puts a text into the field that has the focus, as pasting does.
    pub(crate) fn paste(&self, text: &str) {
        self.devtools("Input.insertText", &json!({ "text": text }));
    }

    /// Sets the size of the window, and whether the user likes it dark.
    pub(crate) fn look(&self, (width, height): (u32, u32), is_dark: bool) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
        let scheme = if is_dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", &media);
    }

    /// What the console of the page has shown since the last call: errors of its script, and what its policy forbids.
    pub(crate) fn console(&self) -> Value {
        let log = self.post("se/log", &json!({ "type": "browser" }));

        // On a machine without a network, the browser's own start page reports on its fonts.
        let is_ours = |line: &&Value| !line["message"].as_str().unwrap().starts_with("chrome://");
        log.as_array().unwrap().iter().filter(is_ours).cloned().collect()
    }

    /// A picture of the window as PNG.
    pub(crate) fn picture(&self) -> Vec<u8> {
        decode_base64(
            self.command(&format!("GET {}/screenshot", self.session), &Value::Null)
                .as_str()
                .unwrap(),
        )
    }

    fn devtools(&self, command: &str, arguments: &Value) {
        self.post("goog/cdp/execute", &json!({ "cmd": command, "params": arguments }));
    }

    #[track_caller]
    fn post(&self, command: &str, arguments: &Value) -> Value {
        self.command(&format!("POST {}/{command}", self.session), arguments)
    }

    #[track_caller]
    fn command(&self, request: &str, arguments: &Value) -> Value {
        let body = if arguments.is_null() {
            String::new()
        } else {
            arguments.to_string()
        };
        let host = format!("host: {}", self.at);
        let answer = ask(self.at, request, &[&host, "content-type: application/json"], &body);
        assert_eq!(answer.status, 200, "{request} {body}: {}", answer.text());
        serde_json::from_slice::<Value>(&answer.body).unwrap()["value"].take()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver ends Chromium with the session.
        if !self.session.is_empty() {
            self.command(&format!("DELETE {}", self.session), &Value::Null);
        }
    }
}

/// Starts `chromedriver`, and returns it with its address. It takes a free port for IPv6, and ends if another test has
/// the same one for IPv4. The result is then `None`.
fn start_driver(dir: &Path) -> Option<(Process, SocketAddr)> {
    let log = dir.join("driver.log");
    let mut command = Command::new("chromedriver");
    command.arg("--port=0").env("TMPDIR", dir);
    command.stdout(File::create(&log).unwrap()).stderr(Stdio::null());
    let driver = Process::new(command.spawn().unwrap(), None);

    let port = until_blocking("chromedriver listens", || {
        let said = fs::read_to_string(&log).unwrap();
        if said.contains("port not available") {
            return Ok(None);
        }

        let rest = said.split_once("started successfully on port ");
        match rest.and_then(|(_, rest)| rest.split_once('.')) {
            Some((port, _)) => Ok(Some(port.parse().unwrap())),
            None => Err(said),
        }
    })?;
    Some((driver, SocketAddr::from(([127, 0, 0, 1], port))))
}

fn decode_base64(text: &str) -> Vec<u8> {
    let digit = |byte: u8| match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' => 62,
        _ => 63,
    };
    let digits: Vec<u32> =
        text.trim_end_matches('=').bytes().map(|byte| digit(byte).into()).collect();
    let bytes = digits.chunks(4).flat_map(|four| {
        let number = (0..4).fold(0, |sum, at| sum << 6 | four.get(at).unwrap_or(&0));
        number.to_be_bytes().into_iter().skip(1).take(four.len() - 1)
    });
    bytes.collect()
}
