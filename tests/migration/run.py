"""Tests `dunlin migrate` with the binaries in DUNLIN_BIN_DIR; without it they are built.

Without --cassandra, a Dunlin node is the source and the tables are small. Both sides are compared through a client that
shares no code with `dunlin migrate verify`.
"""

import argparse
import ast
import itertools
import json
import random
import secrets
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.differential.generator import Generator
from tests.support.cluster import SMALL_STORE, TIMEOUT, Cluster, Failed, binaries, free_network, run, wait_until
from tests.support.protocol import ROUNDED_TTL, Connection

SCALARS = {
    "ascii": "'a'",
    "bigint": "-9223372036854775808",
    "blob": "0x00ff",
    "boolean": "true",
    "date": "'1969-12-31'",
    "decimal": "1.50",
    "double": "NaN",
    "duration": "-1mo2d3ns",
    "float": "-0.0",
    "inet": "'::1'",
    "int": "7",
    "smallint": "-1",
    "text": "'é''\n'",
    "time": "'23:59:59.999999999'",
    "timestamp": "9223372036854775807",
    "timeuuid": "now()",
    "tinyint": "127",
    "uuid": "uuid()",
    "varint": "1" * 40,
}
VALUES = {
    **SCALARS,
    "tuple<int, text>": "(null, 'a')",
    "vector<float, 2>": "[1.5, 2]",
    "vector<text, 2>": "['a', 'bc']",
    "frozen<pair>": "{a: 1}",
    "frozen<list<int>>": "[]",
    "set<frozen<pair>>": "{{a: 1}, {a: 2}}",
    "map<decimal, frozen<set<text>>>": "{1.50: {'a'}, 2: {}}",
    "list<duration>": "[1d, 1d]",
}
NAMES = [f"v{number}" for number in range(len(VALUES))]
# The key and the value columns of each table.
TABLES = {
    "Types": ('k, "K 2"', NAMES),
    "cells": ("k, c", ["v", "w", "s", "m", "l", "u", "fixed", "history"]),
    "counts": ("k, c", ["n", "total"]),
}
ROW = "WHERE k = 1 AND c = 1"
DATA = f"""
CREATE TYPE pair (a int);
CREATE TABLE "Types" (k text, "K 2" blob, {", ".join(map(" ".join, zip(NAMES, VALUES)))}, PRIMARY KEY ((k, "K 2")));
INSERT INTO "Types" (k, "K 2", {", ".join(NAMES)}) VALUES ('all', 0x01, {", ".join(VALUES.values())})
    USING TIMESTAMP 1700000000000000;
INSERT INTO "Types" (k, "K 2", v0, v2, v10) VALUES ('', 0x, '', 0x, blobAsInt(0x)) USING TTL 300000;
INSERT INTO "Types" (k, "K 2") VALUES ('only a key', 0x);
ALTER TYPE pair ADD b text;
CREATE TABLE cells (k int, c int, v int, w text, s set<int>, m map<text, int>, l list<int>, u pair, fixed int STATIC,
    history list<int> STATIC, PRIMARY KEY (k, c)) WITH CLUSTERING ORDER BY (c DESC)
    AND default_time_to_live = 900000 AND read_repair = 'NONE';
CREATE INDEX by_v ON cells (v) USING 'sai';
INSERT INTO cells (k, c, v, s, m, l, u) VALUES (1, 1, 1, {{1, 2}}, {{'a': 1, 'b': 2}}, [3, 3, 4], {{a: 1}})
    USING TIMESTAMP 10 AND TTL 0;
UPDATE cells USING TIMESTAMP 20 AND TTL 100000
    SET w = 'w', s += {{blobAsInt(0x)}}, m['a'] = 5, l = [1, 2] + l, u.b = '', fixed = 1 {ROW};
UPDATE cells USING TIMESTAMP 30 AND TTL 200000 SET s -= {{1}}, m['c'] = 3, l += [5], history += [1] {ROW};
UPDATE cells USING TIMESTAMP 40 SET l = [0] + l {ROW};
UPDATE cells SET v = 2 WHERE k = 1 AND c = 2;
UPDATE cells USING TIMESTAMP 50 SET fixed = 2, history = [1, 2] WHERE k = 2;
CREATE TABLE counts (k int, c int, n counter, total counter STATIC, PRIMARY KEY (k, c));
UPDATE counts SET n = n - 9223372036854775807, total = total + 5 {ROW};
UPDATE counts SET n = n + 0 WHERE k = 1 AND c = 2;
"""
# Definitions in Dunlin's spelling, or that Cassandra would reject if they were described as given.
OWN_DEFINITIONS = [
    """CREATE TABLE own (k int PRIMARY KEY, "_v" vector<set<int>, 2>, gone frozen<pair>, again int)
        WITH conflicts = 'last_write_wins' AND compaction = 'tiered' AND compression = 'none'
        AND speculative_retry = 'none'""",
    "ALTER TABLE own DROP (gone, again)",
    "ALTER TABLE own ADD again int",
    (
        "CREATE TABLE unified (k int PRIMARY KEY) "
        "WITH compaction = {'class': 'UnifiedCompactionStrategy'} AND compression = 'zstd'"
    ),
    (
        "CREATE TABLE windows (k int PRIMARY KEY) "
        "WITH compaction = {'class': 'TimeWindowCompactionStrategy', 'compaction_window_unit': 'SECONDS'}"
    ),
]
SCHEMAS = Path(__file__).resolve().parents[2] / "crates/tools/migrate/schemas"
OLD_ROWS = [
    """INSERT INTO orders (region, customer, day, id, owner, buyer, tags, "It's", path)
        VALUES ('eu', 'ann', '2020-01-02', 1, 'bo', {name: 'ann', homes: [{street: 's', "Zip": 1}]},
        {'new'}, {'a': 1}, [2, 1])""",
    "INSERT INTO tuned (k, v) VALUES (1, 1) USING TIMESTAMP 10 AND TTL 100000",
    "INSERT INTO dense (k, c, v) VALUES (1, 2, 'v')",
    "INSERT INTO keys (k, c, d) VALUES (1, 2, 3)",
    "INSERT INTO keys (k, c) VALUES (1, 2)",
    "INSERT INTO fixed (k, a, value) VALUES (1, 'a', 2)",
]


