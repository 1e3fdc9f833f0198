"""Starts real nodes from the chart's rendered objects."""

import base64
import json
import os
import shutil
import socket
import ssl
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from tests.helm.chart import VARIANTS, render, run
from tests.helm.pods import Pod, wait_until

# An endpoint of the admin API that shows statements.
PRIVATE_PATH = "/api/v1/queries"


def start(values, directory, stack):
    """Starts the pods of the StatefulSet, each in a zone of its own, and returns them with the rendered objects."""
    objects = render(values)
    spec = objects["StatefulSet", "dunlin"]["spec"]

    def claim(name):
        (directory / name).mkdir(exist_ok=True)
        return directory / name

    pods = []
    for ordinal in range(spec["replicas"]):
        name, pod = f"dunlin-{ordinal}", spec["template"]
        labels = {**pod["metadata"]["labels"], "topology.kubernetes.io/zone": f"zone-{ordinal}"}
        data = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}"}}
        volumes = [*pod["spec"]["volumes"], data]
        pod = {"metadata": {"name": name, "labels": labels}, "spec": {**pod["spec"], "volumes": volumes}}
        pods.append(Pod(pod, directory / name, lambda *key: objects[key], claim))
        stack.callback(pods[-1].stop)

    def is_ready(pod):
        assert all(process.poll() is None for process in pod.processes), pod.log()
        return pod.passes("readinessProbe")

    wait_until("the pods are ready", lambda: all(map(is_ready, pods)))
    assert all(pod.passes("startupProbe") and pod.passes("livenessProbe") for pod in pods)
    return pods, objects


def cql(pod, statements):
    return run(*pod.command("dunlin", "shell", "--user", "admin", "--format", "tsv", "-e", statements))


def racks(pod):
    """Returns the rack of each member, by name."""
    status = json.loads(run(*pod.command("nodetool", "--format", "json", "status")))
    return {node["name"]: node["rack"] for node in status["nodes"] if node["state"] == "normal"}


def check_keys(pod, objects):
    """Checks that the node's container can read none of the chart's private keys but its own."""
    tree = os.walk(pod.directory / "dunlin/etc", followlinks=True)
    readable = [open(os.path.join(parent, name), "rb").read() for parent, _, names in tree for name in names]
    secrets = [item["data"] for (kind, _), item in objects.items() if kind == "Secret"]
    keys = [
        name for data in secrets for name in data if name.endswith(".key") and base64.b64decode(data[name]) in readable
    ]
    assert keys == [f"{pod.name}.key"], keys


def tls_context(objects):
    context = ssl.create_default_context(cadata=objects["ConfigMap", "dunlin-client-ca"]["data"]["ca.crt"])
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


def check_http_ports(pod, objects):
    """Checks that the metrics port needs no token and shows nothing else, that the admin port needs TLS and the
    token, and that the clients' HTTP port needs a login and accepts the Service's names."""

    def status(port, path, host, context=None, **headers):
        with closing(HTTPConnection(host, port)) as connection:
            plain = socket.create_connection((pod.ip, port), timeout=60)
            connection.sock = context.wrap_socket(plain, server_hostname=host) if context else plain
            try:
                connection.request("GET", path, headers=headers)
                return connection.getresponse().status
            except ConnectionError, HTTPException:
                return None

    token = "Bearer " + base64.b64decode(objects["Secret", "dunlin-logins"]["data"]["admin-token"]).decode().strip()
    assert status(9180, "/metrics", pod.ip) == 200
    assert status(9180, PRIVATE_PATH, pod.ip, Authorization=token) == 404
    assert status(7199, PRIVATE_PATH, pod.ip, Authorization=token) != 200
    for host in [pod.ip, "localhost", f"{pod.name}.dunlin-nodes.db.svc.cluster.local"]:
        assert status(7199, PRIVATE_PATH, host, tls_context(objects)) == 401, host
        assert status(7199, PRIVATE_PATH, host, tls_context(objects), Authorization=token) == 200, host

    password = base64.b64decode(objects["Secret", "dunlin-logins"]["data"]["superuser"]).strip()
    login = "Basic " + base64.b64encode(b"admin:" + password).decode()
    for host in [pod.ip, "dunlin", "dunlin.db", "dunlin.db.svc.cluster.local", f"{pod.name}.dunlin-nodes"]:
        assert status(9040, "/v1/dunlin/kv", host, tls_context(objects)) == 401, host
        assert status(9040, "/v1/dunlin/kv", host, tls_context(objects), Authorization=login) == 200, host


