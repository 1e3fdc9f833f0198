"""A second data centre behind a slow, lossy link, and the faults that need one."""

import base64
import time
from contextlib import contextmanager
from random import Random

from tests.chaos.faults import wait_marked_down
from tests.chaos.network import cut, relay_between
from tests.support.cluster import TIMEOUT, Failed, wait_until

ONE_WAY_SECONDS = 0.025
BITS_PER_SECOND = 20e6
LOSS = 0.005
# A packet that would wait longer than this for the link is dropped.
QUEUE_SECONDS = 0.1
# Replication factor of the checker's keyspace, over both data centres.
REPLICAS = 5
# These faults need the relay that the link occupies.
EXCLUDED = ("delay", "loss", "reordering", "duplication")


def in_center(cluster, name):
    return [node for node in cluster.nodes if node.environment["DUNLIN_NODE__DATA_CENTER"] == name]


@contextmanager
def two_centers(cluster, count, seed):
    """Puts the last `count` nodes into `far`, and the others into `near`. Enter it before the nodes start."""
    for node in cluster.nodes:
        node.environment["DUNLIN_NODE__DATA_CENTER"] = "far" if node in cluster.nodes[-count:] else "near"
    near, far = in_center(cluster, "near"), in_center(cluster, "far")
    near_ips, random = {node.ip for node in near}, Random(seed)
    # For each direction, the time at which the link has sent its queue.
    free = {True: 0, False: 0}

    def delays(sender, size):
        now, direction = time.monotonic(), sender in near_ips
        sent = max(free[direction], now) + size * 8 / BITS_PER_SECOND
        if random.random() < LOSS or sent - now > QUEUE_SECONDS:
            return []
        free[direction] = sent
        return [sent - now + ONE_WAY_SECONDS]

    with relay_between(near, far, delays):
        yield
        require_relayed_writes(cluster)


def require_relayed_writes(cluster):
    """Checks the nodes' counters, which cover the load since their last starts."""
    if not any(node.metrics()["dunlin_relayed_writes_total"] for node in cluster.nodes):
        raise Failed("no write was relayed to the other data centre")


def link_cut(cluster, random, note):
    near, far = in_center(cluster, "near"), in_center(cluster, "far")
    note("the link between the data centres is cut")
    with cut((near, far), (far, near)):
        wait_marked_down(far[0], near[0])
        time.sleep(random.uniform(1, 3))
    note("healed")


def new_center(cluster, random, note):
    """Replicates 20 MB to the far data centre, where a node is killed meanwhile, and compares every row."""
    near, far = in_center(cluster, "near"), in_center(cluster, "far")
    rows, replication = cluster.dir / "moved.csv", f"'class': 'NetworkTopologyStrategy', 'near': {min(3, len(near))}"
    rows.write_text("".join(f"{key},{base64.b64encode(random.randbytes(7500)).decode()}\n" for key in range(2000)))
    near[0].execute(
        f"CREATE KEYSPACE moved WITH replication = {{{replication}}}; CREATE TABLE moved.t (k text PRIMARY KEY, v text)"
    )
    near[0].execute(f"COPY moved.t FROM '{rows}'")
    # COPY waits only for a quorum.
    for node in near:
        node.nodetool("repair", "moved", "-pr")
    victim = random.choice(far)
    note(f"a keyspace gets replicas in the far data centre, and {victim} is killed")
    # The statement waits for 5 s, and the link needs at least 6 s for the compressed rows.
    near[0].execute(f"ALTER KEYSPACE moved WITH replication = {{{replication}, 'far': {min(3, len(far))}}}")
    # Among many nodes, the change may take longer than that to begin.
    wait_until(
        "a transfer is in progress that the kill can interrupt", lambda: near[0].status()["layout"]["active"] > 1
    )
    victim.kill()
    victim.start()
    cluster.wait_healthy()
    near[0].nodetool("--timeout", TIMEOUT, "wait")
    for node in far:
        if "all equal" not in (report := node.nodetool("repair", "moved", "--preview")):
            raise Failed(f"the new replica on {node} differs from the others:\n{report}")
    near[0].execute("DROP KEYSPACE moved")


FAULTS = {"link-cut": (10, "nft", link_cut), "new-center": (45, "nft", new_center)}
