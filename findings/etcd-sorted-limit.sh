#!/usr/bin/env bash
# etcd 3.4.16 (conda-forge), a range request through the HTTP gateway
#
# Expected: with `limit`, a range returns the first keys of what the same request returns without it.
# What happens: with a `sort_target` and no `sort_order`, the whole range comes in ascending order of that target. With
#   `limit: 1`, the result is neither its first key nor the first in key order, but the better of the first two keys.
# Why it matters: "the oldest entry" of a queue is right in a test with two entries, and silently wrong with more.
#   A store may push a limit below a sort only if the orders agree. Always send `sort_order`.
set -euo pipefail
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait; }; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -y -q -p "$dir/env" -c conda-forge etcd=3.4.16 >install 2>&1 \
  || { cat install; echo "could not install the package"; exit 2; }

read -r client peer < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(f"http://127.0.0.1:{s.getsockname()[1]}" for s in sockets))')
env/bin/etcd --listen-client-urls "$client" --advertise-client-urls "$client" --listen-peer-urls "$peer" >log 2>&1 &
server=$!

no_proxy='*' python3 - "$client" <<'PY'
import json
import sys
import time
from base64 import b64decode, b64encode
from urllib.request import urlopen


def call(name, key, **request):
    body = json.dumps({"key": b64encode(key.encode()).decode(), **request}).encode()
    return json.load(urlopen(f"{sys.argv[1]}/v3/kv/{name}", body, timeout=30))


def by_age(**options):
    found = call("range", "a", range_end=b64encode(b"z").decode(), sort_target="CREATE", **options)
    keys = "".join(b64decode(pair["key"]).decode() for pair in found["kvs"])
    print(f"sort_target CREATE with {options}: {keys}")
    return keys


for _ in range(300):
    try:
        call("range", "a")
        break
    except OSError:
        time.sleep(0.2)
else:
    print("etcd did not start")
    sys.exit(2)

for key in "dcba":
    call("put", key)
if [by_age(), by_age(limit=1), by_age(limit=1, sort_order="ASCEND")] != ["dcba", "b", "d"]:
    sys.exit("CHANGED: expected dcba, then b with only a limit, and d with a sort order")
PY
echo "as stated"
