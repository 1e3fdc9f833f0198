"""Three node processes of `dunlin local` on loopback addresses of their own, which can be killed and started again."""
import http.client
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import time

# Longest wait for a node; machines are slow and shared.
PATIENCE = 60
NODES = 3


def free_addresses():
    """All nodes have one port, since drivers expect so, on addresses that nobody uses. The last is for one that joins."""
    for _ in range(100):
        start = f"127.{random.randint(1, 254)}.{random.randint(0, 255)}."
        addresses = [f"{start}{n}" for n in range(1, NODES + 2)]
        try:
            for address in addresses:
                socket.create_server((address, 9042)).close()
            return addresses
        except OSError:
            continue
    raise SystemExit("no free loopback addresses: does this system have all of 127.0.0.0/8?")


class Cluster:
    def __init__(self, dunlin, folder, superuser, partitioner):
        """With a superuser's password clients have to log in."""
        self.dunlin, self.folder, self.again = dunlin, pathlib.Path(folder), {}
        self.folder.mkdir()
        self.partitioner = partitioner
        self.environment = {**os.environ, "DUNLIN_CLUSTER__PARTITIONER": partitioner}
        if superuser:
            (self.folder / "superuser").write_text(superuser, encoding="utf-8")
            self.environment["DUNLIN_CLIENT__SUPERUSER_FILE"] = str(self.folder / "superuser")
        *self.addresses, self.spare = free_addresses()
        command = [dunlin, "local", "--nodes", str(NODES), "--first-ip", self.addresses[0], "--dir", folder]
        self.log = open(self.folder / "local.log", "w", encoding="utf-8")
        self.launcher = subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=self.log, text=True)
        self.pids = {}
        for line in self.launcher.stdout:
            fields = line.split()
            if fields[:1] == ["ready"]:
                break
            if fields and fields[0] in {f"n{n}" for n in range(1, NODES + 1)}:
                self.pids[int(fields[0][1:])] = int(fields[5])
        if len(self.pids) != NODES:
            raise SystemExit(f"dunlin local did not start: {(self.folder / 'local.log').read_text()}")

    def kill(self, node):
        if node in self.again:
            self.again[node].kill()
            self.again.pop(node).wait()
            return
        os.kill(self.pids[node], signal.SIGKILL)
        # Its launcher takes note of its end.
        self.wait(f"node {node} to end", lambda: not pathlib.Path(f"/proc/{self.pids[node]}").exists())

    def start(self, node):
        log = open(self.folder / f"again-{node}.log", "a", encoding="utf-8")
        command = [self.dunlin, "server", "--config", self.folder / f"n{node}" / "dunlin.toml"]
        self.again[node] = subprocess.Popen(command, env=self.environment, stdout=subprocess.DEVNULL, stderr=log)
        self.wait(f"node {node} to serve", lambda: self.serves(node))

    def join(self, node):
        own, certificates = self.folder / f"n{node}", self.folder / "certs"
        if not (certificates / f"n{node}.crt").exists():
            issue = [self.dunlin, "certs", "issue", f"n{node}", "--san", self.spare, "--dir", certificates]
            subprocess.run(issue, check=True, stdout=subprocess.DEVNULL)
        shutil.rmtree(own, ignore_errors=True)
        (own / "data").mkdir(parents=True)
        config = re.sub(r"\bn1\b", f"n{node}", (self.folder / "n1" / "dunlin.toml").read_text(encoding="utf-8"))
        (own / "dunlin.toml").write_text(re.sub(r'(?m)^address = "[\d.]+', f'address = "{self.spare}', config), encoding="utf-8")
        self.start(node)

    def leave(self, node):
        decommission = ["nodetool", "--host", self.spare, "--timeout", str(PATIENCE), "decommission", "--wait"]
        subprocess.run(decommission, executable=self.dunlin, check=True, stdout=subprocess.DEVNULL)
        self.kill(node)

    def serves(self, node):
        admin = http.client.HTTPConnection([*self.addresses, self.spare][node - 1], 7199, timeout=2)
        try:
            admin.request("GET", "/health/ready")
            return admin.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            admin.close()

    def wait(self, what, is_so):
        end = time.monotonic() + PATIENCE
        while not is_so():
            if time.monotonic() > end:
                raise TimeoutError(f"waited {PATIENCE} s for {what}")
            time.sleep(0.05)

    def close(self):
        for process in [*self.again.values(), self.launcher]:
            process.terminate()
        for process in [*self.again.values(), self.launcher]:
            process.wait()
        self.log.close()
