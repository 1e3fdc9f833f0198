"""Tests unmodified Cassandra clients against a three-node cluster: `python3 -m tests.clients.run [CLIENT ...]`.

Installs the versions named below into a temporary directory, starts a cluster on free loopback addresses, and prints
each client's results. Needs Python 3.14 (cassandra-driver and lz4 have no wheels for 3.15), cargo for the Rust drivers,
Java 25 with Maven 3.10, Node.js 26 with npm, and for gocql Go 1.27 and the package lists of Debian 12 or newer. Spark
also needs Java 17: Debian's, or the one in JAVA17_HOME. For Temporal, Go fetches the toolchain that it needs,
and for latte, rustup does.
DUNLIN_BIN_DIR names a directory with `dunlin` and `nodetool`; without it they are built in target/debug. With --build
the clients are only installed.

Exit status 1 if a step failed. A client that cannot be installed is reported as skipped, or is a failure if
DUNLIN_REQUIRE_TOOLS is set.
"""

import json
import os
import pathlib
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
import time

from tests.support.cluster import ROOT, Cluster, Failed, binaries, free_network

HERE = ROOT / "tests/clients"
# Timeout of a client's program, and of a large system's, in seconds.
CLIENT_TIMEOUT, SYSTEM_TIMEOUT = 300, 1800

CASSANDRA = [
    "cassandra-driver==3.30.1",
    "Deprecated==3.0.1",
    "click==8.5.1",
    "geomet==1.1.0",
    "lz4==4.4.5",
    "wrapt==2.5.2",
]
PACKAGES = {
    "cassandra-driver": CASSANDRA,
    "scylla-driver": ["scylla-driver==3.29.14", "PyYAML==6.0.5", "click==8.5.1", "geomet==1.1.0", "lz4==4.4.5"],
    "acsylla": ["acsylla==1.2.0"],
    "cqlsh": ["cqlsh==6.2.2", "pure-sasl==0.6.2", "wcwidth==0.9.7", *CASSANDRA],
}
# The client whose last program, routing.py, also runs on a cluster with secret tokens.
SIPHASH_CLIENT = "cassandra-driver"
# Binaries of the crate in rust/; the versions are in its Cargo.lock.
RUST = ["scylla", "cdrs-tokio"]
# The Go driver and its dependencies, as Debian's source packages for a GOPATH. The test program is in go/.
GO = "gocql"
DEBIAN_GO = [
    "golang-github-gocql-gocql-dev",
    "golang-github-golang-snappy-dev",
    "golang-github-hailocab-go-hostpool-dev",
    "golang-github-pierrec-lz4-dev",
    "golang-gopkg-inf.v0-dev",
]
# Its successor, apache/cassandra-gocql-driver, from the Go module proxy: the same programs with another import path.
# Its versions are in go-v2/go.mod.
GO_V2, GO_V2_MODULE = "gocql-v2", "github.com/apache/cassandra-gocql-driver/v2"
# The Java and Node.js drivers. Their programs and versions are in the directories of these names.
JAVA, NODE = "java", "node"
# Options that reduce the CPU time of a short-lived JVM.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
# Without these, Java warns about the libraries of the driver.
JAVA_ACCESS = ["--enable-native-access=ALL-UNNAMED", "--sun-misc-unsafe-memory-access=allow"]
# Messages of pip, cargo, go, Maven, npm and apt-get that mean the registry is unreachable.
UNREACHABLE = (
    "after connection broken by",
    "Could not resolve host",
    "Could not connect",
    "Couldn't connect",
    "Connection refused",
    "Timeout was reached",
    "Unable to locate package",
    "dial tcp",
    "Unknown host",
    "ENOTFOUND",
)

