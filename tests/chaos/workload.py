"""A client that uses all kinds of statements on tables of its own, and compares every result with a model."""

import json
import threading
import time
import traceback
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.chaos.model import Model, Watcher, key_of
from tests.chaos.session import Session, Temporary
from tests.support.cluster import Failed

PARTITIONS, PARTITION_ROWS_MAX, ELEMENTS_MAX, VALUES, NEIGHBOURS = 48, 24, 8, 50, 5
GC_GRACE_SECONDS = 120
# A topology change waits for schema agreement, so there must be pauses even on a slow machine.
INDEX_CHANGE_SECONDS = 45
COLUMNS = (
    "p int, c int, v int, tags set<int>, attrs map<text, int>, items list<int>, point vector<float, 2>, expires bigint"
)
# The indexes that are created and dropped. Those of `v` and `point` stay.
INDEXES = {"tags": "tags", "attrs": "ENTRIES(attrs)", "items": "items", "c": "c"}
# Relative frequencies. Each is a method of Workload that takes a partition.
OPERATIONS = {
    "insert": 12,
    "ttl": 4,
    "update": 8,
    "collection": 14,
    "delete": 2,
    "range_deletion": 1,
    "batch": 5,
    "condition": 5,
    "counter": 4,
    "slice": 14,
    "lookup": 4,
    "filter": 2,
    "ann": 1,
    "watch": 2,
}


