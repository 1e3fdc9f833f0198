"""Tests a Python driver: `python -m tests.clients.steps DRIVER`, started by run.py.

The nodes' addresses are in DUNLIN_NODES. Results are reported to run.py (see runner.py).
"""

import asyncio
import contextlib
import datetime
import decimal
import os
import pathlib
import random
import sys
import time
import uuid

from tests.clients import load, watch
from tests.clients.drivers import Acsylla, Cassandra, plain
from tests.clients.runner import ask, fail, same, step, until

NODES = os.environ["DUNLIN_NODES"].split(",")
DRIVER = sys.argv[1]
KEYSPACE = DRIVER.replace("-", "_")
CONNECT = {"acsylla": Acsylla.connect}.get(DRIVER, Cassandra.connect)
# Maximum duration of a schema change, in seconds. A driver that sees no schema agreement waits for ten seconds.
DDL_SECONDS_MAX = 5

DATE, MOMENT = datetime.date(2026, 12, 24), datetime.datetime(2026, 12, 24, 10, 0, 0, 123000)
TYPES = {
    "ascii": ["", "plain"],
    "text": ["", "it's", "Käse \U0001f9c0"],
    "varchar": ["x"],
    "bigint": [0, -(2**63), 2**63 - 1],
    "int": [0, -(2**31), 2**31 - 1],
    "smallint": [-(2**15), 2**15 - 1],
    "tinyint": [-128, 127],
    "varint": [0, -129, 10**40],
    "decimal": [decimal.Decimal(text) for text in ("0", "-1.5", "12345678901234567890.123")],
    "double": [0.1, -1e300, float("inf")],
    "float": [0.5, -(2.0**100)],
    "boolean": [True, False],
    "timestamp": [MOMENT, datetime.datetime(1970, 1, 1)],
    "date": [DATE, datetime.date(1969, 7, 20)],
    "time": [datetime.time(0, 0), datetime.time(23, 59, 59, 999999)],
    "inet": ["127.0.0.1", "2001:db8::1"],
    "uuid": [uuid.UUID("550e8400-e29b-41d4-a716-446655440000")],
    "timeuuid": [uuid.uuid1()],
    "blob": [b"", b"\x00\xff"],
}
if DRIVER == "acsylla":
    # acsylla represents a varint as bytes, and encodes the digits of a decimal as text instead of as a number.
    TYPES |= {"varint": [b"\x00", b"\xff\x7f", b"\x7f" * 20], "decimal": []}


async def connecting():
    # Connects to one node; the driver must discover the others.
    first = await CONNECT(NODES[1])
    await until("the driver sees all nodes up", lambda: first.hosts() == first.up() == set(NODES))
    return first


async def schema(session):
    for text in (
        f"CREATE KEYSPACE {KEYSPACE} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 3}}",
        f"CREATE TABLE {KEYSPACE}.plain (k text PRIMARY KEY, v text) WITH conflicts = 'siblings'",
        f"CREATE TABLE {KEYSPACE}.many (k bigint PRIMARY KEY, v text)",
        f"ALTER TABLE {KEYSPACE}.many WITH comment = 'rows'",
    ):
        start = time.monotonic()
        await session.run(text)
        took = time.monotonic() - start
        if took > DDL_SECONDS_MAX:
            fail(f"{took:.1f} s for {text}")
    await until("the driver knows the new tables", lambda: session.tables(KEYSPACE) == {"plain", "many"})


async def statements(session):
    table = f"{KEYSPACE}.plain"
    await session.run(f"INSERT INTO {table} (k, v) VALUES ('a', 'simple')")
    await session.run(f"INSERT INTO {table} (k, v) VALUES (?, ?) USING TTL 1000", ["b", "it's bound"])
    insert = await session.prepare(f"INSERT INTO {table} (k, v) VALUES (?, ?) USING TTL ?")
    await session.run(insert, ["c", "prepared", 1000])
    select = await session.prepare(f"SELECT v, TTL(v) AS left FROM {table} WHERE k = ?")
    for key, value, has_ttl in (("a", "simple", False), ("b", "it's bound", True), ("c", "prepared", True)):
        found = await session.run(select, [key])
        same(found.names, ["v", "left"])
        same([(value, has_ttl)], [(v, left is not None and 900 < left <= 1000) for v, left in found.rows])
    among = await session.prepare(f"SELECT k FROM {table} WHERE k IN ?")
    same(sorted((await session.run(among, [["a", "c", "none"]])).rows), [("a",), ("c",)])
    await session.run(f"DELETE FROM {table} WHERE k = 'a'")
    same((await session.run(select, ["a"])).rows, [])
    try:
        await session.run(f"SELECT * FROM {KEYSPACE}.none")
    except Exception as error:
        same("none" in str(error), True)
    else:
        fail("reading a missing table succeeded")
    same((await session.run(select, ["b"])).rows[0][0], "it's bound")


