//! Controls web pages in a real browser as a user would: opens them, fills in forms, clicks, and drops files. Uses the
//! DevTools protocol of Chromium over pipes.

use std::path::Path;
use std::process::Stdio;

use pinfold_test_support::wait::{Wait, progress};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::browser::{Browser, arguments};
use crate::cluster::TIMEOUT;

/// Chromium uses the file descriptors 3 and 4 for the DevTools protocol.
const START: &str = r#"exec chromium "$@" 3<&0 4>&1 0</dev/null 1>/dev/null 2>/dev/null"#;
/// Marks the current page so that it can be told apart from the next one, which may have the same address and text.
const MARK_AS_OLD: &str = "document.documentElement.dataset.old = 'yes'";
const IS_LOADED: &str = "!document.documentElement.dataset.old && document.readyState === 'complete'";

/// The colour scheme that the user prefers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Light,
    Dark,
}

impl Scheme {
    pub const fn name(self) -> &'static str {
        match self {
            Scheme::Light => "light",
            Scheme::Dark => "dark",
        }
    }
}

/// Whether the browser runs the scripts of pages. Applies to pages that are opened later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scripts {
    On,
    Off,
}

/// The memory that a page uses after a garbage collection.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    pub heap_bytes: f64,
    /// Number of DOM nodes.
    pub nodes: f64,
}

/// A browser with a single tab. Dropping the value closes the browser.
pub struct Tab {
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    last_id: u64,
    /// ID of the tab in the DevTools protocol.
    session: Option<String>,
    // Keep this order. Fields are dropped from first to last, and the browser must end before its profile is deleted.
    _browser: Browser,
    _profile: tempfile::TempDir,
}

impl Tab {
    pub async fn start() -> Tab {
        let profile = tempfile::tempdir().expect("a temporary folder");
        let mut command = Command::new("sh");
        command.args(["-c", START, "sh", "--remote-debugging-pipe", "--hide-scrollbars"]);
        command.args(arguments(profile.path())).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut browser = Browser::start(command, profile.path());
        let (requests, replies) = browser.pipes().expect("two pipes");
        let replies = BufReader::new(replies);
        let mut tab = Tab { requests, replies, last_id: 0, session: None, _browser: browser, _profile: profile };
        let target = tab.call("Target.createTarget", json!({ "url": "about:blank" })).await.expect("a tab");
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = tab.call("Target.attachToTarget", attach).await.expect("a session");
        tab.session = attached["sessionId"].as_str().map(str::to_owned);
        tab
    }

