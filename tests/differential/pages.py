"""Scripts in which a server is tempted to end a page early: the rows are large, many are deleted, or a replica is
slow."""

import random
import signal
import threading
from contextlib import contextmanager

PARTITIONS, ROWS = 12, 4
# The rows of one partition, and the first rows of all partitions, exceed the 4 MiB of a page in the text protocol.
WIDE_PARTITION_ROWS = 14
ROW_BYTES = 400_000, 500_000
# More than a replica returns in one slice.
DELETED_ROWS = 600
# Longer than the second after which the text protocol ends a page.
PAUSE_SECONDS = 1.2
# Reads whose timeout is far longer than a pause, and the others.
SCANS = [
    "SELECT * FROM t",
    "SELECT * FROM t WHERE token(k) > -7000000000000000000",
    "SELECT * FROM t PER PARTITION LIMIT 2",
    "SELECT * FROM t WHERE indexed = 1",
    "SELECT * FROM t WHERE filtered = 1 ALLOW FILTERING",
    "SELECT * FROM t WHERE c >= 1003 ALLOW FILTERING",
    "SELECT DISTINCT k FROM t",
    "SELECT k, count(*), max(body) FROM t GROUP BY k",
]
SLICES = [
    "SELECT * FROM t WHERE k = 0",
    "SELECT * FROM t WHERE k = 0 ORDER BY c DESC",
    "SELECT * FROM t WHERE k IN (0, 1, 2, 99)",
    "SELECT c, max(body) FROM t WHERE k = 0 GROUP BY c",
]


class PageGenerator:
    def __init__(self, seed):
        self.rng = random.Random(seed)

    def insert(self, partition, row):
        rng = self.rng
        values = f"{partition}, {1000 + row}, {rng.randrange(2)}, {rng.randrange(2)}, ?"
        body = f"{rng.randrange(256):02x}*{rng.randint(*ROW_BYTES)}"
        return {
            "cql": f"INSERT INTO t (k, c, indexed, filtered, body) VALUES ({values})",
            "values": [body],
            "level": "ALL",
        }

    def read(self, select):
        start, filtering, _ = select.partition(" ALLOW FILTERING")
        limit = self.rng.choice(["", "", " LIMIT 13", " LIMIT 25"])
        step = {"cql": start + limit + filtering, "page": self.rng.choice([5, 12, 20, 5000])}
        if select in SCANS and self.rng.random() < 0.3:
            # At a lower level, the read would turn to another replica.
            step.update(level="ALL", pause=PAUSE_SECONDS)
        return step

    def script(self, length):
        """Returns the steps that fill a table, and then `length` reads."""
        steps = [
            {"cql": "CREATE TABLE t (k int, c int, indexed int, filtered int, body blob, PRIMARY KEY (k, c))"},
            {"cql": "CREATE INDEX ON t (indexed) USING 'sai'"},
            {"cql": f"DELETE FROM t WHERE k = 0 AND c IN {tuple(range(DELETED_ROWS))}"},
        ]
        for partition in range(PARTITIONS):
            rows = self.rng.randint(1, ROWS) if partition else WIDE_PARTITION_ROWS
            steps += [self.insert(partition, row) for row in range(rows)]

        selects = SCANS + SLICES
        return steps + [self.read(selects[index % len(selects)]) for index in range(length)]


@contextmanager
def slow_replica(coordinators, step, totals):
    """Pauses a node other than the step's coordinator, if the step asks for that and there is one."""
    others = [node for node in coordinators.cluster.nodes if node is not coordinators.node(step)]
    if "pause" not in step or not others:
        yield
        return

    totals["statements with a paused replica"] += 1
    process = others[-1].process
    process.send_signal(signal.SIGSTOP)
    resume = threading.Timer(step["pause"], process.send_signal, [signal.SIGCONT])
    resume.start()
    try:
        yield
    finally:
        resume.join()
