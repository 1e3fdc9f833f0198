"""Checks of the chart's text: `helm lint`, kubeconform, and properties of the rendered objects."""

import json
import subprocess
from importlib.resources import files
from pathlib import Path

import yaml

CHART = Path(__file__).resolve().parents[2] / "conf/kubernetes"
SCHEMAS = files("kubernetes_validate") / "kubernetes-json-schema/v1.35.0-local-strict"

# Between them, these take every branch of the templates.
VARIANTS = [
    {},
    {
        "replicas": 1,
        "racksFromZones": False,
        "onePodPerMachine": False,
        "scalingPolicy": False,
        "tls": {"enabled": False},
        "secrets": {"create": False},
        "networkPolicy": {"enabled": False},
        "backup": {"claim": "backups"},
    },
    {
        "replicas": 6,
        "image": {"pullSecrets": ["registry"]},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "database", "operator": "Exists"}],
        "priorityClassName": "high",
        "podAnnotations": {"team": "shop"},
        "storage": {"className": "fast"},
        "config": {"node": {"workers": 4}, "limits": {"statements": 1000000}, "tracing": {"probability": 0.5}},
        "tls": {"extraNames": ["db.example"]},
        "networkPolicy": {"clients": [], "admin": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
        "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
        "backup": {"url": "s3://b/p", "credentialsSecret": "s3", "encryptionSecret": "key", "archive": True},
    },
]

REJECTED = [
    ({"replica": 5}, "replica"),
    ({"replicas": 0}, "replicas"),
    ({"backup": {"url": "/tmp"}}, "url"),
    ({"backup": {"archive": True}}, "backups have no location"),
    ({"backup": {"url": "s3://b", "claim": "c"}}, "only one of"),
    ({"config": {"client": {"superuser_file": ""}}}, "config.client.superuser_file is set by the chart"),
    ({"config": {"node": {"name": "n1"}}}, "config.node.name is set by the chart"),
]


def run(*command, fails=False, **options):
    """Runs a command that must succeed, or must fail, and returns its output or its error message."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert (done.returncode != 0) == fails, f"{command}: status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stderr if fails else done.stdout


def template(values, **options):
    return run("helm", "template", "dunlin", CHART, "-n", "db", "-f", "-", input=json.dumps(values), **options)


def render(values):
    """Returns the chart's objects by kind and name."""
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(template(values)) if item}


def validate(objects, directory):
    """Runs kubeconform. The schemas refer to their definitions by a URL, so each gets a copy of them."""
    definitions = json.loads((SCHEMAS / "_definitions.json").read_text())["$defs"]
    for (kind, _), item in objects.items():
        group, _, version = item["apiVersion"].rpartition("/")
        name = "-".join(filter(None, [kind.lower(), group.split(".")[0], version])) + ".json"
        if kind != "PodMonitor" and not (directory / name).exists():
            schema = {**json.loads((SCHEMAS / name).read_text()), "$defs": definitions}
            (directory / name).write_text(json.dumps(schema).replace("/api/_definitions.json#", "#"))
    location = f"{directory}/{{{{.ResourceKind}}}}{{{{.KindSuffix}}}}.json"
    # Kubernetes' schemas do not include those of the Prometheus Operator.
    command = ["kubeconform", "-strict", "-skip", "PodMonitor", "-schema-location", location]
    run(*command, input=yaml.safe_dump_all(objects.values()))
    misspelt = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "spec": {"port": 1}}
    run(*command, input=json.dumps(misspelt), fails=True)


def check_properties(objects):
    pod = objects["StatefulSet", "dunlin"]["spec"]["template"]
    assert not pod["spec"]["automountServiceAccountToken"]
    assert not any("lifecycle" in container for container in pod["spec"]["containers"]), "a restart runs no command"
    secrets = [volume["secret"]["secretName"] for volume in pod["spec"]["volumes"] if "secret" in volume]
    assert "dunlin-ca" not in secrets, "no pod has the key of the nodes' CA"

    job = objects["Job", "dunlin-scale"]["spec"]["template"]
    selector = objects["Service", "dunlin"]["spec"]["selector"].items()
    assert selector <= pod["metadata"]["labels"].items() and not selector <= job["metadata"]["labels"].items()
    if policy := objects.get(("NetworkPolicy", "dunlin")):
        assert all(rule["from"] and rule["ports"] for rule in policy["spec"]["ingress"]), "a rule admits everyone"
    if monitor := objects.get(("PodMonitor", "dunlin")):
        ports = [port["name"] for port in pod["spec"]["containers"][0]["ports"]]
        assert monitor["spec"]["podMetricsEndpoints"][0]["port"] in ports


def check_client_ports(objects):
    """Checks that the container, the Service and the network policy all have the three client ports."""
    expected = {"http": 9040, "text": 9041, "cql": 9042}
    container = objects["StatefulSet", "dunlin"]["spec"]["template"]["spec"]["containers"][0]
    assert expected.items() <= {port["name"]: port["containerPort"] for port in container["ports"]}.items()
    assert expected == {port["name"]: port["port"] for port in objects["Service", "dunlin"]["spec"]["ports"]}
    rules = objects["NetworkPolicy", "dunlin"]["spec"]["ingress"]
    assert list(expected.values()) in [[port["port"] for port in rule["ports"]] for rule in rules]


def check(directory):
    for values in VARIANTS:
        run("helm", "lint", "--strict", CHART, "-f", "-", input=json.dumps(values))
        objects = render(values)
        validate(objects, directory)
        check_properties(objects)
    check_client_ports(render({}))
    for values, message in REJECTED:
        assert message in template(values, fails=True), values
    three, five = (render({"replicas": count})["StatefulSet", "dunlin"]["spec"]["template"] for count in (3, 5))
    assert three == five, "scaling must not restart the other pods"
