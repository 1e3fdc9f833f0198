"""Writers that know what every key may answer, and say when it answers anything else.

Each key has one writer, which counts up. Half of the keys are written with the context that was read (so a write that a
driver or a node made twice leaves a sibling behind), half with plain upserts, which drivers send again by themselves when a
connection breaks. A write whose outcome the driver could not tell may show up, at any time. A plain upsert replaces what the
replica holds that makes it: when another one takes over, the write before may stand beside it, until it is seen to be gone.
And a write that was under way while a node was killed may be in that node's log alone: the driver's repetition is then made
as a new one, and the first shows when the node is back (docs/native.md). Those are counted. Nothing else may show.
"""
import asyncio
import time

from runner import until

WRITERS = 8
# Between two writes of a writer, seconds: it is the order that counts, not the rate.
PAUSE = 0.005
# The load lasts until so many writes were acknowledged.
ACKNOWLEDGED_MIN = 500


class Key:
    """What its writer was told."""

    def __init__(self, name, by_context):
        self.name, self.by_context = name, by_context
        self.next, self.value, self.open, self.acknowledged = 1, None, set(), 0
        # Acknowledged before, and perhaps not known to the replica that made the last one.
        self.beside = set()
        # Under way while a node was killed, and those of them that came back with it.
        self.cut, self.twice = set(), set()

    def check(self, values):
        """`values` are those of all siblings."""
        allowed = self.open | self.beside | ({self.value} if self.value is not None else set())
        self.twice |= (set(values) - allowed) & self.cut
        wrong = set(values) - allowed - self.cut
        if wrong or len(set(values)) != len(values):
            raise AssertionError(f"{self.name} has {values}: {self.value} was acknowledged last, {sorted(self.open)} are open")
        if self.value is not None and self.value not in values and not self.open.intersection(values):
            raise AssertionError(f"{self.name} has {values}: {self.value} was acknowledged and is lost")
        self.beside.intersection_update(values)


class Writers:
    def __init__(self, session, table, statements):
        self.session, self.table, self.is_over, self.unread = session, table, False, 0
        self.read, self.write, self.upsert = statements
        # When a write was acknowledged last, and the longest time between two.
        self.last, self.pause = time.monotonic(), 0
        self.keys = [Key(f"load {n}", n % 2 == 0) for n in range(WRITERS)]
        self.tasks = [asyncio.create_task(self.run(key)) for key in self.keys]

    async def run(self, key):
        while not self.is_over:
            try:
                rows = (await self.session.run(self.read, [key.name])).rows
            except Exception:
                self.unread += 1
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
                    key.beside.add(key.value)
                key.value, key.acknowledged = value, key.acknowledged + 1
                now = time.monotonic()
                self.last, self.pause = now, max(self.pause, now - self.last)
                if key.by_context:
                    key.open.difference_update(seen)
            await asyncio.sleep(PAUSE)

    async def during_kill(self, kill):
        began = [key.next - 1 for key in self.keys]
        await kill
        for key, first in zip(self.keys, began):
            key.cut.update(range(first, key.next))

    async def end(self):
        """Ends the load and reads every key from all replicas. Gives a remark."""
        await until(f"{ACKNOWLEDGED_MIN} writes acknowledged", lambda: sum(key.acknowledged for key in self.keys) >= ACKNOWLEDGED_MIN, 60)
        self.is_over = True
        await asyncio.gather(*self.tasks)
        for key in self.keys:
            key.check([value for value, _ in await self.of_all_replicas(key)])
        acknowledged, opened = (sum(map(count, self.keys)) for count in (lambda key: key.acknowledged, lambda key: len(key.open)))
        twice = sum(len(key.twice) for key in self.keys)
        return f"{acknowledged} writes acknowledged, {opened} open, {twice} made twice, {self.unread} reads failed, at most {self.pause:.1f} s between two writes"

    async def of_all_replicas(self, key):
        """The node that was started last may not answer the others at once."""
        give_up = time.monotonic() + 30
        while True:
            try:
                return (await self.session.run(self.read, [key.name], level="ALL")).rows
            except Exception:
                if time.monotonic() > give_up:
                    raise
                await asyncio.sleep(0.2)


async def start(session, table):
    statements = (
        f"SELECT v, CONTEXT(v) FROM {table} WHERE k = ?",
        f"INSERT INTO {table} (k, v) VALUES (?, ?) USING CONTEXT ?",
        f"INSERT INTO {table} (k, v) VALUES (?, ?)",
    )
    return Writers(session, table, [await session.prepare(text) for text in statements])
