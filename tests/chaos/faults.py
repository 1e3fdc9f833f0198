"""The faults. Each verifies that it took effect, and reverts itself."""

import errno
import glob
import shutil
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import contextmanager
from functools import partial
from random import Random

from tests.chaos.checker import Step
from tests.chaos.network import block_worker_ports, cut, relay
from tests.support.cluster import ROOT, TIMEOUT, run, wait_until

# By name: the approximate duration in seconds, the required tool, and `inject(cluster, random, note)`.
FAULTS = {}
# The durations are for up to this many nodes. Each further node adds some seconds, most of them to these faults.
NODES_TIMED = 5
SECONDS_PER_NODE = defaultdict(lambda: 0.3, {"rolling-restart": 4, "new-center": 3, "kill-all": 1, "outage": 1})
FAKETIME = next(iter(glob.glob("/usr/lib*/**/faketime/libfaketimeMT.so.1")), None)


def fault(seconds, needs=None):
    def register(inject):
        FAULTS[inject.__name__.replace("_", "-")] = (seconds, needs, inject)

    return register


def missing_requirement(name, bin):
    """Returns the missing requirement of a fault, or None."""
    needs = FAULTS[name][1]
    if needs != "libfaketime":
        return needs if needs and not shutil.which(needs) else None
    is_dynamic = b"libc.so" in subprocess.run(["ldd", bin / "dunlin"], capture_output=True).stdout
    return None if FAKETIME and is_dynamic else "libfaketime and a dynamically linked build"


def schedule(cluster, available, seed):
    """Yields every fault once, in an order determined by the seed, and so on without end."""
    random = Random(seed)
    while available:
        for name in random.sample(sorted(available), len(available)):
            seconds, _, inject = available[name]
            seconds += round(SECONDS_PER_NODE[name] * max(0, len(cluster.nodes) - NODES_TIMED))
            yield Step(name, seconds, partial(inject, cluster, Random(random.random())))


def names(nodes):
    return ", ".join(map(str, nodes))


def wait_marked_down(node, observer):
    wait_until(f"{observer} marks {node} down", lambda: not observer.status_of(node)["up"])


@fault(7)
def kill(cluster, random, note):
    """Kills a node three times in a row, so that it is also killed during recovery."""
    node = random.choice(cluster.restartable())
    note(f"kill -9 of {node}, three times")
    for runs in (random.uniform(0, 0.1), random.uniform(0, 1), 0):
        node.kill()
        time.sleep(random.uniform(0, 2))
        node.start()
        time.sleep(runs)


@fault(4)
def kill_all(cluster, random, note):
    note("kill -9 of every node")
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    time.sleep(2)


@fault(8)
def pause(cluster, random, note):
    node, observer = random.sample(cluster.nodes, 2)
    note(f"SIGSTOP of {node}")
    node.process.send_signal(signal.SIGSTOP)
    wait_marked_down(node, observer)
    time.sleep(random.uniform(0, 2))
    note(f"SIGCONT of {node}")
    node.process.send_signal(signal.SIGCONT)


@fault(8)
def rolling_restart(cluster, random, note):
    nodes = cluster.restartable()
    for node in random.sample(nodes, len(nodes)):
        note(f"SIGTERM and start of {node}")
        cluster.restart(node)