    async fn call(&mut self, method: &str, params: Value) -> Result<Value, String> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = json!(session);
        }
        let mut message = request.to_string().into_bytes();
        message.push(0);
        self.requests.write_all(&message).await.expect("chromium runs");
        loop {
            let mut message = Vec::new();
            let read = timeout(TIMEOUT, self.replies.read_until(0, &mut message)).await;
            let length = read.unwrap_or_else(|_| panic!("{method}: no answer")).expect("chromium runs");
            assert!(length > 0, "chromium has ended");
            message.pop();
            let reply: Value = serde_json::from_slice(&message).expect("JSON");
            // All other messages are events.
            if reply["id"] == json!(self.last_id) {
                return match reply.get("error") {
                    Some(error) => Err(error.to_string()),
                    None => Ok(reply["result"].clone()),
                };
            }
        }
    }

    /// Lets pages use servers whose certificates come from a test.
    pub async fn accept_all_certificates(&mut self) {
        self.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true })).await.expect("the setting");
    }

    /// Opens an address, and waits until the page is loaded completely.
    pub async fn open(&mut self, url: &str) {
        let _ = self.run(MARK_AS_OLD).await;
        let opened = self.call("Page.navigate", json!({ "url": url })).await.expect("an address");
        assert!(opened.get("errorText").is_none(), "{url}: {opened}");
        self.wait_for(IS_LOADED).await;
    }

    pub async fn set_scripts(&mut self, scripts: Scripts) {
        let params = json!({ "value": scripts == Scripts::Off });
        self.call("Emulation.setScriptExecutionDisabled", params).await.expect("a setting");
    }

    /// Evaluates an expression in the page, and returns its value. This works even if the scripts of pages are
    /// disabled.
    pub async fn run(&mut self, script: &str) -> Result<Value, String> {
        let reply = self.evaluate(script, json!({ "awaitPromise": true, "returnByValue": true })).await?;
        Ok(reply["value"].clone())
    }

    async fn evaluate(&mut self, script: &str, mut params: Value) -> Result<Value, String> {
        params["expression"] = json!(script);
        params["userGesture"] = json!(true);
        let reply = self.call("Runtime.evaluate", params).await?;
        match reply.get("exceptionDetails") {
            Some(exception) => Err(exception.to_string()),
            None => Ok(reply["result"].clone()),
        }
    }

    /// Waits until an expression is true, and returns its value. The browser may open other pages in the meantime.
    pub async fn wait_for(&mut self, condition: &str) -> Value {
        let browser = tokio::sync::Mutex::new(self);
        let is_true = |value: &Value| !matches!(value, Value::Null | Value::Bool(false)) && *value != json!("");
        // An expression fails while the browser is loading another page.
        let evaluate = || async { progress(browser.lock().await.run(condition).await).ok().filter(is_true) };
        match Wait::new(condition).until(evaluate).await {
            Ok(value) => value,
            Err(failure) => {
                let text = browser.lock().await.run("location.href + '\\n' + document.body.innerText").await;
                panic!("{failure}\n{}", text.unwrap_or_default().as_str().unwrap_or_default());
            }
        }
    }

    /// Waits until the page shows a text.
    pub async fn wait_for_text(&mut self, text: &str) {
        self.wait_for(&format!("document.querySelector('main')?.innerText.includes({})", json!(text))).await;
    }

    /// Clicks the first visible link or button with this text. If this opens a page, waits until it is loaded.
    pub async fn click(&mut self, text: &str) {
        self.click_in("body", "", text).await;
    }

    /// Clicks a link or button with the text `text`. It must be in the row of a list or table that contains the text
    /// `row`.
    pub async fn click_beside(&mut self, row: &str, text: &str) {
        self.click_in("li, tr", row, text).await;
    }

    async fn click_in(&mut self, elements: &str, content: &str, text: &str) {
        // Do not wait for a new page after submitting a `scripted` form: its page stays open during the upload.
        let script = format!(
            "(() => {{
                const around = [...document.querySelectorAll({})].find(one => one.innerText.includes({}));
                const all = [...(around?.querySelectorAll('a, button, summary') ?? [])];
                const found = all.find(one => one.textContent.trim() === {} && one.checkVisibility() && !one.disabled);
                if (!found) return false;
                if (found.href || (found.type === 'submit' && found.form?.matches(':not(.scripted)'))) {MARK_AS_OLD};
                found.click();
                return true;
            }})()",
            json!(elements),
            json!(content),
            json!(text)
        );
        self.wait_for(&script).await;
        self.wait_for(IS_LOADED).await;
    }

    /// Enters a value into the field with this label. For a drop-down list, `value` is the text of an option.
    pub async fn fill(&mut self, label: &str, value: &str) {
        let script = format!(
            "(() => {{
                const all = [...document.querySelectorAll('label')];
                const label = all.find(one => one.textContent.trim().startsWith({}) && one.checkVisibility());
                const field = label?.querySelector('input, select');
                if (!field) return false;
                if (field.type === 'checkbox') field.click();
                else if (field.options) field.selectedIndex = [...field.options].findIndex(one => one.text === {1});
                else field.value = {1};
                field.dispatchEvent(new Event('change', {{ bubbles: true }}));
                return field.selectedIndex !== -1;
            }})()",
            json!(label),
            json!(value)
        );
        self.wait_for(&script).await;
    }

    /// Simulates that the user drops a local file or folder on an element.
    pub async fn drop_file(&mut self, selector: &str, path: &Path) {
        let script = format!(
            "(() => {{
                const element = document.querySelector({});
                element.scrollIntoView({{ block: 'center' }});
                const box = element.getBoundingClientRect();
                return [box.x + box.width / 2, box.y + box.height / 2];
            }})()",
            json!(selector)
        );
        let place = self.wait_for(&script).await;
        let data = json!({ "items": [], "files": [path], "dragOperationsMask": 1 });
        for kind in ["dragEnter", "dragOver", "drop"] {
            let event = json!({ "type": kind, "x": place[0], "y": place[1], "data": data });
            self.call("Input.dispatchDragEvent", event).await.expect("a drag event");
        }
    }

    /// Selects a local file in a file field, as the file dialog does.
    pub async fn choose_file(&mut self, selector: &str, path: &Path) {
        let script = format!("document.querySelector({})", json!(selector));
        let field = self.evaluate(&script, json!({})).await.expect("a file field");
        let params = json!({ "files": [path], "objectId": field["objectId"] });
        self.call("DOM.setFileInputFiles", params).await.expect("a file");
    }

    /// Sets the width of the window and the preferred colours.
    pub async fn resize(&mut self, width: u32, scheme: Scheme) {
        let size = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size).await.expect("a size");
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme.name() }] });
        self.call("Emulation.setEmulatedMedia", media).await.expect("colours");
    }

    /// Takes a picture of the whole page, as WebP in base64.
    pub async fn picture(&mut self) -> String {
        let metrics = self.call("Page.getLayoutMetrics", json!({})).await.expect("a size");
        let size = &metrics["cssContentSize"];
        let clip = json!({ "x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1 });
        let params = json!({ "format": "webp", "quality": 85, "captureBeyondViewport": true, "clip": clip });
        let picture = self.call("Page.captureScreenshot", params).await.expect("a picture");
        picture["data"].as_str().expect("data").to_owned()
    }

    pub async fn footprint(&mut self) -> Footprint {
        self.call("HeapProfiler.collectGarbage", json!({})).await.expect("a garbage collection");
        let usage = self.call("Runtime.getHeapUsage", json!({})).await.expect("the size of the heap");
        let counters = self.call("Memory.getDOMCounters", json!({})).await.expect("the number of nodes");
        let number = |value: &Value| value.as_f64().expect("a number");
        Footprint { heap_bytes: number(&usage["usedSize"]), nodes: number(&counters["nodes"]) }
    }
}
