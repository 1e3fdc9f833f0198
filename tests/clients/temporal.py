"""Runs the suites with which Temporal tests its Cassandra persistence:
`python -m tests.clients.temporal TEST_BINARY PACKAGE_DIRECTORY`, started by run.py (see runner.py). Each suite is a
step, and creates a keyspace with one replica.
"""

import asyncio
import os
import re
import subprocess
import sys

from tests.clients.runner import fail, step

BINARY, PACKAGE = sys.argv[1:]
SUITES = "^TestCassandra.*Suite$"


def go_test(*options):
    environment = {**os.environ, "CASSANDRA_SEEDS": os.environ["DUNLIN_NODES"].split(",")[0], "CASSANDRA_PORT": "9042"}
    # The tests find Temporal's schema relative to their package.
    return subprocess.run(
        [BINARY, *options],
        cwd=PACKAGE,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )


async def main():
    for suite in go_test("-test.list", SUITES).stdout.split():
        async with step(suite) as remarks:
            done = go_test("-test.v", "-test.timeout=10m", "-test.run", f"^{suite}$")
            passed, failed = (re.findall(rf"--- {outcome}: {suite}/(\S+)", done.stdout) for outcome in ("PASS", "FAIL"))
            if done.returncode or not passed:
                print(done.stdout[-20_000:], file=sys.stderr)
                fail(
                    f"exit status {done.returncode}, {len(passed)} tests passed; "
                    f"failed: {', '.join(failed) or 'the setup'}"
                )
            remarks.append(f"{len(passed)} tests")


asyncio.run(main())
