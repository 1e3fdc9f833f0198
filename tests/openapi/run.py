"""Checks a real node against the OpenAPI description that it serves, with schemathesis.

DUNLIN_BIN_DIR names a directory with built binaries. `. .ci/install nightly` installs schemathesis.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import jsonschema_rs
import schemathesis
from schemathesis.specs.openapi import checks

from tests.support.cluster import ROOT, TIMEOUT, Cluster, Failed, free_network

TABLE_PATH = "/v1/{keyspace}/{table}"
# The path of each number of key columns.
PATHS = [TABLE_PATH, TABLE_PATH + "/{key}", TABLE_PATH + "/{key}/{key2}"]
# The number of key columns of each table.
TABLES = {"kv": 1, "blobs": 1, "files": 2, "users": 1}
# The columns of `users` are those of the example in the description. A generated object would rarely have them.
SCHEMA = """
    CREATE TABLE files (p text, c text, v text, PRIMARY KEY (p, c)) WITH conflicts = 'last_write_wins';
    CREATE TABLE users (id text PRIMARY KEY, age int, tags set<text>) WITH conflicts = 'last_write_wins';
"""
AS_JSON = {"Accept": "application/json"}
CONFORMANCE = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]


class Api:
    """Sends chosen requests, for the responses that generated ones rarely get."""

    def __init__(self, url):
        self.schema = schemathesis.openapi.from_url(url)

    def call(self, status, method, path, headers=None, body=None, **query):
        segments = path.split("/")
        case = self.schema[PATHS[len(segments) - 1]][method].Case(
            path_parameters=dict(zip(["keyspace", "table", "key", "key2"], ["dunlin", *segments])),
            headers=headers,
            query=query,
            **({} if body is None else {"body": body, "media_type": "application/json"}),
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
    for path, value in [("kv/k", "x"), ("blobs/k", "x"), ("files/b/k", "x"), ("users/7", {"tags": ["x"]})]:
        api.call(404, "GET", path)
        api.call(404, "PATCH", path, ttl=600)
        absent = api.call(404, "GET", path, AS_JSON).json()

        api.call(204, "PUT", path, {"If-None-Match": "*"}, value)
        api.call(412, "PUT", path, {"If-None-Match": "*"}, value)
        api.call(204, "PATCH", path, ttl=600, consistency="ALL")
        api.call(200, "GET", path)
        [etag] = api.call(200, "HEAD", path).headers["etag"]
        row = api.validate("Row", api.call(200, "GET", path, AS_JSON).json())
        api.call(304, "GET", path, {"If-None-Match": etag})
        api.validate("Page", api.call(200, "GET", path.rpartition("/")[0], limit=1).json())
        api.call(200, "POST", path.partition("/")[0], body={"get": [row["key"]]})

        if path in ("kv/k", "blobs/k"):
            api.call(204, "PUT", path, {"Dunlin-Context": absent["context"]}, "concurrent")
            api.call(300, "GET", path)
            api.call(412, "DELETE", path, {"If-Match": etag})


def check_errors(api):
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


def generate(url, table, examples, directory):
    """Runs schemathesis on one table. Fails also if some kind of request was always rejected."""
    report, columns = directory / f"{table}.har", TABLES[table]
    command = [Path(sys.executable).with_name("schemathesis"), "--config-file"]
    command += [Path(__file__).with_name("schemathesis.toml"), "run", url, f"--max-examples={examples}"]
    command += [f"--report-har-path={report}", *(f"--exclude-path={path}" for path in PATHS[columns + 1 :])]
    if subprocess.run(command, cwd=directory, env={**os.environ, "TABLE": table, "PYTHONPATH": ROOT}).returncode:
        raise Failed(f"schemathesis failed on {table}")

    executed = [
        entry["request"]["method"]
        for entry in json.loads(report.read_text())["log"]["entries"]
        if urlsplit(entry["request"]["url"]).path.startswith(f"/v1/dunlin/{table}")
        and entry["response"]["status"] in (200, 204, 300, 404, 412)
    ]
    print(f"{len(executed)} requests were executed on {table}")
    if missing := {"GET", "HEAD", "PUT", "PATCH", "DELETE", "POST"} - set(executed):
        raise Failed(f"no generated {missing} was executed on {table}")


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
        check_errors(api)
        check_events(api)
        for table in args.table or TABLES:
            generate(url, table, args.examples, cluster.dir)

        cluster.nodes[2].stop()
        api.call(503, "PUT", "kv/k", body="x", consistency="ALL")


if __name__ == "__main__":
    main()
