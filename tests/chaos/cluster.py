"""Real node processes in namespaces of their own, where ports, firewall rules and mounts disturb nobody."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Longest wait for anything, in seconds: machines are slow and shared.
PATIENCE = 240
# Flushes, compactions and recycled log segments happen even at a low request rate.
SMALL_STORE = {"memtable_size": "1 MiB", "log_segment_size": "4 MiB", "log_size_max": "32 MiB", "block_cache_size": "8 MiB"}


class Failed(Exception):
    """What was expected did not happen."""


def run(*command, **options):
    """The standard output of a command that has to succeed."""
    command = [str(word) for word in command]
    done = subprocess.run(command, capture_output=True, text=True, **{"timeout": PATIENCE, **options})
    if done.returncode:
        raise Failed(f"{' '.join(command)}: exit status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(what, holds):
    """Polls; a node that cannot be reached counts as "not yet"."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except OSError:
            pass
        time.sleep(0.2)
    raise Failed(f"gave up waiting until {what}")


def binaries():
    """The folder in DUNLIN_BIN_DIR, or else that of a release build."""
    if "DUNLIN_BIN_DIR" not in os.environ:
        subprocess.run(["cargo", "build", "--release", "--locked", "--bins"], cwd=ROOT, check=True)
        os.environ["DUNLIN_BIN_DIR"] = str(ROOT / "target/release")
    return Path(os.environ["DUNLIN_BIN_DIR"]).resolve()


def isolate():
    """Runs this program again in new network, mount and process namespaces. No process outlives it there."""
    binaries()
    if os.environ.get("DUNLIN_ISOLATED") and os.getpid() == 1:
        run("ip", "link", "set", "lo", "up")
        return
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    unshare += ["--map-root-user"] if os.geteuid() else []
    if subprocess.run([*unshare, "true"]).returncode:
        sys.exit("this needs Linux namespaces: run it as root, or allow unprivileged user namespaces")
    os.environ.update(DUNLIN_ISOLATED="1", PATH=os.environ["PATH"] + ":/usr/sbin:/sbin")
    os.execvp("unshare", [*unshare, sys.executable, "-u", *sys.argv])


class Node:
    """One `dunlin server` on the default ports of its own address."""

    def __init__(self, cluster, number):
        self.name, self.ip = f"n{number}", f"{cluster.network}.{number}"
        self.bin, self.dir = cluster.bin, cluster.dir / self.name
        self.data, self.log, self.config = self.dir / "data", self.dir / "log", self.dir / "dunlin.toml"
        self.process = None
        self.data.mkdir(parents=True)
        certs = cluster.dir / "certs"
        run(self.bin / "dunlin", "certs", "issue", self.name, "--san", self.ip, "--dir", certs)
        sections = {
            "cluster": {"seeds": [f"{cluster.network}.{seed}:7000" for seed in (1, 2)]},
            "node": {"name": self.name, "data_dir": self.data},
            "internode": {"address": f"{self.ip}:7000", "ca": certs / "ca.crt",
                          "certificate": certs / f"{self.name}.crt", "key": certs / f"{self.name}.key"},
            "client": {"address": f"{self.ip}:9041", "allow_plaintext": True},
            "admin": {"address": f"{self.ip}:7199"},
            "storage": cluster.storage,
            "log": {"file": self.log},
        }
        self.config.write_text("".join(f"{section}.{key} = {json.dumps(value, default=str)}\n"
                                       for section, keys in sections.items() for key, value in keys.items()))

    def __str__(self):
        return self.name

    def start(self, **environment):
        with self.log.open("a") as log:
            self.process = subprocess.Popen([self.bin / "dunlin", "server", "--config", self.config],
                                            stdin=subprocess.DEVNULL, stderr=log, env={**os.environ, **environment})

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(PATIENCE):
            raise Failed(f"{self} answered SIGTERM with exit status {self.process.returncode}")

    def get(self, path):
        if self.process.poll() is not None:
            raise Failed(f"{self} has ended with exit status {self.process.returncode}: see {self.log}")
        with closing(HTTPConnection(self.ip, 7199, timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def status(self):
        return json.loads(self.get("/api/v1/status"))

    def sees(self, other):
        """The other node's row in this one's `nodetool status`."""
        return next(row for row in self.status()["nodes"] if row["name"] == other.name)

    def metrics(self):
        lines = (line.rsplit(" ", 1) for line in self.get("/metrics").splitlines() if not line.startswith("#"))
        return {series: float(value) for series, value in lines}

    def nodetool(self, *words):
        return run(self.bin / "nodetool", "--host", self.ip, *words)

    def dunlin(self, *words, **options):
        return run(self.bin / "dunlin", *words, "--host", self.ip, **options)

    def execute(self, statement):
        return run(self.bin / "dunlin", "shell", self.ip, "--timeout", PATIENCE, "-e", statement)


class Cluster:
    """A context: on leaving it all nodes end, and their folder is kept only after a failure."""

    network = "127.0.0"
    node_class = Node

    def __init__(self, size, bin=None, storage=SMALL_STORE):
        self.bin, self.storage = bin or binaries(), storage
        self.dir = Path(tempfile.mkdtemp(prefix="dunlin-cluster."))
        run(self.bin / "dunlin", "certs", "init", "--dir", self.dir / "certs")
        self.nodes = []
        for _ in range(size):
            self.add()

    def add(self):
        self.nodes.append(self.node_class(self, len(self.nodes) + 1))
        return self.nodes[-1]

    def start(self):
        for node in self.nodes:
            node.start()
        self.wait_healthy()

    def wait_healthy(self):
        """Until every node sees every node serve, under one layout."""
        def is_healthy(status):
            serving = [row for row in status["nodes"] if row["up"] and row["state"] == "normal" and not row["obstacle"]]
            return len(serving) == len(self.nodes) and status["layout"]["active"] == 1
        wait_until("all nodes serve", lambda: all(is_healthy(node.status()) for node in self.nodes))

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
        if error is None:
            shutil.rmtree(self.dir)
            return
        print(f"logs and histories are kept in {self.dir}", file=sys.stderr)
        if kind is Failed:
            sys.exit(f"FAILED: {error}")
