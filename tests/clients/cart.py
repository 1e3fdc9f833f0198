"""Tests one of the programs in examples/cart, whose command is in the arguments; started by run.py."""

import asyncio
import os
import subprocess
import sys

from tests.clients.runner import same, step


async def main():
    node = os.environ["DUNLIN_NODES"].split(",")[0]
    async with step("four racing writers keep every item"):
        same(subprocess.check_output([*sys.argv[1:], node], text=True, timeout=120), "kept 200 of 200 items\n")


asyncio.run(main())