def check_names(pod, objects):
    context = tls_context(objects)

    def verifies(name):
        try:
            context.wrap_socket(socket.create_connection((pod.ip, 9042)), server_hostname=name).close()
        except ssl.SSLCertVerificationError:
            return False
        return True

    domains = ["", ".db", ".db.svc", ".db.svc.cluster.local"]
    names = [host + domain for host in ["dunlin", f"{pod.name}.dunlin-nodes"] for domain in domains]
    for name in [*names, pod.ip, "localhost", "10-1-2-3.dunlin.db.svc.cluster.local"]:
        assert verifies(name), name
    assert not verifies("dunlin-9.dunlin-nodes")


def check_full_disks(directory: Path) -> None:
    """Checks that pods with TLS and logins stay in the clients' Service when their disks are full, and return to it
    after a restart. Clients can read and delete."""
    directory.mkdir()
    with ExitStack() as stack:
        run("mount", "-t", "tmpfs", "-o", "size=400m", "dunlin-test", directory)
        stack.callback(run, "umount", directory)
        pods, _ = start({"config": {"storage": {"log_segment_size": "4 MiB"}}}, directory, stack)
        cql(pods[0], "".join(f"INSERT INTO dunlin.kv (key, value) VALUES ('{key}', 'milk');" for key in "ab"))
        with (directory / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(directory).free - (12 << 20))

        def is_full(pod: Pod) -> bool:
            return (
                "disk_full" in subprocess.run(pod.command("nodetool", "ready"), capture_output=True, text=True).stderr
            )

        wait_until("the disks are full", lambda: all(map(is_full, pods)))
        assert all(pod.passes("readinessProbe") and pod.passes("livenessProbe") for pod in pods)

        pods[2].stop()
        pods[2].processes = [pods[2].start(pods[2].spec["containers"][0])[0]]
        wait_until("the restarted pod is ready", lambda: pods[2].passes("readinessProbe"))
        cql(pods[2], "CONSISTENCY ALL; DELETE FROM dunlin.kv WHERE key = 'a'")
        assert {"a", "b"} & set(cql(pods[1], "SELECT key FROM dunlin.kv").split()) == {"b"}


def check(directory):
    for values in VARIANTS:
        config = directory / "dunlin.toml"
        config.write_text(render(values)["ConfigMap", "dunlin"]["data"]["dunlin.toml"])
        run("dunlin", "check-config", "--text-only", config, env={**os.environ, "DUNLIN_NODE__RACK": "a"})
    assert "node.rack" in run("dunlin", "server", "--config", config, fails=True), "a pod without a zone must not start"

    with ExitStack() as stack:
        pods, objects = start({}, directory / "default", stack)
        expected = {f"dunlin-{ordinal}": f"zone-{ordinal}" for ordinal in range(3)}
        wait_until("the zones are the racks", lambda: racks(pods[0]) == expected)
        cql(pods[0], "INSERT INTO dunlin.kv (key, value) VALUES ('a', 'b')")
        assert "a" in cql(pods[2], "SELECT key FROM dunlin.kv").split()
        run(*pods[0].command("dunlin", "get", "a"), fails=True)
        run(*pods[0].command("nodetool", "--all", "flush"))
        for pod in pods:
            check_keys(pod, objects)
            check_names(pod, objects)
            check_http_ports(pod, objects)

    with ExitStack() as stack:
        [pod], _ = start(
            {"replicas": 1, "racksFromZones": False, "tls": {"enabled": False}}, directory / "plain", stack
        )
        cql(pod, "SELECT key FROM dunlin.kv")

    if os.geteuid() == 0:
        check_full_disks(directory / "full")
    else:
        print("  full disks: skipped, because only root may mount a tmpfs")
