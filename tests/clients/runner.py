"""The line protocol between a client's test program and run.py: requests on standard output, responses on standard
input.

passed NAME [(REMARK)]      the result of a step
failed NAME: REASON
ask kill N | ask start N    kill node N with SIGKILL, or start it and wait until it is ready; the response is `done`
ask join N | ask leave N    add node N to the cluster, or decommission it
"""

import asyncio
import contextlib
import sys
import time

# Timeout for a driver to receive an event, in seconds; generous, because test machines are often slow and shared.
TIMEOUT = 30


def send(line):
    print(" ".join(line.split()), flush=True)


@contextlib.asynccontextmanager
async def step(name):
    """Reports the enclosed code as a step. Items added to the yielded list are printed as remarks."""
    remarks, start = [], time.monotonic()
    try:
        yield remarks
    except Exception as error:
        send(f"failed {name}: {type(error).__name__}: {error}"[:2000])
    else:
        send(f"passed {name} ({', '.join([*remarks, f'{time.monotonic() - start:.1f} s'])})")


async def ask(what):
    send(f"ask {what}")
    response = await asyncio.to_thread(sys.stdin.readline)
    if response.strip() != "done":
        fail(f"{what}: {response.strip() or 'no response'}")


def fail(reason):
    raise AssertionError(reason)


def same(found, expected):
    if found != expected:
        fail(f"found {found!r:.300}, expected {expected!r:.300}")


async def until(what, condition, seconds=TIMEOUT):
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            fail(f"timed out after {seconds} s waiting until {what}")
        await asyncio.sleep(0.05)
