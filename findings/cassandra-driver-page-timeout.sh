#!/usr/bin/env bash
# cassandra-driver 3.30.1 (PyPI, with geomet 1.1.0, click 8.5.1, Deprecated 1.3.1, wrapt 2.5.2)
#
# Expected: the timeout of `Session.execute` limits the wait for each page of the result, or for all pages together.
# What happens: it limits the first page only. With a timeout of 1 s, iteration waits 3 s for the second page and
#   succeeds. The same page times out if it is requested with `paging_state`. The driver cancels its timer after the
#   first page but keeps it, and starts a timer only if it has none.
# Why it matters: a long scan or a change feed does not move on from a slow node when the application expects it to.
#
# A small server on loopback returns two pages, the second after 3 s.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$dir/lib" \
  cassandra-driver==3.30.1 geomet==1.1.0 click==8.5.1 Deprecated==1.3.1 wrapt==2.5.2 2>"$dir/pip" \
  || { cat "$dir/pip"; echo "could not install the packages"; exit 2; }

cat >"$dir/probe.py" <<'PY'
import socketserver
import struct
import threading
import time

from cassandra import OperationTimedOut
from cassandra.cluster import Cluster

READY, OPTIONS, SUPPORTED, QUERY, RESULT = 2, 5, 6, 7, 8


def string(text):
    return struct.pack(">H", len(text)) + text.encode()


def cell(text):
    return struct.pack(">i", len(text)) + text.encode()


def rows(names, values, state=""):
    """A result with text columns, and a paging state if more pages follow."""
    head = struct.pack(">iii", 2, 3 if state else 1, len(names)) + (cell(state) if state else b"")
    columns = string("ks") + string("t") + b"".join(string(name) + b"\0\x0d" for name in names)
    return RESULT, head + columns + struct.pack(">i", len(values) // len(names)) + b"".join(map(cell, values))


def respond(opcode, body):
    if opcode == OPTIONS:
        return SUPPORTED, b"\0\2" + string("CQL_VERSION") + b"\0\1" + string("3.4.5") + string("COMPRESSION") + b"\0\0"
    if opcode != QUERY:
        return READY, b""
    if b"system.local" in body:
        names = ["cluster_name", "data_center", "rack", "release_version", "partitioner"]
        return rows(names, ["stub", "dc1", "r1", "4.0.0", "Murmur3Partitioner"])
    return rows(["peer"], []) if b"system" in body else page(body)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.read(9):
            _, _, stream, opcode, length = struct.unpack(">BBhBi", header)
            opcode, body = respond(opcode, self.rfile.read(length))
            self.wfile.write(struct.pack(">BBhBi", 0x84, 0, stream, opcode, len(body)) + body)


server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
server.daemon_threads = True
threading.Thread(target=server.serve_forever, daemon=True).start()
port = server.server_address[1]


def page(request):
    if b"second" not in request:
        return rows(["v"], ["a"], "second")
    time.sleep(3)
    return rows(["v"], ["b"])


cluster = Cluster(port=port, protocol_version=4, schema_metadata_enabled=False, token_metadata_enabled=False)
session = cluster.connect()
for name, state in (("iteration", None), ("paging_state", b"second")):
    try:
        print(f"{name}:", *[row.v for row in session.execute("SELECT v FROM ks.t", timeout=1, paging_state=state)])
    except OperationTimedOut:
        print(f"{name}: timed out")
cluster.shutdown()
PY

expected="iteration: a b
paging_state: timed out"
seen=$(PYTHONPATH="$dir/lib" python3 "$dir/probe.py")
echo "$seen"
[ "$seen" = "$expected" ] || { echo "expected: ${expected//$'\n'/; }"; exit 1; }
