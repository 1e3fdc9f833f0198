"""Tests cqlsh: `python -m tests.clients.shell PATH_OF_CQLSH`, started by run.py (see runner.py)."""

import asyncio
import csv
import os
import pathlib
import subprocess
import sys

from tests.clients.runner import fail, same, step

NODE = os.environ["DUNLIN_NODES"].split(",")[0]
KEYSPACE = "cqlsh"
ROWS = 10_000
TABLE = "CREATE TABLE cqlsh.goods (k text PRIMARY KEY, v text)"


def cqlsh(text, status=0):
    """Runs statements. Returns the standard output, or the standard error if `status` is not 0."""
    command = [sys.executable, sys.argv[1], NODE, "9042", "--no-color", "--request-timeout", "60", "-e", text]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200)
    if done.returncode != status:
        fail(f"exit status {done.returncode} of {text!r:.100}: {done.stdout[-500:]} {done.stderr[-500:]}")
    if "cqlsh was built against" in done.stdout:
        fail(f"cqlsh warns of the release: {done.stdout[:200]}")
    return done.stderr if status else done.stdout


def contains(text, *parts):
    for part in parts:
        if part not in text:
            fail(f"no {part!r} in {text[-800:]!r}")


def described():
    cqlsh(
        f"CREATE KEYSPACE {KEYSPACE} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 3}}; {TABLE}"
    )
    contains(cqlsh("DESCRIBE KEYSPACES"), KEYSPACE, "dunlin")
    contains(cqlsh(f"USE {KEYSPACE}; DESCRIBE TABLES"), "goods")
    contains(cqlsh("DESCRIBE CLUSTER"), "local")
    statements = cqlsh(f"DESCRIBE KEYSPACE {KEYSPACE}")
    contains(statements, f"CREATE KEYSPACE {KEYSPACE}", "CREATE TABLE cqlsh.goods", "k text PRIMARY KEY")
    # The output recreates the same keyspace.
    cqlsh(f"DROP KEYSPACE {KEYSPACE}")
    cqlsh(statements.strip())
    same(cqlsh(f"DESCRIBE KEYSPACE {KEYSPACE}"), statements)


def typed():
    values = {
        "int": "-7",
        "bigint": "9223372036854775807",
        "decimal": "1.5",
        "double": "0.25",
        "boolean": "True",
        "blob": "0x00ff",
        "inet": "'2001:db8::1'",
        "date": "'2026-12-24'",
        "uuid": "550e8400-e29b-41d4-a716-446655440000",
        "varint": str(10**40),
    }
    columns = [f"of_{name}" for name in values]
    cqlsh(f"CREATE TABLE cqlsh.typed (k text PRIMARY KEY, {', '.join(f'of_{name} {name}' for name in values)})")
    write = f"INSERT INTO cqlsh.typed (k, {', '.join(columns)}) VALUES ('%s', {', '.join(values.values())});"
    printed = cqlsh(
        f"CONSISTENCY QUORUM; BEGIN UNLOGGED BATCH {write % 'a'} {write % 'b'} APPLY BATCH; SELECT * FROM cqlsh.typed"
    )
    contains(printed, "(2 rows)", *(value.strip("'") for value in values.values()))
    contains(cqlsh("DESC cqlsh.typed"), "of_inet inet")
    # As in docs/using/drivers.md.
    contains(cqlsh("SELECT * FROM dunlin.kv"), " key ", "| value")


def conditional():
    insert = "INSERT INTO cqlsh.seats (k, owner) VALUES (1, '%s') IF NOT EXISTS;"
    contains(cqlsh(f"CREATE TABLE cqlsh.seats (k int PRIMARY KEY, owner text); {insert % 'ann'}"), "[applied]", "True")
    contains(cqlsh(f"SERIAL CONSISTENCY LOCAL_SERIAL; {insert % 'bob'}"), "False", "ann")
    contains(cqlsh("CONSISTENCY SERIAL; SELECT owner FROM cqlsh.seats WHERE k = 1"), "ann")


def counted():
    cqlsh(
        "CREATE TABLE cqlsh.views (k int PRIMARY KEY, n counter); CONSISTENCY QUORUM; "
        "UPDATE cqlsh.views SET n += 617 WHERE k = 1"
    )
    # An import adds to the counters.
    copy = "COPY cqlsh.views TO 'views.csv'; COPY cqlsh.views FROM 'views.csv'"
    contains(cqlsh(f"CONSISTENCY QUORUM; {copy}; SELECT n FROM cqlsh.views; DESCRIBE cqlsh.views"), "1234", "n counter")


def rejected():
    contains(cqlsh("SELECT * FROM cqlsh.none", status=2), "none")
    contains(cqlsh("SELEC 1", status=2), "Syntax")


