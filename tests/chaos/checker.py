"""Runs steps against a cluster while the consistency checker's clients write and read, and collects its results."""

import re
import subprocess
import time
from collections import Counter, deque, namedtuple

from tests.support.cluster import TIMEOUT, Failed, binaries

# `action(note)` takes about `seconds`, leaves the cluster able to heal, and may be run more than once.
Step = namedtuple("Step", "name seconds action")
# Steps share a history for about this many seconds, which bounds the checker's memory.
ROUND_SECONDS = 60


class Round:
    """One run of the checker."""

    def __init__(self, cluster, seconds, seed, clients, flags=()):
        self.process = subprocess.Popen(
            [
                binaries() / "dunlin-sim",
                "check",
                "--notes",
                f"--host={cluster.nodes[0].ip}",
                f"--seconds={seconds}",
                f"--seed={seed}",
                f"--clients={clients}",
                f"--recovery-timeout={TIMEOUT}",
                f"--history={cluster.dir}/history.jsonl",
                *flags,
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
        )
        first = self.process.stdout.readline()
        if "read/write clients" not in first:
            raise Failed(f"the checker did not start: {first}{self.process.communicate()[0]}")
        self.end = time.monotonic() + seconds

    def seconds_left(self):
        return self.end - time.monotonic()

    def note(self, text):
        if self.seconds_left() > 0:
            print(text, file=self.process.stdin)

    def report(self):
        report = self.process.communicate(timeout=max(0, self.seconds_left()) + 2 * TIMEOUT)[0]
        print(report, flush=True)
        if "no violation" not in report.splitlines():
            raise Failed("the checker found a violation or did not finish")
        return report


class Summary:
    """Totals of the reports of all rounds."""

    def __init__(self):
        self.done, self.gaps, self.writes, self.reads = [], {}, 0, 0
        self.serial, self.longest = Counter(), 0

    def add(self, report):
        for read, write, name in re.findall(r"([\d.]+) s +([\d.]+) s +after ([\w-]+):", report):
            self.gaps.setdefault(name, []).append((float(read), float(write)))
        writes, reads = map(int, re.search(r"writes: (\d+) acknowledged.* (\d+) reads checked", report).groups())
        if not writes or not reads:
            raise Failed("a history without acknowledged writes or successful reads proves nothing")
        self.writes += writes
        self.reads += reads
        if serial := re.search(r"^serial: (.*); longest statement ([\d.]+) s", report, re.MULTILINE):
            self.serial.update({name: int(count) for count, name in re.findall(r"(\d+) ([a-z ]+)", serial[1])})
            self.serial["error responses"] += sum(map(int, re.findall(r"(\d+) times [A-Z_]+ \(serial\)", report)))
            self.longest = max(self.longest, float(serial[2]))
        if re.search(r"times (SYNTAX\w*|INVALID) \(serial\)", report):
            raise Failed("a node rejected a statement of the workload as invalid")

    def print(self):
        print("| step | times | longest without a read | without a write |\n|---|---|---|---|")
        for name in sorted(set(self.done)):
            reads, writes = zip(*self.gaps[name])
            print(f"| {name} | {self.done.count(name)} | {max(reads):.2f} s | {max(writes):.2f} s |")
        if self.serial:
            counts = ", ".join(f"{count} {name}" for name, count in self.serial.items())
            print(f"\nregisters, locks and counters: {counts}; longest statement {self.longest:.3f} s")
        print(f"\n{self.writes} writes acknowledged, {self.reads} reads checked, no violation")


def check(cluster, steps, seed, clients, flags=(), further=None, minutes=0):
    """Runs all steps in order, and then those of the iterator `further` until `minutes` have passed.

    A step that outlasts the load does not count, and is run again with more time.
    """
    steps, summary, end = deque(steps), Summary(), time.monotonic() + 60 * minutes
    while steps or time.monotonic() < end:
        while not steps or sum(step.seconds for step in steps) < min(2 * ROUND_SECONDS, (end - time.monotonic()) / 2):
            steps.append(next(further))
        seconds = max(steps[0].seconds, min(ROUND_SECONDS, sum(step.seconds for step in steps)))
        load = Round(cluster, seconds + 3, seed + len(summary.done), clients, flags)
        try:
            time.sleep(1)
            while steps and load.seconds_left() >= steps[0].seconds:
                step = steps.popleft()
                print(f"{time.strftime('%T')} {step.name}", flush=True)
                step.action(lambda text: load.note(f"{step.name}: {text}"))
                cluster.wait_healthy()
                if load.seconds_left() > 0.5:
                    summary.done.append(step.name)
                elif step.seconds > TIMEOUT:
                    raise Failed(f"{step.name} takes more than {step.seconds} s")
                else:
                    steps.appendleft(step._replace(seconds=2 * step.seconds))
            summary.add(load.report())
        finally:
            load.process.kill()
    summary.print()
    return summary
