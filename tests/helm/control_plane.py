"""Kubernetes' own API server, controllers and scheduler, with a stand-in for the kubelets and for a volume
provisioner."""

import json
import os
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from urllib.error import HTTPError

from tests.helm import pods
from tests.helm.chart import run
from tests.helm.pods import NETWORK, Pod, wait_until

HOST = f"{NETWORK}.250"
SERVER = f"https://{HOST}:6443"
NAMESPACE = "/api/v1/namespaces/db"
CONTROLLERS = "statefulset,job,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection"

# A job's kubectl. The API server cannot reach the stand-in, so for `exec` it only checks the permission.
# The first command that contains the text of the file `cut` loses its connection, for which kubectl exits with 0.
KUBECTL = """#!/bin/sh
[ "$1" = exec ] || exec {kubectl} "$@"
pod=$2
shift 2
if [ -f {directory}/cut ] && echo "$pod $*" | grep -q -f {directory}/cut; then exec rm {directory}/cut; fi
{kubectl} auth can-i --quiet create "pods/$pod" --subresource exec &&
  uid=$({kubectl} get pod "$pod" --output 'jsonpath={{.metadata.uid}}') &&
  exec {python} {pods} "{directory}/$pod.$uid" "$@"
"""


class ControlPlane:
    """Six machines in three zones, and the namespace `db`, which enforces the restricted Pod Security Standard."""

    def __init__(self, directory):
        self.directory, self.token, self.running = directory, secrets.token_hex(), {}
        unverified = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), unverified)
        self.config = self.write_config("admin", self.token)
        (directory / "bin").mkdir()
        programs = {"kubectl": shutil.which("kubectl"), "python": sys.executable, "pods": pods.__file__}
        (directory / "bin/kubectl").write_text(KUBECTL.format(directory=directory, **programs))
        (directory / "bin/kubectl").chmod(0o755)

    def write_config(self, name, token):
        path = self.directory / f"{name}.kubeconfig"
        path.touch(mode=0o600)
        path.write_text(
            json.dumps(
                {
                    "clusters": [{"name": "test", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
                    "users": [{"name": "test", "user": {"token": token}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "db"}}],
                    "current-context": "test",
                }
            )
        )
        return path

    def call(self, path, body=None, method=None):
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        request = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
        with self.opener.open(request, timeout=60) as response:
            return json.load(response)

    def get(self, kind, name):
        return self.call(f"{NAMESPACE}/{kind.lower()}s/{name}")

    def claim(self, name):
        directory = self.directory / self.get("PersistentVolumeClaim", name)["metadata"]["uid"]
        directory.mkdir(exist_ok=True)
        return directory

    def nodes(self):
        """Returns the running pods of the StatefulSet, by name."""
        return {pod.name: pod for pod in list(self.running.values()) if pod.is_node}

    def job_log(self, job: str) -> str:
        """Returns the output of the latest pod of a job."""
        return max(self.directory.glob(f"{job}-*/log"), key=lambda path: path.stat().st_mtime).read_text()

    @contextmanager
    def cutting(self, command: str) -> Iterator[None]:
        """Cuts the connection of a job's next `kubectl exec` that matches, before the command has run."""
        (self.directory / "cut").write_text(command)
        yield
        assert not (self.directory / "cut").exists(), f"no job ran {command}"

    def spawn(self, stack, *command):
        with (self.directory / f"{command[0]}.log").open("w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)

    def is_up(self):
        """The controller manager exits if the API server is not healthy within ten seconds."""
        try:
            self.opener.open(f"{SERVER}/readyz", timeout=60).close()
            return self.call("/api/v1/namespaces/default")
        except OSError:
            return False

    def start(self, stack):
        here, etcd, peer = self.directory, f"http://{HOST}:2379", f"http://{HOST}:2380"
        run("dunlin", "certs", "init", "--dir", here)
        users = {"admin": self.token, "system:kube-controller-manager": secrets.token_hex()}
        (here / "tokens").write_text(
            "".join(f"{token},{user},{user},system:masters\n" for user, token in users.items())
        )
        self.spawn(
            stack,
            "etcd",
            f"--data-dir={here}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
        )
        self.spawn(
            stack,
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={HOST}",
            f"--cert-dir={here}",
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--authorization-mode=RBAC",
            f"--token-auth-file={here}/tokens",
            "--service-account-issuer=test",
            f"--service-account-key-file={here}/ca.crt",
            f"--service-account-signing-key-file={here}/ca.key",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        wait_until("the API server is up", self.is_up)
        config = self.write_config("controllers", users["system:kube-controller-manager"])
        client = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        self.spawn(stack, "kube-controller-manager", *client, f"--controllers={CONTROLLERS}")
        # Under load, the scheduler can miss that a claim was bound, and would try again only after five minutes.
        self.spawn(stack, "kube-scheduler", *client, "--pod-max-in-unschedulable-pods-duration=5s")
        restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("/api/v1/namespaces", {"metadata": {"name": "db", "labels": restricted}})
        for number in range(6):
            labels = {"kubernetes.io/hostname": f"m{number}", "topology.kubernetes.io/zone": f"zone-{number // 2}"}
            status = {"capacity": {"cpu": "8", "memory": "16Gi", "pods": "10"}}
            self.call("/api/v1/nodes", {"metadata": {"name": f"m{number}", "labels": labels}, "status": status})

    def provision(self, claim):
        uid, spec = claim["metadata"]["uid"], claim["spec"]
        self.call(
            "/api/v1/persistentvolumes",
            {
                "metadata": {"name": uid},
                "spec": {
                    "capacity": spec["resources"]["requests"],
                    "accessModes": spec["accessModes"],
                    "hostPath": {"path": "/unused"},
                    "claimRef": {"namespace": "db", "name": claim["metadata"]["name"], "uid": uid},
                },
            },
        )

    def start_pod(self, item):
        metadata, spec = item["metadata"], item["spec"]
        variables = {}
        if spec.get("automountServiceAccountToken", True):
            token = self.call(f"{NAMESPACE}/serviceaccounts/{spec['serviceAccountName']}/token", {"spec": {}})
            config = self.write_config(metadata["name"], token["status"]["token"])
            home = str(self.directory)
            variables = {"KUBECONFIG": str(config), "HOME": home, "PATH": f"{home}/bin:{os.environ['PATH']}"}
        return Pod(item, self.directory / f"{metadata['name']}.{metadata['uid']}", self.get, self.claim, variables)

    def sync_pod(self, item):
        uid, path = item["metadata"]["uid"], f"{NAMESPACE}/pods/{item['metadata']['name']}"
        if "deletionTimestamp" in item["metadata"]:
            if pod := self.running.pop(uid, None):
                pod.stop()
            self.call(path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}, "DELETE")
        elif "nodeName" in item["spec"]:
            if uid not in self.running:
                self.running[uid] = self.start_pod(item)
            pod = self.running[uid]
            phase = {None: "Running", 0: "Succeeded"}.get(pod.processes[0].poll(), "Failed")
            assert phase == "Running" or not pod.is_node, pod.log()
            ready = str(pod.is_node and pod.restart_sidecars() and pod.passes("readinessProbe"))
            reported = {condition["type"]: condition["status"] for condition in item["status"].get("conditions", [])}
            if (phase, ready) != (item["status"]["phase"], reported.get("Ready")):
                # A time in the past shortens the wait for minReadySeconds.
                condition = {
                    "type": "Ready",
                    "status": ready,
                    "lastTransitionTime": item["metadata"]["creationTimestamp"],
                }
                self.call(f"{path}/status", {"status": {"phase": phase, "conditions": [condition]}}, "PATCH")

    def serve(self, stopped):
        while not stopped.wait(0.3):
            claims = self.call(f"{NAMESPACE}/persistentvolumeclaims")["items"]
            work = [(self.provision, claim) for claim in claims if claim["status"]["phase"] == "Pending"]
            for action, item in work + [(self.sync_pod, pod) for pod in self.call(f"{NAMESPACE}/pods")["items"]]:
                try:
                    action(item)
                except HTTPError as error:
                    # The object has changed since it was listed.
                    assert error.code in (404, 409), error.read()


@contextmanager
def control_plane(directory):
    """Runs a control plane, and points helm and kubectl at it."""
    plane, stopped, main = ControlPlane(directory), threading.Event(), threading.get_ident()
    with ExitStack() as stack:
        plane.start(stack)
        os.environ["KUBECONFIG"] = str(plane.config)
        stack.callback(lambda: [pod.stop() for pod in plane.running.values()])
        kubelet = stack.enter_context(ThreadPoolExecutor()).submit(plane.serve, stopped)
        # If the stand-in fails, the test stops waiting for it.
        kubelet.add_done_callback(lambda _: stopped.is_set() or signal.pthread_kill(main, signal.SIGINT))
        stack.callback(kubelet.result)
        stack.callback(stopped.set)
        yield plane
