"""Tests authentication and permissions: `python -m tests.clients.roles CLIENT [PATH_OF_CQLSH]`, started by run.py (see
runner.py).

The superuser's password is in DUNLIN_SUPERUSER.
"""

import asyncio
import os
import subprocess
import sys

from tests.clients.drivers import Acsylla, Cassandra
from tests.clients.runner import fail, step

NODES = os.environ["DUNLIN_NODES"].split(",")
CLIENT = sys.argv[1]
ADMIN = ("admin", os.environ["DUNLIN_SUPERUSER"])
ROLE = (CLIENT.replace("-", "_"), "a long 'one'")


class Cqlsh:
    """Runs each statement in a new cqlsh process."""

    def __init__(self, node, login):
        self.command = [sys.executable, sys.argv[2], node, "9042", "--no-color", "-u", login[0], "-p", login[1], "-e"]

    @classmethod
    async def connect(cls, node, login):
        return cls(node, login)

    async def run(self, text):
        done = subprocess.run([*self.command, text], capture_output=True, text=True, timeout=60)
        if done.returncode:
            raise RuntimeError(done.stderr)

    async def close(self):
        pass


CONNECT = {"acsylla": Acsylla.connect, "cqlsh": Cqlsh.connect}.get(CLIENT, Cassandra.connect)


async def rejected(operation, *texts):
    """Expects an error that contains one of the texts."""
    try:
        await operation
    except Exception as error:
        if not any(text in str(error) for text in texts):
            fail(f"none of {texts} in {error}")
    else:
        fail(f"it was not rejected: {texts[0]}")


async def read(login):
    session = await CONNECT(NODES[0], login)
    await session.run("SELECT * FROM dunlin.kv")
    await session.close()


async def main():
    async with step("the superuser creates a role"):
        admin = await CONNECT(NODES[1], ADMIN)
        await admin.run(f"CREATE ROLE {ROLE[0]} WITH PASSWORD = 'a long ''one''' AND LOGIN = true")
        await admin.run("LIST ROLES")
    async with step("wrong credentials are rejected"):
        await rejected(read((ROLE[0], "wrong")), "Provided username and/or password are incorrect", "credentials")
    async with step("a role is limited to its permissions"):
        await rejected(read(ROLE), f"User {ROLE[0]} has no SELECT permission on <table dunlin.kv>")
        await admin.run(f"GRANT SELECT ON dunlin.kv TO {ROLE[0]}")
        await admin.run(f"LIST ALL PERMISSIONS OF {ROLE[0]}")
        await read(ROLE)
    await admin.close()


asyncio.run(main())
