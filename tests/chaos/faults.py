"""The faults. Each makes sure that it took effect, and undoes itself."""

import errno
import glob
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager

from cluster import run, wait_until
from network import cut, relay

# By name: about how many seconds it takes, the tool that it needs, and `inject(cluster, random, note)`.
FAULTS = {}
FAKETIME = next(iter(glob.glob("/usr/lib*/**/faketime/libfaketimeMT.so.1")), None)


def fault(seconds, needs=None):
    def register(inject):
        FAULTS[inject.__name__.replace("_", "-")] = (seconds, needs, inject)
    return register


def lacks(name, bin):
    """What this fault needs and this machine does not have, if anything."""
    needs = FAULTS[name][1]
    if needs != "libfaketime":
        return needs if needs and not shutil.which(needs) else None
    is_dynamic = b"libc.so" in subprocess.run(["ldd", bin / "dunlin"], capture_output=True).stdout
    return None if FAKETIME and is_dynamic else "libfaketime and a dynamically linked build"


def names(nodes):
    return ", ".join(map(str, nodes))


def wait_missed(node, witness):
    wait_until(f"{witness} takes {node} for down", lambda: not witness.sees(node)["up"])


@fault(7)
def kill(cluster, random, note):
    """Three times in a row, so also while the node recovers."""
    node = random.choice(cluster.nodes)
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
    node, witness = random.sample(cluster.nodes, 2)
    note(f"SIGSTOP of {node}")
    node.process.send_signal(signal.SIGSTOP)
    wait_missed(node, witness)
    time.sleep(random.uniform(0, 2))
    note(f"SIGCONT of {node}")
    node.process.send_signal(signal.SIGCONT)


@fault(8)
def rolling_restart(cluster, random, note):
    for node in random.sample(cluster.nodes, len(cluster.nodes)):
        note(f"SIGTERM and start of {node}")
        cluster.restart(node)


@fault(10, "nft")
def partition(cluster, random, note):
    few = random.sample(cluster.nodes, random.randint(1, len(cluster.nodes) // 2))
    rest = [node for node in cluster.nodes if node not in few]
    note(f"{names(few)} cut off from {names(rest)}")
    with cut((few, rest), (rest, few)):
        wait_missed(few[0], rest[0])
        time.sleep(random.uniform(1, 3))
    note("healed")


@fault(8, "nft")
def one_way(cluster, random, note):
    sender, *receivers = random.sample(cluster.nodes, random.randint(2, len(cluster.nodes)))
    note(f"nothing gets from {sender} to {names(receivers)}")
    with cut(([sender], receivers)):
        time.sleep(6)
    note("healed")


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
    note("packets take 0 to 40 ms and overtake each other")
    relay(cluster.nodes, 4, lambda: [random.uniform(0, 0.04)])


@fault(5, "nft")
def duplication(cluster, random, note):
    note("every packet comes again within 500 ms")
    relay(cluster.nodes, 4, lambda: [0, random.uniform(0, 0.5)])


def mount_small_disk(cluster):
    """For `full_disk`, before the nodes start."""
    run("mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", cluster.nodes[-1].data)


@fault(10)
def full_disk(cluster, random, note):
    node = next(node for node in cluster.nodes if node.data.is_mount())
    note(f"the disk of {node} is filled to the last byte")
    with open(node.data / "ballast", "wb", buffering=0) as ballast:
        # The second time takes the reserve that the node has given up.
        for _ in range(2):
            try:
                while True:
                    ballast.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            wait_until(f"{node} refuses writes", lambda: node.sees(node)["obstacle"])
            time.sleep(1.5)
    note("there is room again")
    (node.data / "ballast").unlink()


@contextmanager
def syncs(node, injection, mark):
    """Has strace tamper with the node's syncs; enters once its output shows the mark of that."""
    trace = node.dir / "strace"
    trace.write_text("")
    strace = subprocess.Popen(["strace", "-fqq", "-o", trace, "-p", str(node.process.pid),
                               "-e", "trace=fsync,fdatasync", "-e", f"inject=fsync,fdatasync:{injection}"])
    wait_until(f"a sync of {node} is {mark}", lambda: write_through(node) or mark in trace.read_text())
    yield
    strace.terminate()
    strace.wait()


def write_through(node):
    """Gives the node something to sync, even if the checker's load has ended."""
    subprocess.run([node.bin / "dunlin", "put", str(time.time()), "x", "--host", node.ip], capture_output=True)


@fault(6, "strace")
def slow_sync(cluster, random, note):
    node, ms = random.choice(cluster.nodes), random.randint(100, 800)
    note(f"syncs of {node} take {ms} ms")
    with syncs(node, f"delay_enter={ms}ms", "DELAYED"):
        time.sleep(4)


@fault(6, "strace")
def failed_sync(cluster, random, note):
    node = random.choice(cluster.nodes)
    note(f"syncs of {node} fail with EIO")
    with syncs(node, "error=EIO", "INJECTED"):
        wait_until(f"{node} closes its log", lambda: write_through(node) or node.sees(node)["obstacle"] == "log_closed")
    time.sleep(2)
    note(f"{node} is started again")
    node.kill()
    node.start()


@fault(10, "libfaketime")
def clock_skew(cluster, random, note):
    node, witness = random.sample(cluster.nodes, 2)
    seconds = random.choice([-3600, -30, 30, 3600])
    note(f"the clock of {node} is off by {seconds:+} s")
    cluster.restart(node, LD_PRELOAD=FAKETIME, FAKETIME=f"{seconds:+}", FAKETIME_DONT_FAKE_MONOTONIC="1")
    wait_until(f"{witness} notices", lambda: abs(int(witness.sees(node)["clock_ahead_us"] or 0) / 1e6 - seconds) < 5)
    time.sleep(3)
    note("it is right again")
    cluster.restart(node)
