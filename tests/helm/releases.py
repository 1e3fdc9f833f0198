"""Installs, upgrades, scales, rolls back and backs up a release, with real nodes under Kubernetes' control plane."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from tests.helm.chart import CHART, run
from tests.helm.control_plane import NAMESPACE, control_plane
from tests.helm.nodes import cql, racks
from tests.helm.pods import wait_until

ROWS = 200
SELECTOR = "app.kubernetes.io/component=node"
VALUES = {"backup": {"claim": "backups", "archive": True, "keep": 1}}


class Release:
    def __init__(self, plane):
        self.plane = plane

    def upgrade(self, fails=False, **values):
        print(f"  upgrade to {values}", flush=True)
        text = json.dumps(VALUES | values)
        return run("helm", "upgrade", "--install", "dunlin", CHART, "-f", "-", input=text, fails=fails)

    def first(self):
        return self.plane.nodes()["dunlin-0"]

    def names(self, kind, selector=SELECTOR):
        items = self.plane.call(f"{NAMESPACE}/{kind}?labelSelector={selector}")["items"]
        return sorted(item["metadata"]["name"] for item in items)

    def secrets(self):
        names = self.names("secrets", "app.kubernetes.io/name=dunlin")
        return {name: self.plane.get("Secret", name)["data"] for name in names}

    def settle(self, count):
        """Waits until the pods, their claims and the cluster's members are the first `count`."""
        names = [f"dunlin-{ordinal}" for ordinal in range(count)]
        run("kubectl", "rollout", "status", "statefulset/dunlin", "--timeout=300s")
        wait_until(f"the pods are {names}", lambda: self.names("pods") == names)
        wait_until(
            "the claims match", lambda: self.names("persistentvolumeclaims") == [f"data-{name}" for name in names]
        )
        run(*self.first().command("nodetool", "--timeout", "300", "wait"))
        wait_until(f"the members are {names}", lambda: sorted(racks(self.first())) == names)

    def host_ids(self):
        status = json.loads(run(*self.first().command("nodetool", "--format", "json", "status")))
        return sorted(node["host_id"] for node in status["nodes"] if node["state"] == "normal")

    def is_ready(self, name: str) -> bool:
        conditions = self.plane.get("Pod", name)["status"].get("conditions", [])
        return any((condition["type"], condition["status"]) == ("Ready", "True") for condition in conditions)

    @contextmanager
    def hanging(self, name: str) -> Iterator[None]:
        process = self.plane.nodes()[name].processes[0]
        process.send_signal(signal.SIGSTOP)
        try:
            wait_until(f"{name} is not ready", lambda: not self.is_ready(name))
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def check_rows(self, table="dunlin.t"):
        # At ONE, a node that is a replica of everything answers from its own copy.
        for pod in self.plane.nodes().values():
            assert str(ROWS) in cql(pod, f"CONSISTENCY ONE; SELECT count(*) FROM {table}").split(), pod.name


def check_cut_decommission(release: Release, command: str) -> None:
    with release.plane.cutting(command):
        release.upgrade(replicas=4, fails=True)
    assert "dunlin-4 did not confirm" in release.plane.job_log("dunlin-scale")
    assert "deletionTimestamp" not in release.plane.get("PersistentVolumeClaim", "data-dunlin-4")["metadata"]


def check_scaling(release):
    secrets, pods = release.secrets(), release.plane.nodes()
    release.upgrade(replicas=5)
    release.settle(5)
    assert all(data.items() <= release.secrets()[name].items() for name, data in secrets.items())
    assert "helm upgrade" in run("kubectl", "scale", "statefulset/dunlin", "--replicas=3", fails=True)
    assert "helm upgrade" in run(
        "kubectl", "patch", "statefulset/dunlin", "-p", '{"spec": {"replicas": 3}}', fails=True
    )

    check_cut_decommission(release, "decommission")
    # The job accepts a node that has already left, once that has confirmed that it holds no hints.
    run(*release.plane.nodes()["dunlin-4"].command("nodetool", "decommission", "--wait"))
    check_cut_decommission(release, "hints wait")
    release.upgrade(replicas=4)
    release.settle(4)
    # Three nodes are the least for the replication factor, so this stops after one decommission.
    release.upgrade(replicas=2, fails=True)
    assert len(release.names("pods")) == 4
    print("  roll back to 3 replicas", flush=True)
    run("helm", "rollback", "dunlin", "1")
    release.settle(3)
    release.check_rows()

    # The new pod must not find the volume of the node that left, and a rollback must decommission it.
    release.upgrade(replicas=4)
    release.settle(4)
    run("helm", "rollback", "dunlin", "1")
    release.settle(3)
    release.check_rows()
    assert (release.secrets(), release.plane.nodes()) == (secrets, pods), "scaling changed a Secret or restarted a pod"


