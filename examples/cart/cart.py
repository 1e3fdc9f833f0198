"""Shopping carts that keep concurrent additions: `python3 cart.py [HOST]`. See README.md."""

import json
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

from cassandra import ConsistencyLevel
from cassandra.cluster import Cluster

CARTS, WRITERS, ITEMS_PER_WRITER = 10, 4, 5


class Carts:
    def __init__(self, session):
        self.session = session
        self.select = session.prepare("SELECT value, CONTEXT(value) FROM kv WHERE key = ?")
        self.insert = session.prepare("INSERT INTO kv (key, value) VALUES (?, ?) USING CONTEXT ?")
        self.select.consistency_level = self.insert.consistency_level = ConsistencyLevel.QUORUM

    def read(self, cart):
        """Returns the items of all siblings, and their context. A new cart has neither."""
        rows = list(self.session.execute(self.select, [cart]))
        items = {item for value, _ in rows for item in json.loads(value)}
        return items, rows[0][1] if rows else None

    def add(self, cart, item):
        """Adds an item. The write replaces only the siblings that were read."""
        items, context = self.read(cart)
        self.session.execute(self.insert, [cart, json.dumps(sorted(items | {item})), context])


def race(carts):
    """Lets all writers fill a new cart at once, and returns the number of items in it."""
    cart = f"cart-{uuid.uuid4()}"

    def write(writer):
        for number in range(ITEMS_PER_WRITER):
            carts.add(cart, f"item-{writer}-{number}")

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))
    items, _ = carts.read(cart)
    return len(items)


def main():
    with Cluster(sys.argv[1:] or ["127.0.0.1"]) as cluster:
        carts = Carts(cluster.connect("dunlin"))
        kept = sum(race(carts) for _ in range(CARTS))
    print(f"kept {kept} of {CARTS * WRITERS * ITEMS_PER_WRITER} items")


if __name__ == "__main__":
    main()
