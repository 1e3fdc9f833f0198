"""Nodes in containers of the project's image, for the one fault that needs them: a disconnected network interface."""

import os
import subprocess
import time

from tests.chaos.faults import wait_marked_down
from tests.support.cluster import ROOT, Cluster, Node, run

NETWORK = f"dunlin-chaos-{os.getpid()}"


class Container(Node):
    def start(self):
        directory = self.dir.parent
        run(
            "docker",
            "create",
            "--name",
            f"{NETWORK}-{self}",
            "--network",
            NETWORK,
            "--ip",
            self.ip,
            "--no-healthcheck",
            "--user",
            os.getuid(),
            "--volume",
            f"{directory}:{directory}",
            "dunlin:local",
            "server",
            "--config",
            self.config,
        )
        self.process = subprocess.Popen(["docker", "start", "--attach", f"{NETWORK}-{self}"])

    def nodetool(self, *arguments):
        # The admin port accepts changes only from the node's own machine.
        return run("docker", "exec", f"{NETWORK}-{self}", "nodetool", "--host", self.ip, *arguments)

    def kill(self):
        run("docker", "rm", "--force", "--volumes", f"{NETWORK}-{self}")
        super().kill()


class Containers(Cluster):
    # From the range that RFC 2544 reserves for tests.
    network = f"198.18.{os.getpid() % 256}"
    node_class = Container

    def add(self):
        self.settings = {**self.settings, "client": {"allow_anonymous": True}}
        return super().add()

    def start(self):
        run(ROOT / "docker/build.sh")
        run("docker", "network", "create", f"--subnet={self.network}.0/24", f"--gateway={self.network}.254", NETWORK)
        super().start()

    def __exit__(self, *exception):
        try:
            super().__exit__(*exception)
        finally:
            run("docker", "network", "rm", "--force", NETWORK)


def disconnect(cluster, random, note):
    node, observer = random.sample(cluster.nodes, 2)
    note(f"docker network disconnect of {node}")
    run("docker", "network", "disconnect", NETWORK, f"{NETWORK}-{node}")
    wait_marked_down(node, observer)
    time.sleep(random.uniform(1, 3))
    note("connected again")
    run("docker", "network", "connect", "--ip", node.ip, NETWORK, f"{NETWORK}-{node}")


FAULTS = {"disconnect": (12, "docker", disconnect)}
