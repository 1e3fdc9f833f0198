"""How a client's program talks to run.py, in lines on standard output, answered on standard input:

    passed NAME [(REMARK)]      a step, in the order of the program
    failed NAME: WHY
    ask kill N | ask start N    ends node N with SIGKILL, or starts it and waits until it serves; answered `done`
    ask join N | ask leave N    adds node N to the cluster, or has it leave again
"""
import asyncio
import contextlib
import sys
import time

# Longest wait for what is told to a driver: machines are slow and shared.
PATIENCE = 30


def say(line):
    print(" ".join(line.split()), flush=True)


@contextlib.asynccontextmanager
async def step(name):
    """A step. What is added to the list that it gives is a remark."""
    remarks, began = [], time.monotonic()
    try:
        yield remarks
    except Exception as error:
        say(f"failed {name}: {type(error).__name__}: {error}"[:2000])
    else:
        say(f"passed {name} ({', '.join([*remarks, f'{time.monotonic() - began:.1f} s'])})")


async def ask(what):
    say(f"ask {what}")
    answer = await asyncio.to_thread(sys.stdin.readline)
    if answer.strip() != "done":
        fail(f"{what}: {answer.strip() or 'no answer'}")


def fail(why):
    raise AssertionError(why)


def same(found, expected):
    if found != expected:
        fail(f"found {found!r:.300}, expected {expected!r:.300}")


async def until(what, is_so, seconds=PATIENCE):
    end = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() > end:
            fail(f"not within {seconds} s: {what}")
        await asyncio.sleep(0.05)