# A load tool that takes minutes to build. Its workloads come with its sources.
LATTE, LATTE_VERSION = "latte", "0.29.0"
# The last Rust that compiles its dependency rune 0.13.
LATTE_RUST = "1.99.0"
# Large systems, which take minutes. Spark's program and versions are in spark/; Temporal runs its own tests.
SYSTEMS = SPARK, TEMPORAL = "spark", "temporal"
TEMPORAL_MODULE, TEMPORAL_TESTS = "go.temporal.io/server@v1.32.0", "common/persistence/tests"
# The packages of the JDK whose private members Spark uses.
SPARK_OPENS = [
    "java.io",
    "java.lang",
    "java.lang.invoke",
    "java.net",
    "java.nio",
    "java.util",
    "java.util.concurrent",
    "sun.nio.ch",
    "sun.util.calendar",
]
CLIENTS = [*PACKAGES, *RUST, GO, GO_V2, JAVA, NODE, LATTE, *SYSTEMS]


class Missing(Exception):
    """A requirement of a client is not available on this machine."""


def install(command, **options):
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    if done.returncode == 0:
        return done.stdout
    if any(sign in done.stdout for sign in UNREACHABLE):
        raise Missing(f"no package registry can be reached ({done.stdout.strip().splitlines()[-1]})")
    raise SystemExit(f"{' '.join(map(str, command))}:\n{done.stdout}")


def need(*tools):
    for tool in tools:
        if not shutil.which(tool):
            raise Missing(f"{tool} is not installed")


def build_go(work):
    need("go", "apt-get", "dpkg-deb")
    sources = work / GO
    sources.mkdir()
    install(["apt-get", "download", "--quiet", *DEBIAN_GO], cwd=sources)
    for package in sources.glob("*.deb"):
        install(["dpkg-deb", "--extract", package, sources])
    environment = {
        "GO111MODULE": "off",
        "GOPATH": str(sources / "usr/share/gocode"),
        "GOTOOLCHAIN": "local",
        "CGO_ENABLED": "0",
    }
    install(["go", "build", "-o", sources / "steps"], cwd=HERE / "go", env={**os.environ, **environment})
    return sources / "steps"


def build_go_v2(work):
    need("go")
    sources = shutil.copytree(HERE / "go-v2", work / GO_V2)
    for file in (HERE / "go").glob("*.go"):
        text = file.read_text(encoding="utf-8").replace("github.com/gocql/gocql", GO_V2_MODULE)
        (sources / file.name).write_text(text, encoding="utf-8")
    install(["go", "build", "-o", "steps"], cwd=sources, env={**os.environ, "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"})
    return sources / "steps"


def java_17():
    """Returns the `java` for Spark. Its connector has no release for Spark 4, and Spark 3 does not run on Java 25."""
    home = os.environ.get("JAVA17_HOME") or next(pathlib.Path("/usr/lib/jvm").glob("java-17-*"), None)
    if not home:
        raise Missing("it needs Java 17: install Debian's openjdk-17-jre-headless, or set JAVA17_HOME")
    return pathlib.Path(home, "bin/java")


def build_java(work, client, release, java, *options):
    need("java", "javac", "mvn")
    sources = shutil.copytree(HERE / client, work / client)
    shutil.copy(HERE / JAVA / "Runner.java", sources)
    resolve = ["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=lib"]
    install(resolve, cwd=sources, env={"MAVEN_OPTS": " ".join(JVM), **os.environ})
    javac = ["javac", *(f"-J{option}" for option in JVM), f"--release={release}", "-proc:none"]
    install([*javac, "-cp", "lib/*", *sources.glob("*.java")], cwd=sources)
    return [java, *JVM, *options, "-cp", f"{sources}:{sources}/lib/*", "Steps"]


