//! Test harness that runs `nodetool` as a process against a scripted admin HTTP server.

// Not every test uses every helper.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

/// Path of the `nodetool` executable.
pub const NODETOOL: &str = env!("CARGO_BIN_EXE_nodetool");

/// Removes the `DUNLIN_ADMIN_*` variables inherited from the test's environment.
pub fn without_environment(command: &mut Command) {
    for name in ["HOST", "PORT", "TOKEN", "TOKEN_FILE"] {
        command.env_remove(format!("DUNLIN_ADMIN_{name}"));
    }
}

/// Runs `nodetool` to completion with the given arguments and environment variables.
pub fn nodetool(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(NODETOOL);
    without_environment(&mut command);
    command.args(arguments).envs(variables.iter().copied()).stdin(Stdio::null()).output().unwrap()
}

/// Returns a process's exit status, standard output and standard error.
pub fn outcome(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

/// Starts a fake admin HTTP server on a free port of 127.0.0.1 and returns the port. `respond` maps an
/// endpoint name to its response.
pub fn admin(respond: impl Fn(&str) -> Value + Send + Sync + 'static) -> String {
    admin_with_headers(move |_, endpoint| respond(endpoint))
}

/// Like `admin`, but `respond` also receives the request line and headers.
pub fn admin_with_headers(respond: impl Fn(&[String], &str) -> Value + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let respond = Arc::new(respond);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, respond) = (stream.unwrap(), respond.clone());
            std::thread::spawn(move || {
                let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
                // Read only the request head; nodetool sends no bodies.
                while let Some(Ok(first)) = lines.next() {
                    let rest = lines.by_ref().map_while(Result::ok).take_while(|line| !line.is_empty());
                    let request: Vec<String> = [first].into_iter().chain(rest).collect();
                    let path = request[0].split(' ').nth(1).unwrap();
                    let endpoint = path.rsplit('/').next().unwrap().split('?').next().unwrap();
                    let body = respond(&request, endpoint);
                    let status = if body["error"].is_string() && body["id"].is_null() { 400 } else { 200 };
                    let body = body.to_string();
                    let head = format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n", body.len());
                    if stream.write_all((head + &body).as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

/// Returns a plausible response for an endpoint, with `name` in every field that carries externally supplied
/// text.
pub fn sample_response(endpoint: &str, name: &str) -> Value {
    match endpoint {
        "version" => json!({ "version": name }),
        "status" => {
            json!({ "attention": [name], "nodes": [{ "name": name, "host_id": name, "address": name, "data_center": name,
            "rack": name, "up": true, "state": name, "load_bytes": 1024, "vnodes": 85, "owns": 0.5 }] })
        }
        "failuredetector" => {
            json!({ "nodes": [{ "name": name, "host_id": "1", "hears": [{ "name": name, "host_id": "1", "through": name, "for_s": 1 }] }],
            "remarks": [name] })
        }
        "ring" => json!({ "vnodes": [{ "vnode": 7, "first_token": "99", "owner": name }] }),
        "clientstats" => json!({ "clients": [{ "address": name, "user": name, "driver_name": name }] }),
        "queries" => json!({ "queries": [{ "id": name, "role": name, "address": name, "statement": name }] }),
        "setlogginglevel" => json!({ "level": name, "was": name }),
        "indexes" => json!([{ "keyspace": name, "table": name, "name": name, "is_built": true }]),
        "binary" => json!({ "running": true }),
        "compactionhistory" => json!([{ "table": name, "why": name }]),
        "paxosstats" => json!({ "stalled": [{ "table": name, "key": name }] }),
        "toppartitions" => json!({ "reads": [{ "table": name, "key": name }] }),
        "tablehistograms" => json!({ "table": name }),
        "explain" => {
            json!({ "table": name, "key": name, "token": name, "node": name, "replicas": [{ "name": name, "rack": name, "why": name,
            "written": name, "clocks": [{ "siblings": [{ "actor": name }], "vector": [{ "actor": name }] }] }, { "error": name }] })
        }
        "getendpoints" => json!({ "endpoints": [{ "name": name, "address": name, name: name }] }),
        "getsstables" => json!({ "sstables": [name] }),
        "compact" | "verify" | "scrub" | "cleanup" | "resethorizons" | "restore" | "task" => {
            json!({ "id": 1, "verb": name, "table": name, "running": false,
            "result": { "tables_verified": 1, "corrupt_locations": 0, "tables_cleaned": 1, "corruption": [{ "table": name, "file": name,
                "offset": 1, "what": name, "first_token": name, "last_token": name }],
                "tables_checked": 1, "scrubbed": [{ "table": name, name: name }] } })
        }
        "listsnapshots" => {
            json!({ "directory": name, "snapshots": [{ "name": name, "age_s": 5, "size_bytes": 1, "files": 1, "tables": [name] }] })
        }
        "snapshot" => json!({ "name": name, "files": 1, "size_bytes": 5 }),
        "repair" => {
            json!({ "id": 1, "running": false, "ranges": 4, "ranges_differing": 1, "records_differing": 1, "records_sent": 1,
            "records_received": 0, "bytes": 5, "preview": false, "peers": [{ "peer": name, name: name }] })
        }
        "hints" => {
            json!({ "total": 1, "paused": true, "targets": [{ "target": name, "host_id": name, "state": name, "count": 1,
            "bytes": 5, "oldest_s": 1, "rate_bytes": 5, "eta_s": 1, "delivered": 0, "moved": 0, "dropped": 1,
            "dropped_by_rule": { name: 1 }, "kept_ever": 1, "gone_ever": 1 }] })
        }
        "plan" => {
            json!({ "change": name, "staged": [name], "obstacles": [name], "nodes": [{ "name": name, "rack": name }],
            "keyspaces": [{ "keyspace": name, "data_centers": { name: { "replicas": 1 } } }] })
        }
        "decommission" | "removenode" | "abort" => {
            json!({ "staged": true, "see": name, "name": name, "host_id": name })
        }
        _ => {
            json!({ "name": name, name: name, "inner": { name: name }, "rows": [{ "table": name, name: name, "map": { name: name } }],
            "host_id": name, "list": [name], "load_bytes": 1024, "ready": true })
        }
    }
}
