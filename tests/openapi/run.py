"""Checks a real node against the OpenAPI description that it serves, with schemathesis.

DUNLIN_BIN_DIR names a directory with built binaries. `. .ci/install nightly` installs schemathesis.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import jsonschema_rs
import schemathesis
from schemathesis.specs.openapi import checks

from tests.support.cluster import ROOT, TIMEOUT, Cluster, Failed, free_network, wait_until

TABLE = "/v1/{keyspace}/{table}"
KEY = TABLE + "/{key}"
COMPOUND = KEY + "/{key2}"
BLOB = "/v1/dunlin/blobs/{key}"
DOCUMENT = "/v1/dunlin/docs/{key}"
MEMBER = DOCUMENT + "/{member}"
STATEMENT = "/v1/statement"
# The paths for which requests are generated, with each table.
TABLES = {
    "kv": [TABLE, KEY, STATEMENT, "/health", "/v1/openapi.json"],
    "blobs": [TABLE, BLOB],
    "files": [TABLE, KEY + "/", COMPOUND],
    "users": [TABLE, KEY],
    "counts": [TABLE, KEY],
    "docs": [TABLE, DOCUMENT, MEMBER, MEMBER + "/{member2}"],
    "moves": [COMPOUND + "/"],
}
# Generated requests that are always rejected, by table and method.
INVALID = {("counts", "PUT")}
# The columns of `users` are those of the example in the description. A generated object would rarely have them.
SCHEMA = """
    CREATE TABLE files (p text, c text, v text, PRIMARY KEY (p, c)) WITH conflicts = 'last_write_wins';
    CREATE TABLE users (id text PRIMARY KEY, age int, tags set<text>) WITH conflicts = 'last_write_wins';
    CREATE TABLE moves (a text, b text, c text, v double, PRIMARY KEY (a, b, c));
