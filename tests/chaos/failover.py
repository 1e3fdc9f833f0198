"""Kills Paxos proposers under load, and measures how long conditional statements and counter updates wait
(design/testing/chaos.md).

DUNLIN_BIN_DIR names a directory with built binaries. Exit status 0: no violation, no error response, and no slow
statement.
"""

import argparse
import os
import time
from functools import partial

from tests.chaos.checker import Step, check
from tests.support.cluster import Cluster, Failed, add_workers_option, isolate


def paxos_rounds(node):
    return node.metrics()["dunlin_paxos_rounds_total"]


def kill_proposer(cluster, note):
    """Kills the node that has run the most Paxos rounds in the last two seconds, and starts it again."""
    before = {node: paxos_rounds(node) for node in cluster.nodes}
    time.sleep(2)
    rounds = {node: paxos_rounds(node) - before[node] for node in cluster.nodes}
    node = max(rounds, key=rounds.get)
    note(f"kill -9 of {node}, after {rounds[node]:.0f} rounds")
    node.kill()
    time.sleep(6)
    note(f"start of {node}")
    node.start()
    node.wait_ready()
    time.sleep(1)


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.chaos.failover", description=__doc__)
    parser.add_argument(
        "--clients", type=int, default=48, help="every six contend for a register, a lock and a counter"
    )
    parser.add_argument(
        "--limit", type=float, default=1, metavar="SECONDS", help="for a statement with its retries (default: 1)"
    )
    add_workers_option(parser)
    args = parser.parse_args()
    isolate()
    os.environ.pop("DUNLIN_NODE__WORKERS", None)
    with Cluster(3, settings={"node": {"workers": args.workers}}) as cluster:
        cluster.start()
        steps = [Step("kill-proposer", 14, partial(kill_proposer, cluster))] * 3
        summary = check(cluster, steps, seed=1, clients=1, flags=[f"--serial-clients={args.clients}"])
        if summary.serial["failed"] or summary.serial["error responses"]:
            raise Failed("a statement failed")
        if summary.longest > args.limit:
            raise Failed(f"a statement took {summary.longest} s")


if __name__ == "__main__":
    main()
