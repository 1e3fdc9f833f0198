"""A rolling upgrade from a release to this build, under the checker's load (docs/operating/upgrade.md).

The upgraded nodes get another number of workers. `cargo xtask nightly --only upgrade` builds the release and runs this.

DUNLIN_BIN_DIR names a directory with this build's binaries.
"""

import argparse
import itertools
import os
import re
import time
from functools import partial
from pathlib import Path

from tests.chaos.checker import Step, check
from tests.support.cluster import Cluster, Failed, add_workers_option, binaries, isolate, run

NUMBERS = itertools.count()


def restart(cluster, node, bin, environment, note):
    """Restarts a node from the binaries in `bin`, slowly enough that the other nodes store hints for it."""
    note(f"{node} restarts from {bin}")
    node.stop()
    time.sleep(1)
    node.bin, node.environment = bin, environment
    node.start()
    cluster.wait_healthy()
    for other in cluster.nodes:
        other.nodetool("hints", "wait")


def downgrade(cluster, node, old, note):
    """Puts a node back on the release of the node `old`, unless this build has another data format."""
    formats = {re.search(r"format_version = (\d+)", (each.data / "node.toml").read_text())[1] for each in (node, old)}
    if len(formats) == 1:
        restart(cluster, node, old.bin, {}, note)
    else:
        note(f"{node} keeps its new data format")


def operate(cluster, old, new, note):
    """Triggers, from an old node and from an upgraded one, the internode messages that the checker's load does not
    cause."""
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
        run(here.bin / "nodetool", "--host", there.ip, "status")


def join(cluster, environment, note):
    note("a new node streams its data")
    if len(cluster.nodes) == 3:
        node = cluster.add()
        node.bin, node.environment = binaries(), environment
        node.start()


def main():
    parser = argparse.ArgumentParser(prog="python3 -m tests.chaos.upgrade", description=__doc__)
    parser.add_argument("release", type=Path, help="directory with the release's dunlin and nodetool")
    add_workers_option(parser)
    args = parser.parse_args()
    isolate()
    # Only upgraded nodes get the setting.
    os.environ.pop("DUNLIN_NODE__WORKERS", None)
    workers = {"DUNLIN_NODE__WORKERS": str(args.workers)}
    with Cluster(3, args.release.resolve()) as cluster:
        cluster.start()
        n1, n2, n3 = cluster.nodes
        rows = cluster.dir / "rows.csv"
        rows.write_text("".join(f"key{row},value{row}\n" for row in range(500)))
        n1.execute(f"COPY kv FROM '{rows}'")
        upgrades = [Step("upgrade", 4, partial(restart, cluster, node, binaries(), workers)) for node in cluster.nodes]
        mixed = [
            Step("operate", 5, partial(operate, cluster, n2, n1)),
            Step("join", 6, partial(join, cluster, workers)),
            Step("downgrade", 4, partial(downgrade, cluster, n1, n2)),
        ]
        check(cluster, [upgrades[0], *mixed, *upgrades], seed=1, clients=4)
        print(n3.dunlin("verify", rows, "--consistency", "ALL"), n3.nodetool("version", "--all"), sep="")
        for node in cluster.nodes:
            if error_line := re.search(r".*( ERROR |malformed).*", node.log.read_text()):
                raise Failed(f"{node}: {error_line[0]}")


if __name__ == "__main__":
    main()