async def types(session):
    for name, values in TYPES.items():
        table = f"{KEYSPACE}.t_{name}"
        await session.run(f"CREATE TABLE {table} (k {name} PRIMARY KEY, v {name})")
        insert = await session.prepare(f"INSERT INTO {table} (k, v) VALUES (?, ?)")
        select = await session.prepare(f"SELECT k, v FROM {table} WHERE k = ?")
        # No key is empty.
        for key in (value for value in values if value not in ("", b"")):
            for value in values:
                await session.run(insert, [key, value])
                same((await session.run(select, [key])).rows, [(plain(key), plain(value))])
        await session.run(f"DROP TABLE {table}")


async def columns(session):
    for conflicts in ("siblings", "last_write_wins"):
        table = f"{KEYSPACE}.wide_{conflicts}"
        await session.run(
            f"CREATE TABLE {table} (k text PRIMARY KEY, a text, b int, c blob) WITH conflicts = '{conflicts}'"
        )
        await session.run(await session.prepare(f"INSERT INTO {table} (k, a, b) VALUES (?, ?, ?)"), ["x", "one", 1])
        await session.run(await session.prepare(f"UPDATE {table} SET b = ?, c = ? WHERE k = ?"), [2, b"\x00", "x"])
        found = await session.run(f"SELECT * FROM {table}")
        same((found.names, found.rows), (["k", "a", "b", "c"], [("x", "one", 2, b"\x00")]))
        await session.run(f"DELETE a FROM {table} WHERE k = 'x'")
        same(
            (await session.run(await session.prepare(f"SELECT a, b FROM {table} WHERE k = ?"), ["x"])).rows, [(None, 2)]
        )


async def conditions(session):
    for conflicts in ("siblings", "last_write_wins"):
        table = f"{KEYSPACE}.seats_{conflicts}"
        await session.run(
            f"CREATE TABLE {table} (k text PRIMARY KEY, owner text, price int) WITH conflicts = '{conflicts}'"
        )
        insert = await session.prepare(f"INSERT INTO {table} (k, owner, price) VALUES (?, ?, 5) IF NOT EXISTS")
        update = await session.prepare(f"UPDATE {table} SET owner = ? WHERE k = 'a' IF price IN ?")
        # The columns of one prepared statement's result depend on its outcome.
        for statement, values, expected in (
            (update, ["bob", [5]], {"[applied]": False}),
            (insert, ["a", "ann"], {"[applied]": True}),
            (insert, ["a", "bob"], {"[applied]": False, "k": "a", "owner": "ann", "price": 5}),
            (update, ["bob", [4]], {"[applied]": False, "price": 5}),
            (update, ["bob", [4, 5]], {"[applied]": True}),
        ):
            found = await session.run(statement, values)
            same([dict(zip(found.names, row)) for row in found.rows], [expected])
        same((await session.run(f"SELECT owner FROM {table} WHERE k = 'a'", level="SERIAL")).rows, [("bob",)])
        results = await asyncio.gather(*(session.run(insert, ["b", "ann"]) for _ in range(20)))
        same(sum(found.rows[0][0] for found in results), 1)


async def counters(session):
    table = f"{KEYSPACE}.views"
    await session.run(f"CREATE TABLE {table} (k text PRIMARY KEY, n counter)")
    add = await session.prepare(f"UPDATE {table} SET n = n + ? WHERE k = 'a'")
    for _ in range(2):
        await asyncio.gather(*(session.run(add, [2]) for _ in range(50)))
        same((await session.run(f"SELECT n FROM {table}")).rows, [(100,)])
        await session.run(f"DELETE FROM {table} WHERE k = 'a'")


async def partitions(session):
    for conflicts in ("siblings", "last_write_wins"):
        table = f"{KEYSPACE}.chat_{conflicts}"
        definition = "room text, day int, seq int, topic text STATIC, body text, PRIMARY KEY ((room, day), seq)"
        await session.run(f"CREATE TABLE {table} ({definition}) WITH conflicts = '{conflicts}'")
        insert = await session.prepare(
            f"INSERT INTO {table} (room, day, seq, topic, body) VALUES (?, ?, ?, 'tea', 'hi')"
        )
        await asyncio.gather(*(session.run(insert, ["a", 1, seq]) for seq in range(30)))
        partition = f"FROM {table} WHERE room = 'a' AND day = 1"
        await session.run(await session.prepare(f"DELETE {partition} AND seq < ?"), [10])
        select = await session.prepare(f"SELECT seq, topic {partition} AND seq <= ? ORDER BY seq DESC")
        same((await session.run(select, [25], page=7)).rows, [(seq, "tea") for seq in range(25, 9, -1)])
        await session.run(f"DELETE {partition}")
        same((await session.run(f"SELECT * {partition}")).rows, [])