def check_cut_backups(release: Release) -> None:
    """Checks that a job fails unless each of its steps has finished, and leaves no snapshot behind."""
    cronjob = json.loads(run("kubectl", "get", "cronjob/dunlin-backup", "--output=json"))
    spec = cronjob["spec"]["jobTemplate"]["spec"] | {"backoffLimit": 0}
    steps = ["snapshot --cluster", "dunlin-1 .* backup create", "backup prune", "clearsnapshot"]
    for number, command in enumerate(steps):
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": f"cut{number}"}, "spec": spec}
        end = "complete" if command == "clearsnapshot" else "failed"
        with release.plane.cutting(command):
            run("kubectl", "create", "-f", "-", input=json.dumps(job))
            run("kubectl", "wait", f"job/cut{number}", f"--for=condition={end}", "--timeout=300s")
        for pod in release.plane.nodes().values():
            assert "There are no snapshots" in run(*pod.command("nodetool", "listsnapshots")), (command, pod.name)


def check_backup(release):
    check_cut_backups(release)
    run("kubectl", "create", "job", "last", "--from=cronjob/dunlin-backup")
    run("kubectl", "wait", "job/last", "--for=condition=complete", "--timeout=300s")
    [backup] = (path.name for path in (release.plane.claim("backups") / "backups").iterdir() if any(path.iterdir()))
    pod = release.first()
    assert backup not in run(*pod.command("nodetool", "listsnapshots"))
    run(*pod.command(*f"dunlin backup restore {backup} --from /mnt/backups --table dunlin.t --as dunlin.copy".split()))
    release.check_rows("dunlin.copy")


def check_upgrade_with_a_pod_down(release: Release) -> None:
    """Checks that the job refuses an upgrade, and that the admission policy holds one that has begun."""
    pods = release.plane.nodes()
    with release.hanging("dunlin-0"):
        release.upgrade(secrets={"revision": 3}, fails=True)
        assert "dunlin-0 is not ready" in release.plane.job_log("dunlin-scale")
        run("helm", "rollback", "dunlin", "1", fails=True)

        run("kubectl", "annotate", "pod", "dunlin-0", "dunlin/may-be-down=true")
        # Helm accepts no upgrade while its last rollback is unfinished.
        run("helm", "rollback", "dunlin", "1")
        release.upgrade(secrets={"revision": 3})
        wait_until(
            "the controller has tried to restart a pod",
            lambda: "another node is not ready" in run("kubectl", "get", "events") or release.plane.nodes() != pods,
        )
        assert release.plane.nodes() == pods, "a second node was stopped"
    release.settle(3)
    assert not set(pods.values()) & set(release.plane.nodes().values()), "the update did not continue"


def check_restarts(release):
    secrets, pods, members = release.secrets(), release.plane.nodes(), release.host_ids()
    # Kubernetes begins with the last pod, and waits for it.
    with release.hanging("dunlin-2"):
        release.upgrade()
    release.settle(3)
    release.upgrade(secrets={"revision": 2})
    release.settle(3)
    assert not set(pods.values()) & set(release.plane.nodes().values())
    assert [name for name, data in release.secrets().items() if data != secrets[name]] == ["dunlin-nodes"]

    secrets = release.secrets()
    run("helm", "uninstall", "dunlin")
    wait_until("the pods are gone", lambda: not release.names("pods"))
    release.upgrade(replicas=1, fails=True)
    run("helm", "uninstall", "dunlin")
    release.upgrade(secrets={"revision": 2})
    release.settle(3)
    assert (release.secrets(), release.host_ids()) == (secrets, members)
    # The policy must still work after a new installation.
    check_upgrade_with_a_pod_down(release)
    release.check_rows()

    run("kubectl", "delete", "secret", "dunlin-ca")
    assert "dunlin-ca is missing" in release.upgrade(fails=True)


def check(directory):
    with control_plane(directory) as plane:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        plane.call(f"{NAMESPACE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": spec})
        release = Release(plane)
        release.upgrade()
        release.settle(3)
        assert sorted(racks(release.first()).values()) == ["zone-0", "zone-1", "zone-2"]
        rows = "".join(f"INSERT INTO dunlin.t (k) VALUES ({key});" for key in range(ROWS))
        cql(release.first(), f"CREATE TABLE dunlin.t (k int PRIMARY KEY); CONSISTENCY ALL; {rows}")
        check_scaling(release)
        check_backup(release)
        check_restarts(release)
