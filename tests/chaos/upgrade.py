"""A rolling upgrade from a release to this build, under the checker's load (docs/operating/upgrade.md).

The upgraded nodes get another number of workers. `cargo xtask nightly --only upgrade` builds the release and runs this.

DUNLIN_BIN_DIR names a directory with this build's binaries.
"""

import argparse
import itertools
import os
import re
import time
import uuid
from functools import partial
from pathlib import Path

from tests.chaos.checker import Step, check
from tests.support.cluster import Cluster, Failed, add_workers_option, binaries, isolate, run

NUMBERS = itertools.count()
SELECT_PARTS = "SELECT a, b, s FROM parts WHERE k = 1"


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
        here.execute(
            f"CREATE TABLE {name} (k text, a text, b int, PRIMARY KEY (k, b)) WITH conflicts = 'last_write_wins'"
        )
        there.execute(f"TRACING ON; INSERT INTO {name} (k, a, b) VALUES ('k', 'written', 1) USING CONSISTENCY ALL")
        if "written" not in here.execute(f"SELECT * FROM {name} USING CONSISTENCY ALL"):
            raise Failed(f"{here} does not read what {there} wrote")
        if "written" not in new.execute(f"CONSISTENCY ALL; SELECT max(a) FROM {name} WHERE a > 'w' ALLOW FILTERING"):
            raise Failed(f"{new} cannot filter the rows of other nodes")
        here.nodetool("repair")
        here.nodetool("snapshot", "--cluster", "--tag", name)
        run(here.bin / "nodetool", "--host", there.ip, "status")


def write_old_rows(node):
    """Leaves siblings of partial writes, and returns their context and what a read shows."""
    node.execute("CREATE TABLE parts (k int PRIMARY KEY, a text, b text, s set<int>) WITH conflicts = 'siblings'")
    node.execute("INSERT INTO parts (k, a, b, s) VALUES (1, 'a0', 'b0', {1, 2}) USING CONSISTENCY ALL")
    first = context_of_parts(node)
    for change in "a = 'a1', s = s + {3}", "a = 'a2', s = s - {1}":
        node.execute(f"UPDATE parts USING CONSISTENCY ALL AND CONTEXT '{first}' SET {change} WHERE k = 1")
    return context_of_parts(node), node.execute(SELECT_PARTS)


def context_of_parts(node):
    return re.search(r"\w[\w-]{29,}", node.execute("SELECT CONTEXT(a) FROM parts WHERE k = 1"))[0]


def retry_across_releases(old, new, shown, note):
    note("increments are retried on the other release")
    if new.execute(SELECT_PARTS) != shown:
        raise Failed(f"{new} shows other siblings than the release")
    for first, second in (old, new), (new, old):
        increment = f"UPDATE counts USING REQUEST '{uuid.uuid4()}' SET value = value + 1 WHERE key = 'retried'"
        first.execute(increment)
        second.execute(increment)
    if (total := new.dunlin("get", "retried", "--table", "counts").strip()) != "2":
        raise Failed(f"two increments that were retried add up to {total}")


def change_old_rows(node, context, shown):
    """Changes the rows of `write_old_rows` with their context, whose digest must also still hold."""
    if node.execute(SELECT_PARTS) != shown:
        raise Failed(f"{node} shows other siblings than the release")
    node.execute(f"UPDATE parts SET b = 'b1' WHERE k = 1 IF CONTEXT = '{context}'")
    if node.execute(SELECT_PARTS) != shown.replace("b0", "b1"):
        raise Failed("an update of another column has changed the siblings")
    node.execute(f"UPDATE parts USING CONTEXT '{context}' SET a = 'a3', s = s - {{2}} WHERE k = 1")
    if not re.fullmatch(r"\W*a3\W+b1\W+3\W*", node.execute(SELECT_PARTS).strip().splitlines()[-1]):
        raise Failed(f"the old context has not resolved the siblings: {node.execute(SELECT_PARTS)}")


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
        context, shown = write_old_rows(n1)
        upgrades = [Step("upgrade", 4, partial(restart, cluster, node, binaries(), workers)) for node in cluster.nodes]
        mixed = [
            Step("operate", 5, partial(operate, cluster, n2, n1)),
            Step("retry", 4, partial(retry_across_releases, n2, n1, shown)),
            Step("join", 6, partial(join, cluster, workers)),
            Step("downgrade", 4, partial(downgrade, cluster, n1, n2)),
        ]
        check(cluster, [upgrades[0], *mixed, *upgrades], seed=1, clients=4)
        change_old_rows(n3, context, shown)
        print(n3.dunlin("verify", rows, "--consistency", "ALL"), n3.nodetool("version", "--all"), sep="")
        for node in cluster.nodes:
            if error_line := re.search(r".*( ERROR |malformed).*", node.log.read_text()):
                raise Failed(f"{node}: {error_line[0]}")


if __name__ == "__main__":
    main()
