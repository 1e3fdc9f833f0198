"""Writers that track the values each key may have, and fail if a read returns any other.

Each key has one writer, which writes increasing numbers. Half of the keys are written with the context of the last
read, so a write that a driver or node applies twice leaves a sibling. The other half use plain upserts, which drivers
retry when a connection breaks. Besides the last acknowledged value, a read may return only:

- A write with an unknown outcome, at any time.
- An earlier upsert, until a read shows that it is gone. An upsert replaces only what its coordinating replica has, so
  after a change of coordinator the previous value may remain as a sibling.
- A write that was in flight while a node was killed. It may be in that node's commit log only; the driver's retry then
  counts as a new write, and the first one appears when the node restarts (docs/using/drivers.md). These are counted.
"""

import asyncio
import time

from tests.clients.runner import until

WRITERS = 8
# Seconds between two writes of a writer; the test is about order, not throughput.
PAUSE = 0.005
# The load lasts until this many writes were acknowledged.
ACKNOWLEDGED_MIN = 500


class Key:
    """The state of one key, as its writer knows it."""

    def __init__(self, name, by_context):
        self.name, self.by_context = name, by_context
        self.next, self.value, self.open, self.acknowledged = 1, None, set(), 0
        # Values that were acknowledged earlier, and that the coordinator of the last write may not have had.
        self.superseded = set()
        # Values that were in flight while a node was killed, and those of them that reappeared after its restart.
        self.interrupted, self.twice = set(), set()

    def check(self, values):
        """`values` are those of all siblings."""
        allowed = self.open | self.superseded | ({self.value} if self.value is not None else set())
        self.twice |= (set(values) - allowed) & self.interrupted
        wrong = set(values) - allowed - self.interrupted
        if wrong or len(set(values)) != len(values):
            raise AssertionError(
                f"{self.name} has {values}: {self.value} was acknowledged last, "
                f"{sorted(self.open)} have an unknown outcome"
            )
        if self.value is not None and self.value not in values and not self.open.intersection(values):
            raise AssertionError(f"{self.name} has {values}: {self.value} was acknowledged and is lost")
        self.superseded.intersection_update(values)


class Writers:
    def __init__(self, session, table, statements):
        self.session, self.table, self.is_stopped, self.failed_reads = session, table, False, 0
        self.read, self.write, self.upsert = statements
        # The time of the last acknowledged write, and the longest gap between two.
        self.last, self.pause = time.monotonic(), 0
        self.keys = [Key(f"load {n}", n % 2 == 0) for n in range(WRITERS)]
        self.tasks = [asyncio.create_task(self.run(key)) for key in self.keys]

    async def run(self, key):
        while not self.is_stopped:
            try:
                rows = (await self.session.run(self.read, [key.name])).rows
            except Exception:
                self.failed_reads += 1
                await asyncio.sleep(PAUSE)
                continue
            # An absent key has no row here.
            seen = [value for value, _ in rows]
            key.check(seen)
            value, key.next = key.next, key.next + 1
            try:
                if key.by_context:
                    await self.session.run(self.write, [key.name, value, rows[0][1] if rows else None])
                else:
                    await self.session.run(self.upsert, [key.name, value])
            except Exception:
                key.open.add(value)
            else:
                if not key.by_context and key.value is not None:
                    key.superseded.add(key.value)
                key.value, key.acknowledged = value, key.acknowledged + 1
                now = time.monotonic()
                self.last, self.pause = now, max(self.pause, now - self.last)
                if key.by_context:
                    key.open.difference_update(seen)
            await asyncio.sleep(PAUSE)

    async def during_kill(self, kill):
        first_values = [key.next - 1 for key in self.keys]
        await kill
        for key, first in zip(self.keys, first_values):
            key.interrupted.update(range(first, key.next))

    async def end(self):
        """Stops the load, reads every key from all replicas, and returns a summary."""
        await until(
            f"{ACKNOWLEDGED_MIN} writes acknowledged",
            lambda: sum(key.acknowledged for key in self.keys) >= ACKNOWLEDGED_MIN,
            60,
        )
        self.is_stopped = True
        await asyncio.gather(*self.tasks)
        for key in self.keys:
            key.check([value for value, _ in await self.read_all_replicas(key)])
        acknowledged, opened = (
            sum(map(count, self.keys)) for count in (lambda key: key.acknowledged, lambda key: len(key.open))
        )
        twice = sum(len(key.twice) for key in self.keys)
        return (
            f"{acknowledged} writes acknowledged, {opened} with unknown outcome, {twice} applied twice, "
            f"{self.failed_reads} reads failed, at most {self.pause:.1f} s between two writes"
        )

    async def read_all_replicas(self, key):
        """Reads at ALL, with retries: a restarted node may not respond to the others immediately."""
        deadline = time.monotonic() + 30
        while True:
            try:
                return (await self.session.run(self.read, [key.name], level="ALL")).rows
            except Exception:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.2)


async def start(session, table):
    statements = (
        f"SELECT v, CONTEXT(v) FROM {table} WHERE k = ?",
        f"INSERT INTO {table} (k, v) VALUES (?, ?) USING CONTEXT ?",
        f"INSERT INTO {table} (k, v) VALUES (?, ?)",
    )
    return Writers(session, table, [await session.prepare(text) for text in statements])