def build_node(work):
    need("node", "npm")
    sources = shutil.copytree(HERE / NODE, work / NODE)
    install(["npm", "ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=sources)
    return ["node", sources / "steps.js"]


def build_latte():
    need("rustup", "pkg-config")
    if subprocess.run(["pkg-config", "--exists", "openssl"], check=False).returncode:
        raise Missing("it needs OpenSSL's headers (Debian package libssl-dev)")
    target = ROOT / "target" / LATTE
    crate = f"latte-cli@{LATTE_VERSION}"
    install(["rustup", "toolchain", "install", LATTE_RUST, "--profile=minimal", "--no-self-update"])
    install(
        [
            "rustup",
            "run",
            LATTE_RUST,
            "cargo",
            "install",
            crate,
            "--locked",
            "--debug",
            "--config",
            "profile.dev.debug=false",
            "--root",
            target,
            "--target-dir",
            target,
        ]
    )
    cargo = pathlib.Path(os.environ.get("CARGO_HOME") or pathlib.Path.home() / ".cargo")
    workloads = next(cargo.glob(f"registry/src/*/latte-cli-{LATTE_VERSION}/workloads/basic"))
    return [target / "bin" / "latte", workloads]


def build_temporal(work):
    """Compiles Temporal's tests where Go has downloaded them, and returns the binary and the tests' directory."""
    need("go")
    environment = {**os.environ, "GOTOOLCHAIN": "auto", "CGO_ENABLED": "0"}
    download = install(["go", "mod", "download", "-json", TEMPORAL_MODULE], cwd=work, env=environment)
    # Messages about downloads may precede the JSON object.
    package = pathlib.Path(json.loads(download[download.index("{") :])["Dir"]) / TEMPORAL_TESTS
    # Optimisation and debug information would only lengthen the build.
    install(
        ["go", "test", "-c", "-vet=off", "-gcflags=all=-N -l -dwarf=false", "-o", work / TEMPORAL],
        cwd=package,
        env=environment,
    )
    return [work / TEMPORAL, package]


def prepare(client, work):
    """Installs a client. Returns the commands of its test programs and their environment variables. The first command
    is for a cluster without authentication, the others for one with authentication."""
    if client in RUST:
        need("cargo")
        target = ROOT / "target" / "clients"
        install(
            [
                "cargo",
                "build",
                "--locked",
                "--bin",
                client,
                "--manifest-path",
                HERE / "rust" / "Cargo.toml",
                "--target-dir",
                target,
            ]
        )
        return [[target / "debug" / client]] * 2, {}
    if client == LATTE:
        return [[sys.executable, "-m", "tests.clients.load_tool", *build_latte()]], {}
    if client == GO:
        return [[build_go(work)]] * 2, {}
    if client == GO_V2:
        return [[build_go_v2(work), "--defaults"]] * 2, {}
    if client == JAVA:
        return [build_java(work, JAVA, 25, "java", *JAVA_ACCESS)] * 2, {}
    if client == SPARK:
        opens = (f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in SPARK_OPENS)
        return [build_java(work, SPARK, 17, java_17(), "-Xmx1g", *opens)], {}
    if client == TEMPORAL:
        return [[sys.executable, "-m", "tests.clients.temporal", *build_temporal(work)]], {}
    if client == NODE:
        return [build_node(work)] * 2, {}
    python = work / "venv" / "bin" / "python"
    if not python.exists():
        install([sys.executable, "-m", "venv", work / "venv"])
    packages = work / client
    pip = [
        python,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--retries",
        "2",
        "--no-deps",
        "--target",
        packages,
    ]
    install([*pip, *PACKAGES[client]])
    cqlsh = [packages / "bin" / "cqlsh"] if client == "cqlsh" else []
    program = ["-m", "tests.clients.shell", *cqlsh] if cqlsh else ["-m", "tests.clients.steps", client]
    programs = [[python, *program], [python, "-m", "tests.clients.roles", client, *cqlsh]]
    if client.endswith("-driver"):
        programs.append([python, "-m", "tests.clients.routing", client])
    return programs, {"PYTHONPATH": f"{ROOT}:{packages}"}


def control(cluster, action, number):
    """Performs a client program's request (runner.py) on a node."""
    node = cluster.add() if action == "join" else cluster.nodes[number - 1]
    if action == "kill":
        node.kill()
    elif action == "leave":
        cluster.decommission(node)
    else:
        node.start()
        node.wait_ready()


def run(command, environment, cluster, work, timeout):
    """Runs a client's program and serves its requests. Returns the number of passed steps and the failures."""
    # The program runs outside the repository, where Python would not find this package.
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        **environment,
        "DUNLIN_NODES": ",".join(node.ip for node in cluster.nodes[:3]),
    }
    process = subprocess.Popen(
        command, env=environment, cwd=work, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    limit = threading.Timer(timeout, process.kill)
    limit.start()
    passed, failed = 0, []
    for line in process.stdout:
        kind, _, rest = line.strip().partition(" ")
        if kind == "ask":
            action, _, node = rest.partition(" ")
            try:
                control(cluster, action, int(node))
                response = "done"
            except Failed as error:
                response = " ".join(str(error).split())
            process.stdin.write(response + "\n")
            process.stdin.flush()
            continue
        print("   " + line.rstrip(), flush=True)
        passed += kind == "passed"
        if kind == "failed":
            failed.append(rest)
    status = process.wait()
    limit.cancel()
    if status != 0 or passed + len(failed) == 0:
        failed.append(f"the program exited with status {status} after {passed + len(failed)} steps")
        print("   " + failed[-1])
    return passed, failed


def test_clients(ready, work, results, superuser, partitioner="murmur3"):
    """Runs the clients' programs on a new cluster, which requires authentication if there is a superuser password."""
    settings = {"cluster": {"name": "local", "partitioner": partitioner}}
    if superuser:
        (work / "superuser").write_text(superuser, encoding="utf-8")
        settings["client"] = {"superuser_file": work / "superuser"}
        settings["admin"] = {"allow_open": True}
    directory = binaries("test")
    with Cluster(3, directory, settings, free_network()) as cluster:
        cluster.start()
        failed_before = sum(map(len, results.values()))
        for client, (commands, environment) in ready.items():
            environment = {
                **environment,
                "DUNLIN_SUPERUSER": superuser,
                "DUNLIN_PARTITIONER": partitioner,
                "DUNLIN_BIN_DIR": str(directory),
            }
            for command in commands[1:] if superuser else commands[:1]:
                print(f"== {client}{' with authentication' if superuser else ''}, {partitioner}", flush=True)
                start = time.monotonic()
                passed, failed = run(
                    command, environment, cluster, work, SYSTEM_TIMEOUT if client in SYSTEMS else CLIENT_TIMEOUT
                )
                results.setdefault(client, []).extend(failed)
                print(f"   {passed} passed, {len(failed)} failed in {time.monotonic() - start:.0f} s", flush=True)
        cluster.keep_files = sum(map(len, results.values())) > failed_before


def main():
    wanted = [argument for argument in sys.argv[1:] if argument != "--build"] or CLIENTS
    unknown = set(wanted) - set(CLIENTS)
    if unknown:
        raise SystemExit(f"unknown client {', '.join(sorted(unknown))}; the clients are {', '.join(CLIENTS)}")
    ready, results = {}, {}
    with tempfile.TemporaryDirectory(prefix="dunlin-clients.") as directory:
        work = pathlib.Path(directory)
        for client in wanted:
            try:
                ready[client] = prepare(client, work)
            except Missing as error:
                if os.environ.get("DUNLIN_REQUIRE_TOOLS"):
                    raise SystemExit(f"{client}: {error}") from None
                print(f"{client} is SKIPPED: {error}")
        if ready and "--build" not in sys.argv:
            for superuser in ("", secrets.token_hex(16)):
                test_clients(ready, work, results, superuser)
            if SIPHASH_CLIENT in ready:
                (*_, routing), environment = ready[SIPHASH_CLIENT]
                test_clients({SIPHASH_CLIENT: ([routing], environment)}, work, results, "", "siphash")
    for client, failed in results.items():
        print(f"{client}: {'FAILED' if failed else 'passed'}")
    return 1 if any(results.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