"""
# A value for a key of each kind.
VALUES = {"kv/k": "x", "blobs/k": "0xcafe", "files/b/k": "x", "users/7": {"tags": ["x"]}, "docs/k": {"a": {"b": 1}}}
VALUE_JSON = "application/vnd.dunlin.value+json"
AS_JSON = {"Accept": "application/json"}
CONFORMANCE = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]


def match_path(template, path):
    """Matches a path against one in the description. The groups are its parameters."""
    return re.fullmatch(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", template), path)


class Api:
    """Sends chosen requests, for the responses that generated ones rarely get."""

    def __init__(self, url):
        self.schema = schemathesis.openapi.from_url(url)

    def call(self, status, method, path, headers=None, body=None, **query):
        """Sends a request for a path within the keyspace `dunlin`, or for one that begins with a slash."""
        path = path if path.startswith("/") else f"/v1/dunlin/{path}"
        # A name sorts before a parameter, so the most specific path comes first.
        template = next(template for template in sorted(self.schema) if match_path(template, path))
        media_type = VALUE_JSON if method == "PUT" and not template.startswith(DOCUMENT) else "application/json"
        case = self.schema[template][method].Case(
            path_parameters=match_path(template, path).groupdict(),
            headers=headers,
            query=query,
            **({} if body is None else {"body": body, "media_type": media_type}),
        )
        response = case.call_and_validate(checks=CONFORMANCE, timeout=TIMEOUT)
        if response.status_code != status:
            raise Failed(f"{method} {path}: expected {status}, got {response.status_code} {response.text}")
        return response

    def validate(self, name, value):
        """Checks a value against one schema, where the description of a response has to allow several."""
        components = self.schema.raw_schema["components"]
        jsonschema_rs.validate({"$ref": f"#/components/schemas/{name}", "components": components}, value)
        return value

    def watch(self, path, count, **query):
        """Returns the kinds of the first `count` changes, and the last id."""
        self.schema.config.max_stream_events = count
        fields = [line.partition(": ") for line in self.call(200, "GET", path, watch="", **query).text.split("\n")]
        changes = [self.validate("Change", json.loads(value)) for name, _, value in fields if name == "data"]
        return [change["change"] for change in changes], {name: value for name, _, value in fields}.get("id")


def check_rows(api):
    for path, value in VALUES.items():
        api.call(404, "GET", path)
        api.call(404, "PATCH", path, ttl=600)
        absent = api.call(404, "GET", path, AS_JSON).json()

        api.call(204, "PUT", path, {"If-None-Match": "*"}, value)
        api.call(412, "PUT", path, {"If-None-Match": "*"}, value)
        api.call(204, "PATCH", path, ttl=600, consistency="ALL")
        api.call(200, "GET", path, AS_JSON if path == "users/7" else None)
        [etag] = api.call(200, "HEAD", path).headers["etag"]
        row = api.validate("Row", api.call(200, "GET", path, AS_JSON).json())
        api.call(304, "GET", path, {"If-None-Match": etag})
        listing = "files/b/" if path.startswith("files") else path.partition("/")[0]
        api.validate("Page", api.call(200, "GET", listing, limit=1).json())
        api.call(200, "GET", listing, keys_only="true")
        api.call(200, "POST", path.partition("/")[0], body={"get": [row["key"]]})

        if concurrent := {"kv/k": "y", "blobs/k": "0x00", "docs/k": {"a": 1}}.get(path):
            api.call(204, "PUT", path, {"Dunlin-Context": absent["context"]}, concurrent)
            api.call(300, "GET", path, AS_JSON)
            api.call(409 if path == "blobs/k" else 300, "GET", path)
            api.call(412, "DELETE", path, {"If-Match": etag})


def check_parts(api):
    """Reads parts of the siblings that `check_rows` has left."""
    api.call(206, "GET", "blobs/k", {"Range": "bytes=0-0"}, sibling=1)
    api.call(416, "GET", "blobs/k", {"Range": "bytes=9-"}, sibling=1)
    api.call(404, "GET", "blobs/k", sibling=2)
    api.call(300, "GET", "docs/k/a")
    api.call(204, "PATCH", "docs/k/a", body={"c": [1]})
    api.call(200, "GET", "docs/k/a/c")
    api.call(404, "GET", "docs/k/absent")
    api.call(204, "PATCH", "counts/k", body=2**60 + 1)
    api.call(200, "GET", "counts/k", AS_JSON)


def check_statements(api):
    for status, statement in [
        (200, "INSERT INTO users (id) VALUES ('7') IF NOT EXISTS"),
        (200, "UPDATE kv SET value = 'x' WHERE key = 'written'"),
        (200, "SELECT * FROM kv"),
        (200, "DESCRIBE TABLE kv"),
        (400, "SELEC"),
        (400, "ALTER TABLE kv WITH compression = 'unknown'"),
        (409, "CREATE TABLE kv (k int PRIMARY KEY)"),
    ]:
        api.call(status, "POST", STATEMENT, body={"statement": statement, "limit": 1})


def check_errors(api):
    api.call(406, "GET", "users/7", {"Accept": "application/octet-stream"})
    api.call(400, "GET", "absent/k")
    api.call(400, "PUT", "kv/k", {"Dunlin-Context": "forged"}, "x")
    api.call(403, "GET", "kv/k", {"Origin": "https://other.example"})
    api.call(421, "GET", "kv/k", {"Host": "other.example"})


def check_events(api):
    changes, since = api.watch("files/b", 3)
    for path, query in [("files/b/k", {}), ("files/b", {"prefix": "a"})]:
        api.call(204, "DELETE", path, consistency="ALL", **query)
        more, since = api.watch("files/b", 2, since=since)
        changes += more
    if missing := {"reset", "row", "caught_up", "delete", "clear"} - set(changes):
        raise Failed(f"the watch lacks {missing}: {changes}")


def generate(api, url, table, examples, directory):
    """Runs schemathesis on one table. Fails also if some kind of request was always rejected."""
    report = directory / f"{table}.har"
    command = [Path(sys.executable).with_name("schemathesis"), "--config-file"]
    command += [Path(__file__).with_name("schemathesis.toml"), "run", url, f"--max-examples={examples}"]
    command += [f"--report-har-path={report}", *(f"--include-path={path}" for path in TABLES[table])]
    if subprocess.run(command, cwd=directory, env={**os.environ, "TABLE": table, "PYTHONPATH": ROOT}).returncode:
        raise Failed(f"schemathesis failed on {table}")

    executed = [
        (entry["request"]["method"], urlsplit(entry["request"]["url"]).path)
        for entry in json.loads(report.read_text())["log"]["entries"]
        if entry["response"]["status"] in (200, 204, 206, 300, 404, 409, 412)
    ]
    print(f"{len(executed)} requests were executed with {table}")
    for template in TABLES[table]:
        methods = {method for method, path in executed if match_path(template, path)}
        described = {method.upper() for method in api.schema[template]} - {"PARAMETERS", "DESCRIPTION"}
        if missing := {method for method in described - methods if (table, method) not in INVALID}:
            raise Failed(f"no generated {missing} of {template} was executed with {table}")


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.openapi.run", description=__doc__)
    parser.add_argument("--table", action="append", choices=TABLES, help="default: all")
    parser.add_argument("--examples", type=int, default=200, help="random requests for each operation and table")
    args = parser.parse_args()

    # With three replicas, every consistency level can be reached.
    with Cluster(3, network=free_network()) as cluster:
        cluster.start()
        cluster.nodes[0].execute(SCHEMA)
        url = f"http://{cluster.nodes[0].ip}:9040/v1/openapi.json"
        api = Api(url)
        api.schema.validate()
        check_rows(api)
        check_parts(api)
        check_statements(api)
        check_errors(api)
        check_events(api)
        for table in args.table or TABLES:
            generate(api, url, table, args.examples, cluster.dir)

        cluster.nodes[2].stop()
        api.call(503, "PUT", "kv/k", body="x", consistency="ALL")
        cluster.nodes[1].stop()
        wait_until("the other nodes are down", lambda: not cluster.nodes[0].status_of(cluster.nodes[1])["up"])
        api.call(503, "GET", "/health")


if __name__ == "__main__":
    main()