def migrate(*arguments, status=0, says=()):
    done = subprocess.run(
        [binaries() / "dunlin", "migrate", *map(str, arguments)], capture_output=True, text=True, timeout=TIMEOUT
    )
    output = done.stdout + done.stderr
    if done.returncode != status or not all(text in output for text in says):
        raise Failed(f"{arguments}: expected status {status} and {says}, got status {done.returncode}:\n{output}")
    return output


def rows(connection, query):
    lines, message = connection.response({"cql": query, "page": 1000})
    if message:
        raise Failed(f"{query}: {message}")
    return sorted(lines[1:])


def expect(what, actual, expected):
    if actual != expected:
        raise Failed(
            f"{what}: unexpected {sorted(set(actual) - set(expected))[:3]}, "
            f"missing {sorted(set(expected) - set(actual))[:3]}"
        )


class Migration:
    """A new keyspace on the source, and the commands that move it."""

    def __init__(self, source, cluster):
        self.keyspace, self.checkpoint = "migrate_" + secrets.token_hex(4), cluster.dir / "checkpoint"
        self.address, self.source, self.target = source, Connection(source), Connection(cluster.nodes[0].ip)
        self.hosts = ["--from", source, "--to", cluster.nodes[0].ip]

    def __enter__(self):
        [data_center] = rows(self.source, "SELECT data_center FROM system.local")
        self.source.execute(
            f"CREATE KEYSPACE {self.keyspace} "
            f"WITH replication = {{'class': 'NetworkTopologyStrategy', {data_center}: 1}}"
        )
        self.source.execute(f"USE {self.keyspace}")
        return self

    def __exit__(self, *_):
        self.source.execute(f"DROP KEYSPACE {self.keyspace}")

    def arguments(self, command, table=None):
        only = f"{self.keyspace}.{table}" if table else self.keyspace
        return [
            *command.split(),
            *self.hosts,
            "--only",
            only,
            *["--checkpoint", self.checkpoint] * command.startswith("copy"),
        ]

    def run(self, command, table=None, **expected):
        return migrate(*self.arguments(command, table), **expected)

    def check_and_copy(self, table, *, says):
        """Both commands must fail, and list the same keys."""

        def keys(output):
            return sorted(
                line.split(": ")[0]
                for line in output.splitlines()
                if line.startswith(f"{self.keyspace}.{table} WHERE ")
            )

        checked = migrate("check", self.address, "--only", f"{self.keyspace}.{table}", status=1, says=says)
        expect("listed keys", keys(checked), keys(self.run("copy", table, status=1)))

    @contextmanager
    def running(self, command, table):
        with subprocess.Popen([binaries() / "dunlin", "migrate", *self.arguments(command, table)]) as process:
            try:
                yield process
            finally:
                process.kill()

    def compare(self, query):
        expect(query, rows(self.target, query), rows(self.source, query))

    def compare_table(self, table, *, values=True, times=True):
        key, columns = TABLES[table]
        selectors = [f"writetime({name}), ttl({name}) AS {ROUNDED_TTL}" for name in columns] * times + columns * values
        self.compare(f'SELECT {key}, {", ".join(selectors)} FROM "{table}"')

    def fill(self, keys):
        for start in range(0, len(keys), 50):
            inserts = [
                f"INSERT INTO cells (k, c, v, s, l) VALUES ({k}, {c}, {c}, {{{c}}}, [{c}, 0]);"
                for k, c in keys[start : start + 50]
            ]
            self.source.execute(f"BEGIN UNLOGGED BATCH USING TIMESTAMP 100 {' '.join(inserts)} APPLY BATCH")