def copied():
    # No line breaks within values: cqlsh counts each as the end of a row (docs/using/drivers.md).
    rows = [(f"key {n}", f'value "{n}", ünd' if n % 100 == 0 else f"value {n}") for n in range(ROWS)]
    with open("in.csv", "w", newline="", encoding="utf-8") as file:
        # cqlsh escapes quotes with a backslash.
        csv.writer(file, escapechar="\\", doublequote=False).writerows(rows)
    contains(cqlsh("COPY cqlsh.goods (k, v) FROM 'in.csv'"), f"{ROWS} rows imported from 1 files")
    contains(cqlsh("COPY cqlsh.goods (k, v) TO 'out.csv'"), f"{ROWS} rows exported to 1 files")
    with open("out.csv", newline="", encoding="utf-8") as file:
        found = [tuple(row) for row in csv.reader(file, escapechar="\\", doublequote=False)]
    same(len(found), ROWS)
    same(sorted(found), sorted(rows))
    for name in ("in.csv", "out.csv"):
        pathlib.Path(name).unlink()


def partitioned():
    rows = [f"a,{seq % 2},{seq},tea" for seq in range(1500)]
    pathlib.Path("chat.csv").write_text("\n".join(rows), encoding="utf-8")
    create = "CREATE TABLE cqlsh.chat (room text, day int, seq int, topic text STATIC, PRIMARY KEY ((room, day), seq))"
    cqlsh(
        f"{create}; CONSISTENCY QUORUM; COPY cqlsh.chat FROM 'chat.csv'; COPY cqlsh.chat TO 'again.csv' "
        f"WITH PAGESIZE = 100"
    )
    same(sorted(pathlib.Path("again.csv").read_text(encoding="utf-8").split()), sorted(rows))


def dunlin(text):
    command = [pathlib.Path(os.environ["DUNLIN_BIN_DIR"]) / "dunlin", "shell", NODE, "-e", text]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=200, check=True).stdout


def exchanged():
    awkward, at = r"""'it''s "a", \n {b}: ü'""", "'2026-12-24T10:20:30.500Z'"
    values = {
        "text": awkward,
        "timestamp": at,
        "set<text>": f"{{'', 'null', {awkward}}}",
        "map<timestamp, blob>": f"{{{at}: 0x00ff}}",
        "map<time, date>": "{'10:00:00': '2026-12-24'}",
        "map<inet, boolean>": "{'::1': true}",
        "frozen<set<int>>": "{}",
        "list<frozen<map<int, double>>>": "[{}, {1: -0.25}]",
        "vector<float, 2>": "[0.5, 2]",
        "tuple<int, text>": "(1, 'a')",
        "place": '{"Zip": 150}',
        "list<frozen<place>>": f"[{{city: {awkward}}}]",
    }
    names = [f"c{n}" for n in range(len(values))]
    dunlin(f"""USE cqlsh; CREATE TYPE place ("Zip" int, city text);
        CREATE TABLE nested (k frozen<list<int>> PRIMARY KEY, {", ".join(map(" ".join, zip(names, values)))});
        INSERT INTO nested (k, {", ".join(names)}) VALUES ([1, 2], {", ".join(values.values())})""")
    select, truncate = "SELECT * FROM cqlsh.nested", "TRUNCATE cqlsh.nested"
    before = dunlin(select)
    dunlin(f"COPY cqlsh.nested TO 'nested.csv' WITH escape = '\\'; {truncate}")
    printed = cqlsh(f"CONSISTENCY QUORUM; COPY cqlsh.nested FROM 'nested.csv'; DESCRIBE TYPE cqlsh.place; {select}")
    contains(printed, "CREATE TYPE cqlsh.place", "{Zip: 150, city: null}")
    same(dunlin(select), before)
    # cqlsh exports these values, but cannot import them.
    dunlin("INSERT INTO cqlsh.nested (k, c0, c2, c9) VALUES ([], 'a\nb', {'\t\r\n\x01'}, (null, 'a'))")
    before = dunlin(select)
    cqlsh("CONSISTENCY QUORUM; COPY cqlsh.nested TO 'nested.csv'")
    dunlin(f"{truncate}; COPY cqlsh.nested FROM 'nested.csv' WITH source = 'cqlsh'")
    same(dunlin(select), before)


def paged():
    printed = cqlsh("PAGING 1000; SELECT k FROM cqlsh.goods")
    contains(printed, f"({ROWS} rows)")
    same(sum(line.strip().startswith("key ") for line in printed.splitlines()), ROWS)
    contains(cqlsh("SELECT COUNT(*) FROM cqlsh.goods"), str(ROWS))


def traced():
    printed = cqlsh("TRACING ON; SELECT v FROM cqlsh.goods WHERE k = 'key 7'")
    contains(printed, "value 7", "Tracing session: ", "Request complete")


async def main():
    for name, run in (
        ("DESCRIBE output recreates the schema", described),
        ("a batch of rows with columns of ten types", typed),
        ("invalid statements are rejected", rejected),
        (f"COPY FROM and TO of {ROWS:,} rows", copied),
        (f"{ROWS:,} rows in pages", paged),
        ("COPY FROM and TO of partitions", partitioned),
        ("nested values in files exchanged with dunlin shell", exchanged),
        ("conditions and serial reads", conditional),
        ("COPY TO and FROM of counters", counted),
        ("TRACING", traced),
    ):
        async with step(name):
            run()


asyncio.run(main())
