"""Runs the unchanged files of conf/proxies with nginx and HAProxy, in front of a local cluster whose nodes fail.

DUNLIN_BIN_DIR names a directory with built binaries.
"""

import base64
import json
import os
import socket
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

from tests.support.cluster import ROOT, Failed, binaries, isolate, run, wait_until

NGINX, HAPROXY = PORTS = 8080, 8081
NAME = "kv.example"
PAGE = "https://shop.example"
SECRET = "the-secret-of-the-test"
NUMBERS = count()


def basic(role: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{role}:{password}".encode()).decode()


def request(port, method, path, body=None, **headers):
    """Returns the status and the body of a request below /v1/dunlin/, by default as the superuser."""
    headers = {"Authorization": basic("admin", SECRET), **headers}
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, f"/v1/dunlin/{path}", body, headers)
        response = connection.getresponse()
        return response.status, response.read()


def expect(status, port, method, path, body=None, **headers):
    found, reply = request(port, method, path, body, **headers)
    if found != status:
        raise Failed(f"{method} {path[:80]} on port {port}: {found} instead of {status}: {reply[:300]}")
    return reply


class Watch(threading.Thread):
    """Follows the table kv, as EventSource does in a page of another origin.

    It resumes from the last id after a broken connection or the end of a stream, and gives up after any other response.
    """

    def __init__(self, port):
        super().__init__(daemon=True)
        self.port, self.keys, self.resets, self.streams = port, set(), 0, 0
        self.headers, self.fatal = {"Origin": PAGE, "Authorization": basic("admin", SECRET)}, None
        self.has_id, self.is_stopped = threading.Event(), False
        self.start()
        # A proxy that buffers the stream holds these few bytes back for longer.
        assert self.has_id.wait(20), f"a watch on port {port} is silent"

    def run(self):
        while not self.is_stopped:
            with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", self.port)) as connection:
                connection.request("GET", "/v1/dunlin/kv?watch", headers=self.headers)
                response = connection.getresponse()
                found = response.status, *map(response.getheader, ("Content-Type", "Access-Control-Allow-Origin"))
                if found != (200, "text/event-stream", PAGE):
                    self.fatal = found
                    return
                self.streams += 1
                self.read(response)
            time.sleep(0.2)

    def has(self, keys: list[str]) -> bool:
        assert not self.fatal, f"a watch on port {self.port} gave up after {self.fatal}"
        return self.keys >= set(keys)

    def read(self, response):
        while (line := response.readline()).endswith(b"\n"):
            field, _, value = line.decode().strip().partition(": ")
            if field == "id":
                self.headers["Last-Event-ID"] = value
                self.has_id.set()
            elif field == "data":
                event = json.loads(value)
                self.resets += event.get("change") == "reset"
                self.keys.add(event.get("key"))


def start_proxies(directory):
    # Takes the place of /etc/nginx/nginx.conf, whose paths belong to the system.
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{kind}_temp_path {kind}; " for kind in kinds)
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; user root root; pid nginx.pid; events {} "
        f'http {{ access_log off; {paths} include "{ROOT}/conf/proxies/nginx.conf"; }}'
    )
    # They end with this process, which is the first of its PID namespace.
    subprocess.Popen(["nginx", "-p", directory, "-e", "stderr", "-c", "nginx.conf"])
    subprocess.Popen(["haproxy", "-db", "-f", ROOT / "conf/proxies/haproxy.cfg"])
    for port in PORTS:
        wait_until(f"port {port} serves", lambda: request(port, "GET", "kv/none")[0] == 404)


def requests_arrive_unchanged(port):
    site = f"{NAME}:{port}"
    expect(204, port, "PUT", "blobs/page", "x", Host=site, Origin=f"http://{site}")
    expect(403, port, "PUT", "blobs/page", "x", Host=site, Origin="http://other.example")
    expect(421, port, "GET", "blobs/page", Host="other.example")

    for key, value in ("a//b%2F..%2Fc%20%3F", b"odd"), ("k" * 20_000, b"long"), ("large", os.urandom(2 << 20)):
        expect(204, port, "PUT", f"blobs/{key}", value)
        assert expect(200, 9040, "GET", f"blobs/{key}") == value == expect(200, port, "GET", f"blobs/{key}"), key
    # Larger than any value, but cheap for the nodes.
    expect(200, port, "POST", "blobs", '{"get": ["page"]}'.ljust(17 << 20))


def serves(port, level="QUORUM"):
    """Writes and reads often enough to reach every node that the proxy uses. Returns the keys."""
    keys = [f"key{next(NUMBERS)}" for _ in range(4)]
    for key in keys:
        expect(204, port, "PUT", f"kv/{key}?consistency={level}", "first")
    for key in keys:
        expect(204, port, "POST", f"kv?consistency={level}", json.dumps({"put": [{"key": key, "value": key}]}))
    for key in keys:
        assert expect(200, port, "GET", f"kv/{key}?consistency={level}") == key.encode()
    return keys


def await_checks(level="QUORUM"):
    """Waits until HAProxy's periodic checks have noticed a fault. nginx checks before each request."""
    path = f"kv/none?consistency={level}"
    wait_until("HAProxy drops the node", lambda: all(request(HAPROXY, "GET", path)[0] == 404 for _ in range(6)))