def every_cell_is_copied_exactly(m, from_cassandra):
    for statement in DATA.split(";\n")[:-1]:
        m.source.execute(statement)
    migrate(
        "check",
        m.address,
        "--only",
        m.keyspace,
        says=[
            "by_v: supported",
            "ignored: read_repair",
            "6 supported, 0 unsupported",
            "counts: 2 rows, 0 will be rejected",
        ],
    )
    if "will be rejected" in migrate("check", m.address, "--only", m.keyspace, "--schema-only"):
        raise Failed("check --schema-only has read rows")
    m.run("verify", status=1, says=["the target has no table"])
    # Only Dunlin tells the TTL of such a row.
    key_only = ["1 row with only a key"] if from_cassandra else []
    m.run("copy", says=["'elsewhere'", "Copied 10 rows", *key_only])
    m.target.execute(f"USE {m.keyspace}")
    m.run("copy", "counts")
    # The encodings of values from before ALTER TYPE may differ.
    m.compare(f'SELECT JSON {", ".join(name for name, kind in zip(NAMES, VALUES) if "pair" in kind)} FROM "Types"')
    m.compare(f'SELECT k, {", ".join(name for name, kind in zip(NAMES, VALUES) if "pair" not in kind)} FROM "Types"')
    m.compare_table("Types", values=False)
    m.compare_table("cells")
    m.compare_table("counts", times=False)
    m.compare("SELECT k, c FROM cells WHERE v = 2")
    m.run("verify --write-times", says=["No differences"])
    for side in m.source, m.target:
        side.execute("""DELETE v0, v2, v10 FROM "Types" WHERE k = '' AND "K 2" = 0x""")
    m.compare('SELECT k FROM "Types"')


def differences_are_listed_and_repaired(m):
    for statement in [
        f"UPDATE cells USING TTL 0 SET w = 'w', s += {{9}} {ROW}",
        "DELETE FROM cells WHERE k = 1 AND c = 2",
        "INSERT INTO cells (k, c, fixed) VALUES (1, 3, 9)",
        f"UPDATE counts SET n = n + 1 {ROW}",
        "UPDATE counts SET n = n + 1 WHERE k = 1 AND c = 9",
    ]:
        m.target.execute(statement)
    m.run("copy", "counts", status=1, says=[f"counts {ROW}: a counter already has another value"])
    m.run(
        "verify --repair",
        status=1,
        says=[
            "value of s",
            "TTL of w",
            "c = 2: missing on the target",
            "c = 3: only on the target",
            "cells (static) WHERE k = 1: different value of fixed",
            f"counts {ROW}: different value of n",
            "6 rows differed",
        ],
    )
    m.compare_table("cells", times=False)
    m.compare_table("counts", times=False)


def a_killed_copy_resumes_within_a_partition(m, size):
    def saved_rows():
        return json.loads(m.checkpoint.read_text())["tables"][f"{m.keyspace}.cells"]["position"]["rows"]

    m.target.execute("TRUNCATE cells")
    m.fill([(3, c) for c in range(size)])
    with m.running("copy --rate 16", "cells"):
        wait_until("a part of the partition is in the checkpoint", lambda: saved_rows() > 2)
    m.run("copy", "cells", says=[f"cells after {saved_rows()} rows", f"cells: {size + 2} rows"])
    m.compare_table("cells")
    expect("files", list(m.checkpoint.parent.glob("checkpoint*")), [])


