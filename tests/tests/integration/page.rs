//! Tests the status page of a real cluster in headless Chromium. With `DUNLIN_SCREENSHOTS=DIR`, screenshots
//! are saved there for review.

use dunlin_tests::cluster::{LocalCluster, TIMEOUT, statement, wait_until};
use dunlin_tests::tools::tool_available;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

/// One Chromium tab, driven through the DevTools protocol over a pipe.
struct Browser {
    process: Child,
    messages: Receiver<Vec<u8>>,
    session: Option<Value>,
    /// Uncaught exceptions and content security policy violations.
    errors: Vec<Value>,
}

impl Browser {
    fn open(profile: &Path, url: &str) -> Browser {
        let line = "exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server \
                    --disable-background-networking --remote-debugging-pipe --user-data-dir=\"$0\" 3<&0 4>&1 >/dev/null 2>&1";
        let mut command = Command::new("sh");
        command.args(["-c", line]).arg(profile).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("a shell runs");
        let (out, (sender, messages)) = (BufReader::new(process.stdout.take().expect("a pipe")), channel());
        std::thread::spawn(move || {
            out.split(0).map_while(Result::ok).try_for_each(|message| sender.send(message))
        });
        let mut browser = Browser { process, messages, session: None, errors: Vec::new() };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attached =
            browser.call("Target.attachToTarget", json!({ "targetId": tab["targetId"], "flatten": true }));
        browser.session = Some(attached["sessionId"].clone());
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        browser.call("Page.navigate", json!({ "url": url }));
        browser
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        let mut call = json!({ "id": 1, "method": method, "params": params });
        if let Some(session) = &self.session {
            call["sessionId"] = session.clone();
        }
        self.process
            .stdin
            .as_ref()
            .expect("a pipe")
            .write_all(format!("{call}\0").as_bytes())
            .expect("Chromium reads the request");
        loop {
            let message = self.messages.recv_timeout(2 * TIMEOUT).expect("Chromium responds");
            let mut message: Value = serde_json::from_slice(&message).expect("JSON");
            if message["id"] == 1 {
                return message["result"].take();
            }
            if message["method"] == "Runtime.exceptionThrown"
                || message["params"]["entry"]["source"] == "security"
            {
                self.errors.push(message);
            }
        }
    }

    fn value(&mut self, expression: &str) -> Value {
        self.call("Runtime.evaluate", json!({ "expression": expression }))["result"]["value"].take()
    }

    fn shows(&mut self, id: &str, expected: &str) -> bool {
        let text = self.value(&format!("document.getElementById('{id}').innerText"));
        text.as_str().is_some_and(|text| text.contains(expected))
    }

    fn count(&mut self, selector: &str) -> Value {
        self.value(&format!("document.querySelectorAll('{selector}').length"))
    }

    /// Waits until the page fits this screen size without horizontal overflow, and returns its background
    /// brightness, from 0 to 255.
    fn fits(&mut self, (width, height): (u32, u32), scheme: &str) -> u64 {
        let screen =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500 });
        self.call("Emulation.setDeviceMetricsOverride", screen);
        self.call(
            "Emulation.setEmulatedMedia",
            json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        );
        wait_until("the page fits", || {
            self.value(&format!("document.documentElement.scrollWidth <= {width}")) == true
        });
        if let Some(dir) = std::env::var_os("DUNLIN_SCREENSHOTS") {
            let picture = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true }));
            let png =
                data_encoding::BASE64.decode(picture["data"].as_str().expect("screenshot data").as_bytes());
            std::fs::write(Path::new(&dir).join(format!("{width}-{scheme}.png")), png.expect("base64"))
                .expect("a file");
        }
        self.value("parseInt(getComputedStyle(document.body).backgroundColor.slice(4))")
            .as_u64()
            .expect("a colour")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn page_tracks_the_cluster_on_any_screen_size() {
    if !tool_available("chromium --version") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(&dir.path().join("cluster"), 3);
    let mut page =
        Browser::open(&dir.path().join("profile"), &format!("http://127.0.0.1:{}/", cluster.admin_port(1)));
    let client = cluster.client(1);
    let work = || {
        ["INSERT INTO kv (key, value) VALUES ('k', 'v')", "SELECT * FROM kv WHERE key = 'k'"]
            .map(|text| statement(client, text).expect("a reply"))
    };
    for text in [
        "CREATE TABLE users (name text PRIMARY KEY, city text) WITH conflicts = 'last_write_wins'",
        "CREATE INDEX ON users (city)",
        "UPDATE users SET city = 'Oslo' WHERE name = 'ann' IF EXISTS",
        "INSERT INTO kv (key, value) VALUES ('cart', 'milk') USING CONTEXT ''",
        "INSERT INTO kv (key, value) VALUES ('cart', 'eggs') USING CONTEXT ''",
    ] {
        statement(client, text).expect("a reply");
    }
    wait_until("the condition and the index are shown", || {
        page.shows("features", "1 not applied") && page.shows("features", "1 of 1 built")
    });
    assert_eq!(cluster.nodetool_json(1, &["indexes", "--wait"])["nodes"][2]["indexes"][0]["is_built"], true);
    wait_until("nodes, rates and latencies are drawn", || {
        work();
        page.shows("up", "3 of 3 up")
            && page.count(".chart path:not(.errors)[d*=L]") == 6
            && page.count("#matrix .itself") == 6
    });
    assert!(page.shows("tables", "dunlin.kv") && page.shows("tables", "dunlin.users"));
    assert!(page.count("#ring .share") == 3 && page.shows("layout", "256 vnodes"));
    assert!(page.shows("nodes", "owns (effective)") && page.shows("nodes", "100.0 %"));
    assert!(page.fits((1280, 800), "light") > 200);
    cluster.nodetool_json(1, &["repair"]);
    wait_until("the repair is shown", || page.shows("work-done", "records differed"));

    cluster.kill(3);
    wait_until("the page shows the failure without a reload", || {
        work();
        page.shows("warnings", "n3 is down")
            && page.shows("work", "hints for n3")
            && page.count("#matrix .down") == 2
    });
    wait_until("the conflict that nobody has read is shown", || page.shows("replication", "1, up to 2 each"));
    wait_until("n3's phi is shown", || {
        page.value("document.querySelector('#nodes .number.bad').innerText >= 8") == true
    });
    assert!(page.fits((360, 740), "dark") < 50);
    cluster.kill(1);
    wait_until("the page reports that it is stale", || page.shows("offline", "No response from n1"));
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}