@fault(10, "nft")
def partition(cluster, random, note):
    minority = random.sample(cluster.nodes, random.randint(1, len(cluster.nodes) // 2))
    majority = [node for node in cluster.nodes if node not in minority]
    note(f"{names(minority)} cut off from {names(majority)}")
    with cut((minority, majority), (majority, minority)):
        wait_marked_down(minority[0], majority[0])
        time.sleep(random.uniform(1, 3))
    note("healed")


@fault(8, "nft")
def one_way(cluster, random, note):
    sender, *receivers = random.sample(cluster.nodes, random.randint(2, len(cluster.nodes)))
    note(f"packets from {sender} to {names(receivers)} are dropped")
    with cut(([sender], receivers)):
        time.sleep(6)
    note("healed")


@fault(15, "nft")
def worker_ports(cluster, random, note):
    node = random.choice(cluster.nodes)
    note(f"the worker ports of {node} are blocked")
    with block_worker_ports(node):
        wait_until(f"{node} reports blocked ports", lambda: node.metrics()["dunlin_worker_routes_blocked"] > 0)
    note("healed")
    wait_until(f"{node} uses its ports again", lambda: node.metrics()["dunlin_worker_routes_blocked"] == 0)


@fault(5, "nft")
def delay(cluster, random, note):
    ms = random.randint(20, 100)
    note(f"every packet takes {ms} ms")
    relay(cluster.nodes, 4, lambda: [ms / 1000])


@fault(5, "nft")
def loss(cluster, random, note):
    percent = random.randint(5, 25)
    note(f"{percent} % of the packets are lost")
    relay(cluster.nodes, 4, lambda: [] if random.randrange(100) < percent else [0])


@fault(5, "nft")
def reordering(cluster, random, note):
    note("packets take 0 to 40 ms and are reordered")
    relay(cluster.nodes, 4, lambda: [random.uniform(0, 0.04)])


@fault(5, "nft")
def duplication(cluster, random, note):
    note("every packet is duplicated within 500 ms")
    relay(cluster.nodes, 4, lambda: [0, random.uniform(0, 0.5)])


def mount_small_disk(cluster):
    """Prepares `full_disk`. Call it before the nodes start."""
    run("mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", cluster.nodes[-1].data)


@fault(10)
def full_disk(cluster, random, note):
    node = next(node for node in cluster.nodes if node.data.is_mount())
    note(f"the disk of {node} is filled to the last byte")
    with open(node.data / "ballast", "wb", buffering=0) as ballast:
        # The second pass fills the reserve that the node has released.
        for _ in range(2):
            try:
                while True:
                    ballast.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            wait_until(f"{node} rejects writes", lambda: node.status_of(node)["obstacle"])
            time.sleep(1.5)
    note("disk space is freed")
    (node.data / "ballast").unlink()


@contextmanager
def faulty_disk(node, injection, mark):
    """Injects a fault into the node's disk calls with strace. Enters once `mark` appears in strace's output."""
    trace = node.dir / "strace"
    trace.write_text("")
    with subprocess.Popen([ROOT / "tests/chaos/faulty-disk.sh", str(node.process.pid), injection, trace]) as strace:
        try:
            wait_until(f"a call of {node} gets {injection}", lambda: write_through(node) or mark in trace.read_text())
            yield
        finally:
            strace.terminate()


def write_succeeds(node):
    put = [node.bin / "dunlin", "put", str(time.time()), "x", "--host", node.ip]
    return subprocess.run(put, capture_output=True).returncode == 0


def write_through(node):
    """Makes the node call fsync, even if the checker's load has ended."""
    write_succeeds(node)


@fault(6, "strace")
def slow_sync(cluster, random, note):
    node, ms = random.choice(cluster.nodes), random.randint(100, 800)
    note(f"fsync calls of {node} take {ms} ms")
    with faulty_disk(node, f"delay_enter={ms}ms", "DELAYED"):
        time.sleep(4)


@fault(22, "strace")
def hung_disk(cluster, random, note):
    """The node must report its disk, go on coordinating, and recover without a restart."""
    node, observer = random.sample(cluster.nodes, 2)
    note(f"the disk of {node} hangs")
    # A call that hangs has no result, so the mark is the start of its arguments.
    with faulty_disk(node, "hang", "("):
        wait_until(f"{observer} reports the disk", lambda: observer.status_of(node)["obstacle"] == "disk_stalled")
        wait_until(f"a write through {node} succeeds", lambda: write_succeeds(node))
        time.sleep(random.uniform(4, 10))
    note("the disk works again")


@fault(6, "strace")
def failed_sync(cluster, random, note):
    node = random.choice(cluster.restartable())
    note(f"fsync calls of {node} fail with EIO")
    with faulty_disk(node, "error=EIO", "INJECTED"):
        wait_until(
            f"{node} closes its log", lambda: write_through(node) or node.status_of(node)["obstacle"] == "log_closed"
        )
    time.sleep(2)
    note(f"{node} is restarted")
    node.kill()
    node.start()


def wait_skew_measured(node, observer, seconds):
    wait_until(
        f"{observer} detects the clock skew",
        lambda: abs(int(observer.status_of(node)["clock_ahead_us"] or 0) / 1e6 - seconds) < 5,
    )


@fault(10, "libfaketime")
def clock_skew(cluster, random, note):
    node, observer = random.sample(cluster.nodes, 2)
    seconds = random.choice([-3600, -30, 30, 3600])
    note(f"the clock of {node} is off by {seconds:+} s")
    cluster.restart(node, LD_PRELOAD=FAKETIME, FAKETIME=f"{seconds:+}", FAKETIME_DONT_FAKE_MONOTONIC="1")
    wait_skew_measured(node, observer, seconds)
    time.sleep(3)
    note("the clock is correct again")
    cluster.restart(node)


@fault(15, "libfaketime")
def clock_jump(cluster, random, note):
    """Sets the clock of a running node forwards and backwards."""
    node, observer = random.sample(cluster.nodes, 2)
    offset, staged = node.dir / "clock", node.dir / "clock.new"
    offset.write_text("+0")
    cluster.restart(
        node,
        LD_PRELOAD=FAKETIME,
        FAKETIME_TIMESTAMP_FILE=str(offset),
        FAKETIME_CACHE_DURATION="1",
        FAKETIME_DONT_FAKE_MONOTONIC="1",
    )
    for seconds in (*random.sample([-3600, -30, 30, 3600], 2), 0):
        note(f"the clock of {node} jumps to an offset of {seconds:+} s")
        staged.write_text(f"{seconds:+}")
        staged.replace(offset)
        wait_skew_measured(node, observer, seconds)
        time.sleep(1)
    cluster.restart(node)


def ring_change(cluster, random, note):
    """Adds a node and decommissions it again, while a member is down. Needs three replicas of every keyspace."""
    absent, observer = random.sample(cluster.nodes, 2)
    note(f"kill -9 of {absent}")
    absent.kill()
    wait_marked_down(absent, observer)

    new = cluster.add()
    note(f"{new} joins")
    new.start()
    new.wait_ready()
    new.nodetool("--timeout", TIMEOUT, "wait", "joined")
    note(f"{new} is decommissioned")
    cluster.decommission(new)

    note(f"{absent} is started")
    absent.start()
