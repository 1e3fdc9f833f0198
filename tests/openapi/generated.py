"""Generates a Python and a TypeScript client from the OpenAPI description of a real node, and calls every operation
with both: `python3 -m tests.openapi.generated`.

Installs the generators into a temporary directory. Needs the venv module, and Node.js 26 with npm. DUNLIN_BIN_DIR names
a directory with `dunlin`; without it, that is built in target/debug.
"""

import os
import shutil
import sys
import tempfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.clients.run import install
from tests.support.cluster import ROOT, SMALL_STORE, TIMEOUT, Cluster, binaries, free_network, run

# The versions for TypeScript are in typescript/package-lock.json. openapi-typescript accepts only TypeScript 5.
PYTHON_PACKAGES = """
    openapi-python-client==0.29.1 annotated-doc==0.0.7 annotated-types==0.9.0 anyio==4.17.0 attrs==26.2.0
    certifi==2026.10.19.post1 h11==0.16.0 httpcore==1.0.9 httpx==0.28.1 idna==3.22 Jinja2==3.1.6 markdown-it-py==4.4.0
    MarkupSafe==3.0.4 mdurl==0.1.2 pydantic==2.14.4 pydantic_core==2.50.5 Pygments==2.21.1 rich==15.0.0
    ruamel.yaml==0.19.1 shellingham==1.5.4 typer==0.27.3 typing-inspection==0.4.5 typing_extensions==4.16.0
""".split()
SINGLE_NODE = {**SMALL_STORE, "cluster": {"seeds": [], "default_replication_factor": 1}}


def test_python(work, url):
    python = work / "venv/bin/python"
    install([sys.executable, "-m", "venv", work / "venv"])
    install([python, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile", *PYTHON_PACKAGES])

    # The hooks would only format the code. A warning is an operation, a response or a model that was left out.
    (work / "config.json").write_text('{"post_hooks": []}')
    options = "--path openapi.json --config config.json --meta none --output-path dunlin_http --fail-on-warning"
    run(python, "-m", "openapi_python_client", "generate", *options.split(), cwd=work)
    environment = {**os.environ, "PYTHONPATH": f"{ROOT}:{work}"}
    return run(python, "-m", "tests.openapi.python_steps", url, cwd=work, env=environment)


def test_typescript(work, url):
    sources = shutil.copytree(Path(__file__).with_name("typescript"), work / "typescript")
    install(["npm", "ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=sources)

    programs = sources / "node_modules/.bin"
    run(programs / "openapi-typescript", work / "openapi.json", "--output", "dunlin.ts", cwd=sources)
    options = "--strict --skipLibCheck --noEmitOnError --module nodenext --target es2022"
    run(programs / "tsc", *options.split(), "steps.ts", cwd=sources)
    return run("node", "steps.js", url, cwd=sources)


def main():
    with (
        tempfile.TemporaryDirectory(prefix="dunlin-generated.") as directory,
        Cluster(1, binaries("test"), SINGLE_NODE, free_network()) as cluster,
    ):
        cluster.start()
        work, [node] = Path(directory), cluster.nodes
        with closing(HTTPConnection(node.ip, 9040, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/v1/openapi.json")
            (work / "openapi.json").write_bytes(connection.getresponse().read())

        for test in (test_python, test_typescript):
            print(test(work, f"http://{node.ip}:9040"), end="", flush=True)


if __name__ == "__main__":
    main()
