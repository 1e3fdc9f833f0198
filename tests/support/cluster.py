"""The cluster launcher of all Python tests (chaos, upgrade, book, clients): real node processes on loopback
addresses."""

import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Timeout of every wait, in seconds; generous, because test machines are often slow and shared.
TIMEOUT = 240
# Small enough that flushes, compactions and log segment recycling happen even at a low request rate.
SMALL_STORE = {
    "storage": {
        "memtable_size": "1 MiB",
        "log_segment_size": "4 MiB",
        "log_size_max": "32 MiB",
        "block_cache_size": "8 MiB",
    },
}


class Failed(Exception):
    """A test expectation was not met."""


def run(*command, **options):
    """Runs a command and returns its standard output. Raises Failed if its exit status is not 0."""
    command = [str(argument) for argument in command]
    done = subprocess.run(command, capture_output=True, text=True, **{"timeout": TIMEOUT, **options})
    if done.returncode:
        raise Failed(f"{' '.join(command)}: exit status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(what, condition):
    """Polls until the condition is true. An unreachable node counts as false."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError, HTTPException:
            pass
        time.sleep(0.2)
    raise Failed(f"timed out waiting until {what}")


def binaries(profile="release"):
    """Returns the directory in DUNLIN_BIN_DIR, or builds the binaries with this cargo profile."""
    if "DUNLIN_BIN_DIR" not in os.environ:
        targets = ["--workspace", "--bin=dunlin", "--bin=nodetool", "--bin=dunlin-sim"]
        subprocess.run(["cargo", "build", "--locked", f"--profile={profile}", *targets], cwd=ROOT, check=True)
        os.environ["DUNLIN_BIN_DIR"] = str(ROOT / "target" / ("debug" if profile == "test" else profile))
    return Path(os.environ["DUNLIN_BIN_DIR"]).resolve()


def add_workers_option(parser):
    """Adds `--workers`. Its default is DUNLIN_NODE__WORKERS, or else 1."""
    parser.add_argument(
        "--workers",
        type=int,
        choices=range(1, 33),
        metavar="N",
        default=int(os.environ.get("DUNLIN_NODE__WORKERS") or 1),
        help="workers of each node (default: 1)",
    )


def isolate():
    """Restarts this program in new network, mount and PID namespaces, so no port, rule, mount or process leaks out."""
    binaries()
    if os.environ.get("DUNLIN_ISOLATED") and os.getpid() == 1:
        run("ip", "link", "set", "lo", "up")
        return
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    unshare += ["--map-root-user"] if os.geteuid() else []
    if subprocess.run([*unshare, "true"]).returncode:
        sys.exit("this needs Linux namespaces: run it as root, or allow unprivileged user namespaces")
    os.environ.update(DUNLIN_ISOLATED="1", PATH=os.environ["PATH"] + ":/usr/sbin:/sbin")
    os.execvp("unshare", [*unshare, sys.executable, "-u", *sys.orig_argv[1:]])


def free_network():
    """Returns the first three bytes of a loopback subnet that no other cluster uses."""
    for _ in range(100):
        network = f"127.{random.randint(1, 254)}.{random.randint(0, 255)}"
        with suppress(OSError), socket.create_server((f"{network}.1", 9042)):
            return network
    sys.exit("no free loopback address: the tests need all of 127.0.0.0/8")


class Node:
    """One `dunlin server` on the default ports of its own address."""

    def __init__(self, cluster, number):
        self.name, self.ip = f"n{number}", f"{cluster.network}.{number}"
        self.bin, self.dir = cluster.bin, cluster.dir / self.name
        self.data, self.log, self.config = self.dir / "data", self.dir / "log", self.dir / "dunlin.toml"
        self.process = None
        # Environment variables for every start.
        self.environment = {}
        self.data.mkdir(parents=True)
        certs = cluster.dir / "certs"
        if not (certs / f"{self.name}.crt").exists():
            run(self.bin / "dunlin", "certs", "issue", self.name, "--san", self.ip, "--dir", certs)
        sections = {
            "cluster": {"seeds": [f"{cluster.network}.{seed}:7000" for seed in (1, 2)]},
            "node": {"name": self.name, "data_dir": self.data},
            "internode": {
                "address": f"{self.ip}:7000",
                "ca": certs / "ca.crt",
                "certificate": certs / f"{self.name}.crt",
                "key": certs / f"{self.name}.key",
            },
            "client": {"address": f"{self.ip}:9041", "allow_plaintext": True},
            "admin": {"address": f"{self.ip}:7199"},
            "log": {"file": self.log},
        }
        for section, keys in cluster.settings.items():
            sections.setdefault(section, {}).update(keys)
        self.config.write_text(
            "".join(
                f"{section}.{key} = {json.dumps(value, default=str)}\n"
                for section, keys in sections.items()
                for key, value in keys.items()
            )
        )

    def __str__(self):
        return self.name

    def start(self, *arguments, **environment):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [self.bin / "dunlin", "server", "--config", self.config, *arguments],
                stdin=subprocess.DEVNULL,
                stderr=log,
                env={**os.environ, **self.environment, **environment},
            )

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(TIMEOUT):
            raise Failed(f"{self} exited with status {self.process.returncode} after SIGTERM")

    def get(self, path):
        """Returns the body of a successful GET request to the admin API. Raises HTTPException for other statuses."""
        if self.process.poll() is not None:
            raise Failed(f"{self} has exited with status {self.process.returncode}: see {self.log}")
        with closing(HTTPConnection(self.ip, 7199, timeout=TIMEOUT)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != 200:
                raise HTTPException(f"{self}: HTTP status {response.status} for {path}")
            return response.read().decode()

    def wait_ready(self):
        wait_until(f"{self} is ready", lambda: self.get("/health/ready") is not None)

    def status(self):
        return json.loads(self.get("/api/v1/status"))

    def status_of(self, other):
        """Returns the other node's row in this node's `nodetool status`."""
        return next(row for row in self.status()["nodes"] if row["name"] == other.name)

    def metrics(self):
        lines = (line.rsplit(" ", 1) for line in self.get("/metrics").splitlines() if not line.startswith("#"))
        return {series: float(value) for series, value in lines}

    def nodetool(self, *arguments):
        return run(self.bin / "nodetool", "--host", self.ip, *arguments)

    def dunlin(self, *arguments, **options):
        return run(self.bin / "dunlin", *arguments, "--host", self.ip, **options)

    def execute(self, statement):
        return run(self.bin / "dunlin", "shell", self.ip, "--timeout", TIMEOUT, "-e", statement)


class Cluster:
    """A context manager. On exit it kills all nodes, and deletes their directory unless there was an error."""

    network = "127.0.0"
    node_class = Node
    # Keeps the directory even without an error.
    keep_files = False
    # A node that `kill`, `rolling-restart` and `failed-sync` leave out.
    keeps_running = None

    def __init__(self, size, bin=None, settings=SMALL_STORE, network=None):
        """`settings` are configuration keys by section. Outside `isolate()`, pass a `network` from `free_network()`."""
        self.bin, self.settings, self.network = bin or binaries(), settings, network or self.network
        self.dir = Path(tempfile.mkdtemp(prefix="dunlin-cluster."))
        run(self.bin / "dunlin", "certs", "init", "--dir", self.dir / "certs")
        self.nodes = []
        for _ in range(size):
            self.add()

    def add(self):
        self.nodes.append(self.node_class(self, len(self.nodes) + 1))
        return self.nodes[-1]

    def decommission(self, node):
        node.nodetool("--timeout", TIMEOUT, "decommission", "--wait")
        self.destroy(node)

    def destroy(self, node):
        node.kill()
        self.nodes.remove(node)
        shutil.rmtree(node.dir)

    def start(self):
        for node in self.nodes:
            node.start()
        self.wait_healthy()

    def wait_healthy(self):
        """Waits until every node reports all nodes as serving, with no layout change in progress."""

        def is_healthy(status):
            serving = [row for row in status["nodes"] if row["up"] and row["state"] == "normal" and not row["obstacle"]]
            return len(serving) == len(self.nodes) and status["layout"]["active"] == 1

        wait_until(
            "all nodes serve, and no topology change is in progress",
            lambda: all(is_healthy(node.status()) for node in self.nodes),
        )

    def restartable(self):
        return [node for node in self.nodes if node is not self.keeps_running]

    def restart(self, node, **environment):
        node.stop()
        node.start(**environment)
        self.wait_healthy()

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        for node in self.nodes:
            node.kill()
            if node.data.is_mount():
                run("umount", node.data)
        if error is None and not self.keep_files:
            shutil.rmtree(self.dir)
            return
        print(f"logs and histories are kept in {self.dir}", file=sys.stderr)
        if kind is Failed:
            sys.exit(f"FAILED: {error}")
