"""Uses all features at once for hours, under faults and topology changes (design/testing/chaos.md).

Exit status 0: no result was wrong and, in a run of 90 minutes or more, no resource of n1, which is never restarted,
grew too fast. DUNLIN_BIN_DIR names a directory with built binaries.
"""

import argparse
import itertools
import json
import os
import re
import subprocess
import time
import uuid
from contextlib import ExitStack, contextmanager

from tests.chaos import faults
from tests.chaos.checker import ROUND_SECONDS, Round, Summary
from tests.chaos.model import Model
from tests.chaos.resources import Resources
from tests.chaos.session import PROTOCOLS, TextConnection
from tests.chaos.workload import OPERATIONS, Workload
from tests.support.cluster import (
    SMALL_STORE,
    TIMEOUT,
    Cluster,
    Failed,
    add_workers_option,
    binaries,
    isolate,
    run,
    wait_until,
)

CONFLICTS = ["last_write_wins", "siblings"]
BULK_KEYS, BULK_VALUE_BYTES = 10_000, 1000
BACKUP_ROUNDS = 4
# A tenth more than a node remembers, because its cache has stripes that fill unevenly.
REQUEST_IDS, PIPELINED = 290_000, 500
# Longer than a node works on a statement, in seconds.
STATEMENT_SECONDS_MAX = 7
# `kill-all` would restart n1, and the model of TTLs needs correct clocks.
FAULTS = [name for name in faults.FAULTS if name not in ("kill-all", "clock-skew", "clock-jump")]
# A table with conditions purges only when its owners have stayed the same for a repair and the purge margin.
SETTINGS = {
    "storage": {**SMALL_STORE["storage"], "auto_snapshot_keep_s": 60},
    "repair": {"interval_s": 120, "purge_margin_s": 20},
}


def join(cluster):
    """Adds a fourth node, and meanwhile kills one of its sources."""
    cluster.add().start()
    time.sleep(2)
    cluster.nodes[1].kill()
    cluster.nodes[1].start()


def decommission(cluster):
    cluster.decommission(cluster.nodes[-1])


def destroy_last_node(cluster):
    node = cluster.nodes[-1]
    cluster.destroy(node)
    for observer in cluster.nodes:
        faults.wait_marked_down(node, observer)
    return node.name


def replace(cluster):
    name = destroy_last_node(cluster)
    cluster.add().start("--replace", name)


def removenode(cluster):
    cluster.nodes[0].nodetool("removenode", destroy_last_node(cluster), "--wait")


def repair(cluster):
    cluster.nodes[0].nodetool("repair", "dunlin")


def compact(cluster):
    """Leaves out n1, whose disk usage must level off without an operator."""
    for command in "flush", "compact", "verify":
        cluster.nodes[1].nodetool(command, "dunlin")


# One begins each round. Their number is odd, so each meets both conflict modes of the checker.
CHANGES = [join, replace, decommission, repair, join, removenode, compact]
CHANGES_WITHOUT_TOPOLOGY = [repair, repair, compact]


def retry(what, action):
    """Repeats an action after temporary errors."""
    wait_until(what, lambda: action() or True)


