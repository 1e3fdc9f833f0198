"""Clients of a keyspace with sloppy quorums and no grace period, and an outage that makes them use fallbacks."""

import itertools
import json
import threading
from collections import Counter, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from random import Random

from tests.chaos.faults import names
from tests.chaos.session import Session, Temporary
from tests.support.cluster import TIMEOUT, Failed, wait_until

CLIENTS = 3
# All clients fill one cart, and then the next. Stale reads thus cannot reach the limit of 100 siblings.
CART_ITEMS = 6
PAUSE_SECONDS_MAX = 0.2
# The outage lasts until fallbacks have acknowledged this many further items, and as many deletions.
FALLBACK_WRITES_MIN = 3


@dataclass
class Cart:
    """The expectations for one row. Each version is a list of items, and is named by the last, which it added."""

    acknowledged: set = field(default_factory=set)
    # The items that were acknowledged without fallbacks. Every read without fallbacks must have them.
    on_owners: set = field(default_factory=set)
    # The items that a client has read and then tried to delete. Only these may be missing.
    removable: set = field(default_factory=set)
    # The versions that an acknowledged deletion covered, or whose write was not applied.
    forbidden: set = field(default_factory=set)


def items_of(versions):
    return {item for version in versions for item in version}


def largest_center(cluster):
    """Returns the name and the nodes of the largest data centre."""
    centers = defaultdict(list)
    for node in cluster.nodes:
        centers[node.status_of(node)["data_center"]].append(node)
    return max(centers.items(), key=lambda center: len(center[1]))


def replication_factor(nodes):
    """Leaves at least one of the nodes as a fallback."""
    return min(3, len(nodes) - 1)


