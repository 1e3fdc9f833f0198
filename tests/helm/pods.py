"""Runs the containers of a pod as plain processes, with the variables and files that its specification gives them.

Nothing is isolated. Instead, each container's mounts are moved below a directory of its own, and the pod's host names
and wildcard addresses are replaced by a loopback address. As a program, this file stands in for `kubectl exec`.
"""

import base64
import json
import os
import random
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

NETWORK = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"


def wait_until(what, condition, seconds=300):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(0.2)


def address(ordinal):
    return f"{NETWORK}.{int(ordinal) + 1}"


def relocate(text, root, mounts):
    """Moves the paths of a container's mounts below its root."""
    return re.sub("|".join(map(re.escape, mounts)), lambda found: f"{root}{found[0]}", text) if mounts else text


def expand(text, variables):
    """Expands $(NAME) and $$ as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


class Pod:
    """A running pod. `get(kind, name)` returns a Secret or ConfigMap, and `claim(name)` the directory of a volume."""

    def __init__(self, pod, directory, get, claim, variables=None):
        self.name, self.labels, self.spec = pod["metadata"]["name"], pod["metadata"]["labels"], pod["spec"]
        self.directory, self.get, self.claim, self.variables = directory, get, claim, variables or {}
        self.is_node = self.labels["app.kubernetes.io/component"] == "node"
        self.ip = address(self.name.rpartition("-")[2]) if self.is_node else "127.0.0.1"
        directory.mkdir(parents=True)
        for container in self.spec.get("initContainers", []):
            process, links = self.start(container)
            assert process.wait() == 0, self.log()
            # A mount inside a shared volume does not outlast its container.
            for link in reversed(links):
                link.unlink()
        self.processes = [self.start(container)[0] for container in self.spec["containers"]]

    def value(self, variable, container):
        source = variable["valueFrom"]
        if "resourceFieldRef" in source:
            return container["resources"]["requests"]["cpu"]
        path = source["fieldRef"]["fieldPath"]
        if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
            return self.labels.get(label[1], "")
        return {"metadata.name": self.name, "status.podIP": self.ip}[path]

    def localise(self, text):
        text = re.sub(r"[\w-]+-(\d+)(\.[\w-]+-nodes)?:7000", lambda found: f"{address(found[1])}:7000", text)
        return text.replace("0.0.0.0:", f"{self.ip}:")

    def volume(self, name, rewrite):
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == name)
        if "persistentVolumeClaim" in volume:
            return self.claim(volume["persistentVolumeClaim"]["claimName"])
        files = {}
        if "secret" in volume:
            data = self.get("Secret", volume["secret"]["secretName"])["data"]
            files = {key: base64.b64decode(value).decode() for key, value in data.items()}
        elif "configMap" in volume:
            files = {
                key: rewrite(text) for key, text in self.get("ConfigMap", volume["configMap"]["name"])["data"].items()
            }
        directory = self.directory / "volumes" / name
        directory.mkdir(parents=True, exist_ok=True)
        for key, text in files.items():
            if not (directory / key).exists():
                (directory / key).touch(mode=0o600)
                (directory / key).write_text(text)
                (directory / key).chmod(volume.get("secret", {}).get("defaultMode", 0o644))
        return directory

    def start(self, container):
        root = self.directory / container["name"]
        mounts = [mount["mountPath"] for mount in container.get("volumeMounts", [])]

        def rewrite(text):
            return self.localise(relocate(text, root, mounts))

        variables = {}
        for variable in container.get("env", []):
            value = expand(variable["value"], variables) if "value" in variable else self.value(variable, container)
            variables[variable["name"]] = value
        links = []
        for mount in container.get("volumeMounts", []):
            part = mount.get("subPath") or expand(mount.get("subPathExpr", ""), variables)
            link = root / mount["mountPath"].lstrip("/")
            link.parent.mkdir(parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(self.volume(mount["name"], rewrite) / part)
            links.append(link)
        command = [*container.get("command", ["dunlin"]), *container.get("args", [])]
        command = [rewrite(expand(part, variables)) for part in command]
        variables = {name: rewrite(value) for name, value in variables.items()}
        variables |= {
            "PATH": os.environ["PATH"],
            "DUNLIN_HOST": self.ip,
            "DUNLIN_ADMIN_HOST": self.ip,
            **self.variables,
        }
        root.with_suffix(".json").write_text(json.dumps([variables, str(root), mounts]))
        with (self.directory / "log").open("a") as log:
            return subprocess.Popen(command, env=variables, stdout=log, stderr=log), links

    def restart_sidecars(self):
        """Restarts the containers after the first that have exited. Returns whether all were running."""
        exited = [index for index, process in enumerate(self.processes) if index and process.poll() is not None]
        for index in exited:
            self.processes[index] = self.start(self.spec["containers"][index])[0]
        return not exited

    def log(self):
        return (self.directory / "log").read_text()

    def passes(self, probe):
        container = self.spec["containers"][0]
        request = container[probe]["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == request["port"])
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(f"http://{self.ip}:{port}{request['path']}", timeout=5).close()
        except OSError:
            return False
        return True

    def command(self, *command):
        """Returns the command line that runs a command in the node's container."""
        return [sys.executable, __file__, self.directory, "--container", "dunlin", "--", *command]

    def stop(self):
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()


def execute(directory, _flag, container, _separator, *command):
    variables, root, mounts = json.loads(Path(directory, f"{container}.json").read_text())
    os.execvpe(command[0], [relocate(part, root, mounts) for part in command], variables)


if __name__ == "__main__":
    execute(*sys.argv[1:])