def fill_request_ids(node):
    """Fills the node's cache of request ids, which would otherwise grow throughout the run, and look like a leak."""
    node.execute("CREATE TABLE ids (k int PRIMARY KEY) WITH conflicts = 'last_write_wins'")
    connection = TextConnection(node.ip)
    with connection.socket, connection.input:
        for _ in range(REQUEST_IDS // PIPELINED):
            writes = (f"INSERT INTO ids (k) VALUES ({k}) USING REQUEST '{uuid.uuid4()}';\n" for k in range(PIPELINED))
            connection.socket.sendall("".join(writes).encode())
            for _ in range(PIPELINED):
                if not (reply := connection.input.readline()).startswith("OK"):
                    raise Failed(f"cannot fill the cache of request ids: {reply}")
    node.execute("DROP TABLE ids")


class Soak:
    def __init__(self, cluster, args):
        self.cluster, self.args, self.summary = cluster, args, Summary()
        self.workloads = [
            Workload(cluster, protocol, conflicts, args.rate / 4, args.seed, args.skip)
            for protocol in PROTOCOLS
            for conflicts in CONFLICTS
        ]
        self.resources = Resources(cluster.nodes[0], [workload.name for workload in self.workloads])
        self.faults = faults.schedule(
            cluster, {name: faults.FAULTS[name] for name in FAULTS if name not in args.skip}, args.seed
        )
        self.healed, self.backups = 0, 0

    def start_bulk_load(self):
        n1 = self.cluster.nodes[0]
        # All its values are equal, so with compression they would take no space.
        n1.execute("CREATE TABLE bulk (k text PRIMARY KEY, v text) WITH compression = 'none'")
        load = subprocess.Popen(
            [
                n1.bin / "dunlin",
                "bench",
                n1.ip,
                "--mix=a",
                "--clients=8",
                "--keep",
                "--format=json",
                "--table=bulk",
                f"--rate={self.args.bulk_rate}",
                f"--keys={BULK_KEYS}",
                f"--value-size={BULK_VALUE_BYTES}",
                f"--seconds={60 * self.args.minutes}",
            ],
            stdout=subprocess.PIPE,
        )
        while not re.search(rf"\b{BULK_KEYS}\b", n1.execute("SELECT COUNT(*) FROM bulk")):
            if load.poll() is not None:
                raise Failed("the bulk table could not be filled")
            time.sleep(2)
        return load

    def run(self):
        print(f"{time.strftime('%T')} filling the cache of request ids")
        fill_request_ids(self.cluster.nodes[0])
        for workload in self.workloads:
            workload.create_tables()
        load, started = self.start_bulk_load(), time.monotonic()
        for workload in self.workloads:
            workload.start()
        try:
            self.run_rounds(load, started)
        except BaseException:
            self.resources.summarize()
            raise
        with self.paused():
            print(f"\nran for {(time.monotonic() - started) / 60:.1f} minutes\n")
            self.report(json.loads(load.communicate()[0])["mixes"][0])

    def run_rounds(self, load, started):
        for number in itertools.count():
            if (left := 60 * self.args.minutes - (time.monotonic() - started)) <= 0:
                break
            if load.poll() is not None and left > 60:
                raise Failed("the bulk load has ended early")
            print(f"{time.strftime('%T')} round {number + 1}, {left / 60:.1f} minutes left")
            self.run_round(number, min(ROUND_SECONDS, max(20, int(left))))
            self.audit(
                f"round-{number + 1}" if number % BACKUP_ROUNDS == 0 and "backup" not in self.args.skip else None
            )
            self.resources.sample()

    def run_round(self, number, seconds):
        """Makes one change, and then injects faults, while the checker's clients contend for keys."""
        changes = CHANGES_WITHOUT_TOPOLOGY if "topology" in self.args.skip else CHANGES
        change, clients = changes[number % len(changes)], self.args.clients
        checker = Round(
            self.cluster,
            seconds,
            self.args.seed + number,
            clients,
            [
                f"--serial-clients={clients}",
                f"--conflicts={CONFLICTS[number % 2]}",
                f"--disks-lost={int(change in (replace, removenode))}",
            ],
        )
        time.sleep(2)
        self.step(checker, change.__name__, lambda note: (note("begins"), change(self.cluster)))
        while checker.seconds_left() > 8 and (fault := next(self.faults, None)):
            self.step(checker, fault.name, fault.action)
        self.summary.add(checker.report())

    def step(self, checker, name, action):
        print(f"{time.strftime('%T')} {name}")
        action(lambda text: checker.note(f"{name}: {text}"))
        self.cluster.wait_healthy()
        self.healed = time.monotonic()
        self.summary.done.append(name)
        self.raise_failures()

    def raise_failures(self):
        if failures := [f"{workload.name}: {workload.failure}" for workload in self.workloads if workload.failure]:
            raise Failed("\n".join(failures))

    @contextmanager
    def paused(self):
        with ExitStack() as stack:
            for workload in self.workloads:
                if not workload.lock.acquire(timeout=TIMEOUT):
                    raise Failed(f"an operation of {workload.name} does not end")
                stack.callback(workload.lock.release)
            self.raise_failures()
            yield

    def audit(self, backup):
        """Checks all rows once no write is in flight. With the name of a `backup`, also creates and restores it."""
        nodes = self.cluster.nodes
        with self.paused():
            last_error = max(workload.session.failed_at for workload in self.workloads)
            time.sleep(max(0, max(self.healed, last_error) + STATEMENT_SECONDS_MAX - time.monotonic()))
            wait_until(
                "the batch logs are empty", lambda: not any(node.metrics()["dunlin_batchlog_bytes"] for node in nodes)
            )
            for node in nodes:
                node.nodetool("hints", "wait")
            for workload in self.workloads:
                retry(f"{workload.name} is read at ALL", workload.audit)
            if not backup:
                return
            for node in nodes:
                node.nodetool("wait", "synced")
            nodes[0].nodetool("snapshot", "--cluster", "--tag", backup)
            models = [Model(workload.model.rows) for workload in self.workloads]
        self.check_backup(backup, models)

    def check_backup(self, name, models):
        print(f"{time.strftime('%T')} backup")
        n1, location = self.cluster.nodes[0], self.cluster.dir / "backups"
        location.mkdir(exist_ok=True)
        for node in self.cluster.nodes:
            node.dunlin("backup", "create", name, "--to", location)
            node.nodetool("clearsnapshot", name)
        run(n1.bin / "dunlin", "backup", "prune", "--keep", 1, "--from", location)
        run(n1.bin / "dunlin", "backup", "verify", name, "--from", location)
        for workload, model in zip(self.workloads, models):
            n1.dunlin(
                "backup", "restore", name, "--from", location, "--table", workload.table, "--as", "dunlin.restored"
            )
            with workload.lock:
                retry(
                    "the restored table is read",
                    lambda: model.check(f"backup of {workload.name}", *workload.select("", "dunlin.restored")),
                )
            n1.execute("DROP TABLE restored")
        self.backups += 1

    def report(self, bulk):
        self.summary.print()
        print("\n| operation |", " | ".join(workload.name for workload in self.workloads), "|\n|---|---|---|---|---|")
        required = [name for name in [*OPERATIONS, "index_change"] if name not in self.args.skip]
        for name in [*required, "temporary errors", "unknown outcomes"]:
            print(f"| {name} |", " | ".join(str(workload.counts[name]) for workload in self.workloads), "|")
        print(
            f"\n{sum(workload.watcher.resets for workload in self.workloads)} watch resets, "
            f"{self.backups} backups restored"
        )
        print(
            f"bulk load: {bulk['operations_per_second']:.0f} requests/s for {bulk['seconds']:.0f} s; "
            f"errors: {bulk['errors'] or 'none'}"
        )
        self.resources.report(self.args.minutes)
        if missing := [name for name in required if not all(workload.counts[name] for workload in self.workloads)]:
            raise Failed(f"never succeeded in some table: {', '.join(missing)}")


def main():
    optional = [*FAULTS, *OPERATIONS, "index_change", "backup", "topology"]
    parser = argparse.ArgumentParser(prog="python3 -m tests.chaos.soak", description=__doc__)
    parser.add_argument(
        "--minutes", type=int, default=120, help="duration of the load; the last round is then finished (default: 120)"
    )
    parser.add_argument(
        "--rate", type=int, default=100, help="operations a second that are checked against a model (default: 100)"
    )
    parser.add_argument(
        "--bulk-rate", type=int, default=200, help="further reads and writes of 1 kB a second (default: 200)"
    )
    parser.add_argument(
        "--clients", type=int, default=3, help="the checker's plain clients, and its serial ones (default: 3 each)"
    )
    parser.add_argument("--seed", type=int, default=1, help="determines the order of the faults")
    parser.add_argument(
        "--skip",
        nargs="+",
        default=[],
        choices=optional,
        metavar="NAME",
        help=f"leave out some of {', '.join(optional)}",
    )
    add_workers_option(parser)
    args = parser.parse_args()
    if min(args.minutes, args.rate, args.bulk_rate, args.clients) < 1:
        parser.error("--minutes, --rate, --bulk-rate and --clients must be at least 1")
    isolate()
    os.environ.pop("DUNLIN_NODE__WORKERS", None)
    args.skip += ["worker-ports"] if args.workers == 1 else []
    for name in FAULTS:
        if name not in args.skip and (missing := faults.missing_requirement(name, binaries())):
            parser.error(f"{name} needs {missing}; install it, or pass --skip {name}")
    with Cluster(3, settings={**SETTINGS, "node": {"workers": args.workers}}) as cluster:
        cluster.keeps_running = cluster.nodes[0]
        if "full-disk" not in args.skip:
            faults.mount_small_disk(cluster)
        cluster.start()
        soak = Soak(cluster, args)
        try:
            soak.run()
        finally:
            for workload in soak.workloads:
                (cluster.dir / f"{workload.name}.log").write_text("".join(workload.history))


if __name__ == "__main__":
    main()