async def collections(session):
    for conflicts in ("siblings", "last_write_wins"):
        table = f"{KEYSPACE}.carts_{conflicts}"
        definition = "k int, c int, s set<int>, m map<text, int>, l list<text>, PRIMARY KEY (k, c)"
        await session.run(f"CREATE TABLE {table} ({definition}) WITH conflicts = '{conflicts}'")
        add = await session.prepare(f"UPDATE {table} SET s = s + ?, m = m + ?, l = l + ? WHERE k = 1 AND c = ?")
        await asyncio.gather(*(session.run(add, [{n}, {str(n): n}, ["x"], n % 3]) for n in range(6)))
        select = await session.prepare(f"SELECT s, m, l FROM {table} WHERE s CONTAINS ? ALLOW FILTERING")
        same(
            [(set(s), dict(m), items) for s, m, items in (await session.run(select, [5], page=1)).rows],
            [({2, 5}, {"2": 2, "5": 5}, ["x", "x"])],
        )
        same((await session.run(f"SELECT count(*), max(c) FROM {table} GROUP BY k", page=2)).rows, [(3, 2)])


async def nested_values(session):
    table, row = f"{KEYSPACE}.nested", ((1, None), ("Oslo", [2, 1]), [0.5, -1.0])
    await session.run(f"CREATE TYPE {KEYSPACE}.place (city text, zips frozen<list<int>>)")
    await session.run(
        f"CREATE TABLE {table} (k tuple<int, text> PRIMARY KEY, p place, v vector<float, 2>, l list<int>)"
    )
    same(session.cluster.metadata.keyspaces[KEYSPACE].user_types["place"].field_types, ["text", "frozen<list<int>>"])
    await session.run(await session.prepare(f"INSERT INTO {table} (k, p, v) VALUES (?, ?, ?)"), row)
    # A retry is the same request, with the same timestamp, on another node.
    generator = session.cluster.timestamp_generator
    session.cluster.timestamp_generator = lambda fixed=generator(): fixed
    for host in session.cluster.metadata.all_hosts():
        session.session.execute(f"UPDATE {table} USING CONSISTENCY ALL SET l = l + [7] WHERE k = (1, null)", host=host)
    session.cluster.timestamp_generator = generator
    same((await session.run(f"SELECT k, p, v, l FROM {table}")).rows, [(*row, [7])])


async def version_3():
    """Version 3 has no ids for these types, and identifies them by class name."""
    session = await Cassandra.connect(NODES[0], protocol_version=3)
    table, row = f"{KEYSPACE}.version_3", (1, 2, DATE, datetime.time(3))
    await session.run(f"CREATE TABLE {table} (a smallint PRIMARY KEY, b tinyint, c date, d time)")
    await session.run(await session.prepare(f"INSERT INTO {table} (a, b, c, d) VALUES (?, ?, ?, ?)"), row)
    same((await session.run(f"SELECT * FROM {table}")).rows, [row])
    await session.close()


async def versions_4_and_5():
    """Requests and responses longer than a segment, many short ones at once, and durations, whose id is new in version
    5."""
    from cassandra.util import Duration

    for version, compression in ((4, False), (4, "lz4"), (5, False), (5, "lz4")):
        session = await Cassandra.connect(NODES[0], protocol_version=version, compression=compression)
        table = f"{KEYSPACE}.versions"
        await session.run(f"CREATE TABLE IF NOT EXISTS {table} (k int PRIMARY KEY, d duration, v blob)")
        insert = await session.prepare(f"INSERT INTO {table} (k, d, v) VALUES (?, ?, ?)")
        select = await session.prepare(f"SELECT k, d, v FROM {table} WHERE k = ?")
        rows = [(k, Duration(1, 2, k), random.randbytes(1000) * (k or 300)) for k in range(30)]
        await asyncio.gather(*(session.run(insert, row) for row in rows))
        results = await asyncio.gather(*(session.run(select, row[:1]) for row in rows))
        same([result.rows == [row] for result, row in zip(results, rows)], [True] * len(rows))
        await session.close()


