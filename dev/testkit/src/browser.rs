//! Headless Chromium or Firefox, driven through WebDriver. Its methods block, and panic if the browser fails.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::server::{Recipe, Server};
use crate::tools;
use crate::wait::{Asked, PATIENCE, until};

/// WebDriver's codes for the keys that [`Browser::press`] cannot take as text.
pub mod key {
    /// Backspace.
    pub const BACKSPACE: &str = "\u{e003}";
    /// Tab.
    pub const TAB: &str = "\u{e004}";
    /// Enter.
    pub const ENTER: &str = "\u{e007}";
    /// Escape.
    pub const ESCAPE: &str = "\u{e00c}";
    /// The down arrow.
    pub const DOWN: &str = "\u{e015}";
}

const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    // Chromium exits when this pipe closes, so it ends with a driver that is killed.
    "--remote-debugging-pipe",
];

/// A browser with one tab and a new profile.
#[derive(Debug)]
pub struct Browser {
    driver: Server,
    session: String,
    /// It is not the driver's child, because it would then outlive a driver that is killed.
    _firefox: Option<Server>,
}

impl Browser {
    /// Starts `chromedriver` and `chromium` from the `PATH`.
    ///
    /// # Errors
    /// If they are not installed, or do not start.
    pub fn start() -> io::Result<Self> {
        let driver = start_driver("chromedriver", &[])?;
        let mut flags = FLAGS.map(String::from).to_vec();
        flags.push(format!("--user-data-dir={}", driver.folder().join("profile").display()));
        if nix::unistd::geteuid().is_root() {
            flags.push("--no-sandbox".into());
        }
        let capabilities = json!({
            "goog:chromeOptions": {"binary": tools::program("chromium")?, "args": flags},
            "goog:loggingPrefs": {"browser": "WARNING"},
        });
        Self::connect(driver, &capabilities, None)
    }

    /// Starts `geckodriver` and `firefox-esr`. It lacks [`devtools`](Self::devtools), [`console`](Self::console) and
    /// [`screenshot`](Self::screenshot).
    ///
    /// # Errors
    /// If they are not installed, or do not start.
    pub fn firefox() -> io::Result<Self> {
        let firefox = Server::start(|port, folder| {
            let addr = port.addr();
            // Without DNS, it reaches only the addresses that a test gives it.
            let preferences = format!(
                "user_pref('marionette.port', {}); user_pref('network.dns.disabled', true);",
                addr.port()
            );
            fs::write(folder.join("user.js"), preferences)?;
            let flags = "--headless --marionette --no-remote --width 1280 --height 800 --profile .";
            Ok(Recipe {
                name: "Firefox",
                program: tools::program("firefox-esr")?,
                arguments: flags.split(' ').map(String::from).collect(),
                fake_clock: false,
                ready: Box::new(move || TcpStream::connect(addr).map(drop)),
            })
        })?;
        let port = format!("--marionette-port={}", firefox.port());
        Self::connect(start_driver("geckodriver", &["--connect-existing", &port])?, &json!({}), Some(firefox))
    }

    fn connect(driver: Server, capabilities: &Value, firefox: Option<Server>) -> io::Result<Self> {
        let capabilities = json!({"capabilities": {"alwaysMatch": capabilities}});
        let session = request(driver.addr(), "POST", "/session", &capabilities.to_string())?;
        Ok(Self {
            session: format!("/session/{}", session["sessionId"].as_str().unwrap_or_default()),
            driver,
            _firefox: firefox,
        })
    }

    #[track_caller]
    fn command(&self, path: &str, body: &Value) -> Value {
        request(self.driver.addr(), "POST", &format!("{}/{path}", self.session), &body.to_string()).unwrap()
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub fn devtools(&self, method: &str, parameters: Value) -> Value {
        self.command("goog/cdp/execute", &json!({"cmd": method, "params": parameters}))
    }

    /// Loads a page.
    pub fn open(&self, url: &str) {
        self.command("url", &json!({"url": url}));
    }

    /// The value of a JavaScript expression.
    #[track_caller]
    pub fn eval(&self, expression: &str) -> Value {
        self.command("execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Waits until a JavaScript expression has this value.
    #[track_caller]
    pub fn wait_for(&self, expression: &str, expected: impl Into<Value>) {
        let expected = expected.into();
        let check = || match self.eval(expression) {
            value if value == expected => Asked::Yes(()),
            value => Asked::NotYet(format!("it is {value}")),
        };
        until(format_args!("`{expression}` was {expected}"), check).unwrap();
    }

    /// Presses and releases the key of each character.
    pub fn press(&self, keys: &str) {
        let stroke = |key: char| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let actions: Vec<_> = keys.chars().flat_map(stroke).collect();
        self.command("actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]}));
    }

    /// Clicks the first element that matches a CSS selector.
    #[track_caller]
    pub fn click(&self, selector: &str) {
        let found = self.command("element", &json!({"using": "css selector", "value": selector}));
        let id = found["element-6066-11e4-a52e-4f735466cecf"].as_str().unwrap_or_default();
        self.command(&format!("element/{id}/click"), &json!({}));
    }

    /// The console's warnings and errors since the last call. They include failed and blocked requests.
    pub fn console(&self) -> Vec<String> {
        let entries = self.command("se/log", &json!({"type": "browser"}));
        entries.as_array().into_iter().flatten().map(|entry| entry["message"].to_string()).collect()
    }

    /// The viewport as a PNG file.
    pub fn screenshot(&self) -> Vec<u8> {
        let image = self.devtools("Page.captureScreenshot", json!({}));
        BASE64_STANDARD.decode(image["data"].as_str().unwrap_or_default()).unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Lets the browser finish with its profile before the directory is removed.
        drop(request(self.driver.addr(), "DELETE", &self.session, ""));
    }
}

fn start_driver(name: &'static str, flags: &[&str]) -> io::Result<Server> {
    Server::start(|port, _| {
        let addr = port.addr();
        let flags = flags.iter().map(|&flag| flag.to_owned());
        Ok(Recipe {
            name,
            program: tools::program(name)?,
            arguments: flags.chain([format!("--port={}", addr.port())]).collect(),
            fake_clock: false,
            ready: Box::new(move || request(addr, "GET", "/status", "").map(drop)),
        })
    })
}

/// Returns the `value` of a WebDriver answer. ChromeDriver refuses the HTTP/1.0 of [`crate::http`].
fn request(addr: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<Value> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(PATIENCE * 2))?;
    let length = body.len();
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {addr}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut answer: Value = serde_json::from_reader(reader.take(length.unwrap_or_default()))?;
    if head.starts_with("http/1.1 200") {
        return Ok(answer["value"].take());
    }
    Err(io::Error::other(format!("{method} {path} {body}: {}", answer["value"]["message"])))
}