class SloppyLoad:
    def __init__(self, seed):
        self.random, self.stopping = Random(seed), threading.Event()
        self.numbers, self.carts, self.clients = itertools.count(), {}, []
        # The keys of the carts that will be deleted, oldest first.
        self.to_delete = deque()
        # The numbers of reads, items and deletions for which fallbacks answered.
        self.on_fallbacks = Counter()

    def used_fallbacks(self, session, kind):
        """Returns whether fallbacks answered the last statement, and counts it if so."""
        used = "fallbacks" in session.connection.fields
        self.on_fallbacks[kind] += used
        return used

    def require_items(self, key, expected, versions):
        if lost := expected - items_of(versions) - self.carts[key].removable:
            raise Failed(f"sloppy: cart {key} lacks the acknowledged items {sorted(lost)}: {versions}")

    def read(self, session, key):
        """Returns the versions of a cart and their context."""
        expected = self.carts[key].on_owners.copy()
        rows = session.execute(f"SELECT items, CONTEXT(items) FROM sloppy.carts WHERE k = {key}")
        versions = [json.loads(items) for items, _ in rows]

        if not self.used_fallbacks(session, "reads"):
            self.require_items(key, expected, versions)
        return versions, rows[0][1] if rows else session.connection.fields["context"]

    def add_item(self, session):
        item = next(self.numbers)
        key = item // CART_ITEMS
        cart = self.carts.setdefault(key, Cart())
        # Every second cart is deleted, at about the time of its last write.
        if (item + 1) % (2 * CART_ITEMS) == 0:
            self.to_delete.append(key)

        versions, context = self.read(session, key)
        items = [*items_of(versions), item]
        try:
            session.execute(f"INSERT INTO sloppy.carts (k, items) VALUES ({key}, '{items}') USING CONTEXT '{context}'")
        except Temporary as error:
            if not error.maybe_applied:
                cart.forbidden.add(item)
            raise

        cart.acknowledged.add(item)
        if not self.used_fallbacks(session, "items"):
            cart.on_owners.add(item)

    def delete_cart(self, session):
        """Deletes the versions that it reads. Those that a stale read misses must survive."""
        if not self.to_delete:
            return
        key = self.to_delete.popleft()
        versions, context = self.read(session, key)
        if not versions:
            return

        self.carts[key].removable.update(items_of(versions))
        session.execute(f"DELETE FROM sloppy.carts USING CONTEXT '{context}' WHERE k = {key}")
        self.carts[key].forbidden.update(version[-1] for version in versions)
        self.used_fallbacks(session, "deletions")

    def repeat(self, cluster, operation):
        with closing(Session(cluster, "text", self.random)) as session:
            while not self.stopping.wait(self.random.uniform(0, PAUSE_SECONDS_MAX)):
                with suppress(Temporary):
                    operation(session)

    def raise_client_failure(self):
        for client in self.clients:
            if client.done():
                client.result()

    def outage(self, cluster, random, note):
        """Kills about half the nodes. The fallbacks are killed in turn before they can hand off their hints."""
        _, nodes = largest_center(cluster)
        quorum = replication_factor(nodes) // 2 + 1
        victims = random.sample(nodes, min(len(nodes) // 2 + 1, len(nodes) - quorum))
        note(f"kill -9 of {names(victims)}")
        for node in victims:
            node.kill()

        before = self.on_fallbacks.copy()

        def has_used_fallbacks():
            self.raise_client_failure()
            return all(self.on_fallbacks[kind] >= before[kind] + FALLBACK_WRITES_MIN for kind in ("items", "deletions"))

        wait_until("fallbacks acknowledge items and deletions", has_used_fallbacks)
        note("kill -9 of the fallbacks, and start of all nodes")
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()

    def check_carts(self, cluster):
        """Checks all carts on their owners, and returns true."""
        found = defaultdict(list)
        with closing(Session(cluster, "text", self.random)) as session:
            for key, items in session.execute("SELECT k, items FROM sloppy.carts USING CONSISTENCY ALL"):
                found[int(key)].append(json.loads(items))

        for key, cart in self.carts.items():
            self.require_items(key, cart.acknowledged, found[key])
            if returned := [version for version in found[key] if version[-1] in cart.forbidden]:
                raise Failed(f"sloppy: cart {key} has the deleted or rejected versions {returned}")
        return True

    def check_end(self, cluster):
        for node in cluster.nodes:
            node.nodetool("hints", "wait", "--timeout", TIMEOUT)
        wait_until("the carts are read after the handoff", lambda: self.check_carts(cluster))

        for command in (["repair", "sloppy", "-pr"], ["flush", "sloppy"], ["compact", "sloppy"]):
            for node in largest_center(cluster)[1]:
                node.nodetool(*command)
        wait_until("the carts are read after the compaction", lambda: self.check_carts(cluster))

        kept = sum(len(cart.acknowledged - cart.removable) for cart in self.carts.values())
        if not kept:
            raise Failed("sloppy: a run without acknowledged items proves nothing")
        counts = ", ".join(f"{count} {kind}" for kind, count in self.on_fallbacks.items())
        print(f"sloppy: {kept} items kept; with fallbacks: {counts}; no violation")

    @contextmanager
    def running(self, cluster):
        """Runs the clients during a block that leaves the cluster healthy. Then raises Failed for any violation."""
        center, nodes = largest_center(cluster)
        replication = {"class": "NetworkTopologyStrategy", center: replication_factor(nodes)}
        nodes[0].execute(
            f"CREATE KEYSPACE sloppy WITH replication = {replication} AND sloppy_quorum = true;"
            "CREATE TABLE sloppy.carts (k int PRIMARY KEY, items text) "
            "WITH conflicts = 'siblings' AND gc_grace_seconds = 0"
        )
        operations = [self.add_item] * CLIENTS + [self.delete_cart]

        with ThreadPoolExecutor(len(operations)) as pool:
            self.clients = [pool.submit(self.repeat, cluster, operation) for operation in operations]
            try:
                yield
            finally:
                self.stopping.set()
        self.raise_client_failure()
        self.check_end(cluster)