async def pages(session):
    insert = await session.prepare(f"INSERT INTO {KEYSPACE}.many (k, v) VALUES (?, ?)")
    total = 5000
    for start in range(0, total, 50):
        await asyncio.gather(*(session.run(insert, [n, f"row {n}"]) for n in range(start, start + 50)))
    text = f"SELECT k, v FROM {KEYSPACE}.many"
    for statement in (text, await session.prepare(text)):
        found = await session.run(statement, page=300)
        same(sorted(found.rows), [(n, f"row {n}") for n in range(total)])
        if found.pages < total / 300:
            fail(f"{total} rows in {found.pages} pages of 300")


async def batches(session):
    table = f"{KEYSPACE}.plain"
    insert = await session.prepare(f"INSERT INTO {table} (k, v) VALUES (?, ?)")
    await session.run(insert, ["batch 0", "goes"])
    delete = await session.prepare(f"DELETE FROM {table} WHERE k = ?")
    rows = [(f"batch {n}", f"value {n}") for n in range(1, 21)]
    await session.batch([(insert, list(row)) for row in rows] + [(delete, ["batch 0"])])
    select = await session.prepare(f"SELECT k, v FROM {table} WHERE k IN ?")
    same(sorted((await session.run(select, [[f"batch {n}" for n in range(21)]])).rows), sorted(rows))


async def changed_tables(session, other):
    """Another client drops and recreates a table that prepared statements refer to."""
    table = f"{KEYSPACE}.changing"
    await session.run(f"CREATE TABLE {table} (k text PRIMARY KEY, v text)")
    insert = await session.prepare(f"INSERT INTO {table} (k, v) VALUES (?, ?)")
    select = await session.prepare(f"SELECT * FROM {table} WHERE k = ?")
    await session.run(insert, ["a", "eight888"])
    same((await session.run(select, ["a"])).rows, [("a", "eight888")])
    await other.run(f"DROP TABLE {table}")
    await other.run(f"CREATE TABLE {table} (k text PRIMARY KEY, number bigint)")
    await other.run(f"INSERT INTO {table} (k, number) VALUES ('a', 7)")
    # Twice on each node.
    for _ in range(6):
        found = await session.run(select, ["a"])
        same((found.names, found.rows), (["k", "number"], [("a", 7)]))
    try:
        await session.run(insert, ["a", "no number"])
    except Exception as error:
        same("column" in str(error) or "v" in str(error), True)
    else:
        fail("a write to a dropped column was accepted")
    same((await session.run(select, ["a"])).rows, [("a", 7)])
    # Another type of the same width: the value is stored correctly, or not at all.
    text = f"INSERT INTO {table} (k, number) VALUES (?, ?)"
    insert = await session.prepare(text)
    await other.run(f"DROP TABLE {table}")
    await other.run(f"CREATE TABLE {table} (k text PRIMARY KEY, number double)")
    await other.prepare(text)
    for _ in range(6):
        with contextlib.suppress(Exception):
            await session.run(insert, ["b", 42])
        same([row for row in (await session.run(select, ["b"])).rows if row != ("b", 42.0)], [])
    await session.run(await session.prepare(text), ["b", 0.5])
    same((await session.run(select, ["b"])).rows, [("b", 0.5)])


async def events(session, other):
    await other.run(f"CREATE TABLE {KEYSPACE}.told (k text PRIMARY KEY, v text)")
    await until("a table that another client created is known", lambda: "told" in session.tables(KEYSPACE))
    await other.run(f"DROP TABLE {KEYSPACE}.told")
    await until("a table that another client dropped is gone", lambda: "told" not in session.tables(KEYSPACE))


async def siblings(session):
    table = f"{KEYSPACE}.plain"
    seen = await session.prepare(f"SELECT CONTEXT(v) FROM {table} WHERE k = ?")
    write = await session.prepare(f"INSERT INTO {table} (k, v) VALUES (?, ?) USING CONTEXT ?")
    read = await session.prepare(f"SELECT v, CONTEXT(v) FROM {table} WHERE k = ?")
    ((context,),) = (await session.run(seen, ["cart"])).rows
    for value in ("milk", "bread"):
        same(len((await session.run(write, ["cart", value, context])).rows), 1)
    found = (await session.run(read, ["cart"])).rows
    same(sorted(value for value, _ in found), ["bread", "milk"])
    same((await session.run(f"SELECT v FROM {table} WHERE k = 'cart'")).rows, [("bread",)])
    await session.run(write, ["cart", "milk, bread", found[0][1]])
    same([value for value, _ in (await session.run(read, ["cart"])).rows], ["milk, bread"])


