"""Migrates the golden sample of format 1 from the build that wrote it to this build (docs/using/migration.md).

`cargo xtask nightly --only old-format` builds the old commit and runs this. The rows are compared through the text
protocol, which `dunlin migrate` does not use. DUNLIN_BIN_DIR names a directory with this build's binaries.
"""

import argparse
import json
import socket
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster import ROOT, SMALL_STORE, TIMEOUT, Cluster, Failed, Node, binaries, isolate, run, wait_until

SAMPLE = "tests/golden/format-1.tar.gz"
# The logins of the sample.
SUPERUSER = ("admin", "the-password-of-the-superuser")
READER = ("reader", "of the reader")
# The sample's nodes were killed while these rows were only in hints or in the batch log.
PENDING_ROWS = {"single.hinted": 30, "dunlin.batched": 2}
# Seconds by which the TTLs of a cell may differ: they are rounded, and not read at the same moment.
TTL_TOLERANCE = 10

Rows = list[list[str]]
Session = Callable[[str], Rows]


def session(node: Node, login: tuple[str, str]) -> Session:
    """Returns a function that runs a statement at ALL and returns its sorted rows, or raises Failed."""
    stream = socket.create_connection((node.ip, 9041), timeout=TIMEOUT).makefile("rw", encoding="utf-8")

    def ask(statement: str) -> Rows:
        print(f"{statement};", file=stream, flush=True)
        rows = []
        for line in stream:
            tag, *cells = line.rstrip("\n").split("\t")
            if tag == "ROW":
                rows.append(cells)
            elif tag in ("OK", "END"):
                return sorted(rows)
            elif tag == "ERROR":
                raise Failed(f"{node.ip}: {statement}: {line}")
        raise Failed(f"{node.ip} closed the connection")

    for statement in "LOGIN '{}' '{}'".format(*login), "CONSISTENCY ALL", "PAGING OFF":
        ask(statement)
    return ask


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what}: {found} instead of {wanted}")


def compare_table(old: Session, new: Session, keyspace: str, table: str, conflicts: str) -> int:
    """Compares the values, TTLs and write times of a table, and returns the number of its rows and siblings."""
    name = f"{keyspace}.{table}"
    rows = old(f"SELECT * FROM {name}")
    expect(name, new(f"SELECT * FROM {name}"), rows)

    where = f"keyspace_name = '{keyspace}' AND table_name = '{table}'"
    columns = old(f"SELECT column_name, kind, type FROM system_schema.columns WHERE {where}")
    key = ", ".join(column for column, kind, _ in columns if kind in ("partition_key", "clustering"))
    for column, kind, type_name in columns:
        if kind not in ("regular", "static") or type_name == "counter":
            continue
        query = f"SELECT {key}, {column}, toJson(TTL({column})) FROM {name}"
        for before, after in zip(old(query), new(query), strict=True):
            if not are_close(json.loads(before[-1]), json.loads(after[-1])):
                raise Failed(f"{query}: {after} instead of {before}")
        if conflicts == "last_write_wins":
            query = f"SELECT {key}, toJson(WRITETIME({column})) FROM {name}"
            expect(query, new(query), old(query))
    return len(rows)


def are_close(a: int | list | None, b: int | list | None) -> bool:
    """Compares two TTLs, or the lists of TTLs of a collection's elements."""
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(are_close, a, b))
    return abs(a - b) <= TTL_TOLERANCE if isinstance(a, int) and isinstance(b, int) else a == b


def compare(source: Cluster, target: Cluster) -> None:
    old, new = (session(cluster.nodes[0], SUPERUSER) for cluster in (source, target))
    for query in (
        "SELECT * FROM system_schema.indexes",
        "SELECT * FROM system_schema.types",
        "SELECT * FROM system_auth.roles",
        "SELECT * FROM system_auth.role_permissions",
    ):
        expect(query, new(query), old(query))

    for keyspace, table, conflicts in old("SELECT keyspace_name, table_name, conflicts FROM system.tables"):
        where = f"WHERE keyspace_name = '{keyspace}' AND table_name = '{table}'"
        options = "compaction, compression, default_time_to_live, gc_grace_seconds"
        for query in f"SELECT * FROM system.tables {where}", f"SELECT {options} FROM system_schema.tables {where}":
            expect(query, new(query), old(query))
        print(f"{keyspace}.{table}: equal, rows: {compare_table(old, new, keyspace, table, conflicts)}")

    # The sample has recorded these results, which also need its indexes and the role's password.
    reader = session(target.nodes[0], READER)
    for query, recorded in json.loads((source.dir / "results.json").read_text()).items():
        expect(query, reader(query), sorted(row.split("\t") for row in recorded))


def check_rejection(node: Node) -> None:
    """Checks that this build refuses the node's directory, and names the way out."""
    command = [binaries() / "dunlin", "server", "--config", node.config]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    if done.returncode != 1 or "dunlin migrate copy" not in done.stderr:
        raise Failed(f"the old directory is not rejected as expected: {done}")


def migrate(source: Cluster, target: Cluster, password: Path) -> None:
    old, new = (cluster.nodes[0].ip for cluster in (source, target))
    logins = {side: [f"--{side}-user", "admin", f"--{side}-password-file", password] for side in ("from", "to")}
    both = ["--from", old, "--to", new, *logins["from"], *logins["to"]]
    copy = ["copy", *both]
    for arguments in ["check", old, *logins["from"]], copy, copy, ["verify", "--write-times", *both]:
        print(run(binaries() / "dunlin", "migrate", *arguments, cwd=target.dir), end="")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 -m tests.migration.old_format", description=__doc__)
    parser.add_argument("commit", help=f"the commit that has {SAMPLE}")
    parser.add_argument("build", type=Path, help="directory with that commit's dunlin")
    args = parser.parse_args()
    # The sample's nodes call the addresses at which they last saw each other.
    isolate()
    with tempfile.NamedTemporaryFile("w") as file:
        password = Path(file.name)
        password.write_text(SUPERUSER[1])
        settings = {**SMALL_STORE, "cluster": {"name": "local"}, "client": {"superuser_file": password}}
        settings["admin"] = {"allow_open": True}
        with (
            Cluster(3, args.build.resolve(), settings, network="127.0.1") as source,
            Cluster(3, settings=settings, network="127.0.2") as target,
        ):
            sample = subprocess.check_output(["git", "show", f"{args.commit}:{SAMPLE}"], cwd=ROOT)
            subprocess.run(["tar", "-xmz"], input=sample, cwd=source.dir, check=True)
            check_rejection(source.nodes[0])
            source.start()
            target.start()
            old = session(source.nodes[0], SUPERUSER)
            wait_until(
                "the hints and the batch are delivered",
                lambda: all(len(old(f"SELECT * FROM {table}")) == rows for table, rows in PENDING_ROWS.items()),
            )
            migrate(source, target, password)
            compare(source, target)
    print("passed")


if __name__ == "__main__":
    main()
