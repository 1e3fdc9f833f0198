"""Tests the load tool latte with its own workloads: `python -m tests.clients.load_tool LATTE WORKLOAD_DIRECTORY`,
started by run.py (see runner.py).
"""

import asyncio
import json
import os
import pathlib
import subprocess
import sys

from tests.clients.runner import fail, same, step

NODES = os.environ["DUNLIN_NODES"].split(",")
LATTE, WORKLOADS = sys.argv[1], pathlib.Path(sys.argv[2])
ROWS = 5_000


def latte(command, workload, *options):
    done = subprocess.run(
        [LATTE, command, *options, WORKLOADS / f"{workload}.rn", NODES[0]],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
    )
    if done.returncode:
        fail(f"exit status {done.returncode} of latte {command}: {done.stdout[-800:]}")
    return done.stdout


def runs(workload, *parameters):
    """Runs a workload for one cycle per row and returns its result."""
    report = pathlib.Path("report.json")
    latte("run", workload, *parameters, "--warmup", "100", "--duration", str(ROWS), "--output", str(report))
    result = json.loads(report.read_text(encoding="utf-8"))["result"]
    report.unlink()
    same((result["cycle_count"], result["error_count"]), (ROWS, 0))
    return result


async def main():
    for workload in ("write", "write-blob"):
        async with step(f"workload {workload}"):
            latte("schema", workload)
            runs(workload)
    async with step("workload read") as remarks:
        rows = ("-P", f"rows={ROWS}")
        latte("schema", "read")
        latte("load", "read", *rows)
        result = runs("read", *rows)
        # Each read finds its row.
        same(result["row_count"], ROWS)
        remarks.append(f"{ROWS:,} rows")


asyncio.run(main())
