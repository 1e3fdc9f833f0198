#!/usr/bin/env python3
"""The steps of a rolling upgrade under the checker's load (docs/upgrade.md).

Until the first release, the build is restarted against itself. The restarted nodes get another number of workers.

DUNLIN_BIN_DIR names a directory with this build's binaries.
"""

import argparse
import itertools
import os
import re
import time
from functools import partial

from checker import Step, check
from cluster import Cluster, Failed, add_workers_option, binaries, isolate

NUMBERS = itertools.count()


def restart(cluster, node, environment, note):
    """Restarts a node slowly enough that the other nodes store hints for it."""
    note(f"{node} restarts")
    node.stop()
    time.sleep(1)
    node.environment = environment
    node.start()
    cluster.wait_healthy()
    for other in cluster.nodes:
        other.nodetool("hints", "wait")


def operate(cluster, old, new, note):
    """Triggers, from a restarted node and from another one, the internode messages that the checker's load does not cause."""
    for here, there in (old, new), (new, old):
        note(f"schema change, scan, repair and snapshot through {here}")
        name = f"mixed{next(NUMBERS)}"
        here.execute(f"CREATE TABLE {name} (k text, a text, b int, PRIMARY KEY (k, b))")
        there.execute(f"TRACING ON; INSERT INTO {name} (k, a, b) VALUES ('k', 'written', 1) USING CONSISTENCY ALL")
        if "written" not in here.execute(f"SELECT * FROM {name} USING CONSISTENCY ALL"):
            raise Failed(f"{here} does not read what {there} wrote")
        if "written" not in new.execute(f"CONSISTENCY ALL; SELECT max(a) FROM {name} WHERE a > 'w' ALLOW FILTERING"):
            raise Failed(f"{new} cannot filter the rows of other nodes")
        here.nodetool("repair")
        here.nodetool("snapshot", "--cluster", "--name", name)


def join(cluster, environment, note):
    note("a new node streams its data")
    if len(cluster.nodes) == 3:
        node = cluster.add()
        node.environment = environment
        node.start()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    add_workers_option(parser)
    args = parser.parse_args()
    isolate()
    # Only restarted nodes get the setting.
    os.environ.pop("DUNLIN_NODE__WORKERS", None)
    workers = {"DUNLIN_NODE__WORKERS": str(args.workers)}
    with Cluster(3, binaries()) as cluster:
        cluster.start()
        n1, n2, n3 = cluster.nodes
        rows = cluster.dir / "rows.csv"
        rows.write_text("".join(f"key{row},value{row}\n" for row in range(500)))
        n1.execute(f"COPY kv FROM '{rows}'")
        upgrades = [Step("upgrade", 4, partial(restart, cluster, node, workers)) for node in cluster.nodes]
        mixed = [Step("operate", 5, partial(operate, cluster, n2, n1)), Step("join", 6, partial(join, cluster, workers))]
        check(cluster, [upgrades[0], *mixed, *upgrades], seed=1, clients=4)
        print(n3.dunlin("verify", rows, "--consistency", "ALL"), n3.nodetool("version", "--all"), sep="")
        for node in cluster.nodes:
            if error_line := re.search(r".*( ERROR |malformed).*", node.log.read_text()):
                raise Failed(f"{node}: {error_line[0]}")


if __name__ == "__main__":
    main()
