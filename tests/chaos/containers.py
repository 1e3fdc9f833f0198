"""Nodes in containers of the project's image, for the one fault that needs them: a network interface that goes away."""

import os
import subprocess
import time

from cluster import ROOT, Cluster, Node, run
from faults import wait_missed

NETWORK = f"dunlin-chaos-{os.getpid()}"


class Container(Node):
    def start(self):
        folder = self.dir.parent
        run("docker", "create", "--name", f"{NETWORK}-{self}", "--network", NETWORK, "--ip", self.ip, "--no-healthcheck",
            "--user", os.getuid(), "--volume", f"{folder}:{folder}", "dunlin:local", "server", "--config", self.config)
        self.process = subprocess.Popen(["docker", "start", "--attach", f"{NETWORK}-{self}"])

    def kill(self):
        run("docker", "rm", "--force", "--volumes", f"{NETWORK}-{self}")
        super().kill()


class Containers(Cluster):
    # Of the range that RFC 2544 sets aside for tests.
    network = f"198.18.{os.getpid() % 256}"
    node_class = Container

    def start(self):
        run(ROOT / "docker/build.sh")
        run("docker", "network", "create", f"--subnet={self.network}.0/24", f"--gateway={self.network}.254", NETWORK)
        super().start()

    def __exit__(self, *how):
        try:
            super().__exit__(*how)
        finally:
            run("docker", "network", "rm", "--force", NETWORK)


def disconnect(cluster, random, note):
    node, witness = random.sample(cluster.nodes, 2)
    note(f"docker network disconnect of {node}")
    run("docker", "network", "disconnect", NETWORK, f"{NETWORK}-{node}")
    wait_missed(node, witness)
    time.sleep(random.uniform(1, 3))
    note("connected again")
    run("docker", "network", "connect", "--ip", node.ip, NETWORK, f"{NETWORK}-{node}")


FAULTS = {"disconnect": (12, "docker", disconnect)}
