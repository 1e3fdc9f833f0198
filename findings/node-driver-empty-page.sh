#!/usr/bin/env bash
# cassandra-driver 4.10.0 (npm)
#
# Expected: `for await` over a result yields the rows of all pages. The native protocol lets a page have fewer rows
#   than requested; only the absence of a paging state ends the result.
# What happens: the loop ends without an error at the first page that has no rows. `eachRow` with `autoPage` reads on.
# Why it matters: a server that bounds the work for one page returns an empty page when a filter rejects many rows, or
#   when a change feed is idle. The application then takes a part of the result for all of it.
#
# A small server on loopback returns three pages: the row "a", no row, and the row "b".
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --ignore-scripts --no-audit --no-fund cassandra-driver@4.10.0 >npm.log 2>&1 \
  || { cat npm.log; echo "could not install the package"; exit 2; }

cat >probe.js <<'JS'
const { Client } = require('cassandra-driver');

async function main() {
  const protocolOptions = { port: Number(process.argv[2]), maxVersion: 4 };
  const client = new Client({ contactPoints: ['127.0.0.1'], localDataCenter: 'dc1', protocolOptions, isMetadataSyncEnabled: false });
  const [query, iterated, called] = ['SELECT v FROM ks.t', [], []];
  for await (const row of await client.execute(query)) iterated.push(row.v);
  console.log('for await:', ...iterated);
  await new Promise((done) => client.eachRow(query, [], { autoPage: true }, (_, row) => called.push(row.v), done));
  console.log('eachRow:', ...called);
  await client.shutdown();
}
main();
JS

cat >server.py <<'PY'
import socketserver
import struct
import subprocess
import threading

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
    if b"third" in request:
        return rows(["v"], ["b"])
    return rows(["v"], [], "third") if b"second" in request else rows(["v"], ["a"], "second")


subprocess.run(["node", "probe.js", str(port)], check=True, timeout=60)
PY

expected="for await: a
eachRow: a b"
seen=$(python3 server.py)
echo "$seen"
[ "$seen" = "$expected" ] || { echo "expected: ${expected//$'\n'/; }"; exit 1; }
