"""Tests WATCH by paging with cassandra-driver and scylla-driver, at their default consistency level and timeout."""

import pathlib
import time

from tests.clients.runner import TIMEOUT, fail, same


def follow(rows, mirror, expected):
    """Applies changes until the mirror is as expected at the end of a page. Returns that page's token."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        # A `for` loop would start again at the first row of the current page.
        row = next(rows)
        if row.change == "reset":
            mirror.clear()
        elif row.change == "row":
            mirror[row.seq] = row.body
        elif row.change == "delete":
            mirror.pop(row.seq, None)
        elif row.change == "caught_up" and mirror == expected:
            return row.token
    fail(f"the mirror is {mirror}, expected {expected}")


def paging(session, keyspace):
    table = f"{keyspace}.watched"
    session.execute(f"CREATE TABLE {table} (room text, seq int, body text, PRIMARY KEY (room, seq))")
    insert = session.prepare(f"INSERT INTO {table} (room, seq, body) VALUES ('a', ?, ?)")
    for seq in range(3):
        session.execute(insert, [seq, "old"])
    rows, mirror = iter(session.execute(f"WATCH * FROM {table} LIMIT 2")), {-1: "removed by the reset"}
    follow(rows, mirror, {0: "old", 1: "old", 2: "old"})
    # A page without changes must not end the iteration.
    follow(rows, mirror, dict(mirror))
    session.execute(insert, [1, "new"])
    token = follow(rows, mirror, {0: "old", 1: "new", 2: "old"})

    session.execute(f"DELETE FROM {table} WHERE room = 'a' AND seq = 0")
    mirror[-1] = "kept"
    resume = session.prepare(f"WATCH * FROM {table} USING SINCE ?")
    follow(iter(session.execute(resume, [token])), mirror, {-1: "kept", 1: "new", 2: "old"})

    names = {}
    page = (pathlib.Path(__file__).parents[2] / "docs/using/drivers.md").read_text(encoding="utf-8")
    exec(page.split("## WATCH\n")[1].split("```python\n")[1].split("```")[0], names)
    documented = names["changes"](session, f"WATCH * FROM {table} WHERE room = 'a' LIMIT 1")
    same(next(documented).change, "reset")
    follow(documented, {}, {1: "new", 2: "old"})