def payloads(session):
    """Takes the driver's own session."""

    def run(text, context=b""):
        result = session.execute(text + " USING CONSISTENCY QUORUM", custom_payload={"dunlin.context": context})
        return sorted(row.v for row in result), result.response_future.custom_payload["dunlin.context"]

    read, write = (
        f"SELECT v FROM {KEYSPACE}.plain WHERE k = 'bag'",
        f"INSERT INTO {KEYSPACE}.plain (k, v) VALUES ('bag', '%s')",
    )
    _, context = run(read)
    for value in ("milk", "bread"):
        run(write % value, context)
    values, context = run(read)
    same(values, ["bread", "milk"])
    run(write % "both", context)
    same(run(read)[0], ["both"])


async def killed_node(session):
    await session.run(f"CREATE TABLE {KEYSPACE}.load (k text PRIMARY KEY, v bigint) WITH conflicts = 'siblings'")
    writers = await load.start(session, f"{KEYSPACE}.load")
    await asyncio.sleep(1)
    # Kill the contact point, which has the driver's control connection.
    await writers.during_kill(ask("kill 2"))
    await until("the killed node is down for the driver", lambda: NODES[1] not in session.up())
    await asyncio.sleep(1)
    await ask("start 2")
    await until("the node is up again for the driver", lambda: session.up() == set(NODES), 60)
    await asyncio.sleep(1)
    return await writers.end()


async def members(session):
    await ask("join 4")
    await until("the driver knows the new node", lambda: len(session.hosts()) == 4)
    await ask("leave 4")
    await until("the driver has removed the node", lambda: session.hosts() == set(NODES))


async def page_after_restart(session):
    """Takes the driver's own session."""
    from cassandra.query import SimpleStatement

    node = next(host for host in session.cluster.metadata.all_hosts() if host.endpoint.address == NODES[2])
    scan = SimpleStatement(f"SELECT k FROM {KEYSPACE}.many", fetch_size=3000)
    first = session.execute(scan, host=node)
    await ask("kill 3")
    await until("the node is down for the driver", lambda: not node.is_up)
    await ask("start 3")
    await until("the driver has connected again", lambda: node.is_up and node in session.get_pool_state(), 60)
    rest = session.execute(scan, host=node, paging_state=first.paging_state)
    same(sorted(row.k for row in [*first.current_rows, *rest]), list(range(5000)))


def example():
    """Runs the Python example of docs/using/drivers.md unchanged."""
    page = (pathlib.Path(__file__).parents[2] / "docs/using/drivers.md").read_text(encoding="utf-8")
    names = {}
    exec(page.split("```python\n")[1].split("```")[0].replace("127.0.0.1", NODES[0]), names)
    same(
        names["session"].execute("SELECT value FROM kv WHERE key = 'alice' USING CONSISTENCY ALL").one().value,
        "3 apples",
    )
    names["session"].cluster.shutdown()


async def main():
    session = other = None
    async with step("connect through one node, see three"):
        session = await connecting()
        other = await CONNECT(NODES[2])
    async with step("schema changes reach agreement immediately"):
        await schema(session)
    for name, run in (
        ("simple and prepared statements", statements),
        ("round trip of every type", types),
        ("several value columns, partially written", columns),
        ("slices and deletions in a partition", partitions),
        ("collections, a filter and aggregates", collections),
        ("conditions and serial reads", conditions),
        ("counters, also after a deletion", counters),
        ("5,000 rows in pages", pages),
        ("a batch", batches),
        ("siblings created and resolved", siblings),
    ):
        async with step(name):
            await run(session)
    if DRIVER != "acsylla":
        async with step("contexts in custom payloads"):
            payloads(session.session)
        async with step("a user type, a vector and a resent list append"):
            await nested_values(session)
        async with step("WATCH by paging, and resumed from a token"):
            watch.paging(session.session, KEYSPACE)
        async with step("protocol version 3"):
            await version_3()
        async with step("protocol versions 4 and 5, with and without LZ4"):
            await versions_4_and_5()
    async with step("prepared statements on a recreated table"):
        await changed_tables(session, other)
    async with step("schema change events"):
        await events(session, other)
    async with step("a node killed and restarted under load") as remarks:
        remarks.append(await killed_node(session))
    if DRIVER == "cassandra-driver":
        async with step("paging state survives a restart of its node"):
            await page_after_restart(session.session)
        async with step("topology change events"):
            await members(session)
        async with step("the example of the documentation"):
            example()
    await session.close()
    await other.close()


if __name__ == "__main__":
    asyncio.run(main())
