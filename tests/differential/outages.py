"""Makes the replicas of three nodes differ, by stopping the nodes in turn, and measures that they do."""

import random
import re
from collections import Counter

from tests.support.cluster import SMALL_STORE
from tests.support.protocol import Connection

NODES = (1, 2, 3)
# A window of 0 drops all hints after the first. Quick gossip shortens the restarts.
SETTINGS = {
    **SMALL_STORE,
    "replication": {"hints_window_s": 0},
    "repair": {"interval_s": 0},
    "gossip": {"interval_ms": 50},
}
# The steps of a script between which it waits for the others: each node is down in turn, and then none is.
OUTAGES = [{"down": number} for number in (*NODES, None)]
# The nodes' counters of reads that found differences.
MISMATCHES = {
    "dunlin_read_repairs_total": "read repairs",
    "dunlin_scan_digest_mismatches_total": "scan steps whose replicas differed",
    "dunlin_index_mismatches_total": "partitions that an index query read again",
}
# What a read can have, by the text of its statement.
FEATURES = {
    name: re.compile(pattern)
    for name, pattern in {
        "a limit": r"(?<!PARTITION) LIMIT ",
        "a limit per partition": " PER PARTITION LIMIT ",
        "a filter": " ALLOW FILTERING",
        "a static column": r"(?i)\bs[axz]\d",
        "a filter on a collection": " CONTAINS ",
        "an aggregate": r"\b(count|min|max|sum|avg)\(",
        "a token range": r"WHERE token\(",
        "DISTINCT": " DISTINCT ",
        "GROUP BY": " GROUP BY ",
        "ORDER BY": " ORDER BY ",
        "BETWEEN": " BETWEEN ",
        "NOT IN": " NOT IN ",
        "LIKE": " LIKE ",
    }.items()
}
SMALL_PAGE, SMALL_PAGE_MAX = "pages of a few rows", 7
SAMPLED, STALE = "reads that were first sent to one replica", "reads that one replica answered wrongly"
SAMPLED_SHARE = 0.25
# A run fails if fewer of the sampled reads are stale.
STALE_SHARE_MIN = 0.05


def is_statement(step):
    return "cql" in step or "batch" in step


def script_with_outages(generator, length):
    """Returns a script of about `length` statements. It repeats a few writes during each of OUTAGES but the last, and
    then reads."""
    rng = random.Random(generator.rng.random())
    generator.has_new_operators = True

    def routed(steps, down=None):
        return [{**step, "node": rng.choice([number for number in NODES if number != down])} for step in steps]

    def read():
        options = {"level": "ALL" if rng.random() < 0.15 else "QUORUM", "is_sampled": rng.random() < SAMPLED_SHARE}
        return {**generator.read_step(), **options}

    steps = [{"cql": step["cql"] + step.get("dunlin_suffix", "")} for step in generator.first_steps()]
    # The first reads repair most differences, so a cycle is short.
    while sum(map(is_statement, steps)) < length:
        for outage in OUTAGES[:-1]:
            writes = [generator.write_step() for _ in range(rng.choice([0, 2, 4, 6, 8]))]
            writes += generator.expiry() if rng.random() < 0.003 else []
            steps += [outage, *routed(writes, outage["down"])]
        steps.append(OUTAGES[-1])
        if rng.random() < 0.1:
            steps += routed([{"nodetool": rng.choice(["flush", "compact"])}])
        # Without reads, differences accumulate over several cycles.
        for _ in range(rng.choice([0, 12, 18, 18])):
            steps += routed([*generator.schema_changes(), *generator.schema_changes(), read()])
    return [*steps, {"cql": "SELECT * FROM t", "page": 100}]


class Coordinators:
    """The connections to a cluster of which one node may be down, and the evidence that its replicas differ."""

    def __init__(self, cluster):
        self.cluster, self.down, self.connections, self.evidence = cluster, None, {}, Counter()

    def node(self, step):
        return self.cluster.nodes[step.get("node", 2 if self.down == 1 else 1) - 1]

    def connection(self, step, keyspace=None):
        """Returns a connection to the step's node, which uses the keyspace."""
        node = self.node(step)
        if node not in self.connections:
            self.connections[node] = Connection(node.ip)
        if keyspace not in (None, self.connections[node].keyspace):
            self.connections[node].use(keyspace)
        return self.connections[node]

    def set_down(self, number):
        """Starts the node that is down, and then stops the one with this number, if any."""
        if self.down:
            self.cluster.nodes[self.down - 1].start()
            self.cluster.wait_healthy()
        self.down = number
        if number:
            node = self.cluster.nodes[number - 1]
            self.count_mismatches(node)
            if connection := self.connections.pop(node, None):
                connection.close()
            node.stop()

    def count_mismatches(self, node):
        metrics = node.metrics()
        self.evidence.update({what: int(metrics[series]) for series, what in MISMATCHES.items()})

    def sample(self, step, keyspace):
        """Reads from one replica, which repairs nothing, and counts whether the result is not the expected one."""
        actual, message = self.connection(step, keyspace).response({**step, "level": "ONE"})
        if message or "message" in step:
            return
        self.evidence[SAMPLED] += 1
        if actual != step["expected"]:
            features = [name for name, pattern in FEATURES.items() if pattern.search(step["cql"])]
            features += [SMALL_PAGE] * (step.get("page", SMALL_PAGE_MAX + 1) <= SMALL_PAGE_MAX)
            self.evidence.update([STALE, *(f"{STALE}, with {name}" for name in features)])

    def missing_evidence(self, needs_all):
        """Returns what has occurred too rarely in a finished run. `needs_all` demands every feature and read path."""
        for node in self.cluster.nodes:
            self.count_mismatches(node)
        required = [STALE, MISMATCHES["dunlin_read_repairs_total"]]
        if needs_all:
            required = [STALE, *MISMATCHES.values(), *(f"{STALE}, with {name}" for name in [*FEATURES, SMALL_PAGE])]
        least = {STALE: max(1, STALE_SHARE_MIN * self.evidence[SAMPLED])}
        return [what for what in required if self.evidence[what] < least.get(what, 1)]
