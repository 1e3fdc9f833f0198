"""Tests the routing of a Python driver's default policy: `python -m tests.clients.routing DRIVER [REPLICAS]` (see
runner.py).

The replicas of a key come from EXPLAIN. With Murmur3 every request has to go to one of them. With SipHash
the driver must compute no tokens.
"""

import asyncio
import os
import sys

from tests.clients.drivers import Cassandra
from tests.clients.runner import same, step
from tests.clients.steps import KEYSPACE, NODES, TYPES

REPLICAS = int(sys.argv[2]) if sys.argv[2:] else 1
KEYS = 1000
PASSWORD = os.environ.get("DUNLIN_SUPERUSER")


def routed(session):
    """Returns the number of requests that were sent to a replica."""
    session.execute("CREATE TABLE routed (k bigint PRIMARY KEY, v text)")
    select, hits = session.prepare("SELECT v FROM routed WHERE k = ?"), 0
    for key in range(KEYS):
        coordinator = session.execute(select, [key]).response_future.coordinator_host
        plan = [
            (row.item, row.value)
            for row in session.execute(f"EXPLAIN SELECT v FROM routed WHERE k = {key}", host=coordinator)
        ]
        hits += ("replica", dict(plan)["coordinator"]) in plan
    return hits


def tokens(session):
    from cassandra.metadata import Murmur3Token

    for name, values in TYPES.items():
        session.execute(f"CREATE TABLE t_{name} (k {name} PRIMARY KEY, v text)")
        insert = session.prepare(f"INSERT INTO t_{name} (k, v) VALUES (?, '')")
        writes = [insert.bind([key]) for key in values if key not in ("", b"")]
        for write in writes:
            session.execute(write)
        found = {token for (token,) in session.execute(f"SELECT token(k) FROM t_{name} USING CONSISTENCY ALL")}
        same((name, found), (name, {Murmur3Token.hash_fn(write.routing_key) for write in writes}))


async def main():
    connection = await Cassandra.connect(NODES[0], ("admin", PASSWORD) if PASSWORD else None)
    session = connection.session
    session.execute(
        f"CREATE KEYSPACE {KEYSPACE} "
        f"WITH replication = {{'class': 'NetworkTopologyStrategy', 'datacenter1': {REPLICAS}}}"
    )
    session.set_keyspace(KEYSPACE)
    is_murmur3 = os.environ.get("DUNLIN_PARTITIONER") != "siphash"
    async with step("requests sent to a replica") as remarks:
        hits = routed(session)
        remarks.append(f"{hits} of {KEYS}")
        same(hits == KEYS, is_murmur3)
    if is_murmur3:
        async with step("keys of every type have the driver's tokens"):
            tokens(session)
    else:
        async with step("the driver has no token map"):
            metadata = connection.cluster.metadata
            same((metadata.partitioner, metadata.token_map), ("dunlin.SipHashPartitioner", None))
    await connection.close()


asyncio.run(main())