class Workload(threading.Thread):
    def __init__(self, cluster, protocol, conflicts, rate, seed, skipped):
        super().__init__(name=f"{protocol}_{conflicts}", daemon=True)
        self.table, self.counters, self.conflicts = f"dunlin.{self.name}", f"dunlin.{self.name}_counters", conflicts
        self.rate, self.skipped, self.random = rate, skipped, Random(f"{seed} {self.name}")
        self.operations = {name: weight for name, weight in OPERATIONS.items() if name not in skipped}
        self.session, self.model = Session(cluster, protocol, self.random), Model()
        self.watcher = Watcher(Session(cluster, protocol, self.random), self.table)
        # Clustering values never repeat, so the table stays small only if tombstones are purged.
        self.last_c, self.indexes = 0, set()
        # For each counter, its acknowledged total, and the sum of the increments whose outcome is unknown.
        self.totals, self.unknown_totals = Counter(), Counter()
        self.counts, self.history, self.failure = Counter(), deque(maxlen=20_000), None
        # Held during an operation. Other threads take it to pause this one.
        self.lock = threading.Lock()

    def create_tables(self):
        grace = f"gc_grace_seconds = {GC_GRACE_SECONDS}"
        self.execute(
            f"CREATE TABLE {self.table} ({COLUMNS}, PRIMARY KEY (p, c)) WITH conflicts = '{self.conflicts}' AND {grace}"
        )
        self.execute(f"CREATE TABLE {self.counters} (p int PRIMARY KEY, n counter) WITH {grace}")
        if "lookup" in self.operations:
            self.execute(f"CREATE INDEX ON {self.table} (v) USING 'sai'")
        if "ann" in self.operations:
            self.execute(
                f"CREATE INDEX ON {self.table} (point) USING 'sai' "
                f"WITH OPTIONS = {{'similarity_function': 'euclidean'}}"
            )

    def run(self):
        index_changed = time.monotonic()
        while not self.failure:
            started, pause = time.monotonic(), 1 / self.rate
            [name] = self.random.choices(list(self.operations), self.operations.values())
            if started > index_changed + INDEX_CHANGE_SECONDS and "index_change" not in self.skipped:
                name, index_changed = "index_change", started
            with self.lock:
                try:
                    getattr(self, name)(self.choose_partition())
                    self.counts[name] += 1
                except Temporary:
                    self.counts["temporary errors"] += 1
                    pause = max(pause, 0.2)
                except Exception as error:
                    self.failure = str(error) if isinstance(error, Failed) else traceback.format_exc()
            time.sleep(max(0.001, started + pause - time.monotonic()))

    def choose_partition(self):
        if known := set(range(PARTITIONS)) - self.model.unknown_partitions():
            return self.random.choice(sorted(known))
        raise Temporary("every partition has a write with an unknown outcome", False)

    def execute(self, cql):
        started, outcome = time.time(), "ok"
        try:
            return self.session.execute(cql)
        except (Temporary, Failed) as error:
            outcome = error
            raise
        finally:
            self.history.append(f"{started:.3f} {time.time():.3f} {self.session.node} {cql}: {outcome}\n")

    def write(self, cql, changes):
        try:
            result = self.execute(cql)
        except Temporary as error:
            if error.maybe_applied and changes:
                self.model.unknown.append(changes)
            raise
        self.model.apply(changes)
        return result

    def select(self, clauses, table=None):
        """Returns the rows, and the time at which the read began."""
        started = time.time()
        return [
            json.loads(text) for [text] in self.execute(f"SELECT JSON * FROM {table or self.table} {clauses}")
        ], started

    def read(self, clauses, selects):
        found, started = self.select(clauses)
        self.model.check(clauses, found, started, selects)
        return found

    def rows_of(self, p):
        return sorted((row for row in self.model.rows.values() if row["p"] == p), key=key_of)

    def value(self):
        return self.random.randrange(VALUES)

    def point(self):
        """Returns a random vector. All lie on one line, where the estimates of the vector index miss no neighbour."""
        return [float(self.random.randrange(VALUES**2))] * 2

    def existing_row(self, p):
        """Returns a row without a TTL, and the condition that selects it."""
        while not (rows := [row for row in self.rows_of(p) if not row["expires"]]):
            self.insert(p)
        row = self.random.choice(rows)
        return row, f"WHERE p = {p} AND c = {row['c']}"

    def insertion(self, p, ttl=0):
        """Makes room in a partition, and returns the statement and the changes that add a row to it."""
        if len(rows := self.rows_of(p)) >= PARTITION_ROWS_MAX:
            oldest = rows[: len(rows) // 3]
            self.write(
                f"DELETE FROM {self.table} WHERE p = {p} AND c <= {oldest[-1]['c']}", dict.fromkeys(map(key_of, oldest))
            )
        self.last_c += 1
        row = {
            "p": p,
            "c": self.last_c,
            "v": self.value(),
            "tags": [self.value()],
            "attrs": {"0": self.value()},
            "items": None,
            "point": self.point(),
            "expires": int(time.time()) + ttl - 1 if ttl else None,
        }
        return f"INSERT INTO {self.table} JSON '{json.dumps(row)}' USING TTL {ttl}", {key_of(row): row}

    def insert(self, p):
        self.write(*self.insertion(p))

    def ttl(self, p):
        self.write(*self.insertion(p, self.random.randint(2, 30)))

    def update(self, p):
        (row, where), v, point = self.existing_row(p), self.value(), self.point()
        self.write(
            f"UPDATE {self.table} SET v = {v}, point = {point} {where}", {key_of(row): {**row, "v": v, "point": point}}
        )

    def collection(self, p):
        (row, where), x, name = self.existing_row(p), self.value(), str(self.random.randrange(ELEMENTS_MAX))
        tags, attrs, items = row["tags"] or [], row["attrs"] or {}, row["items"] or []
        column, assignment, value = self.random.choice(
            [
                change
                for change in [
                    ("tags", f" += {{{x}}}", sorted({*tags, x})),
                    ("tags", f" -= {{{min(tags, default=x)}}}", tags[1:]),
                    ("tags", f" = {{{x}}}", [x]),
                    ("attrs", f"['{name}'] = {x}", {**attrs, name: x}),
                    ("attrs", f" -= {{'{name}'}}", {other: attrs[other] for other in attrs if other != name}),
                    ("items", f" += [{x}]", [*items, x]),
                    ("items", f" = [{x}] + items", [x, *items]),
                    ("items", f" -= {items[:1] or [x]}", [item for item in items if item != items[0]]),
                ]
                if len(change[2]) <= ELEMENTS_MAX
            ]
        )
        self.write(
            f"UPDATE {self.table} SET {column}{assignment} {where}", {key_of(row): {**row, column: value or None}}
        )

    def delete(self, p):
        row, where = self.existing_row(p)
        self.write(f"DELETE FROM {self.table} {where}", {key_of(row): None})

    def range_deletion(self, p):
        low, high = sorted(self.existing_row(p)[0]["c"] for _ in range(2))
        bounds = f"AND c >= {low} AND c < {high + 1}" if self.random.random() < 0.9 else ""
        deleted = [key_of(row) for row in self.rows_of(p) if low <= row["c"] <= high or not bounds]
        self.write(f"DELETE FROM {self.table} WHERE p = {p} {bounds}", dict.fromkeys(deleted))

    def batch(self, p):
        (first, changes), (second, more) = self.insertion(p), self.insertion(self.choose_partition())
        self.write(f"BEGIN BATCH {first}; {second}; APPLY BATCH", changes | more)

    def condition(self, p):
        (row, where), v, holds = self.existing_row(p), self.value(), self.random.random() < 0.7
        # Even a false condition may come true if it is delayed, so its partition counts as written.
        cql = f"UPDATE {self.table} SET v = {v} {where} IF v {'=' if holds else '!='} {row['v']}"
        result = self.write(cql, {key_of(row): {**row, "v": v} if holds else row})
        if result != [["true"] if holds else ["false", str(row["v"])]]:
            raise Failed(f"{cql}: {result}, but the row is {row}")

    def counter(self, p):
        amount = 1 + self.value()
        try:
            self.execute(f"UPDATE {self.counters} SET n = n + {amount} WHERE p = {p}")
        except Temporary as error:
            self.unknown_totals[p] += amount * error.maybe_applied
            raise
        self.totals[p] += amount
        self.read_counter(p, "QUORUM")

    def read_counter(self, p, level):
        total = sum(
            int(n) for [n] in self.execute(f"SELECT n FROM {self.counters} WHERE p = {p} USING CONSISTENCY {level}")
        )
        if not 0 <= total - self.totals[p] <= self.unknown_totals[p]:
            raise Failed(f"counter {p} is {total}, expected {self.totals[p]} and at most {self.unknown_totals[p]} more")
        return total

    def slice(self, p):
        low, order = self.random.choice([0, self.existing_row(p)[0]["c"]]), self.random.choice(["ASC", "DESC"])
        found = self.read(
            f"WHERE p = {p} AND c >= {low} ORDER BY c {order}", lambda row: row["p"] == p and row["c"] >= low
        )
        if found != sorted(found, key=key_of, reverse=order == "DESC"):
            raise Failed(f"partition {p} is not in {order} order: {found}")

    def lookup(self, p):
        x = self.value()
        self.read(
            *self.random.choice(
                [
                    (f"WHERE v = {x}", lambda row: row["v"] == x),
                    (f"WHERE v > {x} AND v <= {x + 3}", lambda row: x < row["v"] <= x + 3),
                    (f"WHERE p = {p} AND v < {x}", lambda row: row["p"] == p and row["v"] < x),
                ]
            )
        )

    def filter(self, _):
        """Reads by a column whose index may exist, be absent, or be in the course of its build."""
        x, recent = self.value(), self.last_c - 200
        relation, selects = self.random.choice(
            [
                (f"tags CONTAINS {x}", lambda row: x in (row["tags"] or [])),
                (f"items CONTAINS {x}", lambda row: x in (row["items"] or [])),
                (f"attrs['0'] = {x}", lambda row: (row["attrs"] or {}).get("0") == x),
                (f"c > {recent}", lambda row: row["c"] > recent),
            ]
        )
        self.read(f"WHERE {relation} ALLOW FILTERING", selects)

    def index_change(self, _):
        column = self.random.choice(list(INDEXES))
        self.execute(
            f"DROP INDEX IF EXISTS {self.table}_{column}"
            if column in self.indexes
            else f"CREATE INDEX IF NOT EXISTS {self.name}_{column} ON {self.table} ({INDEXES[column]}) USING 'sai'"
        )
        self.indexes ^= {column}

    def ann(self, _):
        target = self.point()
        clauses = f"ORDER BY point ANN OF {target} LIMIT {NEIGHBOURS}"
        found, started = self.select(clauses)

        def distance(row):
            return sum((a - b) ** 2 for a, b in zip(row["point"], target))

        if len(found) > NEIGHBOURS or found != sorted(found, key=distance):
            raise Failed(f"{clauses}: too many rows, or in the wrong order: {found}")
        self.model.check(
            clauses,
            found,
            started,
            lambda row: len(found) < NEIGHBOURS or row in found or distance(row) < distance(found[-1]),
        )

    def watch(self, p):
        """Checks the watcher's rows, and then writes while it waits for a change."""
        started = time.time()
        self.model.check("WATCH", self.watcher.current_rows(), started)
        with ThreadPoolExecutor(1) as pool:
            poll = pool.submit(self.watcher.poll, 1000)
            time.sleep(0.01)
            self.update(p)
            poll.result()

    def audit(self):
        """Determines the unknown outcomes, and checks all rows. No write, hint or logged batch may be in flight."""
        for p in self.model.unknown_partitions():
            # This finishes a pending conditional write.
            self.select(f"WHERE p = {p} USING CONSISTENCY SERIAL")
        for p in list(self.unknown_totals):
            self.totals[p] = self.read_counter(p, "SERIAL")
            del self.unknown_totals[p]
        found, started = self.select("USING CONSISTENCY ALL")
        self.counts["unknown outcomes"] += len(self.model.unknown)
        self.model.resolve(found, started)
        self.model.check(f"{self.name} at ALL", found, started)
