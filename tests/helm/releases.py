"""Installs, upgrades, scales, rolls back and backs up a release, with real nodes under Kubernetes' control plane."""

import json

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

    def check_rows(self, table="dunlin.t"):
        # At ONE, a node that is a replica of everything answers from its own copy.
        for pod in self.plane.nodes().values():
            assert str(ROWS) in cql(pod, f"CONSISTENCY ONE; SELECT count(*) FROM {table}").split(), pod.name


def check_scaling(release):
    secrets, pods = release.secrets(), release.plane.nodes()
    release.upgrade(replicas=5)
    release.settle(5)
    assert all(data.items() <= release.secrets()[name].items() for name, data in secrets.items())
    assert "helm upgrade" in run("kubectl", "scale", "statefulset/dunlin", "--replicas=3", fails=True)
    assert "helm upgrade" in run(
        "kubectl", "patch", "statefulset/dunlin", "-p", '{"spec": {"replicas": 3}}', fails=True
    )

    # The job accepts a node that has already left.
    run(*release.plane.nodes()["dunlin-4"].command("nodetool", "decommission", "--wait"))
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


def check_backup(release):
    for job in ["first", "second"]:
        run("kubectl", "create", "job", job, "--from=cronjob/dunlin-backup")
        run("kubectl", "wait", f"job/{job}", "--for=condition=complete", "--timeout=300s")
    [backup] = (path.name for path in (release.plane.claim("backups") / "backups").iterdir() if any(path.iterdir()))
    pod = release.first()
    assert backup not in run(*pod.command("nodetool", "listsnapshots"))
    run(*pod.command(*f"dunlin backup restore {backup} --from /mnt/backups --table dunlin.t --as dunlin.copy".split()))
    release.check_rows("dunlin.copy")


def check_restarts(release):
    secrets, pods, members = release.secrets(), release.plane.nodes(), release.host_ids()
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