def survives(fault):
    """Checks reads, writes and watches after a fault of one node."""
    # The nodes take turns, so each gets a watch of each proxy.
    watches = [Watch(port) for port in PORTS for _ in range(4)]
    keys = serves(NGINX)
    fault()
    keys += serves(NGINX)
    await_checks()
    keys += serves(HAPROXY)

    wait_until("every watch has every key", lambda: all(watch.has(keys) for watch in watches))
    assert [watch.resets for watch in watches] == [1] * len(watches), "a watch started again instead of resuming"
    assert {watch.port for watch in watches if watch.streams > 1} == set(PORTS), "no watch had to resume"
    for watch in watches:
        watch.is_stopped = True


def errors_drop_no_node(port):
    for _ in range(6):
        assert b"UNAVAILABLE" in expect(503, port, "GET", "kv/none?consistency=ALL")
    serves(port)


class CrashingNode(BaseHTTPRequestHandler):
    """Passes health checks, and closes the connection after receiving a write."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    do_HEAD = do_GET

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.writes.append(self.path.removeprefix("/v1/dunlin/"))
        self.connection.shutdown(socket.SHUT_RDWR)

    def log_message(self, *_):
        pass


def writes_are_sent_once(address):
    with ThreadingHTTPServer((address, 9040), CrashingNode) as node:
        threading.Thread(target=node.serve_forever, daemon=True).start()
        for port in PORTS:
            node.writes = []
            wait_until("a write is lost", lambda: request(port, "PUT", f"kv/lost{next(NUMBERS)}", "x")[0] == 502)
            (path,) = node.writes
            expect(404, 9040, "GET", path)
        node.shutdown()


def last_node_serves_level_one():
    wait_until("n1 has no quorum", lambda: request(9040, "GET", "kv/none")[0] == 503)
    await_checks("ONE")
    for port in PORTS:
        serves(port, "ONE")
        expect(204, port, "PUT", "blobs/large?consistency=ONE", bytes(2 << 20))
        assert b"UNAVAILABLE" in expect(503, port, "GET", "kv/none")


def outdated_password_locks_nobody_out(port: int) -> None:
    """All clients have the proxy's address. Many keep sending an old password, and one sends the right one."""

    def outdated() -> None:
        for _ in range(5):
            expect(401, port, "GET", "kv/none", Authorization=basic("admin", f"before {port}"))

    with ThreadPoolExecutor(30) as pool:
        clients = [pool.submit(outdated) for _ in range(30)]
        while wait(clients, timeout=0.1).not_done:
            expect(404, port, "GET", "kv/none")
    for client in clients:
        client.result()


def watches_outlast_an_outage(local: list[str | Path]) -> None:
    """Starts a second node for a quorum, kills both, and starts all three."""
    run(*local, "start", "n2")
    await_checks()
    wait_until("nginx finds a quorum", lambda: request(NGINX, "GET", "kv/none")[0] == 404)
    watches = [Watch(port) for port in PORTS]
    for node in "n1", "n2":
        run(*local, "stop", "--kill", "--no-wait", node)
    # Long enough for both proxies to go from failed connections to having no node at all.
    time.sleep(6)
    for port in PORTS:
        assert request(port, "GET", "kv?watch")[0] in (502, 503), "only a watch that resumes gets a stream"
        assert request(port, "PUT", "kv/none", "x", **{"Last-Event-ID": "a"})[0] in (502, 503)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda node: run(*local, "start", node), ("n1", "n2", "n3")))
    wait_until("a write succeeds", lambda: request(9040, "PUT", "kv/later", "x")[0] == 204)
    wait_until("every watch has the key", lambda: all(watch.has(["later"]) for watch in watches))
    assert [watch.resets for watch in watches] == [1] * len(watches), "a watch started again instead of resuming"


def main(directory):
    local = [binaries() / "dunlin", "local", "--dir", directory / "cluster"]
    environment = {**os.environ, "DUNLIN_ADMIN__NAMES": NAME, "DUNLIN_NODE__MEMORY": "2 GiB"}
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(SECRET)
    os.environ["DUNLIN_ADMIN_TOKEN"] = environment["DUNLIN_ADMIN_TOKEN"] = SECRET
    environment |= {"DUNLIN_CLIENT__SUPERUSER_FILE": secret, "DUNLIN_ADMIN__TOKEN_FILE": secret}
    environment |= {"DUNLIN_CLIENT__HTTP_ORIGINS": PAGE}
    # The test does not retry, and the machine may be busy.
    environment |= {f"DUNLIN_REPLICATION__{kind}_TIMEOUT_MS": "30000" for kind in ("READ", "WRITE")}
    with subprocess.Popen(
        [*local, "--until-stdin-closes"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
    ) as launcher:
        assert b"ready\n" in launcher.stdout, "the cluster did not start"
        try:
            start_proxies(directory)
            for port in PORTS:
                requests_arrive_unchanged(port)
                outdated_password_locks_nobody_out(port)
            survives(lambda: run(*local, "isolate", "n2"))
            run(*local, "reconnect")
            survives(lambda: run(*local, "stop", "--kill", "--no-wait", "n3"))
            # This waits until the others have marked it as down.
            run(*local, "stop", "n3")
            for port in PORTS:
                errors_drop_no_node(port)
            writes_are_sent_once("127.0.0.3")
            run(*local, "stop", "--kill", "--no-wait", "n2")
            last_node_serves_level_one()
            watches_outlast_an_outage(local)
        finally:
            launcher.terminate()


if __name__ == "__main__":
    isolate()
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
    print("nginx and HAProxy served with a node isolated, a node killed, no quorum, and after an outage")