def writes_to_both_clusters_are_merged(m):
    """The target gets these writes before the rows that they change."""
    m.source.execute("DELETE FROM cells WHERE k = 3")
    m.target.execute("TRUNCATE cells")
    m.fill([(4, c) for c in range(6)])
    m.source.execute("UPDATE cells USING TIMESTAMP 150 SET l += [7] WHERE k = 4 AND c = 5")
    m.source.execute("UPDATE cells USING TIMESTAMP 160 SET l[1] = 8 WHERE k = 4 AND c = 5")
    for c, change in enumerate(["l += [1], history += [2]", "l = [1] + l", "l = [9], s = {9}", "v = null, s -= {3}"]):
        for side in m.source, m.target:
            side.execute(f"UPDATE cells USING TIMESTAMP 200 SET {change} WHERE k = 4 AND c = {c}")
    # These reach the source only after the copy has read it.
    late = [
        "DELETE FROM cells USING TIMESTAMP 300 WHERE k = 4 AND c = 4",
        "UPDATE cells USING TIMESTAMP 300 SET v = 9, l += [6] WHERE k = 4 AND c = 1",
    ]
    for statement in late:
        m.target.execute(statement)
    m.run("copy", "cells")
    m.run("copy", "cells")
    for statement in late:
        m.source.execute(statement)
    m.compare_table("cells", times=False)


def keys_keep_their_bytes(m):
    mapped = "blobAsInet(0x00000000000000000000ffffc0000201)"
    for kind, keys in {
        "decimal": ["19.9", "19.90"],
        "double": ["0.0", "-0.0"],
        "inet": ["'192.0.2.1'", mapped],
    }.items():
        table = f"by_{kind}"
        m.source.execute(f"CREATE TABLE {table} (k {kind} PRIMARY KEY, v int)")
        for v, k in enumerate(keys):
            m.source.execute(f"INSERT INTO {table} (k, v) VALUES ({k}, {v})")
        m.run("copy", table)
        m.run("verify --repair", table, says=["No differences"])
        m.compare(f"SELECT k, v FROM {m.keyspace}.{table}")


def mistakes_are_explained(m):
    m.run("copy", "typo", status=1, says=[f"the source has no {m.keyspace}.typo"])
    migrate("copy", "--from", m.address, "--to", m.address, status=1, says=["the same cluster"])
    m.target.execute('ALTER TABLE "Types" DROP v0')
    m.run("copy", status=1, says=["lacks the column v0"])
    m.checkpoint.write_text("{}")
    m.run("copy", "cells", status=1, says=["was not written by dunlin migrate copy"])
    m.checkpoint.unlink()


def roles_are_copied(source, target, password):
    """The hash is the one that Cassandra 5.0.9 stored for the password p."""

    def shell(host, text, user="admin", file=password):
        return run(binaries() / "dunlin", "shell", host, "--user", user, "--password-file", file, "-e", text)

    shell(
        source,
        """CREATE KEYSPACE hr WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
        CREATE TABLE hr.pay (k int PRIMARY KEY) WITH conflicts = 'last_write_wins';
        CREATE ROLE readers; CREATE ROLE staff;
        CREATE USER ann WITH HASHED PASSWORD '$2a$10$zqJQTQsfHNAOe6boiEMCNeTKoiwZeDCJ/T0EWO75ucSGhArIutHRi';
        GRANT staff TO ann; GRANT readers TO ann; GRANT readers TO staff; GRANT SELECT ON hr.pay TO readers;
        GRANT DESCRIBE ON ROLE ann TO staff""",
    )
    logins = [
        part for side in ("from", "to") for part in (f"--{side}-user", "admin", f"--{side}-password-file", password)
    ]
    for says in "created role ann", "role ann exists":
        migrate("copy", "--schema-only", "--from", source, "--to", target, "--only", "hr", *logins, says=[says])
    shell(source, "GRANT MODIFY ON hr.pay TO readers")
    again = ["copy", "--schema-only", "--from", source, "--to", target, "--only", "hr", *logins]
    migrate(*again, status=1, says=["the target has its own role readers", "Some roles or grants were NOT copied"])
    migrate(*again, "--merge-roles")
    listing = "SELECT * FROM system_auth.roles; LIST ALL PERMISSIONS"
    expect("roles", shell(target, listing).splitlines(), shell(source, listing).splitlines())
    own = password.with_name("ann")
    own.write_text("p")
    shell(target, "SELECT * FROM hr.pay", "ann", own)


def tls_and_logins_work_on_both_sides(m, secured, password):
    """The node's certificate for clients does not name its address."""

    def access(side):
        return [
            f"--{side}-tls-ca",
            secured.dir / "certs/ca.crt",
            f"--{side}-tls-any-name",
            f"--{side}-user",
            "admin",
            f"--{side}-password-file",
            password,
        ]

    host, only = secured.nodes[0].ip, ["--only", f"{m.keyspace}.counts"]
    for count, hint in (0, "--from-tls-ca"), (2, "--from-tls-any-name"), (3, "--from-user"):
        migrate("check", host, *access("from")[:count], status=1, says=[hint])
    migrate(
        "check",
        host,
        "--from-tls-ca",
        m.checkpoint.parent / "certs/ca.crt",
        *access("from")[2:],
        status=1,
        says=["invalid peer certificate"],
    )
    migrate("copy", "--from", m.address, "--to", host, "--checkpoint", m.checkpoint, *only, *access("to"))
    migrate("verify", "--from", host, *m.hosts[2:], *only, *access("from"), says=["counts: 2 rows"])


def writes_continue_during_the_copy(m):
    keys, rng = list(itertools.product(range(100, 120), range(50))), random.Random(0)
    m.fill(keys)
    changes = [
        "v = N",
        "w = null",
        "s += {N}",
        "s = {N}",
        "m['N'] = 1",
        "l += [N]",
        "l = [N] + l",
        "l = [N]",
        "u.a = N",
        "fixed = N",
        None,
    ]
    with m.running("copy --rate 200", "cells") as copy:
        for number in itertools.takewhile(lambda _: copy.poll() is None, itertools.count()):
            change, (k, c) = rng.choice(changes), rng.choice(keys)
            start = (
                f"UPDATE cells SET {change.replace('N', str(number))}, m['last'] = 0" if change else "DELETE FROM cells"
            )
            write = {"cql": f"{start} WHERE k = {k} AND c = {c}", "timestamp": time.time_ns() // 1000}
            for side in rng.sample([m.source, m.target], 2):
                expect(write, side.response(write)[0], [])
        expect("exit status", [copy.returncode], [0])
    print(f"{number + 1} writes during the copy")
    m.compare_table("cells", times=False)
    m.run("verify --write-times", "cells")


def a_row_can_need_several_batches(m):
    for start in range(0, 5000, 50):
        updates = [
            f"UPDATE cells USING TIMESTAMP {n + 1} SET s += {{{n}}}, l += [{n}] WHERE k = 5 AND c = 0;"
            for n in range(start, start + 50)
        ]
        m.source.execute(f"BEGIN UNLOGGED BATCH {' '.join(updates)} APPLY BATCH")
    m.run("copy", "cells")
    m.compare("SELECT s, l, writetime(s), writetime(l) FROM cells WHERE k = 5")
    m.source.execute("DELETE FROM cells WHERE k = 5")


def what_dunlin_lacks_is_reported(m):
    m.source.execute("CREATE TABLE custom (k int PRIMARY KEY, v 'LexicalUUIDType')")
    m.source.execute("CREATE TABLE times (k int PRIMARY KEY, v int) WITH cdc = true")
    for k, timestamp in enumerate([-1, 1, time.time_ns()]):
        m.source.execute(f"INSERT INTO times (k, v) VALUES ({k}, 1) USING TIMESTAMP {timestamp}")
    migrate("check", m.address, "--only", m.keyspace, status=1, says=["custom: UNSUPPORTED", "times: supported"])
    migrate("copy", "--from", m.hosts[3], "--to", m.address, status=1, says=["is not Dunlin"])
    m.run("copy", status=1, says=[f"--skip {m.keyspace}.custom"])
    m.run("copy", "times", status=1, says=["WHERE k = 0: rejected", "WHERE k = 2: rejected", "Copied 1 row; 2 failed"])
    m.run("verify --repair", "times", status=1)
    m.compare("SELECT * FROM times")
    m.target.execute("TRUNCATE cells")
    m.run("copy --without-element-times", "cells")
    m.compare_table("cells", times=False)


def keys_with_other_encodings_survive_a_repair(m):
    """Dunlin removes the padding of a varint, and rejects one of 600 bytes."""

    def insert(key, value):
        m.source.execute(f"INSERT INTO padded (k, v) VALUES (blobAsVarint(0x{key}), {value})")

    m.source.execute("CREATE TABLE padded (k varint PRIMARY KEY, v int)")
    insert("0001", 1)
    insert("02", 2)
    m.run("copy", "padded")
    m.run("verify --repair", "padded", says=["No differences"])
    m.compare("SELECT v FROM padded")
    expected = rows(m.target, "SELECT v FROM padded")
    insert("0002", 3)
    insert("01" * 600, 4)
    collision = "k = blobasvarint(0x0002): another key of the source is the same key in Dunlin"
    m.check_and_copy("padded", says=[collision, "4 rows, 2 will be rejected"])
    m.run("copy", "padded", status=1, says=[collision, "Copied 2 rows; 2 failed"])
    m.target.execute("INSERT INTO padded (k, v) VALUES (5, 5)")
    for extra in ["k = 5: only on the target (repaired)", "3 rows differed"], ["2 rows differed"]:
        m.run("verify --repair", "padded", status=1, says=[collision, "missing on the target (NOT repaired", *extra])
        expect("padded", rows(m.target, "SELECT v FROM padded"), expected)
    for side in m.source, m.target:
        side.execute("DROP TABLE padded")


def rejected_rows_are_predicted_and_not_deleted(m):
    m.source.execute("CREATE TABLE odd (k int PRIMARY KEY, v int, n varint, l list<varint>)")
    for k, timestamp in enumerate([1, -1, time.time_ns() // 1000 + 3600 * 10**6, time.time_ns()]):
        m.source.execute(f"INSERT INTO odd (k, v) VALUES ({k}, 1) USING TIMESTAMP {timestamp}")
    number = "9" * 1400
    m.source.execute(f"INSERT INTO odd (k, n) VALUES (4, {number})")
    m.source.execute(f"INSERT INTO odd (k, v, l) VALUES (5, 1, [{number}])")
    m.check_and_copy(
        "odd", says=["non-negative", "60 s ahead", "nanoseconds", "513 bytes", "6 rows, 5 will be rejected"]
    )
    m.target.execute("UPDATE odd SET v = 2, l = [7] WHERE k = 5")
    expected = rows(m.target, "SELECT * FROM odd WHERE k = 5")
    m.run("verify --repair", "odd", status=1, says=["NOT repaired"])
    expect("odd", rows(m.target, "SELECT * FROM odd WHERE k = 5"), expected)
    for side in m.source, m.target:
        side.execute("DROP TABLE odd")


def a_described_schema_runs_on_the_source(m):
    """The way back: the target's description must give the same columns and indexes on the source."""

    def definitions(side):
        selected = {
            "columns": "table_name, column_name, kind, position, clustering_order, type",
            "indexes": "index_name, options",
        }
        return [
            row
            for table, items in selected.items()
            for row in rows(side, f"SELECT {items} FROM system_schema.{table} WHERE keyspace_name = '{m.keyspace}'")
        ]

    m.target.execute(
        f"CREATE KEYSPACE {m.keyspace} WITH replication = {{'class': 'SimpleStrategy'}} AND sloppy_quorum = true"
    )
    m.target.execute(f"USE {m.keyspace}")
    for statement in [*DATA.split(";\n")[:-1], *OWN_DEFINITIONS]:
        if statement.split()[0] in ("CREATE", "ALTER"):
            m.target.execute(statement)
    for describe in "DESCRIBE KEYSPACE", "DESCRIBE KEYSPACE WITH INTERNALS":
        m.source.execute(f"DROP KEYSPACE {m.keyspace}")
        for row in m.target.response({"cql": describe})[0][1:]:
            for statement in ast.literal_eval(row.split(" | ", 3)[3]).split(";\n"):
                m.source.execute(statement)
        expect(describe, definitions(m.source), definitions(m.target))


def an_old_schema_is_converted(m, release):
    """Needs only what Cassandra 3.11 has."""
    for statement in (SCHEMAS / "cassandra.cql").read_text().splitlines() + OLD_ROWS:
        m.source.execute(statement if release < 5 else statement.replace("DateTiered", "TimeWindow"))
    output = migrate(
        "check",
        m.address,
        "--only",
        m.keyspace,
        status=1,
        says=["custom: UNSUPPORTED", "13 supported, 1 unsupported", *["--without-element-times"] * (release < 5)],
    )
    # A node shows the option cdc only if it has cdc_enabled.
    expect("ignored options", [line for line in output.splitlines() if "ignored:" in line and "cdc" not in line], [])
    options = f"--skip {m.keyspace}.custom --without-element-times"
    m.run(f"copy {options}")
    m.run(f"verify --write-times {options}", says=["No differences"])
    m.target.execute(f"USE {m.keyspace}")
    for table in "orders", "dense", "keys", "fixed":
        m.compare(f"SELECT * FROM {table}")
    m.compare("SELECT id, writetime(path), writetime(buyer), writetime(owner) FROM orders")
    m.compare(f"SELECT writetime(v), ttl(v) AS {ROUNDED_TTL} FROM tuned")
    m.compare("SELECT id FROM orders WHERE tags CONTAINS 'new'")


def a_random_table_is_copied(m, seed):
    for step in Generator(seed).script(300):
        if "batch" in step or not step.get("cql", "SELECT").startswith("SELECT"):
            m.source.response(step)
        # Short TTLs must end before the copy, which cannot read the TTL of a row with only a key.
        time.sleep(step.get("sleep", 0))
    m.run("copy")
    m.run("verify --write-times")


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.migration.run", description=__doc__)
    parser.add_argument(
        "--cassandra", metavar="HOST[:PORT]", help="a Cassandra node, 3.11 or later, without authentication"
    )
    parser.add_argument("--wide", type=int, default=20_000, help="rows of Cassandra's wide partition (default: 20000)")
    parser.add_argument("--seeds", type=int, default=20, help="number of random tables in Cassandra (default: 20)")
    args = parser.parse_args()
    with ExitStack() as stack:

        def cluster(**settings):
            network = free_network()
            return stack.enter_context(
                Cluster(
                    1,
                    settings={**SMALL_STORE, "cluster": {"seeds": [f"{network}.1:7000"]}, **settings},
                    network=network,
                )
            )

        target = cluster(node={"data_center": "elsewhere"})
        password = target.dir / "password"
        password.write_text(secrets.token_hex(16))
        secured = cluster(client={"tls": True, "superuser_file": password}, admin={"token_file": password})
        run(binaries() / "dunlin", "certs", "issue", "other", "--dir", secured.dir / "certs")
        with secured.nodes[0].config.open("a") as config:
            config.write(
                f'client.certificate = "{secured.dir}/certs/other.crt"\nclient.key = "{secured.dir}/certs/other.key"\n'
            )
        nodes = [each.nodes[0] for each in [target, secured, *([] if args.cassandra else [cluster()])]]
        for node in nodes:
            node.start("--bootstrap")
        for node in nodes:
            node.wait_ready()
        source = args.cassandra or nodes[2].ip
        with Migration(source, target) as m:
            keys_keep_their_bytes(m)
        if args.cassandra:
            release = int(
                rows(Connection(source), "SELECT release_version FROM system.local")[0].strip("'").split(".")[0]
            )
            with Migration(source, target) as m:
                an_old_schema_is_converted(m, release)
            if release < 5:
                # The other tests need vectors, and the write times of elements.
                print("passed")
                return
        with Migration(source, target) as m:
            every_cell_is_copied_exactly(m, bool(args.cassandra))
            differences_are_listed_and_repaired(m)
            a_killed_copy_resumes_within_a_partition(m, args.wide if args.cassandra else 300)
            writes_to_both_clusters_are_merged(m)
            mistakes_are_explained(m)
            tls_and_logins_work_on_both_sides(m, secured, password)
            if args.cassandra:
                writes_continue_during_the_copy(m)
                a_row_can_need_several_batches(m)
                keys_with_other_encodings_survive_a_repair(m)
                rejected_rows_are_predicted_and_not_deleted(m)
                what_dunlin_lacks_is_reported(m)
        logins = {"client": {"superuser_file": password}, "admin": {"token_file": password}}
        with_logins = [cluster(**logins).nodes[0] for _ in range(2)]
        for node in with_logins:
            node.start("--bootstrap")
        for node in with_logins:
            node.wait_ready()
        roles_are_copied(*(node.ip for node in with_logins), password)
        with Migration(source, target) as m:
            a_described_schema_runs_on_the_source(m)
        for seed in range(args.seeds if args.cassandra else 0):
            print(f"random table {seed}", flush=True)
            with Migration(source, target) as m:
                a_random_table_is_copied(m, seed)
    print("passed")


if __name__ == "__main__":
    main()
